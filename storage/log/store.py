"""The file-based ``LogStore``. One writer thread commits all queued writes with one record and one sync.

Entries, terms, votes and truncations form one ordered stream. A truncation is appended like any other write, and
acknowledged bytes are never overwritten. A crash while entries are being replaced therefore leaves either the old log
or the new one.
"""

import os
import queue
import threading
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import msgpack
import msgspec

from ...base.errors import StorageError, StorageFull
from ...base.logs import get_logger
from ...raft.core.entry import Entry
from ...raft.core.events import Persist
from ...raft.ports import Erasure
from ..directory.disk_space import DEFAULT_LOW_BYTES, DiskSpace, MeasureState
from ..directory.identity import DataDirectory
from ..disk import Disk
from ..failures import disk_errors
from .chain import Manifest, last_segment, remove_before, write_manifest
from .entry_reader import EntryIndex, EntryReader
from .records import RecordType
from .recovery import ALL, LoadedLog, Recovered, Window, load_log
from .segments import (
    DEFAULT_SEGMENT_BYTES,
    clear_temporaries,
    open_segment,
    segment_name,
)
from .spare import Spare
from .state import LogStateTracker
from .sync_times import SyncTimes
from .tail import LogTail
from .write_order import WriteOrder

_log = get_logger("fencepost.storage")
_encode = msgspec.msgpack.Encoder().encode

DRAIN_BYTES = 4 << 20
"""The writer stops adding queued writes to a record once its body is this large. This bounds the duration of one
sync, and so the latency of the first write in the record."""


class StoreStatus(NamedTuple):
    """Counters for ``status`` and metrics; read from any thread."""

    segment: int
    """Number of the segment in use."""
    segment_bytes: int
    syncs: int
    """Records made durable by this process."""
    written_bytes: int
    failure: StorageError | None
    first_segment: int = 1
    """Number of the log's first segment."""
    free_bytes: int = 0
    """Free space on the log's file system, measured after each MiB written and when the log is sealed."""
    low: bool = False
    """Whether free space is below ``low_bytes``."""
    reserve_held: bool = False
    """Whether the reserve file exists, which can be deleted if the disk fills up."""


SEAL_AFTER_S = 1.0
"""After this long without writes, a seal record is appended. Corruption of the last write can then be told apart
from a torn write (see ``records``). Acknowledgements do not wait for the seal."""


PIECES_MAX = 512
"""More buffers than this are joined into one, because ``pwritev`` accepts only about a thousand."""


