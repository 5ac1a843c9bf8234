"""Checks of a user's state machine before a node replays the log into it."""

import atexit
import inspect
import weakref
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ....base.errors import ConfigurationError
from ....base.logs import get_logger
from ....raft.node.apply.machines import PreparingMachine
from ....raft.node.runner import BlockingRunner, run_on
from .captures import Capture, Fingerprint, SavedState
from .preparing import prepare_state

_LOG = get_logger("fencepost.embedding")


@dataclass(slots=True)
class MachineUse:
    """Tracks the use of one state machine object across nodes."""

    initial: Fingerprint | None = None
    """The machine's state from before any node used it; None if the machine could not make a snapshot."""
    saved: SavedState | None = None
    running: bool = False
    changed: bool = False
    keep_alive: object = None

    def replace_initial(self, saved: SavedState) -> None:
        if self.saved is not None:
            self.saved.close()
        self.saved, self.initial = saved, saved.fingerprint

    def release(self, *, changed: bool) -> None:
        self.running = False
        self.changed |= changed


_USES: dict[int, MachineUse] = {}
"""Maps ``id(machine)`` to its record.

A machine need not be hashable, and an attribute set on the machine could end up in its snapshots.
"""


def check_methods(machine: object) -> None:
    """Raise :class:`ConfigurationError` if ``apply`` is unusable. Only warn if a snapshot method is unusable."""
    name = type(machine).__name__

    def usable(method: str) -> bool:
        function = getattr(machine, method, None)
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        return callable(function) and not is_async

    if not usable("apply"):
        raise ConfigurationError(
            f"{name}.apply is missing or async",
            next_step="define it with a plain `def`; I/O belongs in an outbox effect",
        )
    needed = ("snapshot",) if isinstance(machine, PreparingMachine) else ("snapshot", "restore")
    if missing := [method for method in needed if not usable(method)]:
        _LOG.warning("state_machine_cannot_snapshot", machine=name, missing_or_async=missing)


def acquire(machine: object) -> MachineUse:
    """Reserve ``machine`` for one node. Raises :class:`ConfigurationError` if it is in use."""
    use = _USES.get(id(machine))
    if use is None:
        use = _USES[id(machine)] = MachineUse()
        try:
            weakref.finalize(machine, _forget, id(machine))
        # The machine does not support weak references. Keep it alive, so that no other object gets its id.
        except TypeError:
            use.keep_alive = machine
            atexit.register(_forget, id(machine))
    if use.running:
        raise _refusal(machine, "belongs to a running node")
    use.running = True
    return use


def _forget(key: int) -> None:
    if (saved := _USES.pop(key).saved) is not None:
        saved.close()


def _refusal(machine: object, why: str) -> ConfigurationError:
    return ConfigurationError(f"this {type(machine).__name__} {why}", next_step="give each Node a new state machine")


async def make_initial(machine: Any, use: MachineUse, data_dir: Path, runner: BlockingRunner) -> None:
    """Save the state of a new machine in memory, or reset one that an earlier node changed. Then stop ``runner``.

    Otherwise the log would be applied to it twice. Raises :class:`ConfigurationError` if it cannot be reset.
    """
    try:
        if use.changed:
            if not await _reset(machine, use, runner):
                raise _refusal(machine, "holds an earlier node's state and cannot be reset")
            use.changed = False
        elif use.initial is None:
            saved = use.saved = SavedState(data_dir)
            try:
                use.initial = await saved.take(machine, runner)
            finally:
                if use.initial is None:
                    saved.close()
    finally:
        runner.stop()


async def _reset(machine: Any, use: MachineUse, runner: BlockingRunner) -> bool:
    if use.saved is None or use.initial is None:
        return False
    # If a used machine returns an empty snapshot, its ``snapshot`` method is probably a stub. Comparing snapshots below
    # would then wrongly confirm the reset.
    if (used := await Capture().take(machine, runner)) is None or not used.size:
        return False
    chunks = use.saved.chunks()
    try:
        if isinstance(machine, PreparingMachine):
            prepared = await run_on(runner, lambda: prepare_state(machine, chunks))
            machine.adopt(prepared())
        else:
            machine.restore(await run_on(runner, lambda: list(chunks)))
    except Exception as error:  # The application's methods may raise anything.
        _LOG.warning("state_machine_reset_failed", exc_info=error)
        return False
    return await Capture().take(machine, runner) == use.initial
