"""A node that cannot apply entries (``Applier.stalled``) says so, and does not stay the leader.

It still takes part in elections, because it may have the longest log. As the leader it brings another voter's log up to
date, and then hands over.
"""

from __future__ import annotations

from ..api.cluster import TransferLeader
from ..api.handlers.transfer import TransferCalls
from ..base.logs import get_logger
from ..raft.core.events import Role, RoleChange
from ..raft.node.loop import RaftLoop
from ..raft.node.observers import LoopObserver
from ..raft.ports import Randomness

_LOG = get_logger("fencepost.node")


class StallWatch(LoopObserver):
    def __init__(self, loop: RaftLoop, transfers: TransferCalls, randomness: Randomness) -> None:
        self._loop = loop
        self._transfers = transfers
        self._randomness = randomness
        self._logged = ""
        self._again_at = 0

    def role_changed(self, change: RoleChange) -> None:
        # A new leader first waits for a round of answers.
        self._again_at = max(self._again_at, self._loop.now() + self._loop.raft.options.heartbeat_interval)

    def before_turn_ends(self, now: int) -> None:
        raft, reason = self._loop.raft, self._loop.applier.stalled
        if reason and reason != self._logged:
            _LOG.error("applying_stalled", applied_index=self._loop.applier.last_applied, reason=reason)
        self._logged = reason
        if not reason or raft.role is not Role.LEADER or now < self._again_at:
            return
        # Choose by chance, so that two stalled nodes do not always choose each other.
        answering = [peer for peer in raft.voting_peers if raft.progress[peer].heard]
        if answering:
            self._again_at = now + raft.options.election_timeout
            target = answering[self._randomness.between(0, len(answering) - 1)]
            self._transfers.transfer_leader(TransferLeader(target), lambda body, error: None)
