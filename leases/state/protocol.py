"""The limits and types that lease holders and the leader share. Their calls are in ``api/leases.py``."""

import hashlib
import re
from enum import StrEnum
from typing import Annotated

from msgspec import Meta

from ...base.errors import CommandInvalid

SESSION_BYTES = 16
TTL_MIN_S = 1
TTL_MAX_S = 3600
NAME_BYTES_MAX = 200
CHECKPOINT_BYTES_MAX = 4096
BATCH_MAX = 1000
"""The most leases in one call."""
WAIT_S = 30.0
"""``lease.wait`` is answered after this long, even if nothing has happened."""

# Not str.isprintable(): it rejects the spaces and joiners of many scripts, and differs between Python versions.
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")

Number = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
TtlMs = Annotated[int, Meta(ge=TTL_MIN_S * 1000, le=TTL_MAX_S * 1000)]


class LeaseStatus(StrEnum):
    """The leader's answer about a lease. Only WAITING and HELD confirm that the lease was renewed."""

    WAITING = "waiting"
    HELD = "held"
    RESIGNED = "resigned"
    GONE = "gone"
    FULL = "full"
    """The lease was not created, because a limit was reached."""


Report = tuple[int, str, str, bytes]
"""(lease number, status, token, checkpoint). For FULL, the reason takes the place of the token."""


def session_hash(secret: bytes) -> bytes:
    return hashlib.blake2b(secret, digest_size=SESSION_BYTES).digest()


def lease_key(session: bytes, number: int) -> bytes:
    """The key that identifies a lease in the log, made from the hash of its client session and its number."""
    return session + number.to_bytes(8)


def lease_number(key: bytes) -> int:
    return int.from_bytes(key[SESSION_BYTES:])


def checked_name(what: str, name: object) -> str:
    """Raises :class:`CommandInvalid` unless ``name`` can name a scope or a holder."""
    if not isinstance(name, str) or _CONTROL.search(name) or not 0 < len(name.encode()) <= NAME_BYTES_MAX:
        raise CommandInvalid(f"a {what} is a printable string of 1 to {NAME_BYTES_MAX} bytes, not {name!r:.60}")
    # Convert a subclass of str, such as an enum member, to a plain string.
    return name if type(name) is str else str.__str__(name)
