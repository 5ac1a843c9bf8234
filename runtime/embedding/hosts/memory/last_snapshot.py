"""Takes a snapshot of a machine in memory at a planned stop, so that the next release does not apply old entries again.

The program has not asked for this snapshot, so it must cost the program nothing. The log is not compacted, and
``Node.entries`` yields after the restart what it yielded before. A machine that can only be rebuilt from the log gets
no snapshot. Neither does one that takes too long.
"""

from __future__ import annotations

import asyncio
import dis
import inspect
from collections.abc import Callable
from contextlib import suppress
from itertools import chain
from typing import Any

import msgspec

from .....base.errors import StorageError
from .....base.logs import get_logger
from .....raft.core.events import CompactLog
from .....raft.core.snapshot import label_at
from .....raft.node.apply.machines import PreparingMachine
from .....raft.node.runner import BlockingRunner, run_on
from .....storage.directory.formatting import UNAPPLIED
from .....storage.statefiles import read_state, write_state
from ....node import Server
from .captures import SavedState
from .replay_guard import ReplayGuard
from .reuse import MachineUse
from .state import EmbeddedMachine

TIMEOUT_S = 3.0
"""How long the snapshot may prolong a stop."""
CATCH_UP_S = 0.5
"""How much of that time the node waits for the last entries of its log to be committed and applied."""
_POLL_S = 0.005

_LOG = get_logger("fencepost.embedding")


class Unapplied(msgspec.Struct, frozen=True):
    """The body of the file ``unapplied``: which of the proposals from ``first`` to ``last`` have had no effect."""

    instance_id: str
    first: int
    last: int
    indexes: list[int]


class LastSnapshot:
    def __init__(
        self,
        machine: Any,
        adapter: EmbeddedMachine[Any, Any],
        use: MachineUse,
        server: Server,
        guard: ReplayGuard,
        make_runner: Callable[[], BlockingRunner],
    ) -> None:
        self._machine, self._adapter, self._use, self._guard = machine, adapter, use, guard
        self._server, self._make_runner = server, make_runner
        self._disk, self._path = server.directory.disk, server.directory.path / UNAPPLIED

    # -- the next start -----------------------------------------------------------------------------

    def start(self) -> None:
        """Call this once the node is loaded, and before it runs."""
        server, index = self._server, self._server.raft.stored_snapshot_index
        with suppress(StorageError, msgspec.ValidationError):  # Without the file, only the snapshot's ids can tell.
            found = msgspec.convert(read_state(self._disk, self._path, UNAPPLIED), Unapplied)
            if found.instance_id == server.directory.instance_id and index <= found.last:
                self._adapter.resume_tracking(found.first, found.indexes, index)
        if server.raft.options.snapshot_entries and _can_restore(self._machine):
            self._compact_if_due(index)
            server.last_steps.append(self._take_in_time)

    def _compact_if_due(self, index: int) -> None:
        """The next ordinary snapshot is counted from this one, so a node that restarts often would never reach it."""
        loop, raft = self._server.loop, self._server.raft
        through, unneeded = raft.sizes.cut(index), index - raft.options.retained_entries
        if unneeded - raft.log.previous_index >= raft.options.snapshot_entries:
            through = max(through, unneeded)
        if through > raft.log.previous_index:
            loop.feed(CompactLog(loop.now(), through))

    # -- the stop -----------------------------------------------------------------------------------

    async def _take_in_time(self) -> None:
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await self._stop_at_rest()
                if await self._is_wanted():
                    await self._take()
        except TimeoutError:
            self._guard.leave_alone()
            _not_taken(f"it would have taken more than {TIMEOUT_S:g} s")
        except StorageError as error:
            _not_taken(error.message)

    async def _stop_at_rest(self) -> None:
        """Stop the node's loop between two batches, so that the state is that of the applied index."""
        loop, raft, now = self._server.loop, self._server.raft, self._server.loop.event_loop.time
        # Other nodes may have answered the callers of these entries already.
        last_index, deadline = raft.log.last_index, now() + CATCH_UP_S

        async def wait_while(condition: Callable[[], object]) -> None:
            while condition() and not (loop.stopped or loop.applier.unavailable) and now() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(_POLL_S)

        if not loop.stopped:
            loop.apply_promptly()
        await wait_while(lambda: loop.applier.last_applied < (last_index if raft.leader else raft.apply_reported))
        loop.executor.backlog.when_at_rest(loop.stop)
        deadline = now() + CATCH_UP_S
        await wait_while(lambda: True)
        loop.stop()

    async def _is_wanted(self) -> bool:
        """Whether there is anything new to keep, and no doubt that it is right. A restart may correct a wrong state."""
        server, raft, applier, staging = self._server, self._server.raft, self._server.applier, self._server.staging
        assert staging is not None
        assert server.replays is not None
        index = applier.last_applied
        if staging.last_proposal <= raft.stored_snapshot_index or server.loop.failed.done():
            return False
        if staging.busy or staging.staged_index != index or staging.failure or staging.withholds():
            return False
        if applier.unavailable or index < raft.log.window_start - 1 or not raft.configuration_at(index)[1].voters:
            return False
        await server.replays.catch_up()
        return not (server.replays.difference or server.divergence.differs_from() or self._guard.has_doubts)

    async def _take(self) -> None:
        server, adapter = self._server, self._adapter
        label = label_at(server.raft, server.applier.last_applied)
        saved, runner = SavedState(server.directory.path), self._make_runner()
        try:
            if (state := await saved.take_on_thread(self._machine, runner)) is None:
                _not_taken(f"{adapter.name}.snapshot() has failed, or the disk is full")
            elif state.size and state != self._use.initial:  # Otherwise its ``snapshot`` may be a stub.
                first, indexes = adapter.tracked()
                body = msgspec.to_builtins(Unapplied(server.directory.instance_id, first, label.last_index, indexes))
                await run_on(runner, lambda: write_state(self._disk, self._path, UNAPPLIED, body))
                await self._guard.record_close(runner, state)
                await server.snapshots.write_last(label, server.applier.capture(chain(adapter.head(), saved.chunks())))
        finally:
            runner.run(saved.close, lambda result, error: None)
            runner.stop()


def _not_taken(reason: str) -> None:
    _LOG.warning("last_snapshot_not_taken", reason=reason, next_step="none; the next start replays the log")


def _can_restore(machine: Any) -> bool:
    """False if the method that gets a snapshot's chunks is missing, or is a stub that never looks at them."""
    method = getattr(machine, "prepare" if isinstance(machine, PreparingMachine) else "restore", None)
    if not callable(method) or inspect.iscoroutinefunction(method):
        return False
    if not inspect.isfunction(function := inspect.unwrap(getattr(method, "__func__", method))):
        return True
    chunks = next(iter(inspect.signature(method).parameters), None)
    # Some instructions name two variables.
    return any(
        chunks in (each.argval if isinstance(each.argval, tuple) else (each.argval,))
        for each in dis.get_instructions(function)
    )
