"""Taking, sending, receiving and restoring snapshots (Raft thesis chapter 5).

Only capturing and swapping the state happen on the node's loop. Encoding, decoding and I/O run on a worker thread,
whose results come back as events.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

from ...base.errors import NotFound, SnapshotFailed, StorageError, StorageFull
from ...base.logs import get_logger
from ...base.redaction import redacted
from ...base.units import SECOND
from ..core.contents import Contents
from ..core.entry import Snapshot
from ..core.events import (
    ChunkStored,
    ChunkUnavailable,
    ReadChunk,
    SnapshotNotTaken,
    SnapshotReceived,
    SnapshotTaken,
    SnapshotUnusable,
    StoreChunk,
)
from ..core.messages import Message
from ..ports import SnapshotStore
from .apply.machines import Applier, PreparedState
from .apply.staging import Captured, Phase
from .copies import Copies, Copy
from .handle import LoopHandle
from .runner import BlockingRunner, Completion, run_on

_LOG = get_logger("fencepost.node")

FAILED_PAUSE_NS = 60 * SECOND
"""The pause after a state machine has failed to make a snapshot, since each try may block the loop for long."""

_Part = tuple[str, Snapshot, int, int]
"""Identifies a chunk to send by its recipient, snapshot, offset and length."""


class _Abandoned(Exception):
    """Aborts snapshot work when the node closes."""


class SnapshotKeeper:
    """Executes the core's ``take_snapshot``, ``chunks``, ``store_chunks`` and ``restore``.

    A single ``runner`` keeps chunks in order. Disk errors are fatal, except a full disk, which only skips the snapshot.
    """

    def __init__(
        self,
        *,
        store: SnapshotStore,
        applier: Applier,
        runner: BlockingRunner,
        loop: LoopHandle,
        send: Callable[[str, Message], None],
        while_loading: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        """``while_loading()`` is entered on the runner's thread while a received state is decoded."""
        self._store = store
        self._applier = applier
        self._runner = runner
        self._loop = loop
        self._send = send
        self._while_loading = while_loading
        self._prepared: dict[Snapshot, PreparedState] = {}
        """Received snapshots that the core has not processed yet. After a stall there can be two."""
        self._reading: dict[_Part, ReadChunk] = {}
        """The latest request for each chunk that is being read."""
        self._finishing = 0
        """How many last chunks are being stored."""
        self._unstored: Snapshot | None = None
        """The last snapshot that had no room. Its sender repeats the first chunk, which is logged only once."""
        self.copies: Copies | None = None
        """The host of a machine on disk sets this."""
        self._closing = False
        self._again_at = 0
        self.failure: BaseException | None = None
        """The error of the last attempt to take a snapshot."""
        self.error = ""
        """Why the application's state machine failed to make the last snapshot; empty if it did not."""

    # -- taking -----------------------------------------------------------------------------------

    def take(self, label: Snapshot, whole: bool = False) -> None:
        """Capture the state at ``label.last_index`` now, and write it in the background."""
        copies_state = whole or self._applier.staging is None or not self._applier.staging.keeps_files
        if copies_state and self._loop.now() < self._again_at:
            self._loop.feed(SnapshotNotTaken(self._loop.now()))
        elif whole and self.copies is not None:
            self.copies.take(label)
        else:
            self._applier.capture_then(whole, partial(self.write, label))

    def forget_failure(self) -> None:
        """Let the next snapshot be tried without a pause."""
        self.failure, self._again_at = None, 0

    def write(self, label: Snapshot, captured: Captured | SnapshotFailed) -> None:
        if isinstance(captured, SnapshotFailed):
            self.taken(label, None, captured)
        else:
            self.run(partial(self._write, label, captured.contents), partial(self._written, label, captured))

    async def write_last(self, label: Snapshot, contents: Iterable[bytes]) -> None:
        """Write a snapshot after the loop has stopped. The core does not hear of it, so the log is not compacted."""
        if made := await run_on(self._runner, partial(self._write, label, contents)):
            _LOG.info("snapshot_taken", last_index=made.last_index, bytes=made.size_bytes)

    def _write(self, label: Snapshot, contents: Iterable[bytes]) -> Snapshot | None:
        newest = self._store.newest()
        if newest is not None and newest.last_index > label.last_index:
            return None  # A newer snapshot was received meanwhile.
        return self._store.write(label, self._until_closing(contents))

    def _until_closing(self, chunks: Iterable[bytes]) -> Contents:
        contents = Contents.of(chunks)
        return Contents(self._while_open(contents.volumes), self._while_open(contents.body))

    def _while_open[T](self, parts: Iterable[T]) -> Iterator[T]:
        for part in parts:
            if self._closing:
                raise _Abandoned
            yield part

    def _written(self, label: Snapshot, captured: Captured, made: Snapshot | None, error: BaseException | None) -> None:
        captured.release()
        self.taken(label, made, error, whole=captured.whole)

    def taken(
        self,
        label: Snapshot,
        made: Snapshot | None,
        error: BaseException | None,
        *,
        whole: bool = True,
        stored: bool = True,
    ) -> None:
        """Tell the core how the snapshot that it asked for has ended."""
        self.failure = error
        if isinstance(error, StorageFull):
            _LOG.warning("snapshot not taken", last_index=label.last_index, error=str(error))
        elif isinstance(error, SnapshotFailed):
            self._machine_failed(error)
        elif error is not None:
            self._failed(error)
            return
        if made is None:
            self._loop.feed(SnapshotNotTaken(self._loop.now()))
            return
        if whole or self._loop.now() >= self._again_at:
            self.error = ""
        _LOG.info("snapshot_taken" if stored else "copy_ready", last_index=made.last_index, bytes=made.size_bytes)
        room_bytes = None if self.copies is None else self.copies.room.log_bytes
        self._loop.feed(SnapshotTaken(self._loop.now(), made, whole, stored, room_bytes))

    def _machine_failed(self, error: SnapshotFailed) -> None:
        self.error, self._again_at = redacted(error), self._loop.now() + FAILED_PAUSE_NS
        _LOG.error("snapshot_failed", code=error.code, error=error, next_step=error.next_step, exc_info=error)

    def delete_before(self, index: int, done: Callable[[bool], None]) -> None:
        """See :meth:`SnapshotStore.delete_before`."""

        def deleted(everything: bool | None, error: BaseException | None) -> None:
            if error is not None and not isinstance(error, StorageFull):
                self._failed(error)
            else:
                done(bool(everything))

        self.run(partial(self._store.delete_before, index), deleted)

    # -- sending ----------------------------------------------------------------------------------

    def read(self, chunk: ReadChunk) -> None:
        """Read and send a chunk. Repeated requests for a chunk share one read.

        This matters for the first chunk, which is slow because reading it verifies the whole file.
        """
        message = chunk.message
        part = (chunk.to, message.snapshot, message.offset, chunk.length)
        begun = part in self._reading
        self._reading[part] = chunk
        if not begun:
            copy = None if self.copies is None else self.copies.find(chunk.to, message.snapshot)
            read = partial(self._store.read, message.snapshot) if copy is None else copy.read
            self.run(partial(read, message.offset, chunk.length), partial(self._was_read, part, copy))

    def _was_read(self, part: _Part, copy: Copy | None, data: bytes | None, error: BaseException | None) -> None:
        chunk = self._reading.pop(part)
        if error is not None and copy is not None and self.copies is not None:
            self.copies.drop(copy)
        if isinstance(error, SnapshotFailed):
            self._machine_failed(error)
        if error is not None and not isinstance(error, NotFound | SnapshotFailed):
            self._failed(error)
        elif (not data and chunk.length) or self._applier.condition.phase is Phase.MISSING:
            # A node that has given way may have captured the snapshot from the same wrong state.
            self._loop.feed(ChunkUnavailable(self._loop.now(), chunk.to))
        elif self._loop.leads_in(chunk.message.term):
            # Send only while still the leader, because a deposed leader's chunks would delay an election.
            self._send(chunk.to, chunk.message._replace(data=data or b""))

    # -- receiving --------------------------------------------------------------------------------

    def store(self, part: StoreChunk) -> None:
        """Store a received chunk, and decode the state after the last one."""
        is_installing = self._finishing or self._prepared or self._applier.condition.phase is Phase.LOADING
        if self.copies is not None and is_installing and not part.offset:
            # A machine on disk holds one received copy, which the next would replace. The leader repeats this chunk.
            self._loop.feed(SnapshotUnusable(self._loop.now(), part.snapshot))
            return
        self._finishing += part.last
        self.run(partial(self._receive, part), partial(self._received, part))

    def _receive(self, part: StoreChunk) -> int | PreparedState | None:
        """Store a chunk, and return the number of bytes stored so far.

        After the last chunk, return the decoded state instead, or None if the snapshot is damaged.
        """
        snapshot = part.snapshot
        stored = self._store.store_chunk(snapshot, part.offset, part.data)
        if not part.last or stored != snapshot.size_bytes:
            return stored
        if not self._store.finish(snapshot):
            return None
        # Decode before telling the core: if the format is too new, the node stops with its log and state intact.
        with self._while_loading():
            return self._applier.prepare(self._until_closing(self._store.contents(snapshot)))

    def _received(self, part: StoreChunk, result: Any, error: BaseException | None) -> None:
        now, snapshot = self._loop.now(), part.snapshot
        self._finishing -= part.last
        if isinstance(error, StorageFull):
            if snapshot != self._unstored:
                _LOG.warning("snapshot not stored", last_index=snapshot.last_index, error=str(error))
            self._unstored = snapshot
            self._loop.feed(SnapshotUnusable(now, snapshot))
        elif error is not None:
            self._failed(error)
        elif isinstance(result, PreparedState):
            _LOG.info("snapshot_received", last_index=snapshot.last_index, bytes=snapshot.size_bytes)
            self._prepared[snapshot] = result
            self._loop.feed(SnapshotReceived(now, snapshot, self.copies is None or self._store.newest() == snapshot))
        elif result is None:
            _LOG.warning("snapshot_damaged_in_transit", last_index=snapshot.last_index)
            self._loop.feed(SnapshotUnusable(now, snapshot))
        else:
            self._loop.feed(ChunkStored(now, snapshot, result))

    def adopt(self, snapshot: Snapshot) -> None:
        """Replace the state of the machines by that of ``snapshot``, which has been received."""
        prepared = self._prepared.get(snapshot)
        if prepared is None:
            raise AssertionError(f"asked to restore {snapshot}, which was not received")
        self._applier.adopt(prepared, snapshot.last_index)
        self.error, self._again_at = "", 0  # The state that could not be captured is gone.

    def settled(self, snapshot: Snapshot) -> None:
        """Free the state that is no longer needed, after the core has adopted or ignored a received snapshot."""
        prepared = self._prepared.pop(snapshot, None)
        if prepared is not None:
            # ``prepared`` now holds the old state if the snapshot was adopted, and the received state otherwise.
            self.run(prepared.discard, self._discarded)

    def _discarded(self, result: None, error: BaseException | None) -> None:
        if error is not None:
            self._failed(error)

    # -- helpers -----------------------------------------------------------------------------------

    def run(self, work: Callable[[], Any], done: Completion) -> None:
        self._runner.run(work, self._loop.guarded(done))

    def _failed(self, error: BaseException) -> None:
        if isinstance(error, _Abandoned):
            return
        if isinstance(error, StorageError):
            self._loop.storage_failed(error)
        else:
            self._loop.fail(error)

    async def close(self) -> None:
        """Abandon the current job, and wait a bounded time for it to stop."""
        self._closing = True
        await self._runner.close()
