"""The bookmarks that a machine on disk stores with each batch, and whether they fit a node's log.

A restarted node replays the log from its snapshot, to rebuild the ids and its other machines. The application's machine
has most of those entries already, so their results come from the bookmarks instead.
"""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from ....base.errors import StateMismatch, StorageCorrupt, StorageFormatUnknown
from ....outbox.state.codec import Enqueued
from ...applying.applier import Executed
from ...applying.marks import Marks
from ...applying.snapshot_head import Position

_HEAD = b"fpb\x01"
MOVE_AWAY = "check the paths, or move the machine's files away and start again; fencepost explain STATE_MISMATCH"


class StateDamaged(StorageCorrupt):
    """A machine's own files are damaged. The machine has ``_mark_damaged``, and ``restore`` can replace them."""


class CopyDamaged(StorageCorrupt):
    """``restore`` has refused a copy, and has left the machine's files as they were."""


class Home(NamedTuple):
    """The data directory that a state belongs to."""

    cluster_id: str
    incarnation: int
    node_id: str
    instance_id: str


class Bookmark(NamedTuple):
    home: Home
    after: int
    """The index of the position before this batch. For a restored snapshot it equals ``position.index``."""
    position: Position
    version: int
    results: dict[int, Executed]
    """The outcomes by log index, but only of commands that have an id or had no effect."""
    enqueued: dict[int, Sequence[Enqueued]] | None = None
    """By log index, what the batch has enqueued. A replay has to give that to the outbox again."""
    marks: Marks | None = None
    """The marks let this node cast the same votes after a restart. They exist from feature level 7."""
    build: str = ""


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Bookmark).decode


def encode_bookmark(bookmark: Bookmark) -> bytes:
    return _HEAD + _encode(bookmark if bookmark.marks else bookmark[:-2])


def decode_bookmark(data: bytes) -> Bookmark:
    if data[:3] == _HEAD[:3] and data[:4] != _HEAD:
        raise StorageFormatUnknown(
            "the state machine's bookmarks have a newer format", next_step="install the version that wrote them"
        )
    try:
        return _decode(data[4:])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise StorageCorrupt(f"a bookmark of the state machine is damaged: {error}", next_step=MOVE_AWAY) from error


def check_belongs(name: str, newest: Bookmark, home: Home, last_index: int) -> None:
    """Raise :class:`StateMismatch` unless the state comes from this directory, whose log ends at ``last_index``."""
    theirs = newest.home
    is_same_directory = theirs.instance_id == home.instance_id
    if theirs.cluster_id != home.cluster_id:
        why = f"belongs to cluster {theirs.cluster_id!r}, and this node to {home.cluster_id!r}"
    # A forced recovery raises the incarnation but keeps all entries, so the same directory's state still fits.
    elif theirs.incarnation > home.incarnation or (theirs.incarnation < home.incarnation and not is_same_directory):
        why = f"belongs to incarnation {theirs.incarnation}, and this node to incarnation {home.incarnation}"
    elif not is_same_directory:
        why = f"was written by {theirs.node_id} with another data directory"
    elif newest.position.index > last_index:
        why = f"is ahead of the log: it has applied entry {newest.position.index}, and the log ends at {last_index}"
    else:
        return
    raise mismatch(name, why)


def mismatch(name: str, why: str) -> StateMismatch:
    return StateMismatch(f"the state of {name} {why}; nothing was changed", next_step=MOVE_AWAY)
