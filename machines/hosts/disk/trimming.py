"""Keeps small what a machine on disk leaves beside its state, because a start has to read all of it."""

from typing import Any

from ....raft.core.events import TakeSnapshot
from ....raft.core.snapshot import snapshots_in_transfer
from ....raft.node.loop import RaftLoop
from ....raft.node.observers import LoopObserver
from ....raft.node.snapshots import SnapshotKeeper
from .state import DiskState

BOOKMARK_BYTES_MAX = 32 << 20
"""Bookmarks of this size cause a snapshot, which lets the machine delete them."""


class Trimmer(LoopObserver):
    """Ends the copies that nobody needs any more: open ones, stored ones, and those that have arrived in part."""

    def __init__(self, state: DiskState[Any, Any], loop: RaftLoop, keeper: SnapshotKeeper) -> None:
        self._state = state
        self._loop = loop
        self._keeper = keeper
        self._look_at = self._arriving_index = 0
        self._may_have_whole = True

    def before_turn_ends(self, now: int) -> None:
        loop, raft, state = self._loop, self._loop.raft, self._state
        is_whole = raft.snapshot is not None and raft.snapshot_is_whole and state.position.index > 0
        self._may_have_whole |= is_whole
        if raft.incoming is not None:
            self._arriving_index = raft.incoming.snapshot.last_index
        if now < self._look_at:
            return
        self._look_at = now + raft.options.heartbeat_interval
        if self._keeper.copies is not None:
            self._keeper.copies.tidy(now)
        if loop.applier.stalled:
            return
        if state.bookmark_bytes > BOOKMARK_BYTES_MAX:
            loop.feed(TakeSnapshot(now))
        if snapshots_in_transfer(raft) or raft.snapshot is None:
            return
        # If the log has overtaken the inbox's copy, take a snapshot, which syncs the machine and deletes that copy.
        if is_whole or (state.inbox is not None and 0 < state.inbox.sealed_index <= state.stored.index):
            loop.feed(TakeSnapshot(now, again=True))
        elif self._may_have_whole or 0 < self._arriving_index < raft.snapshot.last_index:
            self._may_have_whole, self._arriving_index = False, 0
            self._keeper.delete_before(raft.snapshot.last_index, lambda everything: None)
