"""The log entries of the coordination machine: msgpack arrays that begin with a tag."""

import msgspec

from ...base.errors import UnknownEntry
from ...raft.core.entry import Entry


class Change(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    incarnation: int
    """The proposing leader's incarnation. If this entry grants a scope, the new token has this incarnation, even if the
    lease was created in an earlier one.
    """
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
    """The log index at which the lease was created. A delayed duplicate Grant can create a second lease with the same
    key, which this entry must not expire.
    """
    term: int
    """The term in which the leader decided on the expiry. The entry is ignored if it is appended in a later term,
    because another leader may have renewed the lease.
    """


class Resign(Change, tag=4, frozen=True):
    token: str


class Checkpoint(Change, tag=5, frozen=True):
    token: str
    sequence: int
    """Rises with each checkpoint of a holder, so that a delayed checkpoint cannot replace a newer one."""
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
