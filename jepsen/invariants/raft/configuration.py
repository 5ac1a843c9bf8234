"""A node's active configuration is the newest one in its log or snapshot. Successive configurations have overlapping
majorities, and removed ids never return (thesis chapter 4).
"""

from itertools import pairwise

from ....raft.core.configuration import Configuration
from ....raft.core.entry import Snapshot
from ....raft.core.events import Actions, Event, Persist
from ....raft.core.invariants import Summary
from ..observed import ObservedNode
from ..property import Property


class ConfigurationInForce(Property):
    name = "configuration"

    def started(self, node: ObservedNode) -> None:
        for (_, one), (index, other) in pairwise(node.asked.configurations):
            self._check_follows(node, one, other, index)
        self.configured(node)

    def special(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        if actions.take_snapshot is not None:
            self._check_label(node, actions.take_snapshot)

    def wrote(self, node: ObservedNode, write: Persist, before: Summary) -> None:
        known = node.asked.configurations
        if write.entries and known[-1][0] >= write.entries[0].index:
            for (_, one), (index, other) in pairwise(known):
                if index >= write.entries[0].index:
                    self._check_follows(node, one, other, index)

    def configured(self, node: ObservedNode) -> None:
        index, newest = node.asked.configurations[-1]
        raft = node.raft
        if raft.configuration is not newest and raft.configuration != newest:
            raise self.broken(
                f"{node}, term {raft.current_term}, uses {raft.configuration} from {raft.configuration_index}, "
                f"and the newest in its log is {newest} at {index}"
            )

    def _check_label(self, node: ObservedNode, label: Snapshot) -> None:
        """Check that a snapshot carries the configuration in force at its last index, and not a later configuration."""
        known = [each for each in node.asked.configurations if each[0] <= label.last_index]
        if known and (label.configuration_index, label.configuration) != known[-1]:
            raise self.broken(
                f"{node} takes a snapshot of {label.last_index} with {label.configuration} from index "
                f"{label.configuration_index}, and there it is {known[-1][1]} from index {known[-1][0]}"
            )

    def _check_follows(self, node: ObservedNode, one: Configuration, other: Configuration, index: int) -> None:
        if not one.members or index <= self.ledger.forced_index:
            # Majorities need not overlap here: a joining node starts with no members, and a forced recovery replaces
            # the voters.
            return
        wrong = ""
        lost = [name for name in one.retired if name not in other.retired]
        again = [name for name in other.members if name in one.retired and name not in one.members]
        if lost:
            wrong = f"forgets that {lost} were removed"
        elif again:
            wrong = f"takes {again} back, which were removed"
        elif one.is_joint and other.is_joint:
            wrong = "follows a joint configuration with another"
        elif one.is_joint and other.voters != one.voters:
            wrong = "leaves a joint configuration with the wrong voters"
        elif other.is_joint and other.outgoing != one.voters:
            wrong = "enters a joint configuration with the wrong outgoing voters"
        elif not one.is_joint and not other.is_joint and len({*one.voters} ^ {*other.voters}) > 1:
            wrong = "changes more than one voter without a joint configuration"
        if wrong:
            raise self.broken(f"the configuration at {index} of {node} {wrong}: {one}, then {other}")
