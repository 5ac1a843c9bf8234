"""Timestamps in operation ids (docs/reference/clocks.md)."""

FUTURE_NS_MAX = 300 * 1_000_000_000
"""An id's timestamp is ignored if it is more than this far ahead of cluster time.

Otherwise, once an id from a client with a fast clock was forgotten, all other clients' ids would be refused as expired.
"""

_HEXADECIMAL = frozenset("0123456789abcdefABCDEF")


def time_in_id_ns(operation_id: str) -> int:
    """The timestamp of a UUIDv7, in nanoseconds since the Unix epoch; 0 for other ids."""
    if len(operation_id) != 36 or operation_id[14] != "7" or operation_id[8] != "-" or operation_id[13] != "-":
        return 0
    digits = operation_id[:8] + operation_id[9:13]
    return int(digits, 16) * 1_000_000 if _HEXADECIMAL.issuperset(digits) else 0


def has_uuid_variant(operation_id: str) -> bool:
    """Whether an id that looks like a UUIDv7 also has the variant bits of RFC 9562.

    This rules out three in four hashes that are merely formatted like a UUID.
    """
    return operation_id[19] in "89abAB"


def believed_time_ns(operation_id: str, cluster_time_ns: int) -> int:
    """The id's timestamp, or 0 if it is too far ahead of ``cluster_time_ns``."""
    time_ns = time_in_id_ns(operation_id)
    return time_ns if time_ns <= cluster_time_ns + FUTURE_NS_MAX else 0


def latest_believed_ns(ids: list[str], cluster_time_ns: int) -> int:
    """The highest :func:`believed_time_ns` of the ids. They are sorted as text, so usually only one is parsed."""
    for operation_id in sorted([each for each in ids if each[14:15] == "7"], key=str.lower, reverse=True):
        if time_ns := believed_time_ns(operation_id, cluster_time_ns):
            return time_ns
    return 0


def id_bound(time_ns: int) -> str:
    """A string for comparing ids without parsing them: a UUIDv7 that sorts after it is newer than ``time_ns``."""
    digits = f"{time_ns // 1_000_000:012x}"
    return f"{digits[:8]}-{digits[8:]}~"
