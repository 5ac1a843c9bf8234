"""Operation ids for submitters that give none."""

from __future__ import annotations

import os
import time
import uuid


def new_operation_id() -> str:
    """A UUIDv7 (RFC 9562): it carries the time, so that an expired one is known from a new one."""
    milliseconds = time.time_ns() // 1_000_000
    random = int.from_bytes(os.urandom(10), "big")
    value = (milliseconds & (1 << 48) - 1) << 80 | 7 << 76 | (random >> 68) << 64 | 2 << 62 | random & (1 << 62) - 1
    return str(uuid.UUID(int=value))
