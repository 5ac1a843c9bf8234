"""A leader never stamps an entry with a time that a majority of the clocks have not reached, nor with a time that is
earlier than every clock.
"""

from ....base.units import SECOND
from ....raft.core.entry import EntryKind
from ....raft.core.events import Persist, Role
from ....raft.core.invariants import Summary
from ....raft.core.quorum import quorum_value
from ....testing.virtual.clock import WALL_CLOCK_NS
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property


class MajorityTime(Property):
    name = "majority time"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._allowed_ns = -WALL_CLOCK_NS
        """How far cluster time may be ahead of true time. This allowance never shrinks, because cluster time cannot go
        back.
        """

    def started(self, node: ObservedNode) -> None:
        if node.disk_before is None:  # The log may predate this run, so accept its last timestamp.
            self._allowed_ns = max(self._allowed_ns, node.raft.log.last_time_ns - WALL_CLOCK_NS - self.ledger.now_ns)

    def wrote(self, node: ObservedNode, write: Persist, before: Summary) -> None:
        if node.raft.role is not Role.LEADER or not write.entries:
            return
        hosts = [each.node.host for each in self.ledger.nodes.values()]
        skews = {host.name: [host.skew_ns, *host.earlier_skews_ns] for host in hosts}
        highest = {name: max(shown) for name, shown in skews.items()}
        self._allowed_ns = max(self._allowed_ns, quorum_value(before.configuration, highest))
        entry = write.entries[-1]
        if entry.kind in (EntryKind.NO_OP, EntryKind.CONFIGURATION):
            return  # No-op and configuration entries copy the timestamp of the previous entry.
        lead_ns = entry.time_ns - WALL_CLOCK_NS - self.ledger.now_ns
        # Allow for the longest round trip of a clock reading, and for drift.
        slack_ns = 2 * node.raft.options.election_timeout + self.ledger.now_ns // 100
        lowest_ns = min(map(min, skews.values()))
        if not lowest_ns - slack_ns <= lead_ns <= self._allowed_ns + slack_ns:
            raise self.broken(
                f"{node} stamps entry {entry.index} {lead_ns / SECOND:+.1f} s from true time; the clocks allow "
                f"{lowest_ns / SECOND:+.1f} s to {self._allowed_ns / SECOND:+.1f} s"
            )
