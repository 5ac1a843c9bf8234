"""Keeps small what a machine on disk leaves beside its state, because a start has to read all of it."""

from __future__ import annotations

from typing import Any

from .....raft.core.events import TakeSnapshot
from .....raft.core.snapshot import snapshots_in_transfer
from .....raft.node.loop import RaftLoop
from .....raft.node.observers import LoopObserver
from .state import DiskState

BOOKMARK_BYTES_MAX = 32 << 20
"""Bookmarks of this size cause a snapshot, which lets the machine delete them."""


class Trimmer(LoopObserver):
    """Replaces a whole snapshot by a small one, and deletes it, once it has been sent or installed."""

    def __init__(self, state: DiskState[Any, Any], loop: RaftLoop) -> None:
        self._state = state
        self._loop = loop
        self._look_at = 0
        self._may_have_whole = True

    def before_turn_ends(self, now: int) -> None:
        loop, raft = self._loop, self._loop.raft
        is_whole = raft.snapshot is not None and raft.snapshot_is_whole and self._state.position.index > 0
        self._may_have_whole |= is_whole
        if now < self._look_at or loop.applier.stalled:
            return
        self._look_at = now + raft.options.heartbeat_interval
        if self._state.bookmark_bytes > BOOKMARK_BYTES_MAX:
            loop.feed(TakeSnapshot(now))
        if not self._may_have_whole or snapshots_in_transfer(raft):
            return
        if is_whole:
            loop.feed(TakeSnapshot(now, again=True))
        elif raft.snapshot is not None and loop.snapshots is not None:
            self._may_have_whole = False
            loop.snapshots.delete_before(raft.snapshot.last_index, lambda everything: None)
