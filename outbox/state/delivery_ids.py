"""The ids of the commands that deliveries make from a log's records. They are a stored format (docs/formats.md)."""

import re
from typing import NamedTuple

from ...base.levels import FAILED_FOLLOW_UPS_LEVEL, STREAMS_LEVEL
from .on_end import is_follow_up_id

_FORM = re.compile(r"delivery:([\w.-]+):([0-9]+)-[0-9a-f]+(?::([0-9a-f]+))?", re.ASCII).fullmatch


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


def has_no_caller(operation_id: str, level: int) -> bool:
    """Whether the cluster has made the command itself. If it fails, it stays until an operator has dealt with it."""
    if level >= STREAMS_LEVEL and _FORM(operation_id):
        return True
    return level >= FAILED_FOLLOW_UPS_LEVEL and is_follow_up_id(operation_id)
