"""The host of a machine on disk (``MachineHost``).

The machine's thread does one job at a time, in order. So a capture sees exactly the batches that were staged before it,
and the install of a snapshot follows the batch that it makes obsolete.
"""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from typing import Any

from ....api.status import Check
from ....base.errors import NotFound, SnapshotFailed, StorageError, StorageFull
from ....outbox.health.node_facts import Rewrite
from ....raft.core.contents import Contents
from ....raft.core.entry import EntryKind, Snapshot
from ....raft.node.apply.staging import Captured, OnCaptured
from ....raft.node.copies import Copies
from ....raft.node.runner import run_on
from ....raft.node.snapshot_format import skip
from ....storage.directory.disk_space import StateSpace
from ....storage.failures import is_full, out_of_descriptors
from ....storage.shortage import is_exhausted
from ....storage.snapshots.receiver import Diversion
from ...applying.batches import Batch, Job
from ...applying.dedupe import Ids
from ...applying.snapshot_head import Head, Position, read_head
from ...applying.trials import Trial, Tried
from ..interface import Clearance, Query, Site
from .bookmarks import Home
from .inbox import Inbox
from .intake import Intake
from .reads import DiskReads
from .room import Room
from .state import DiskState
from .trimming import Trimmer
from .upkeep import Upkeep

BATCH_NS = 50_000_000
"""A batch ends after this time, so that the first results of a slow machine do not wait for all the others."""
ENTRY_NS_MIN = 50_000

_Prepared = tuple[Head | None, Ids]


