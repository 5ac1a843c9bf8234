"""The protocols through which a node uses clocks, disks, its peers and state machines."""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Protocol

from ..base.errors import AcknowledgedLost, StorageError

# Clients import this module too, and importing the Raft core would slow their start.
lazy from .core.entry import Entry, Snapshot
lazy from .core.events import Persist
lazy from .core.messages import Message

# -- time and randomness ----------------------------------------------------------------------------


class Clock(Protocol):
    def monotonic_ns(self) -> int:
        """Monotonic time, for intervals and deadlines."""

    def time_ns(self) -> int:
        """Time since the Unix epoch, for timestamps only."""


class Randomness(Protocol):
    def between(self, low: int, high: int) -> int:
        """An integer in ``[low, high]``, both included."""


# -- disk ---------------------------------------------------------------------------------------------


class LogStore(Protocol):
    """The durable log: entries, hard state and truncations in one ordered stream.

    ``append`` queues a write and returns. Writes become durable in order: after syncing all writes up to ``n``, the
    store calls ``on_durable(n)`` **on its own thread**. After a failed write or sync it calls ``on_failure`` once and
    completes no further writes.
    """

    def start(self, on_durable: Callable[[int], None], on_failure: Callable[[StorageError], None]) -> None: ...

    def append(self, write: Persist) -> None: ...

    def read(self, start: int, end: int, bytes_max: int) -> list[Entry]:
        """Read entries from ``start`` to at most ``end``: as many as fit ``bytes_max`` of payload, and at least one.

        Only for durable, committed entries, which cannot be truncated. Blocking and thread-safe. Raises
        :class:`NotFound` if ``start`` is compacted, :class:`StorageCorrupt` or :class:`StorageError`.
        """

    def close(self) -> None:
        """Write and sync all queued writes, then close. Blocks until the writer thread has stopped."""


class Erasure(NamedTuple):
    """A log's progress in erasing entries from its files."""

    done: bool
    compact_to: int = 0
    """The index up to which the log must be compacted first.

    If it is 0, erasing only waits for the log's next write.
    """


class ErasableLog(Protocol):
    def erase_through(self, index: int) -> Erasure:
        """Start erasing the committed entries up to ``index`` from all files, and report progress. Does not block."""


class SnapshotStore(Protocol):
    """Snapshots on disk. Methods block, so a server calls them one at a time on a separate thread.

    All may raise :class:`StorageError`. A failed write or sync is fatal, as for the log.
    """

    def newest(self) -> Snapshot | None:
        """The newest complete, durable snapshot. Does not block."""

    def write(self, label: Snapshot, chunks: Iterable[bytes]) -> Snapshot:
        """Publish a snapshot durably, and return its metadata with the size and checksum filled in.

        The newest two snapshots stay readable, because a leader may still be sending the previous one.
        """

    def delete_before(self, index: int) -> bool:
        """Delete the snapshots that end before ``index``, except the newest.

        Returns False if some of their files must stay because a reader still needs them.
        """

    def read(self, snapshot: Snapshot, offset: int, length: int) -> bytes:
        """Read up to ``length`` bytes. Raises :class:`NotFound` if the snapshot was deleted."""

    def contents(self, snapshot: Snapshot) -> Iterator[bytes]:
        """Yield all chunks. Raises :class:`StorageCorrupt` before the last one if the checksum is wrong."""

    def store_chunk(self, snapshot: Snapshot, offset: int, data: bytes) -> int:
        """Store a chunk from another node, and return the number of bytes stored so far.

        Offset 0 restarts the transfer. Any other out-of-order chunk is ignored.
        """

    def finish(self, snapshot: Snapshot) -> bool:
        """Verify a received snapshot and publish it durably. If it is damaged, discard it and return False."""


# -- network ------------------------------------------------------------------------------------------


class Transport(Protocol):
    def send(self, to: str, message: Message) -> None:
        """Queue a message without blocking. It is dropped if the peer is disconnected or the queue is full."""

    def turn_away(self, peer: str, error: AcknowledgedLost) -> None:
        """Disconnect a peer, and give it the error when it reconnects."""


class PeerHandler(Protocol):
    """The transport's callbacks, called on the node's loop."""

    def receive(self, source: str, message: Message) -> None: ...

    def unreachable(self, peer: str) -> None: ...

    def peer_down(self, peer: str) -> None:
        """No connection with the peer is left, and its host refuses a new one."""

    def refused_as_removed(self) -> None:
        """A peer has refused this node, because the node was removed from the cluster."""


# -- state machines -----------------------------------------------------------------------------------


class Machine(Protocol):
    """The state machine for one entry kind. It must be deterministic: no I/O, clock or randomness.

    See ``PreparingMachine`` (two-phase restore) and ``DigestingMachine`` (state comparison between nodes) in
    ``raft.node.apply.machines`` for optional methods.
    """

    def apply(self, entry: Entry) -> Any:
        """Apply a committed entry and return its result. An exception stops the node, with the entry not applied."""

    def snapshot(self) -> Iterable[bytes]:
        """Capture the current state. The chunks may be read on another thread while later entries are applied."""

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state. If this raises, the state must be unchanged, and the node stops."""
