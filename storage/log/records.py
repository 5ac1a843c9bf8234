"""The format of a log record, and how corruption is distinguished from a torn write.

A record is a 24-byte header, a body, and zeros up to the next multiple of 512 bytes. Numbers are
big-endian::

    magic "fpR1" | version u8 | type u8 | flags u16 | group u32 | length u32 | body crc u32 | header crc u32

``length`` is the length of the body. The body's checksum also covers the padding. Records are sector-aligned, so an
unsynced write never shares a sector with synced data. However that write is torn, earlier records stay intact.

The **header checksum** covers the segment's random salt, the record's offset in the file and the rest of the header,
including the body's checksum. A header is therefore valid only at the offset and in the file it was written for. A
payload cannot be mistaken for a record, even if it contains a copy of a log (except with probability 2**-32 per
candidate). A run of zeros is never a valid record.

**Each sync writes exactly one record**, and the next record is started only after that sync. An intact header therefore
proves that everything before it had been synced, even if its own body is lost. An invalid record that is followed by an
intact header is corruption. An invalid record with no intact header after it is treated as a torn write.

This rule cannot distinguish corruption of the very last record from a torn write. Two measures narrow that gap.
Recovery reports corruption if the log ends before a recorded commit index. And the store appends a small *seal* record
on open, on a clean close and after an idle second, so that the last record usually holds no entries.
"""

from enum import IntEnum
from struct import Struct
from typing import NamedTuple

import google_crc32c

MAGIC = b"fpR1"
VERSION = 1
GROUP = 0
"""The header has a field for the Raft group, so that groups could share a log. Only group 0 is used."""

MAX_BODY_BYTES = 1 << 30
"""A longer body is refused when it is written. Reading is bounded by the file's size anyway."""

SECTOR_BYTES = 512

_ZEROS = bytes(SECTOR_BYTES)
_HEADER = Struct(">4sBBHIIII")
_UNCHECKED = Struct(">4sBBHIII")
_CHECK = Struct(">I")
_OFFSET = Struct(">Q")
HEADER_BYTES = _HEADER.size


class RecordType(IntEnum):
    WRITES = 1
    """What one sync makes durable: a list of writes (``Persist``), in order."""
    SEAL = 2
    """The log's term, vote, last index and commit index. Written on open, on close and when idle."""


class Header(NamedTuple):
    version: int
    type: int
    flags: int
    group: int
    length: int
    body_check: int


class Record(NamedTuple):
    """A decoded record. ``offset`` and ``end`` are file positions; ``end`` includes the padding."""

    offset: int
    type: int
    body: bytes
    end: int


class UnknownRecord(Exception):
    """An intact record of a version, type or group that this program does not know."""


def salt_seed(salt: bytes) -> int:
    """The initial CRC value for the header checksums of a segment with this salt."""
    return int(google_crc32c.value(salt))


def encode_record(seed: int, offset: int, kind: int, *body: bytes) -> list[bytes]:
    """Header, body and padding of a record at ``offset`` of the segment with this seed.

    The body may consist of several buffers, which are not copied or joined.
    """
    length = sum(map(len, body))
    if length > MAX_BODY_BYTES:
        raise ValueError(f"a record of {length} bytes is over the limit of {MAX_BODY_BYTES}")
    padding = _ZEROS[: -(offset + HEADER_BYTES + length) % SECTOR_BYTES]
    body_check = 0
    for piece in (*body, padding):
        body_check = google_crc32c.extend(body_check, piece)
    start = _UNCHECKED.pack(MAGIC, VERSION, kind, 0, GROUP, length, body_check)
    check = google_crc32c.extend(seed, _OFFSET.pack(offset) + start)
    return [start + _CHECK.pack(check), *body, padding]


def header_at(data: bytes, seed: int, offset: int, base: int = 0) -> Header | None:
    """The header at file position ``offset``, or None if it is invalid. ``data`` starts at position ``base``."""
    head = data[offset - base : offset - base + HEADER_BYTES]
    if len(head) < HEADER_BYTES or not head.startswith(MAGIC):
        return None
    _, version, kind, flags, group, length, body_check, check = _HEADER.unpack(head)
    if google_crc32c.extend(seed, _OFFSET.pack(offset) + head[:-4]) != check:
        return None
    return Header(version, kind, flags, group, length, body_check)


def record_at(data: bytes, seed: int, offset: int, base: int = 0) -> Record | None:
    """The record at file position ``offset``, or None if it is invalid. ``data`` starts at position ``base``.

    Raises :class:`UnknownRecord` for an intact record in a newer format, which must not be treated as corruption.
    """
    header = header_at(data, seed, offset, base)
    if header is None:
        return None
    if header.version != VERSION or header.group != GROUP or header.flags or header.type not in _TYPES:
        raise UnknownRecord(
            f"a record of version {header.version}, type {header.type}, group {header.group}, flags {header.flags}"
        )
    start = offset + HEADER_BYTES
    end = start + header.length
    end += -end % SECTOR_BYTES
    padded = data[start - base : end - base]
    if len(padded) != end - start or google_crc32c.value(padded) != header.body_check:
        return None
    return Record(offset, header.type, padded[: header.length], end)


def header_after(data: bytes, seed: int, offset: int) -> int | None:
    """The position of the first intact header at or after ``offset``; None if there is none.

    Records are sector-aligned, so only sector boundaries are checked. This bounds the search whatever the payloads
    contain, and does not rely on the length field of a possibly corrupt header.
    """
    for position in range(offset + -offset % SECTOR_BYTES, len(data), SECTOR_BYTES):
        if data.startswith(MAGIC, position) and header_at(data, seed, position) is not None:
            return position
    return None


def is_zero_from(data: bytes, offset: int) -> bool:
    """Whether the rest of the file is zeros: preallocated space, or an extension whose data a crash lost."""
    return data.count(0, offset) == len(data) - offset


def torn_bytes(data: bytes, seed: int, offset: int) -> int:
    """The size of the partial record at ``offset``. Bytes after it may be leftovers in a recycled file."""
    if not any(data[offset : offset + SECTOR_BYTES]):
        return 0
    header = header_at(data, seed, offset)
    end = len(data) if header is None else offset + HEADER_BYTES + header.length
    return len(data[offset:end].rstrip(b"\0"))


_TYPES = frozenset(RecordType)
