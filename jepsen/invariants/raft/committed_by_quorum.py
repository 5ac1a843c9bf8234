"""An entry is committed only once a quorum holds it durably (thesis section 3.6.2).

The check reads the simulated disks, and does not rely on what the leader believes. In a joint configuration, both the
old and the new voters need a majority.
"""

from collections.abc import Sequence

from ....raft.core.entry import Entry
from ....raft.core.events import Role
from ....raft.core.invariants import Summary
from ..ledger import lacking
from ..observed import ObservedNode
from ..property import Property


class CommittedByQuorum(Property):
    name = "committed by quorum"

    def first_committed(self, node: ObservedNode, entries: Sequence[Entry], before: Summary) -> None:
        last, term = entries[-1], node.raft.current_term
        if before.role is not Role.LEADER and node.raft.role is not Role.LEADER:
            raise self.broken(
                f"{node}, a {node.raft.role} of term {term}, commits {last}, which no leader has committed"
            )
        if last.term != before.current_term:
            raise self.broken(f"{node} commits {last} by counting, in term {before.current_term}")
        # Use the configuration from before this step: the commit may have made the leader leave a joint configuration.
        configuration = before.configuration
        holders = self.ledger.holders(configuration, last.index, last.term)
        lacks = lacking(configuration, holders)
        if lacks:
            raise self.broken(
                f"{node} commits index {last.index} of term {last.term} in term {term} with durable copies on "
                f"{holders} only, which is not a majority of {lacks}"
            )
