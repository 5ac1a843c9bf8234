"""Connects a machine on disk to the node's loop (``BackgroundMachine``).

The machine's thread does one job at a time, in order. So a capture sees exactly the batches that were staged before it,
and the install of a snapshot follows the batch that it makes obsolete.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Any

from .....base.errors import SnapshotFailed, StateMismatch, StorageError, StorageFull
from .....outbox.state.codec import Enqueued
from .....raft.core.entry import Entry, EntryKind, Snapshot
from .....raft.node.apply.machines import CannotApply, Captured, OnCaptured
from .....raft.node.loop import RaftLoop
from .....raft.node.observers import LoopObserver
from .....raft.node.runner import BlockingRunner, run_on
from .....raft.node.snapshot_format import skip
from .....storage.directory.identity import DataDirectory
from .....storage.failures import is_full
from .....storage.snapshots.store import FileSnapshotStore
from ...applying.dedupe import Ids
from ...applying.envelope import decode_version
from ...applying.snapshot_head import Head, Position, read_head
from ..lag import LagWatch
from .bookmarks import Home
from .reads import DiskReads
from .state import Batch, DiskState
from .trimming import Trimmer

BATCH_NS = 50_000_000
"""A batch ends after this time, so that the first results of a slow machine do not wait for all the others."""
ENTRY_NS_MIN = 50_000
"""The least time that an entry is assumed to take. It bounds the backlog of a fast machine that suddenly hangs."""

_Prepared = tuple[Head | None, Ids]


class DiskDriver(LoopObserver):
    """The embedded machine of a node whose application keeps its state on disk. Used on the node's loop."""

    def __init__(self, state: DiskState[Any, Any]) -> None:
        self.state = state
        self.check_proposal = state.check_proposal
        self.program = state.program
        self.version = 1
        """The cluster's version at the applied index. The state's own is ahead of this during a batch."""
        self.busy = True
        self.staged_index = 0
        self.entry_ns: float = ENTRY_NS_MIN
        self._recent_ns = self._recent_entries = 0.0
        self._results: deque[bytes] = deque()
        self._enqueued: dict[int, Sequence[Enqueued]] = {}
        self._digest = b""
        self._adopted: _Prepared = (None, Ids())
        self._installs = 0
        """Counts the snapshots that have replaced the state. Each makes the results of earlier jobs obsolete."""

    @property
    def commands_applied(self) -> int:
        return self.state.applied

    # -- starting and closing -----------------------------------------------------------------------

    def start(
        self,
        loop: RaftLoop,
        directory: DataDirectory,
        snapshots: FileSnapshotStore,
        make_runner: Callable[[str], BlockingRunner],
    ) -> None:
        """Open the machine in the background. ``opened`` completes after that, or when the node has stopped."""
        self._loop, self._snapshots, self._runner = loop, snapshots, make_runner("machine")
        self.reads = DiskReads(self.state, loop, partial(make_runner, "queries"))
        self.opened: asyncio.Future[None] = loop.event_loop.create_future()
        loop.observe(self)
        loop.observe(LagWatch(loop))
        loop.observe(Trimmer(self.state, loop))
        head = self._adopted[0]
        disk = head.disk if head else None
        loop.raft.snapshot_is_whole = disk is None or disk.whole
        home = Home(directory.cluster_id, directory.incarnation, directory.node_id, directory.instance_id)
        self._run(partial(self.state.open, home, loop.raft.log.last_index, disk.position if disk else Position()))
        self._install(loop.raft.snapshot)

    def stopped(self) -> None:
        self.state.closing = True
        self.reads.stop()
        if not self.opened.done():
            self.opened.set_result(None)

    async def close(self) -> None:
        """Close the machine after its current job. That also happens if the caller stops waiting."""
        try:
            await run_on(self._runner, self.state.close)
        finally:
            self._runner.stop()

    # -- applying -----------------------------------------------------------------------------------

    def stage(self, entries: list[Entry], *, ends_at_point: bool) -> None:
        is_replay = entries[0].index <= self.state.stored.index
        if not (ends_at_point or is_replay or any(entry.kind == EntryKind.EMBEDDED for entry in entries)):
            self.staged_index = entries[-1].index
            return
        self.busy = True
        now, snapshot, installs = self._loop.now, self._loop.raft.snapshot, self._installs
        began, covered = now(), 0 if snapshot is None else snapshot.last_index

        def staged(batch: Batch | CannotApply) -> None:
            if installs != self._installs:
                return
            if isinstance(batch, CannotApply):
                self._loop.applier.stall(batch)
            else:
                self.staged_index, self._results, self._digest = batch.last_index, deque(batch.results), batch.digest
                self._enqueued = batch.enqueued
                self._measure(now() - began, batch.last_index + 1 - entries[0].index)
            self._resume()

        work = partial(self.state.apply_batch, entries, ends_at_point, covered, lambda: now() < began + BATCH_NS)
        self._run(work, staged)

    def _measure(self, took_ns: int, entries: int) -> None:
        self._recent_ns = 0.8 * self._recent_ns + took_ns
        self._recent_entries = 0.8 * self._recent_entries + entries
        self.entry_ns = max(self._recent_ns / self._recent_entries, ENTRY_NS_MIN)

    def _resume(self) -> None:
        self.busy = False
        self._loop.executor.backlog.resume()

    def apply(self, entry: Entry) -> bytes:
        self.version = max(self.version, decode_version(entry.data) or 1)
        if self._enqueued:
            self.state.to_outbox(self._enqueued.pop(entry.index, ()))
        return self._results.popleft()

    def state_digest(self) -> bytes:
        return self._digest

    # -- snapshots ----------------------------------------------------------------------------------

    @property
    def snapshot_bytes(self) -> int:
        """What paces ordinary snapshots. Each writes all ids and their results again."""
        return self.state.ids.size_bytes

    def capture(self, whole: bool, done: OnCaptured) -> None:
        def capture() -> Captured:
            head, copy, is_whole = self.state.capture(whole)
            if copy is None:
                return Captured(head, is_whole)
            return Captured(chain(head, copy), is_whole, partial(self._run, partial(self.state.release, copy)))

        self._run(capture, done)

    def snapshot(self) -> Iterable[bytes]:
        raise AssertionError("a machine on disk is captured on its own thread")

    def prepare(self, chunks: Iterable[bytes]) -> _Prepared:
        """Read the ids. The application's chunks are read again later, if the core decides to use this snapshot."""
        reading = iter(chunks)
        prepared = read_head(reading, self.program, on_disk=True)
        skip(reading)
        return prepared

    def adopt(self, prepared: _Prepared) -> None:
        self._adopted, self.busy = prepared, True
        self.version = prepared[0].version if prepared[0] else 1

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.adopt(self.prepare(chunks))

    def restored(self, snapshot: Snapshot) -> None:
        self._install(snapshot)

    def _install(self, snapshot: Snapshot | None) -> None:
        """Bring the machine to the adopted snapshot. That snapshot is durable, so a crash only repeats this."""
        (head, ids), self._adopted = self._adopted, (None, Ids())
        self._installs += 1
        self.staged_index = self._loop.applier.last_applied
        self.reads.unavailable = self._loop.applier.loading = f"the state of {self.state.name} is being loaded"
        work = partial(self.state.adopt, head, ids, lambda: self._snapshots.body(snapshot) if snapshot else ())
        self._run(work, partial(self._installed, self._installs))

    def _installed(self, installs: int, has_state: bool) -> None:
        if installs != self._installs:
            return
        loop, lack = self._loop, ""
        if not has_state:
            how = "behind this node's snapshot" if self.state.stored.index else "missing"
            lack = f"the state of {self.state.name} is {how}"
            if loop.is_sole_voter():
                remedy = "put the machine's current files back, or restore a backup"
                return loop.fail(StateMismatch(f"{lack}, and no other voter has it", next_step=remedy))
            lack += "; this node waits for a copy from a leader that has it"
        self.reads.unavailable = loop.applier.stalled = lack
        loop.raft.lacks_state, loop.applier.loading = not has_state, ""
        self._resume()
        if not self.opened.done():
            self.opened.set_result(None)
        return None

    # -- the thread ---------------------------------------------------------------------------------

    def _run(self, work: Callable[[], Any], done: Callable[[Any], None] = lambda result: None) -> None:
        """``done`` gets the result, or an error that the node survives. After any other error, no job runs."""
        loop, state = self._loop, self.state

        def job() -> Any:
            try:
                return None if state.closing else work()
            except (CannotApply, SnapshotFailed) as error:
                return error
            except BaseException:
                state.closing = True
                raise

        def ended(result: Any, error: BaseException | None) -> None:
            if loop.stopped:
                return
            if error is None:
                done(result)
            else:
                loop.fail(_disk_failure(error, state.name) if isinstance(error, OSError) else error)

        self._runner.run(job, loop.guarded(ended))


def _disk_failure(error: OSError, name: str) -> StorageError:
    kind, remedy = (StorageFull, "free space on") if is_full(error) else (StorageError, "check")
    failure = kind(f"the disk of {name} failed: {error}", next_step=f"{remedy} that disk, then start the node again")
    failure.__cause__ = error
    return failure
