"""The outbox's replicated state, without the rules that change it."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from .capture import Captures
from .codec import Activation, Election, Retention
from .operation import TERMINAL, Operation, OperationState
from .tables import OperationsById, OperationsByIndex

EVENTS_KEPT = 100
"""How many elections, and how many activations, the state remembers."""


_FREED_AT_ONCE = 4096


class ElectionRecord(NamedTuple):
    index: int  # type: ignore[assignment]  # shadows tuple.index
    time_ns: int
    election: Election


class ActivationRecord(NamedTuple):
    index: int  # type: ignore[assignment]  # shadows tuple.index
    time_ns: int
    activation: Activation
    returned: int
    """Inherited operations that became dispatchable again."""
    in_doubt: int


class OutboxState:
    """Plain data, changed only by the outbox's rules."""

    def __init__(self) -> None:
        self.operations = OperationsById()
        """Every operation, by operation id, in log order."""
        self.by_index = OperationsByIndex()
        self.in_order: list[Operation] = []
        """Also has forgotten operations until a sweep. Only appended to or replaced: snapshot threads read it."""
        self.pending: dict[str, dict[int, Operation]] = {}
        """Unfinished operations by resource and index, in place order."""
        self.dead: dict[str, dict[int, Operation]] = {}
        """By resource, then by index: the dead letters."""
        self.ended: deque[Operation] = deque()
        """Final operations, in the order they finished."""
        self.retention = Retention()
        self.forgotten = 0
        """How many operations were forgotten."""
        self.forgotten_ids_ns = 0
        """The latest timestamp in a forgotten id. An unknown id that is no newer may have been forgotten."""
        self.counts: dict[str, dict[OperationState, int]] = {}
        """By resource: how many operations are in each state."""
        self.tokens: dict[str, Activation] = {}
        """By resource: the activation with the highest token applied so far."""
        self.elections: deque[ElectionRecord] = deque(maxlen=EVENTS_KEPT)
        self.activations: deque[ActivationRecord] = deque(maxlen=EVENTS_KEPT)
        self.terms = 0
        """The sum of digest terms (``state_digest``)."""
        self.cluster_time_ns = 0
        self.last_applied = 0
        """Index of the last outbox entry applied; entries of other kinds do not move it."""
        self.captures = Captures()
        """Open snapshots of this state. They stay with it when the machine adopts another."""

    @property
    def done_watermark(self) -> int:
        """Every operation up to this place is finished or dead."""
        firsts = [next(iter(pending.values())).place for pending in self.pending.values() if pending]
        return min(firsts) - 1 if firsts else self.last_applied

    def place_operation(self, operation: Operation) -> None:
        """Add an operation to all tables and counts."""
        self.operations[operation.operation_id] = operation
        self.by_index[operation.index] = operation
        self.in_order.append(operation)
        resource, state = operation.resource, operation.state
        counts = self.counts.get(resource)
        if counts is None:
            counts = self.counts[resource] = dict.fromkeys(OperationState, 0)
            self.pending[resource] = {}
            self.dead[resource] = {}
        counts[state] += 1
        if state not in TERMINAL:
            self.pending[resource][operation.index] = operation
        elif state is OperationState.DEAD:
            self.dead[resource][operation.index] = operation

    def discard(self) -> None:
        """Free the state in small steps. Freeing it at once would hold the GIL throughout."""
        being_read = any(not capture.ended for capture in self.captures.active)
        if not being_read:  # An open capture still needs this table.
            self.by_index.discard()
        in_order, self.in_order = self.in_order, []
        while in_order and not being_read:
            del in_order[-_FREED_AT_ONCE:]
        self.pending.clear()
        self.dead.clear()
        self.ended.clear()
        self.operations.discard()
