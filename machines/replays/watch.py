"""Hands the results of applied proposals to ``FirstResults``, and reports what that has found."""

from collections.abc import Callable
from functools import partial
from itertools import chain, starmap
from typing import Any

from ...base.logs import get_logger
from ...outbox.health.facts import ChangedResult
from ...outbox.health.machine import EXPLAIN_REPLAY
from ...raft.core.entry import Entry, EntryKind, Snapshot
from ...raft.node.apply.verdicts import Dismiss
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...raft.node.runner import BlockingRunner, run_on
from ...storage.directory.formatting import FIRST_RESULTS
from ...storage.directory.identity import DataDirectory
from ..hosts.staging import Staging
from ..verdicts.lookahead import verdicts_in
from .first_results import FirstResults
from .likeness import change_between

GATHER_S = 0.05
"""Results are recorded at most this often, because waking a thread costs more than a proposal does."""

_LOG = get_logger("fencepost.embedding")
_EMBEDDED = int(EntryKind.EMBEDDED)


class ReplayWatch(LoopObserver):
    """All work on the results is done on the thread of ``runner``."""

    def __init__(self, loop: RaftLoop, staging: Staging, directory: DataDirectory, runner: BlockingRunner) -> None:
        self._loop, self._staging, self._runner = loop, staging, runner
        compare = partial(change_between, codec=staging.applier.results)
        self._file = FirstResults(directory.disk, directory.path / FIRST_RESULTS, directory.instance_id, compare)
        self._gathered: list[tuple[list[Entry], list[Any]]] = []
        self._trimmed_to = loop.raft.stored_snapshot_index
        self._is_pausing = self._has_failed = False
        self._reported_at = 0
        """The log's last index when the difference was first reported. Only a later dismissal ends it."""
        self.difference: ChangedResult | None = None
        staging.opened.add_done_callback(self._open)

    def _open(self, _: object) -> None:
        """Open the file. The node applies nothing until its machine is open, so no result can arrive before this."""
        if not self._loop.stopped:
            self._run(partial(self._file.open, self._trimmed_to, self._staging.host.stored.index))

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        self._gathered.append((entries, results))
        if self.difference and self._is_dismissed_in(entries, self.difference):
            self._forget()
        elif not self._is_pausing:
            self._record_and_pause()

    def restored(self, snapshot: Snapshot) -> None:
        """A copy has replaced the state, so the recorded results and any difference no longer describe this node."""
        self._forget()

    def before_turn_ends(self, now: int) -> None:
        raft = self._loop.raft
        if self.difference and not self._reported_at and raft.leader:
            self._reported_at = max(raft.told_commit_index, raft.log.last_index)

    async def catch_up(self) -> None:
        """Return once ``difference`` covers all that is applied."""
        if self._gathered:
            self._record()
        await run_on(self._runner, lambda: None)

    async def close(self) -> None:
        try:
            await self.catch_up()
        finally:
            self._run(self._file.close)
            self._runner.stop()

    def _is_dismissed_in(self, entries: list[Entry], difference: ChangedResult) -> bool:
        return any(
            isinstance(verdict, Dismiss) and verdict.through >= difference.entry and 0 < self._reported_at < entry.index
            for entry, verdict in verdicts_in(entries)
        )

    def _forget(self) -> None:
        self._gathered = []
        self._run(self._file.forget)

    def _record_and_pause(self) -> None:
        self._is_pausing = bool(self._gathered) and not self._loop.stopped
        if self._is_pausing:
            self._record()
            self._loop.event_loop.call_later(GATHER_S, self._loop.guarded(self._record_and_pause))

    def _record(self) -> None:
        gathered, self._gathered, file = self._gathered, [], self._file

        def take() -> None:
            pairs = chain.from_iterable(starmap(zip, gathered))
            file.take([(each.index, each.term, result or b"") for each, result in pairs if each.kind == _EMBEDDED])

        self._run(take)
        if (index := self._loop.raft.stored_snapshot_index) != self._trimmed_to:
            self._trimmed_to = index
            self._run(partial(file.trim, index))

    def _run(self, work: Callable[[], None]) -> None:
        self._runner.run(work, self._ended)

    def _ended(self, result: None, error: BaseException | None) -> None:
        """A failure costs only the comparison, so the node goes on."""
        if error is not None and not self._has_failed:
            self._has_failed = True
            _LOG.warning("results_not_recorded", error=str(error))
        if (found := self._file.difference) != self.difference:
            self.difference, self._reported_at = found, 0
            if found is not None:
                _LOG.error("replay_differs", index=found.entry, change=found.change, next_step=EXPLAIN_REPLAY)
