"""Timestamps in operation ids (docs/guarantees.md)."""

from __future__ import annotations

FUTURE_NS_MAX = 300 * 1_000_000_000
"""Timestamps further ahead of cluster time are ignored, so that one fast client clock cannot expire all other ids."""

_HEXADECIMAL = frozenset("0123456789abcdefABCDEF")


def time_in_id_ns(operation_id: str) -> int:
    """The timestamp of a UUIDv7, in nanoseconds since the Unix epoch; 0 for other ids."""
    if len(operation_id) != 36 or operation_id[14] != "7" or operation_id[8] != "-" or operation_id[13] != "-":
        return 0
    digits = operation_id[:8] + operation_id[9:13]
    return int(digits, 16) * 1_000_000 if _HEXADECIMAL.issuperset(digits) else 0


def has_uuid_variant(operation_id: str) -> bool:
    """Whether an id with a timestamp has the variant of RFC 9562. Three in four hashes in the form of a UUID do not."""
    return operation_id[19] in "89abAB"


def believed_time_ns(operation_id: str, cluster_time_ns: int) -> int:
    """The id's timestamp, or 0 if it is too far ahead of ``cluster_time_ns``."""
    time_ns = time_in_id_ns(operation_id)
    return time_ns if time_ns <= cluster_time_ns + FUTURE_NS_MAX else 0


def latest_believed_ns(ids: list[str], cluster_time_ns: int) -> int:
    """The highest :func:`believed_time_ns` of the ids. Timestamps sort like their digits, so one id usually decides."""
    for operation_id in sorted([each for each in ids if each[14:15] == "7"], key=str.lower, reverse=True):
        if time_ns := believed_time_ns(operation_id, cluster_time_ns):
            return time_ns
    return 0


def id_bound(time_ns: int) -> str:
    """An id that sorts after this string has no timestamp, or one after ``time_ns``."""
    digits = f"{time_ns // 1_000_000:012x}"
    return f"{digits[:8]}-{digits[8:]}~"