class DiskHost:
    kind = "disk"
    keeps_files = True
    batch_ns = BATCH_NS
    entry_ns_min = ENTRY_NS_MIN
    _is_started = False
    _upkeep: Upkeep | None = None

    def __init__(self, state: DiskState[Any, Any]) -> None:
        self.state = state
        self.applier = state.applier
        self._adopted: _Prepared = (None, Ids())
        self.state_space = None if state.inbox is None else partial(self._space, state.inbox)

    def _space(self, inbox: Inbox) -> StateSpace | None:
        return inbox.space() if self._is_started else None

    @property
    def snapshot_bytes(self) -> int:
        """The size of the ids and their results, which every snapshot has to write again."""
        return self.applier.ids.size_bytes

    @property
    def damage(self) -> StorageError | None:
        return self.state.damage

    @property
    def rewrite(self) -> Rewrite | None:
        return self._upkeep.rewrite if self._upkeep else None

    @property
    def refusal(self) -> str:
        return self._intake.refusal

    @property
    def stuck_queries(self) -> list[str]:
        return self.reads.stuck

    def query_counts(self) -> dict[str, int]:
        return {"interrupted": self.reads.interrupted, "stuck": len(self.reads.stuck)}

    def file_bytes(self) -> dict[str, int]:
        return self.state.file_bytes()

    def checks(self) -> dict[str, Check]:
        blocked = self.reads.is_blocked and "no query can begin, because too many run on without their callers"
        return {name: Check(False, why) for name, why in (("queries", blocked), ("disk", self.refusal)) if why}

    # -- starting and closing -----------------------------------------------------------------------

    def start(self, site: Site) -> None:
        """Open the machine in the background."""
        loop, directory = site.loop, site.directory
        self._site, self._runner = site, site.make_runner("machine")
        self.reads = DiskReads(self.state, loop, partial(site.make_runner, "queries"), directory.shortage)
        if (engine := self.applier.program.engine) is not None:
            self._upkeep = Upkeep(self.state, engine, loop, self._run)
            loop.observe(self._upkeep)
        assert loop.snapshots is not None
        self._room = Room(site, self.state.inbox, self.state.file_bytes)
        self._intake, self._is_started = Intake(self.state, self._room, loop.now), True
        loop.snapshots.copies = Copies(loop.snapshots, loop, self._room)
        loop.observe(Trimmer(self.state, loop, loop.snapshots))
        home = Home(directory.cluster_id, directory.incarnation, directory.node_id, directory.instance_id)
        self._run(partial(self.state.open, home, loop.raft.log.last_index, _position_in(self._adopted[0])))

    def stop(self) -> None:
        self.state.closing = True
        self.reads.stop()

    @property
    def is_closing(self) -> bool:
        return self.state.closing and self.state.is_open

    async def close(self) -> None:
        """Close the machine after its current job. That also happens if the caller stops waiting."""
        try:
            await run_on(self._runner, self._close)
        finally:
            self._runner.stop()

    def _close(self) -> None:
        if self.state.inbox is not None:
            self.state.inbox.close()
        self.state.close()

    # -- applying and reading -----------------------------------------------------------------------

    def wants(self, job: Job) -> bool:
        is_replay = job.entries[0].index <= self.state.stored.index
        scans = job.orders.scans
        return (
            job.ends_at_point
            or is_replay
            or any(each.kind == EntryKind.EMBEDDED or each.index in scans for each in job.entries)
        )

    def apply(self, job: Job, done: Callable[[Batch], None]) -> None:
        self._run(*self._room.paced(partial(self.state.apply_batch, job), done), is_batch=True)

    def try_out(self, trial: Trial, done: Callable[[Tried], None]) -> None:
        self._run(partial(self.state.try_out, trial), done)

    def verify(self, ends: Callable[[], bool], done: Callable[[None], None]) -> None:
        self._run(partial(self.state.verify, ends), done)

    def read(self, query: Query, staged_index: int) -> None:
        self.reads.ask(query)

    # -- snapshots ----------------------------------------------------------------------------------

    def admit(self, size: int) -> Diversion | None:
        return self._intake.admit(size)

    def capture(self, whole: bool, clearance: Clearance, done: OnCaptured) -> None:
        def capture() -> Captured:
            head, copy, is_whole = self.state.capture(whole)
            self._empty_inbox()
            if copy is None:
                return Captured(head, is_whole)
            self._room.watch(copy)
            ids = Contents.of(head)
            contents = Contents(ids.volumes, chain(ids.body, copy))
            return Captured(contents, is_whole, partial(self._run, partial(self.state.release, copy)))

        def copied(outcome: Captured | SnapshotFailed) -> None:
            if isinstance(outcome, Captured) and not clearance.may_copy(is_edited=self.state.has_copied_edit):
                outcome.release()
                reason = f"another program may have written to {self.applier.name}, and no scan has compared it yet"
                outcome = SnapshotFailed(reason, next_step="try again when fencepost machine status shows that one has")
            done(outcome)

        self._run(capture, copied if whole else done)

    def prepare(self, chunks: Iterable[bytes]) -> _Prepared:
        """Read the ids. The application's chunks are read again later, if the core decides to use this snapshot."""
        contents = Contents.of(chunks)
        reading = iter(contents.body)
        prepared = read_head(reading, contents.volumes, self.applier.program, on_disk=True)
        skip(reading)
        return prepared

    def adopt(self, prepared: _Prepared) -> int:
        self._adopted = prepared
        return prepared[0].version if prepared[0] else 1

    @property
    def adopted_is_whole(self) -> bool:
        head = self._adopted[0]
        return head is None or head.disk is None or head.disk.whole

    @property
    def is_empty(self) -> bool:
        return self.state.was_empty

    @property
    def stored(self) -> Position:
        return self.state.stored

    def install(self, snapshot: Snapshot | None, done: Callable[[str], None], *, is_wrong: bool) -> None:
        """Install the snapshot on the machine's thread. It is durable, so after a crash the start repeats this."""
        adopted, self._adopted = self._adopted, (None, Ids())

        def install() -> str:
            lack = self._install(snapshot, adopted, is_wrong)
            self._empty_inbox()
            return lack

        self._run(install, done)

    def _install(self, snapshot: Snapshot | None, prepared: _Prepared, is_wrong: bool) -> str:
        state = self.state
        has_state = snapshot is None or state.adopt(*prepared, partial(self._site.read_snapshot, snapshot), is_wrong)
        if has_state:
            return ""
        how = "behind this node's snapshot" if state.stored.index else "missing"
        return f"the state of {state.name} is {how}"

    def _empty_inbox(self) -> None:
        """Delete a copy that the files have caught up with. Call this only if they are durable or just opened."""
        if self.state.inbox is not None:
            self.state.inbox.discard_up_to(self.state.stored.index)

    def rewind(self, snapshot: Snapshot | None, done: Callable[[str], None]) -> None:
        """Go back to the snapshot. The inbox keeps its copy, which a newer snapshot may need until the next sync."""
        last_index = self._site.loop.raft.log.last_index

        def rewind() -> str:
            try:
                prepared = self._site.prepare_snapshot(snapshot, self.prepare) if snapshot else (None, Ids())
            except NotFound:
                return "the snapshot from which to rebuild the state was deleted"
            self.state.reopen(last_index, _position_in(prepared[0]))
            return self._install(snapshot, prepared, False)

        self._run(rewind, done)

    # -- the thread ---------------------------------------------------------------------------------

    def _run(
        self, work: Callable[[], Any], done: Callable[[Any], None] = lambda result: None, *, is_batch: bool = False
    ) -> None:
        """``done`` gets the result, or an error that the node survives. After any other error, no job runs."""
        loop, state, engine = self._site.loop, self.state, self.applier.program.engine

        def job() -> Any:
            try:
                if state.closing:
                    return None
                if engine is not None and not is_batch:
                    engine._end_trial()
                return work()
            except SnapshotFailed as error:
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
                loop.fail(_disk_failure(error, self.applier.name) if isinstance(error, OSError) else error)

        self._runner.run(job, loop.guarded(ended))


def _position_in(head: Head | None) -> Position:
    return head.disk.position if head and head.disk else Position()


def _disk_failure(error: OSError, name: str) -> StorageError:
    if is_exhausted(error):
        return out_of_descriptors(error, f"using {name}")
    kind, remedy = (StorageFull, "free space on") if is_full(error) else (StorageError, "check")
    failure = kind(f"the disk of {name} failed: {error}", next_step=f"{remedy} that disk, then start the node again")
    failure.__cause__ = error
    return failure
