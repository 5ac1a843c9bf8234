"""Segment files, which hold the log's records.

Segments are numbered files in ``log/``, starting with ``0000000000000001.log``. Each begins with a 512-byte, big-endian
header::

    magic "fenceplg" | version u16 | header bytes u16 | number u64 | previous end u64 |
    salt 16 bytes | instance id 16 bytes |
    term u64 | last index u64 | last term u64 | commit index u64 | vote length u8, vote |
    zeros | CRC-32C u32 of all before it

"Previous end" is the length of the previous segment. It exposes a segment that lost its tail, even if the loss falls on
a record boundary. Term, indexes and vote are the log's state when this segment was started. Recovery checks them
against the earlier segments, or starts from them if those were deleted. Version 1 has zeros in these fields.

Space after the last record is preallocated with zeros, because a sync that does not change the file's size costs about
half as much. A recycled file (see ``spare``) contains old records instead, which are invalid under the new salt. In
such a file each record is followed by a sector of zeros, the *end mark*, which the next record overwrites.

A segment is renamed into place only after its header is synced, and used only after its name and the manifest are
durable (see ``chain``). A segment with an invalid header is therefore always corrupt, even if it is the last one.
"""

import contextlib
from pathlib import Path
from struct import Struct
from typing import NamedTuple

import google_crc32c

from ...raft.core.entry import HardState
from ..disk import Disk, File, write_fully
from ..failures import corrupt, disk_errors, disk_failure, format_unknown, is_full
from ..statefiles import TEMPORARY, write_new_file
from .records import SECTOR_BYTES, encode_record, salt_seed
from .state import LogState

MAGIC = b"fenceplg"
VERSION = 2
SUFFIX = ".log"

DEFAULT_SEGMENT_BYTES = 64 << 20
AHEAD_BYTES = 1 << 20
"""How much space is preallocated at a time. More is added when less than a quarter of it is left."""

VOTE_BYTES_MAX = 255

_HEADER = Struct(">8sHHQQ16s16s")
_STATE = Struct(">QQQQB")
_CHECK = Struct(">I")
HEADER_BYTES = SECTOR_BYTES
_CHECKED_BYTES = HEADER_BYTES - _CHECK.size
_ZEROS = bytes(AHEAD_BYTES)
_END_MARK = bytes(SECTOR_BYTES)


class SegmentHeader(NamedTuple):
    number: int
    previous_end: int
    """The length of the previous segment in bytes; 0 for the first segment."""
    salt: bytes
    instance: bytes
    """The directory's instance id, which exposes segments copied from another node."""
    state: LogState | None
    """The log's state when this segment was started. None in version 1, which did not record it."""

    @property
    def seed(self) -> int:
        return salt_seed(self.salt)


def zeros_ahead(most: int) -> bytes:
    """One block of zeros for preallocation, at most ``most`` bytes long."""
    return _ZEROS[:most]


def end_mark(end: int, size: int) -> bytes:
    """The bytes that mark the end of the log at ``end``. Empty unless a recycled file has old records after ``end``."""
    return _END_MARK if end < size else b""


def segment_name(number: int) -> str:
    return f"{number:016d}{SUFFIX}"


def segment_number(name: str) -> int | None:
    """The number in a segment's name; None if it is not one."""
    stem = name.removesuffix(SUFFIX)
    if stem == name or len(stem) != 16 or not (stem.isascii() and stem.isdigit()):
        return None
    return int(stem)


def encode_segment_header(header: SegmentHeader) -> bytes:
    version = 1 if header.state is None else VERSION
    start = _HEADER.pack(MAGIC, version, HEADER_BYTES, header.number, header.previous_end, header.salt, header.instance)
    if header.state is not None:
        (term, voted_for), last_index, last_term, commit_index = header.state
        vote = voted_for.encode()
        if len(vote) > VOTE_BYTES_MAX:
            raise ValueError(f"a node id of {len(vote)} bytes is over the limit of {VOTE_BYTES_MAX}")
        start += _STATE.pack(term, last_index, last_term, commit_index, len(vote)) + vote
    start = start.ljust(_CHECKED_BYTES, b"\0")
    return start + _CHECK.pack(google_crc32c.value(start))


def decode_segment_header(path: Path, data: bytes, index: int) -> SegmentHeader:
    """Decode the header at the start of a segment's ``data``.

    ``index`` is the next log index, for the error. Raises StorageCorrupt, StorageFormatUnknown.
    """
    if not data.startswith(MAGIC):
        raise corrupt(path, 0, index, "it is not a log segment")
    # Check the version first, because a newer format may lay out the rest differently.
    version = int.from_bytes(data[8:10], "big")
    if version > VERSION:
        raise format_unknown(path, f"it has format {version} and this program reads up to {VERSION}")
    if len(data) < HEADER_BYTES:
        raise corrupt(path, 0, index, "it is shorter than the header of a segment")
    _, _, _, number, previous_end, salt, instance = _HEADER.unpack_from(data)
    (check,) = _CHECK.unpack_from(data, _CHECKED_BYTES)
    if version == 0 or google_crc32c.value(data[:_CHECKED_BYTES]) != check:
        raise corrupt(path, 0, index, "the header's checksum is wrong")
    return SegmentHeader(number, previous_end, salt, instance, _decode_state(data) if version > 1 else None)


