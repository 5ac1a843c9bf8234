"""The log entries of the coordination machine: msgpack arrays that begin with a tag."""

from __future__ import annotations

import msgspec

from ..core.entry import Entry
from ..core.errors import UnknownEntry


class Change(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    incarnation: int
    """The incarnation of the proposing leader. A token granted by this entry carries it, even for an older lease."""
    key: bytes


class Grant(Change, tag=1, frozen=True):
    scope: str
    ttl_ms: int
    holder: str
    queue: bool


class Revoke(Change, tag=2, frozen=True):
    pass


class Expire(Change, tag=3, frozen=True):
    created: int
    """A delayed repeat of a Grant may have created another lease with this key."""
    term: int
    """The term in which the leader decided. A leader of a later term may have renewed the lease."""


class Resign(Change, tag=4, frozen=True):
    token: str


class Checkpoint(Change, tag=5, frozen=True):
    token: str
    sequence: int
    """Rises with each checkpoint of a holder, so that a delayed one cannot replace a newer one."""
    data: bytes


encode = msgspec.msgpack.encode
_DECODER: msgspec.msgpack.Decoder[Change] = msgspec.msgpack.Decoder(Grant | Revoke | Expire | Resign | Checkpoint)


def decode(entry: Entry) -> Change:
    try:
        return _DECODER.decode(entry.data)
    except msgspec.DecodeError as error:
        raise UnknownEntry(
            f"entry {entry.index} is a coordination entry that this version cannot read: {error}",
            next_step="install the version that wrote it",
        ) from error
