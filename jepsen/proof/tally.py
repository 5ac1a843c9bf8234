"""Counts what a run has covered: notable events, and membership changes during a partition."""

from collections import Counter
from collections.abc import Callable
from typing import Any

from ...raft.core.entry import Entry, Snapshot
from ...raft.core.events import Accepted, Actions, ChangeConfiguration, EntriesRead, Event, Persist, Role
from ...raft.core.invariants import Summary
from ...raft.core.messages import AppendEntries
from ..invariants.ledger import Ledger
from ..invariants.observed import ObservedNode
from ..invariants.property import Property


class Tally(Property):
    """Counts notable events in a run. It is a ``Property`` only to receive the hooks, and checks nothing."""

    name = "tally"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self.happened: Counter[str] = Counter()
        self.membership_partition = False
        self.at_joint: list[Callable[[], object]] = []
        """Callbacks for when a leader next appends a joint configuration."""

    def special(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        if actions.take_snapshot is not None:
            self.happened["observed.snapshot"] += 1
        if type(event) is EntriesRead and any(isinstance(send.message, AppendEntries) for send in actions.sends):
            self.happened["observed.read-back"] += 1
        if type(event) is ChangeConfiguration and isinstance(actions.proposed, Accepted) and self._parted(node):
            self.membership_partition = True

    def wrote(self, node: ObservedNode, write: Persist, before: Summary) -> None:
        if write.compact_to:
            self.happened["observed.compaction"] += 1

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        if entries[0].index <= node.node.applier.cluster.state.level_index > 1:
            self.happened["observed.upgrade"] += 1

    def restored(self, node: ObservedNode, snapshot: Snapshot) -> None:
        self.happened["observed.install"] += 1

    def configured(self, node: ObservedNode) -> None:
        if node.raft.configuration.is_joint:
            self.happened["observed.joint"] += 1
            if node.raft.role is Role.LEADER:
                waiting, self.at_joint = self.at_joint, []
                for act in waiting:
                    self.ledger.world.outside.call_soon(act)

    def _parted(self, node: ObservedNode) -> bool:
        members = frozenset(node.raft.configuration.members)
        links = self.ledger.world.network.links.values()
        return any(link.blocked and {link.source, link.to} <= members for link in links)
