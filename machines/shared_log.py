"""The state machines that share a node's log."""

from ..leases.state.machine import CoordinationMachine
from ..outbox.state.machine import OutboxMachine
from ..raft.core.entry import EntryKind
from ..raft.node.apply.staging import StagingMachine
from ..raft.ports import Machine
from .hosts.staging import Staging


def staging_of(application: object) -> Staging | None:
    """None unless the node has an application's state machine. Tools and tests may have a plain one in its place."""
    return application if isinstance(application, Staging) else None


def state_machines(
    outbox: OutboxMachine, application: Machine | StagingMachine, leases: CoordinationMachine | None = None
) -> dict[int, Machine | StagingMachine]:
    """The machines by the kind of their entries. Snapshots hold them in this order."""
    return {
        EntryKind.COORDINATION: leases or CoordinationMachine(),
        EntryKind.OUTBOX: outbox,
        EntryKind.EMBEDDED: application,
    }