def _decode_state(data: bytes) -> LogState:
    term, last_index, last_term, commit_index, length = _STATE.unpack_from(data, _HEADER.size)
    start = _HEADER.size + _STATE.size
    return LogState(HardState(term, data[start : start + length].decode()), last_index, last_term, commit_index)


def create_segment(disk: Disk, directory: Path, header: SegmentHeader) -> Path:
    """Durably create an empty segment, and return its path."""
    path = directory / segment_name(header.number)
    temporary = path.with_name(path.name + TEMPORARY)
    with disk_errors("creating", path):
        write_new_file(disk, temporary, encode_segment_header(header))
        disk.rename(temporary, path)
        disk.sync_directory(directory)
    return path


class ActiveSegment:
    """The last segment, open for appending. Used by one thread at a time.

    ``end`` is where the next record goes; everything before it is synced.
    """

    def __init__(
        self,
        file: File,
        path: Path,
        header: SegmentHeader,
        end: int,
        *,
        allocated: int = 0,
        recycled: bool = False,
    ) -> None:
        """``allocated`` is the file's current size. ``recycled`` means that it holds old records, not zeros."""
        self._file = file
        self.path = path
        self.header = header
        self.end = end
        self._seed = header.seed
        self._allocated = max(end, allocated)
        self._old_bytes = allocated if recycled else 0
        self._ahead = True
        self.refused = False
        """Whether the last append hit a full disk and was cleanly undone, so that it may be retried."""

    def append(self, kind: int, *body: bytes) -> None:
        """Write one record and sync it. The body may consist of several buffers.

        Raises StorageError. The failure is permanent unless ``refused`` is set afterwards.
        """
        end = self.end
        record = encode_record(self._seed, end, kind, *body)
        mark = end_mark(end + sum(map(len, record)), self._old_bytes)
        record.append(mark)
        doing = "writing"
        try:
            written = write_fully(self._file, end, record)
            doing = "syncing"
            self._file.sync_data()
        except OSError as error:
            # Remove a partial record, so that no later record can follow it. If the sync failed with an I/O error, the
            # whole record may be on disk; leave it for recovery to judge.
            if doing == "writing" or is_full(error):
                self.refused = self._cut() and doing == "writing" and is_full(error)
            raise disk_failure(error, doing, self.path) from error
        self.refused = False
        self.end = end + written - len(mark)
        self._allocated = max(self._allocated, self.end)

    def write_ahead(self, limit: int) -> None:
        """Preallocate zeros after the last record if few are left, up to a file size of about ``limit``.

        This is only an optimization, so a full disk turns it off for this segment instead of raising an error.
        """
        if not self._ahead or self._allocated - self.end >= AHEAD_BYTES // 4 or self._allocated >= limit:
            return
        doing = "writing"
        try:
            written = write_fully(self._file, self._allocated, [_ZEROS])
            doing = "syncing"
            self._file.sync_data()
        except OSError as error:
            # A failed sync is fatal even if the cause is a full disk: data may be lost, and a later sync would falsely
            # succeed. Only a write that fails for lack of space is harmless.
            if doing == "syncing" or not is_full(error):
                raise disk_failure(error, doing, self.path) from error
            self._ahead = False
            self._cut()
            return
        self._allocated += written

    def finish(self) -> None:
        """Truncate the preallocated space. Every segment but the last must end with its last record."""
        with disk_errors("finishing", self.path):
            self._file.truncate(self.end)
            self._file.sync()

    def erase_old_records(self) -> None:
        """Truncate the old records that remain in a recycled file."""
        if self._old_bytes > self.end:
            self.finish()
            self._allocated, self._old_bytes = self.end, 0

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._file.close()

    def _cut(self) -> bool:
        """Truncate after the last record. Returns False if that failed; the next recovery then does it."""
        try:
            self._file.truncate(self.end)
            self._file.sync()
        except OSError:
            return False
        self._allocated, self._old_bytes = self.end, 0
        return True


def open_segment(disk: Disk, path: Path, header: SegmentHeader, end: int) -> ActiveSegment:
    with disk_errors("opening", path):
        return ActiveSegment(disk.open(path, create=False), path, header, end)


def clear_temporaries(disk: Disk, directory: Path) -> None:
    """Delete temporary files left by a crash. They never hold data that is in use."""
    with disk_errors("tidying", directory):
        leftovers = [name for name in disk.list_directory(directory) if name.endswith(TEMPORARY)]
        for name in leftovers:
            disk.unlink(directory / name)
