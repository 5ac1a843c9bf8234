"""The state machines that share a node's log."""

from __future__ import annotations

from ..leases.state.machine import CoordinationMachine
from ..outbox.state.machine import OutboxMachine
from ..raft.core.entry import EntryKind
from ..raft.ports import Machine


def state_machines(
    outbox: OutboxMachine, application: Machine, leases: CoordinationMachine | None = None
) -> dict[int, Machine]:
    """The machines by the kind of their entries. Snapshots hold them in this order."""
    return {
        EntryKind.COORDINATION: leases or CoordinationMachine(),
        EntryKind.OUTBOX: outbox,
        EntryKind.EMBEDDED: application,
    }
