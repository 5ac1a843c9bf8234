"""Generates an operation id if the submitter of a command gives none."""

import os
import time
from collections.abc import Callable


def new_operation_id(now_ns: int = 0, entropy: Callable[[int], bytes] = os.urandom) -> str:
    """A UUIDv7 (RFC 9562). Its timestamp lets the cluster tell an expired id from a new one."""
    # Formatted by hand, which is several times faster than uuid.UUID.
    now, random = f"{(now_ns or time.time_ns()) // 1_000_000:012x}", entropy(10).hex()
    variant = "89ab"[int(random[18], 16) & 3]
    return f"{now[:8]}-{now[8:]}-7{random[:3]}-{variant}{random[3:6]}-{random[6:18]}"
