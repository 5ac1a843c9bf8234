"""The one interface behind which the application's machine runs."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Protocol

from ...api.status import Check
from ...base.errors import StorageCorrupt, StorageError
from ...outbox.health.node_facts import Rewrite
from ...raft.core.contents import Contents
from ...raft.core.entry import Entry, EntryKind, Snapshot
from ...raft.node.apply.staging import OnCaptured
from ...raft.node.apply.verdicts import Verdict
from ...raft.node.loop import RaftLoop
from ...raft.node.runner import BlockingRunner
from ...raft.node.snapshot_format import decode_snapshot, skip
from ...storage.directory.disk_space import MeasureState
from ...storage.directory.identity import DataDirectory
from ...storage.snapshots.receiver import Diversion
from ...storage.snapshots.store import FileSnapshotStore
from ..applying.applier import CannotApply, Orders, ProposalApplier
from ..applying.batches import Batch, Job
from ..applying.snapshot_head import Position
from ..applying.trials import Trial, Tried

_EMBEDDED = int(EntryKind.EMBEDDED)

Answer = tuple[Any, int, BaseException | None]
"""A query's result, the index of the state that it saw, and its exception."""


class Query(Protocol):
    with_index: bool
    answer: asyncio.Future[Answer]

    @property
    def function(self) -> Callable[..., Any]: ...


def no_query(*view: object) -> None:
    """The query of a read that only waits until this node has applied what is committed."""


class Site(NamedTuple):
    """The node on which a host runs."""

    loop: RaftLoop
    directory: DataDirectory
    snapshots: FileSnapshotStore
    make_runner: Callable[[str], BlockingRunner]

    def read_snapshot[T](self, snapshot: Snapshot, read: Callable[[Iterator[bytes]], T]) -> T:
        """Pass the machine's chunks to ``read``. This blocks. Raises :class:`NotFound` if the snapshot is deleted."""
        readers: dict[int, Any] = dict.fromkeys(map(int, EntryKind), skip) | {_EMBEDDED: read}
        found: T = decode_snapshot(self.snapshots.body(snapshot), readers, readers.keys() - {_EMBEDDED})[_EMBEDDED]
        return found

    def prepare_snapshot[T](self, snapshot: Snapshot, prepare: Callable[[Contents], T]) -> T:
        """Like :meth:`read_snapshot`, but with the snapshot's volumes."""
        volumes = Contents.of(self.snapshots.contents(snapshot)).volumes
        try:
            return self.read_snapshot(snapshot, lambda chunks: prepare(Contents(volumes, chunks)))
        except StorageCorrupt:
            self.snapshots.body(snapshot)  # A volume that went with its snapshot is no damage, so raise NotFound.
            raise


class Clearance(Protocol):
    """Tells ``Staging`` how far the log and the other nodes let it go. ``verdicts/checker.py`` implements it."""

    def look_ahead(self, index: int, older: Iterable[Entry] = ()) -> None: ...

    def safe_index(self) -> int:
        """The last index that may be staged."""

    def orders(self, index: int) -> tuple[Orders, int]:
        """The orders for the entry at ``index``, and the last entry for which they hold too."""

    def staged(self, first: int, orders: Orders, batch: Batch) -> None:
        """Called when the batch that began with the entry ``first`` has ended."""

    def idle(self) -> None:
        """Called after a batch on a thread has ended, and the next one has had its chance to begin."""

    def cleared_index(self) -> int:
        """The last index that may be applied."""

    def is_applied_alone(self) -> bool:
        """Whether this node has applied entries that are not settled yet, in order to give a copy."""

    def survives(self, failure: CannotApply) -> bool:
        """Whether a verdict will take the node past this entry."""

    def may_copy(self, *, is_edited: bool) -> bool:
        """Whether the captured state may be sent away. ``is_edited`` says that another program has written to it."""

    def installed(self, *, is_copy: bool, had_given_way: bool) -> None: ...


