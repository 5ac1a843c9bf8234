"""Counters of a node's elections and terms as leader since it started."""

from ...base.measures import LEADERSHIP_BOUNDS_S, Seconds
from ..core.events import Role, RoleChange, TransferBegun
from .loop import RaftLoop
from .observers import LoopObserver


class NodeMeasures(LoopObserver):
    """The source of the Raft metrics."""

    def __init__(self, loop: RaftLoop) -> None:
        self._loop = loop
        self.campaigns = 0
        """Pre-vote rounds started."""
        self.elections_begun = 0
        self.elections_won = 0
        self.leader_changes = 0
        self.leaderships_lost = 0
        self.leaderships = Seconds(LEADERSHIP_BOUNDS_S)
        """A histogram of how long this node's past periods as leader lasted."""
        self.least_lease_left_ns: int | None = None
        """The least time that was left on the leader's lease at the end of any turn, since this node was last
        elected."""
        self.unapplied_at_election = 0
        """Entries not yet applied when this node was last elected."""
        self.transfers_begun = 0
        self._leader = ""
        self._role = Role.FOLLOWER
        self._leads_since = 0

    @property
    def leading_s(self) -> float:
        """The duration of the current leadership, or 0."""
        return (self._loop.now() - self._leads_since) / 1e9 if self._role is Role.LEADER else 0.0

    def role_changed(self, change: RoleChange) -> None:
        if self._role is Role.LEADER and change.role is not Role.LEADER:
            self.leaderships_lost += 1
            self.leaderships.observe(self.leading_s)
        if change.role is Role.PRE_CANDIDATE:
            self.campaigns += 1
        elif change.role is Role.CANDIDATE:
            self.elections_begun += 1
        elif change.role is Role.LEADER:
            self.elections_won += 1
            self._leads_since = self._loop.now()
            self.least_lease_left_ns = None
            self.unapplied_at_election = self._loop.term_start_index() - 1 - self._loop.applier.last_applied
        self._role = change.role
        if change.leader and change.leader != self._leader:
            self._leader = change.leader
            self.leader_changes += 1

    def transfer_begun(self, transfer: TransferBegun) -> None:
        self.transfers_begun += 1

    def before_turn_ends(self, now: int) -> None:
        if self._role is Role.LEADER:
            left = self._loop.raft.lease_left(now)
            if left is not None and (self.least_lease_left_ns is None or left < self.least_lease_left_ns):
                self.least_lease_left_ns = left