class FileLogStore:
    """:class:`~fencepost.raft.ports.LogStore` in a data directory.

    ``append`` may be called from one thread at a time, and never blocks: the store's own thread encodes, writes and
    syncs. A queued write cannot be cancelled, so a caller that stops waiting must assume that it may still become
    durable.

    For deterministic simulation, :meth:`start_stepped` starts the store without a thread. The same work is then done
    inside calls to :meth:`step` and :meth:`seal`.
    """

    def __init__(
        self,
        tail: LogTail,
        tracker: LogStateTracker,
        index: EntryIndex,
        reader: EntryReader,
        seal_after_s: float,
        sync_times: SyncTimes,
    ):
        """Made by :meth:`open`."""
        self.sync_times = sync_times
        self._tail = tail
        self._seal_after_s = seal_after_s
        self._queue: queue.SimpleQueue[Persist | None] = queue.SimpleQueue()
        self._packer = msgpack.Packer()
        self._thread: threading.Thread | None = None
        self._stepped = False
        self._on_durable: Callable[[int], None] = lambda sequence: None
        self._on_failure: Callable[[StorageError], None] = lambda error: None
        self._failure: StorageError | None = None
        self._closed = False
        self._ended = False
        self._sealed = True
        self._syncs = 0
        self._written_bytes = 0
        # The state of the log on disk. Used only by the writer.
        self._tracker = tracker
        self._index = index
        self._collected: list[Persist] = []
        """The writes in the record that is being written."""
        self._entry_reader = reader
        # The state that the log will have once the queue is drained. Used only by append().
        self._write_order = WriteOrder(tracker.state)

    @classmethod
    def open(
        cls,
        directory: DataDirectory,
        *,
        segment_bytes: int = DEFAULT_SEGMENT_BYTES,
        seal_after_s: float = SEAL_AFTER_S,
        window: Window = ALL,
        low_bytes: int = DEFAULT_LOW_BYTES,
        now_ns: Callable[[], int] = time.monotonic_ns,
        state_space: MeasureState | None = None,
    ) -> tuple[FileLogStore, Recovered]:
        """Recover the log of an open data directory and make it ready for appending.

        A torn last record is truncated durably. ``segment_bytes`` is the maximum segment size, and ``seal_after_s`` the
        idle time before the log is sealed. ``window`` limits the entries that are returned; older ones are available
        through :meth:`read`. A warning is logged when free space falls below ``low_bytes``.

        Raises StorageCorrupt, StorageFormatUnknown, StorageFull or StorageError. It is safe to retry after any of them.
        """
        disk, log_path = directory.disk, directory.log_path
        _sync_before_recovery(disk, log_path)
        loaded = load_log(disk, log_path, bytes.fromhex(directory.instance_id), window)
        manifest = Manifest(loaded.manifest.first, loaded.header.number)
        if manifest != loaded.manifest:
            directory.reserve.retry_if_full(lambda: write_manifest(disk, log_path, loaded.header.instance, manifest))
        remove_before(disk, log_path, manifest.first)
        segment = open_segment(disk, loaded.path, loaded.header, loaded.end)
        spare = Spare(disk, log_path, segment_bytes)
        tail = LogTail(
            disk,
            segment,
            loaded.tracker,
            loaded.entry_index,
            manifest.first,
            segment_bytes=segment_bytes,
            entropy=directory.entropy,
            spare=spare,
            space=DiskSpace(
                disk,
                log_path,
                directory.reserve,
                spare,
                low_bytes=low_bytes,
                spare_bytes=segment_bytes,
                state_space=state_space,
            ),
        )
        reader = EntryReader(disk, log_path, loaded.entry_index)
        store = cls(tail, loaded.tracker, loaded.entry_index, reader, seal_after_s, SyncTimes(now_ns))
        try:
            store._make_ready(loaded)
        except BaseException:
            store._tail.close()
            raise
        return store, loaded.recovered

    def start(self, on_durable: Callable[[int], None], on_failure: Callable[[StorageError], None]) -> None:
        """Begin writing. Both callbacks are called on the store's thread and must not block."""
        self._begin(on_durable, on_failure)
        # A daemon thread lets the interpreter exit without close(). For the log, that is the same as a kill.
        self._thread = threading.Thread(target=self._run, name="fencepost-log", daemon=True)
        self._thread.start()

    def start_stepped(self, on_durable: Callable[[int], None], on_failure: Callable[[StorageError], None]) -> None:
        """Like :meth:`start`, but without a thread: the caller must call :meth:`step` to write.

        Both callbacks are called from within ``step``, ``seal`` and ``close``.
        """
        self._begin(on_durable, on_failure)
        self._stepped = True

    def step(self) -> bool:
        """Run one iteration of the writer on the caller's thread. Returns whether there was work to do.

        The queued writes become one record, which is synced and reported to ``on_durable``. Housekeeping follows.
        Failures are permanent and go to ``on_failure`` instead of being raised. Requires :meth:`start_stepped`.
        """
        self._must_be_stepped()
        if self._failure is not None:
            return False
        try:
            write = self._queue.get_nowait()
        except queue.Empty:
            return False
        self._guard(lambda: self._turn(write))
        return True

    def seal(self) -> bool:
        """Seal the log, as the thread does after ``SEAL_AFTER_S`` without writes. Returns whether it tried to.

        Does nothing while writes are queued, because the log is not idle. Failures go to ``on_failure``. Requires
        :meth:`start_stepped`.
        """
        self._must_be_stepped()
        if self._failure is not None or self._sealed or self._ended or not self._queue.empty():
            return False
        self._guard(self._seal)
        return True

    def append(self, write: Persist) -> None:
        """Queue a write. The caller must not modify it afterwards.

        Raises AssertionError if the write does not follow the previous one, which is a bug in the caller.
        """
        if self._closed:
            raise AssertionError("append after close")
        self._write_order.admit(write)
        if self._failure is None:
            self._queue.put(write)

    def read(self, start: int, end: int, bytes_max: int) -> list[Entry]:
        """See ``LogStore.read``. Any thread may call it, concurrently with the writer."""
        return self._entry_reader.read(start, end, bytes_max)

    def erase_through(self, index: int) -> Erasure:
        """See ``ErasableLog.erase_through``. Any thread may call it; the writer erases after its next writes."""
        self._tail.erase_through = index
        known_for, erasure = self._tail.erasure
        return erasure if known_for == index else Erasure(done=False)

    def close(self) -> None:
        """Finish what was queued, seal the log, end the thread. Blocks until that is done.

        Safe to call twice. Failures go to ``on_failure`` instead of being raised.
        """
        if self._closed:
            return
        self._closed = True
        self._queue.put(None)
        if self._thread is None:
            if self._failure is None:
                self._run()
        else:
            self._thread.join()
        self._tail.close()

    @property
    def space(self) -> DiskSpace:
        return self._tail.space

    def status(self) -> StoreStatus:
        tail, space = self._tail, self._tail.space
        return StoreStatus(
            tail.segment.header.number,
            tail.segment.end,
            self._syncs,
            self._written_bytes,
            self._failure,
            tail.first_segment,
            space.free_bytes,
            space.low,
            space.reserve_held,
        )

    # -- the caller's thread ------------------------------------------------------------------------

    def _begin(self, on_durable: Callable[[int], None], on_failure: Callable[[StorageError], None]) -> None:
        if self._thread is not None or self._stepped or self._closed:
            raise AssertionError("the store was started before")
        self._on_durable = on_durable
        self._on_failure = on_failure

    def _must_be_stepped(self) -> None:
        if not self._stepped or self._closed:
            raise AssertionError("step() and seal() need an open store that was started without a thread")

    # -- the writer: the store's thread, or the caller of step() ------------------------------------

    def _run(self) -> None:
        self._guard(self._write_until_closed)

    def _guard(self, act: Callable[[], None]) -> None:
        """Run ``act``. If it fails, mark the store as failed and call ``on_failure``."""
        try:
            act()
        except StorageError as error:
            self._fail(error)
        except Exception as error:
            # Any error in the writer must stop the node. A writer that died silently would look like a slow disk
            # forever.
            failure = StorageError(f"the log's writer failed: {error!r}", next_step="report this as a bug")
            failure.__cause__ = error
            self._fail(failure)

    def _write_until_closed(self) -> None:
        while not self._ended:
            try:
                write = self._queue.get(timeout=None if self._sealed else self._seal_after_s)
            except queue.Empty:
                self._seal()
            else:
                self._turn(write)
        if not self._sealed:
            try:
                self._seal()
            except StorageFull:
                # No data is lost: all acknowledged writes are durable, and recovery accepts an unsealed log.
                _log.warning("log_not_sealed", file=os.fspath(self._tail.segment.path))

    def _turn(self, write: Persist | None) -> None:
        """Make this write and the ones queued after it durable as one record. None stops the writer."""
        if write is None:
            self._ended = True
            return
        pieces, sequence, closing = self._collect(write)
        tail = self._tail
        self.sync_times.begin()
        offset = tail.append(RecordType.WRITES, *pieces)
        self.sync_times.end()
        self._index.written(tail.segment.header.number, offset, self._collected)
        self._sealed = False
        self._syncs += 1
        self._written_bytes += sum(map(len, pieces))
        self._on_durable(sequence)
        self._ended = closing
        if not closing:
            tail.housekeep()

    def _collect(self, write: Persist) -> tuple[list[bytes], int, bool]:
        """Drain the queue. Returns the record's body, its last sequence number, and whether close was requested."""
        pack, take = _encode, self._queue.get_nowait
        packed = pack(write)
        self._tracker.take(write)
        pieces, self._collected = [packed], [write]
        budget = DRAIN_BYTES - len(packed)
        sequence = write.sequence
        closing = False
        while budget > 0:
            try:
                following = take()
            except queue.Empty:
                break
            if following is None:
                closing = True
                break
            packed = pack(following)
            self._tracker.take(following)
            pieces.append(packed)
            self._collected.append(following)
            budget -= len(packed)
            sequence = following.sequence
        pieces.insert(0, self._packer.pack_array_header(len(pieces)))
        if len(pieces) > PIECES_MAX:
            pieces = [b"".join(pieces)]
        return pieces, sequence, closing

    def _seal(self) -> None:
        tracker = self._tracker
        body = self._packer.pack((*tracker.hard_state, tracker.last_index, tracker.commit_index))
        self._tail.append(RecordType.SEAL, body)
        self._sealed = True
        # Free space is otherwise measured only while writing, so take a last reading as the log goes idle.
        self._tail.space.measure()

    def _fail(self, error: StorageError) -> None:
        self._failure = error
        _log.error("log_failed", code=error.code, reason=error.message, next_step=error.next_step)
        try:
            self._on_failure(error)
        except Exception:
            # The node's event loop was closed before the store, so the failure can only be logged.
            _log.exception("log_failure_unheard")

    # -- opening ------------------------------------------------------------------------------------

    def _make_ready(self, loaded: LoadedLog) -> None:
        tail = self._tail
        if loaded.size != loaded.end:
            tail.segment.finish()
        if loaded.recovered.torn_bytes:
            _log.warning(
                "torn_tail_cut",
                file=os.fspath(loaded.path),
                offset=loaded.end,
                bytes=loaded.recovered.torn_bytes,
                next_index=self._tracker.last_index + 1,
            )
        if tail.segment.header.state is None:
            # Start a version 2 segment, so that older releases report an unknown format. They would mistake
            # snapshot-related writes in a version 1 segment for corruption.
            tail.roll()
        if loaded.raised:
            raised = Persist(0, loaded.recovered.hard_state, 0, [], 0)
            tail.append(RecordType.WRITES, self._packer.pack((raised,)))
            self._tracker.take(raised)
            self._write_order = WriteOrder(self._tracker.state)
        if loaded.raised or not loaded.sealed:
            self._seal()
        tail.space.measure()


def _sync_before_recovery(disk: Disk, log_path: Path) -> None:
    """Sync the last segment and the directory, so that recovery reads only durable data.

    A killed process leaves data and file names that exist only in the page cache. If the node acted on them, it could
    acknowledge entries that a power loss then removes. After a *failed* sync, the cache may also mark pages as clean
    that never reached the disk, so the cache is dropped too. Earlier segments need neither step: each was synced
    successfully before the next one was started.
    """
    number = last_segment(disk, log_path)
    clear_temporaries(disk, log_path)
    path = log_path / segment_name(number)
    with disk_errors("syncing", path):
        disk.sync_directory(log_path)
        if number:
            with closing(disk.open(path, create=False)) as file:
                file.sync()
                file.drop_cache()