class Replays(Protocol):
    """Compares a replay with what the entries did at first. ``replays/watch.py`` implements it."""

    def opened(self) -> None:
        """The machine is open, so its position is known."""

    def staged(self, entries: list[Entry], results: list[bytes]) -> None: ...

    def differs(self, index: int, change: str) -> None: ...

    def follow(self, at: int, verdict: Verdict) -> None: ...


class MachineHost(Protocol):
    """Runs the machine. Its methods are called on the node's loop, except ``prepare``, ``admit`` and ``state_space``.

    Each ``done`` is called there too: at once by a host for memory, and after the thread's job by a host for disk. Jobs
    end in order. An error that the node cannot survive stops the loop, and ``done`` is then not called.
    """

    kind: str
    """``memory`` or ``disk``, for the handshake."""
    keeps_files: bool
    batch_ns: int
    """A batch ends after this time."""
    entry_ns_min: int
    """The least time that an entry is assumed to take. It bounds the backlog of a fast machine that suddenly hangs."""

    @property
    def state_space(self) -> MeasureState | None:
        """Measures the machine's files for the log's watch on free space. None if their place is not known."""

    @property
    def refusal(self) -> str:
        """Why this node has no room for the copy that it is being offered; empty if it has."""

    @property
    def stuck_queries(self) -> list[str]:
        """The source location of each query that keeps running although its callers have gone."""

    def query_counts(self) -> dict[str, int]:
        """The numbers of ``interrupted`` and ``stuck`` queries, if queries run on threads."""

    def file_bytes(self) -> dict[str, int]: ...

    def checks(self) -> dict[str, Check]:
        """The readiness checks that the machine fails."""

    def admit(self, size: int) -> Diversion | None:
        """See ``storage.snapshots.store.Admit``."""

    @property
    def applier(self) -> ProposalApplier[Any, Any]: ...

    @property
    def snapshot_bytes(self) -> int:
        """The size of an ordinary snapshot, which decides how often one is taken."""

    @property
    def rewrite(self) -> Rewrite | None:
        """What has become of the latest request to shrink the machine's file."""

    @property
    def damage(self) -> StorageError | None:
        """Why the machine's files cannot be used. Until a copy is installed, a batch then applies nothing."""

    @property
    def adopted_is_whole(self) -> bool:
        """Whether the snapshot that was adopted, and is not installed yet, holds all of the state."""

    @property
    def is_closing(self) -> bool:
        """Whether the node has stopped, and the machine's files are still open."""

    @property
    def is_empty(self) -> bool:
        """Whether the machine has started without any state of its own."""

    @property
    def stored(self) -> Position:
        """The last entry that the machine's own files hold."""

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        """Decode a snapshot, on any thread, without changing the machine."""

    def adopt(self, prepared: Any) -> int:
        """Begin to replace the state, and return its version. ``install`` follows. This may precede ``start``."""

    def start(self, site: Site) -> None: ...

    def install(self, snapshot: Snapshot | None, done: Callable[[str], None], *, is_wrong: bool) -> None:
        """Bring the machine to the adopted snapshot. ``done`` gets the reason if a copy is needed, or else ``""``.

        With ``is_wrong``, files are replaced even if they are ahead of the snapshot.
        """

    def rewind(self, snapshot: Snapshot | None, done: Callable[[str], None]) -> None:
        """Drop what a failed entry has left, and go back to the node's own snapshot, as a restart would."""

    def wants(self, job: Job) -> bool:
        """Whether the job has any work for the machine."""

    def apply(self, job: Job, done: Callable[[Batch], None]) -> None: ...

    def verify(self, ends: Callable[[], bool], done: Callable[[None], None]) -> None:
        """Verify the checksums of the machine's files, and set ``damage`` if one is wrong. Stop if ``ends()``."""

    def try_out(self, trial: Trial, done: Callable[[Tried], None]) -> None: ...

    def capture(self, whole: bool, clearance: Clearance, done: OnCaptured) -> None:
        """Capture a snapshot. A copy of the machine's files fails unless ``clearance`` lets it leave this node."""

    def read(self, query: Query, staged_index: int) -> None:
        """Answer from a state that includes ``staged_index``."""

    def stop(self) -> None:
        """The node has stopped. End the work early."""

    async def close(self) -> None: ...
