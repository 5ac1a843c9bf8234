"""Restores a state that the node can do without. The machine's ``restore`` may never have run, so it is not trusted."""

import re
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import Any

from ....base.logs import get_logger
from ....raft.node.apply.machines import PreparingMachine
from ....raft.node.runner import BlockingRunner, run_on
from .captures import SMALL_BYTES, Fingerprint, SavedState
from .preparing import prepare_state

NAMES_MAX = 200
"""How many of the initial state's words are looked for in a restored state."""
_NAME = re.compile(rb"[A-Za-z_]{3,}")

_LOG = get_logger("fencepost.embedding")


class Restorer:
    """Nothing else may change the machine meanwhile. Closing it deletes the states that it has saved."""

    def __init__(
        self, machine: Any, near: Path, runner: BlockingRunner, check: Callable[[], None] = lambda: None
    ) -> None:
        """``check`` is called before each change of the machine, and raises :class:`BaseException` to prevent it."""
        self._machine, self._near, self.runner, self._check = machine, near, runner, check
        self._saved: list[SavedState] = []

    def new_state(self) -> SavedState:
        self._saved.append(saved := SavedState(self._near))
        return saved

    def keep(self, state: SavedState) -> SavedState:
        """Leave it to the caller to close this state."""
        self._saved.remove(state)
        return state

    async def save(self) -> SavedState | None:
        """The machine's present state. None if it gives no snapshot."""
        saved = self.new_state()
        return saved if await saved.take(self._machine, self.runner) else None

    async def restore(self, state: SavedState) -> Fingerprint | None:
        """Restore ``state``, and return the fingerprint of what the machine then has. None if it has raised."""
        return after.fingerprint if (after := await self.restore_and_save(state)) else None

    async def restore_and_save(self, state: SavedState) -> SavedState | None:
        machine = self._machine
        try:
            if isinstance(machine, PreparingMachine):
                prepared = await run_on(self.runner, lambda: prepare_state(machine, state.chunks()))
                self._check()
                machine.adopt(prepared())
            else:
                chunks = await run_on(self.runner, lambda: list(state.chunks()))
                self._check()
                machine.restore(chunks)
        except Exception as error:  # The application's methods may raise anything.
            _LOG.warning("state_machine_restore_failed", exc_info=error)
            return None
        return await self.save()

    async def go_back(self, state: SavedState) -> bool:
        """Make sure that the machine has ``state`` again. Only sizes are compared, since the order of a set varies."""
        if (now := await self.save()) and now.fingerprint == state.fingerprint:
            return True
        return (after := await self.restore(state)) is not None and after.size == state.fingerprint.size

    async def has_lost_names(self, initial: SavedState, before: SavedState, after: SavedState) -> bool:
        """Whether a restore has dropped a word that the machine starts with, such as the name of a new field."""

        def look() -> bool:
            names = list(dict.fromkeys(_NAME.findall(next(initial.blocks(), b"")[:SMALL_BYTES])))[:NAMES_MAX]
            missing = _missing(names, after.blocks())
            return _missing(missing, before.blocks()) != missing

        return await run_on(self.runner, look)

    def close(self) -> None:
        """The files are closed on the runner's thread, which may still be reading them."""
        for each in self._saved:
            self.runner.run(each.close, lambda result, error: None)
        self.runner.stop()


def _missing(names: Collection[bytes], blocks: Iterable[bytes]) -> set[bytes]:
    left, tail = set(names), b""
    for block in blocks if left else ():
        text = tail + block
        left, tail = {each for each in left if each not in text}, text[-100:]
    return left
