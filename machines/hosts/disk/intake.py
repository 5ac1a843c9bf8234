"""Receives a whole snapshot for a machine on disk, after checking that there is room for it.

If the machine has an inbox, its files go straight there, so they need their room only once. The data directory then
gets a snapshot that is not whole. The order makes this safe in a crash:

1. The inbox checks the copy, and makes it durable with its bookmark.
2. The snapshot is published. Only now does the node rely on the copy, and acknowledge it.
3. The copy replaces the machine's files. A start repeats this, if it finds them behind the snapshot.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ....api.proposals.envelope import SNAPSHOT_MAGIC
from ....base.errors import StorageCorrupt, StorageFormatUnknown, StorageFull
from ....base.units import SECOND
from ....raft.core.entry import EntryKind
from ....raft.node.snapshot_format import Rewriter
from ...applying.snapshot_head import Head, decode_head, without_files
from .inbox import Inbox
from .room import Room
from .state import DiskState

MARGIN_BYTES = 64 << 20
"""A copy must leave this much room for the log and for the writes that follow it, or its own size if that is less."""
REFUSAL_NS = 10 * SECOND
"""A refusal is reported for this long. The leader repeats its offer much sooner."""


class Intake:
    """Admits copies on the snapshots' thread. Any thread may read ``refusal``."""

    def __init__(self, state: DiskState[Any, Any], room: Room, now: Callable[[], int]) -> None:
        self._state, self._inbox = state, state.inbox
        self._room = room
        self._now = now
        self._refused = ("", 0)

    @property
    def refusal(self) -> str:
        """Why this node cannot take the copy that it is being offered; empty if it can."""
        reason, until = self._refused
        return reason if self._now() < until else ""

    def admit(self, size: int) -> _Arrival | None:
        """See ``storage.snapshots.store.Admit``."""
        margin = min(size, MARGIN_BYTES)
        if self._inbox is not None:
            self._inbox.discard()
        self._require(size + margin)
        self._refused = ("", 0)
        if self._inbox is None:
            return None
        return _Arrival(self._inbox, self._state, lambda left: self._require(left + margin // 2))

    def _require(self, needed: int) -> None:
        if (free := self._room.free_bytes()[self._inbox is not None]) < needed:
            reason = f"no room for a copy of the state, which needs {-(-needed >> 20)} MiB; {free >> 20} MiB are free"
            self._refused = reason, self._now() + REFUSAL_NS
            raise StorageFull(reason, next_step="free space; the leader keeps offering the copy")


class _Arrival:
    """Diverts the machine's files from one arriving snapshot to the inbox (a ``Diversion``)."""

    def __init__(self, inbox: Inbox, state: DiskState[Any, Any], require: Callable[[int], None]) -> None:
        self._inbox = inbox
        self._state = state
        self._require = require
        self._rewriter = Rewriter(int(EntryKind.EMBEDDED), self._rewrite)
        self._chunks = 0
        self._head: Head | None = None
        """The head, if the machine's files follow it."""

    def pass_on(self, data: bytes, left: int) -> bytes:
        if self._head is not None:  # Check again, because the log grows meanwhile and could fill the disk.
            self._require(len(data) + left)
        return self._rewriter.feed(data)

    def _rewrite(self, chunk: bytes) -> bytes | None:
        self._chunks += 1
        if self._chunks == 1 and chunk.startswith(SNAPSHOT_MAGIC):
            with suppress(StorageCorrupt, StorageFormatUnknown):  # Decoding will report these errors later.
                if (head := decode_head(chunk)).disk is not None and head.disk.whole:
                    self._head = head
                    self._inbox.begin()
                    return without_files(chunk)
        if self._head is None or self._chunks <= 1 + self._head.id_chunks:
            return chunk
        self._inbox.write(chunk)
        return None

    def finish(self) -> bool:
        if (head := self._head) is not None and head.disk is not None and self._rewriter.is_intact:
            try:
                self._inbox.seal(head.disk.position.index, self._state.bookmark_of(head))
            except StorageCorrupt as error:
                self._state.refuse_copy(error)
                return False
        return self._rewriter.is_intact

    def discard(self) -> None:
        self._inbox.discard()
