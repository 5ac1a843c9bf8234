"""Nodes at the same applied index have equal, valid states (thesis section 3.1).

A check costs time proportional to the state, so checks become rarer as the log grows.
"""

from typing import Any

from ....outbox.state.invariants import check
from ....raft.core.entry import Entry
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property
from ..reference import state_hash

EVERY_LEAST = 64
"""The least number of entries between two state checks. In a long log, the interval grows to 1/PART of the log's
length.
"""
PART = 4
BEHIND_MAX = 8
"""For how many applied batches the check of a lagging node may be postponed."""


class EqualState(Property):
    """Compares each node's state with reference state machines, to which the checker applies the committed log."""

    name = "equal state"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._due: dict[str, int] = {}
        self._passed: dict[str, int] = {}
        self._held: dict[int, tuple[bytes, str]] = {}
        """Recent state hashes, each with the node that it came from, by log index."""

    def started(self, node: ObservedNode) -> None:
        self._due[node.name] = node.applied + 1

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        index = entries[-1].index
        if index < self._due[node.name]:
            return
        behind = index < self.ledger.reference.applied and index not in self._held
        passed = self._passed.get(node.name, 0)
        if behind and passed < BEHIND_MAX:
            # The reference state machines have already applied entries beyond this index. Rebuilding them from the
            # start is slow, so postpone the check: the node may catch up with its next batch.
            self._passed[node.name] = passed + 1
            return
        self._passed[node.name] = 0
        self._due[node.name] = index + max(EVERY_LEAST, index // PART)
        self.look(node, index)

    def look(self, node: ObservedNode, index: int) -> None:
        """Check the node's state, which has applied the log up to ``index``."""
        held = state_hash(node.node.applier)
        other = self._held.setdefault(index, (held, str(node)))
        if len(self._held) > 64:
            del self._held[next(iter(self._held))]
        if other[0] != held:
            raise self.broken(f"at index {index} {node} has state {held.hex()} and {other[1]} has {other[0].hex()}")
        wanted = self.ledger.reference.hash_at(index)
        if wanted is not None and held != wanted:
            raise self.broken(f"at index {index} {node} has state {held.hex()}; replaying the log gives {wanted.hex()}")
        try:  # The hash omits derived data, such as lookup tables, so check that data here.
            check(node.node.machine)
        except AssertionError as error:
            raise self.broken(f"{node} at index {index}: {error}") from error

    def finished(self) -> None:
        for node in self.ledger.members():
            self.look(node, node.node.applier.last_applied)
