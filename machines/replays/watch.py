"""Records the results of applied proposals, compares a replay with them, and holds the machine if it differs."""

from collections.abc import Callable
from functools import partial
from typing import Any

from ...base.logs import get_logger
from ...outbox.health.machine import EXPLAIN_REPLAY
from ...outbox.health.node_facts import ChangedResult
from ...raft.core.entry import Entry, EntryKind, Snapshot
from ...raft.core.events import KnownCommitted, SnapshotOnly
from ...raft.node.apply.verdicts import Dismiss, Verdict
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...raft.node.runner import BlockingRunner, run_on
from ...storage.directory.formatting import FIRST_RESULTS
from ...storage.directory.identity import DataDirectory
from ..hosts.memory.overlay import Overlay
from ..hosts.staging import Staging
from .first_results import FirstResults, rows_of
from .likeness import change_between

_LOG = get_logger("fencepost.embedding")
_EMBEDDED = int(EntryKind.EMBEDDED)


def open_results(directory: DataDirectory, staging: Staging, snapshot: Snapshot | None) -> FirstResults:
    """This blocks. A failure costs only the comparison."""
    compare = partial(change_between, codec=staging.applier.results)
    file = FirstResults(directory.disk, directory.path / FIRST_RESULTS, directory.instance_id, compare)
    try:
        file.open(snapshot.last_index if snapshot else 0)
    except OSError as error:
        _LOG.warning("results_not_recorded", error=str(error))
    return file


class ReplayWatch(LoopObserver):
    """It is the ``Replays`` of the node's ``Staging``.

    Results are written on the loop, before their callers hear of them, so that they survive a kill. That write goes to
    the page cache, and costs far less than waking a thread. Only while ``runner`` rewrites the file do they wait there.
    """

    def __init__(self, loop: RaftLoop, staging: Staging, file: FirstResults, runner: BlockingRunner) -> None:
        self._loop, self._staging, self._file, self._runner = loop, staging, file, runner
        self._trimmed_to = loop.raft.stored_snapshot_index
        self._jobs, self._has_failed = 0, False
        self._reported_at = 0
        """The log's last index when the difference was first reported. Only a later dismissal ends it."""
        self.difference: ChangedResult | None = None
        self._overlay: Overlay | None = None
        self._before_stop: ChangedResult | None = None
        """A difference that counts only if the snapshot of the last stop cannot make up for it."""
        self._end = file.last if loop.raft.log.matches(*file.last) else (0, 0)
        self.last_recorded = self._end[0]
        staging.watch_replay(self, self.last_recorded)

    def expect(self, overlay: Overlay) -> None:
        """Call this before the node runs."""
        self._overlay, self._end = overlay, max(self._end, (overlay.stop.index, overlay.stop.term))
        self._staging.watch_replay(self, self._end[0])

    def start(self) -> None:
        """Tell Raft that what this node has applied before is committed. The replay then needs no quorum."""
        if self._end[0]:
            self._loop.feed(KnownCommitted(self._loop.now(), *self._end))

    # -- Replays ------------------------------------------------------------------------------------

    def opened(self) -> None:
        if (found := self._file.difference) is None or found == self.difference:
            return
        if found.entry <= self._trimmed_to:  # Release 0.8.0 has gone on, and no release can undo that any more.
            self.difference = found
        elif found.entry <= self._staging.host.stored.index:
            self._hold(found)
        else:  # The replay reaches this entry again, perhaps with another release.
            self._do(partial(self._file.forget, self._trimmed_to))

    def staged(self, entries: list[Entry], results: list[bytes]) -> None:
        if self.difference and self._staging.held:
            return
        own = [each for each in entries if each.kind == _EMBEDDED]
        found = self._file.first_difference([(e.index, e.term, result) for e, result in zip(own, results, strict=True)])
        if (overlay := self._overlay) and entries and entries[0].index <= overlay.stop.index:
            self._before_stop = self._before_stop or found
            if entries[-1].index < overlay.stop.index:
                return
            found = None if overlay.is_kept else self._before_stop
            if overlay.is_kept and (self._before_stop or overlay.is_restored):
                # Another member would replay these entries with the new logic. If no result differs, the release may
                # only have another format. A member that merely lags is then spared it, since it may not read it yet.
                self._loop.feed(SnapshotOnly(self._loop.now(), overlay.stop.index if self._before_stop else 1))
        if found:
            self.differs(found.entry, found.change)

    def differs(self, index: int, change: str) -> None:
        if not self._staging.held:
            self._do(partial(self._file.note, found := ChangedResult(index, change)))
            self._hold(found)

    def follow(self, at: int, verdict: Verdict) -> None:
        """Accept the new results if the operator has named this very entry, after this node had reported it."""
        if (found := self.difference) and verdict == Dismiss(found.entry) and 0 < self._reported_at < at:
            if (overlay := self._overlay) and not overlay.is_kept:
                overlay.file.remove()
            self._forget(found.entry)

    def _hold(self, found: ChangedResult) -> None:
        self.difference, self._reported_at = found, 0
        _LOG.error("replay_differs", index=found.entry, change=found.change, next_step=EXPLAIN_REPLAY)
        self._staging.hold(f"its replay differs: entry {found.entry} {found.change}; see {EXPLAIN_REPLAY}")

    def _forget(self, from_index: int) -> None:
        self.difference = None
        self._file.stop_comparing()
        self._run(partial(self._file.forget, self._trimmed_to, from_index))
        self._staging.hold("")

    # -- LoopObserver -------------------------------------------------------------------------------

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if rows := rows_of(entries, results):
            self._do(partial(self._file.record, rows))

    def restored(self, snapshot: Snapshot) -> None:
        """A copy has replaced the state, so the recorded results and any difference no longer describe this node."""
        self._overlay = None
        self._forget(0)

    def before_turn_ends(self, now: int) -> None:
        raft = self._loop.raft
        if self.difference and not self._reported_at and raft.leader:
            self._reported_at = max(raft.told_commit_index, raft.log.last_index)
        # The file is being read for as long as the replay lasts.
        if raft.stored_snapshot_index != self._trimmed_to and not (self._staging.is_replaying or self._staging.held):
            self._trimmed_to = raft.stored_snapshot_index
            self._run(partial(self._file.trim, self._trimmed_to))

    async def close(self) -> None:
        try:
            await run_on(self._runner, self._file.close)
        finally:
            self._runner.stop()

    # -- the file -----------------------------------------------------------------------------------

    def _do(self, work: Callable[[], None]) -> None:
        if self._jobs:
            return self._run(work)
        try:
            return work()
        except OSError as error:
            return self._failed(error)

    def _run(self, work: Callable[[], None]) -> None:
        self._jobs += 1
        self._runner.run(work, self._ended)

    def _ended(self, result: None, error: BaseException | None) -> None:
        self._jobs -= 1
        if error is not None:
            self._failed(error)

    def _failed(self, error: BaseException) -> None:
        """A failure costs only the comparison, so the node goes on."""
        if not self._has_failed:
            self._has_failed = True
            _LOG.warning("results_not_recorded", error=str(error))
