"""The ids of the commands that deliveries make from a log's records. They are a stored format (docs/formats.md)."""

import re
from typing import NamedTuple

_FORM = re.compile(r"delivery:([\w.-]+):([0-9]+)-[0-9a-f]{16}(?::([0-9a-f]+))?", re.ASCII).fullmatch
"""A looser form would take a client's id, such as ``delivery:acme:2027-01``, for that of a delivery."""


class Delivered(NamedTuple):
    delivery: str
    offset: int
    round: int


def id_parts(delivery: str, round_: int) -> tuple[str, str]:
    """What stands before and after the record's key. The round is 0 until the first rebuild."""
    return f"delivery:{delivery}:", f":{round_:x}" if round_ else ""


def delivered(operation_id: str) -> Delivered | None:
    found = _FORM(operation_id)
    return Delivered(found[1], int(found[2]), int(found[3] or "0", 16)) if found else None
