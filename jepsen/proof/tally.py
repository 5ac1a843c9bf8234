"""Counts what a run has covered: notable events, late calls from deposed leaders, and membership changes during a
partition.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from ...base.token import FencingToken
from ...raft.core.entry import Entry, Snapshot
from ...raft.core.events import Accepted, Actions, ChangeConfiguration, EntriesRead, Event, Persist, Role
from ...raft.core.invariants import Summary
from ...raft.core.messages import AppendEntries
from ..invariants.ledger import Ledger
from ..invariants.observed import ObservedNode
from ..invariants.property import Property
from ..sim.resource import OutsideResource, ResourceCall

OBSERVED = (
    "observed.snapshot",
    "observed.compaction",
    "observed.install",
    "observed.joint",
    "observed.read-back",
    "observed.stale-holder",
    "observed.upgrade",
)
"""Events that faults cause indirectly. The coverage report counts them and requires each to occur, as it does for
faults. A "read-back" is an entry that a leader reads from disk for a follower. A "stale holder" is a former holder of a
scope whose write was refused.
"""


class Tally(Property):
    """Counts notable events in a run. It is a ``Property`` only to receive the hooks, and checks nothing."""

    name = "tally"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self.happened: Counter[str] = Counter()
        self.zombie = False
        self.membership_partition = False
        self.at_joint: list[Callable[[], object]] = []
        """Callbacks for when a leader next appends a joint configuration."""
        self._claimed: dict[str, FencingToken] = {}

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

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        if call.read_only:
            return
        newest = self._claimed.get(call.resource)
        if newest is not None and call.token < newest:
            self.zombie = True
        elif call.kind == "claim" and call.decision == "accepted":
            self._claimed[call.resource] = call.token
