"""The one interface behind which the application's machine runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, Protocol

from ....raft.core.entry import Snapshot
from ....raft.node.apply.staging import OnCaptured
from ....raft.node.loop import RaftLoop
from ....raft.node.runner import BlockingRunner
from ....storage.directory.identity import DataDirectory
from ....storage.snapshots.store import FileSnapshotStore
from ..applying.applier import ProposalApplier
from ..applying.batches import Batch, Job

Answer = tuple[Any, int, BaseException | None]
"""A query's result, the index of the state that it saw, and its exception."""


class Query(Protocol):
    with_index: bool
    answer: asyncio.Future[Answer]

    @property
    def function(self) -> Callable[..., Any]: ...


class Site(NamedTuple):
    """The node on which a host runs."""

    loop: RaftLoop
    directory: DataDirectory
    snapshots: FileSnapshotStore
    make_runner: Callable[[str], BlockingRunner]


class MachineHost(Protocol):
    """Except for ``prepare``, its methods are called on the node's loop, and so is each ``done``.

    A host for memory calls ``done`` at once, and a host for disk after its thread. Jobs end in order.
    An error that the node cannot survive stops the loop, and ``done`` is then not called.
    """

    keeps_files: bool
    batch_ns: int
    """A batch ends after this time."""

    @property
    def applier(self) -> ProposalApplier[Any, Any]: ...

    @property
    def snapshot_bytes(self) -> int:
        """The size of an ordinary snapshot, which paces them."""

    @property
    def adopted_is_whole(self) -> bool:
        """Whether the snapshot that was adopted, and is not installed yet, holds all of the state."""

    @property
    def is_closing(self) -> bool:
        """Whether the node has stopped, and the machine's files are still open."""

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        """Decode a snapshot, on any thread, without changing the machine."""

    def adopt(self, prepared: Any) -> int:
        """Begin to replace the state, and return its version. ``install`` follows. This may precede ``start``."""

    def start(self, site: Site) -> None: ...

    def install(self, snapshot: Snapshot | None, done: Callable[[str], None]) -> None:
        """Bring the machine to the adopted snapshot. ``done`` gets why that takes a copy, or an empty text."""

    def wants(self, job: Job) -> bool:
        """Whether the job has any work for the machine."""

    def apply(self, job: Job, done: Callable[[Batch], None]) -> None: ...

    def capture(self, whole: bool, done: OnCaptured) -> None: ...

    def read(self, query: Query, staged_index: int) -> None:
        """Answer from a state that includes ``staged_index``."""

    def stop(self) -> None:
        """The node has stopped. End the work early."""

    async def close(self) -> None: ...
