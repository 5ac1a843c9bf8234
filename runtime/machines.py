"""The state machines that share a node's log."""

from __future__ import annotations

from typing import Any

from ..leases.state.machine import CoordinationMachine
from ..outbox.state.machine import OutboxMachine
from ..raft.core.entry import EntryKind
from ..raft.ports import Machine
from .embedding.applying.applier import ProposalApplier
from .embedding.hosts.disk.host import DiskDriver


def applier_of(application: object) -> ProposalApplier[Any, Any] | None:
    """What applies the commands of an application's state machine, if the node has one."""
    if isinstance(application, DiskDriver):
        return application.state
    return application if isinstance(application, ProposalApplier) else None


def state_machines(
    outbox: OutboxMachine, application: Machine, leases: CoordinationMachine | None = None
) -> dict[int, Machine]:
    """The machines by the kind of their entries. Snapshots hold them in this order."""
    if applier := applier_of(application):
        applier.to_outbox = outbox.take
    return {
        EntryKind.COORDINATION: leases or CoordinationMachine(),
        EntryKind.OUTBOX: outbox,
        EntryKind.EMBEDDED: application,
    }
