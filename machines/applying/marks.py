"""A *mark* is 64 bits that describe what became of an entry on one node (docs/contributing/machines.md).

It is a stored format. The upper half hashes what the entry has changed, the next 31 bits hash its result, and the
lowest bit says whether it has enqueued anything. A hash of 0 is unknown, and agrees with every other.
"""

from collections.abc import Sequence
from itertools import takewhile
from zlib import crc32

import msgspec

from ...outbox.state.codec import Enqueued

Marks = dict[int, int]
"""By log index, in order."""

ENQUEUES = 1
NOT_EXECUTED = 1 << 32
"""The mark of a repeat, or of another proposal that did not get as far as the machine."""
_RESULT = 0xFFFF_FFFE
_HALF = 0xFFFF_FFFF
_UNDONE = 2 << 32

_decode = msgspec.msgpack.Decoder(Marks).decode


def mark_of(has_effect: bool, written: int, result: bytes, enqueued: Sequence[Enqueued]) -> int:
    """Compute a mark. It leaves out a rejection's text, which may hold an address or come from the library."""
    if not has_effect:
        return _UNDONE
    changed = (written + 3) & _HALF
    for each in enqueued:
        changed = crc32(each.id.encode(), changed)
    return (changed or 3) << 32 | (crc32(result) & _RESULT or 2) | bool(enqueued)


def mark_of_scan(hashed: int) -> int:
    return (hashed & _HALF or 1) << 32


def is_known(mark: int) -> bool:
    return mark > _HALF


def has_result(mark: int) -> bool:
    return bool(mark & _RESULT)


def without_result(mark: int) -> int:
    """Drop the hash of the result, because another build may rightly return more fields or other words."""
    return mark & ~_RESULT


def as_told(mark: int) -> int:
    """The form in which the leader records its own mark while the replicas are split.

    The hash of the changes moves to the lower half. The mark then counts as unknown, so no node gives way to it.
    """
    return (mark >> 31) & _RESULT | mark & ENQUEUES


def agree(one: int, other: int, *, same_build: bool) -> bool:
    if one == other or one <= _HALF or other <= _HALF:
        return True
    if one >> 32 != other >> 32:
        return False
    return not (same_build and one & _RESULT and other & _RESULT)


def behind(marks: Marks, index: int) -> Marks:
    """The marks after ``index``. Those are usually few, and the earlier ones are not visited."""
    later = list(takewhile(index.__lt__, reversed(marks)))
    return {at: marks[at] for at in reversed(later)}


def pack(after: int, marks: Marks) -> bytes:
    return msgspec.msgpack.encode({index - after: mark for index, mark in marks.items() if mark and index > after})


def unpack(after: int, data: bytes) -> Marks:
    return {after + offset: mark for offset, mark in _decode(data).items()}
