"""Tells a ledger which of its records are of an earlier use of an id, with ``reuse_ids_after``.

A ledger keeps a record for an unknown time after the cluster has freed its id, and would take the new use for a repeat.
"""

from ..resource import Reuse
from .causes import Cause
from .delivery_ids import delivered
from .forgotten_ids import DAY_NS, could_return
from .record import CommandRecord
from .retention import SPARED_NS
from .state import OutboxState
from .uncertainty import IncarnationStart


def reuse_of(state: OutboxState, command: CommandRecord, start: IncarnationStart) -> Reuse | None:
    """Where the records of earlier uses of the command's id lie; None if the id cannot have been freed.

    All attempts of a command have a position from its index on, so a lower one in this incarnation is another
    command's. A record of an earlier incarnation may be this command's, if it was submitted again after the restore.
    That is ruled out only for a submission so late that the lost cluster would have taken it as new too. The time
    counts from the first activation, because a held cluster takes no rows and fires no timers. A delivery may wait for
    longer still, but it never uses an id for a second record.
    """
    retention, name = state.retention, command.operation_id
    if not retention.reuse_after_ns or not could_return(name, command.submitted_ns) or delivered(name):
        return None
    own = (each.time_ns for each in state.activations if each.activation.token.incarnation == start.incarnation)
    released_ns = next(own, command.submitted_ns)
    resubmitted_until_ns = released_ns + max(retention.window_ns or SPARED_NS, retention.reuse_after_ns, DAY_NS)
    may_repeat = command.submitted_ns <= resubmitted_until_ns or command.has_had(Cause.UNRECORDED)
    return Reuse(start.incarnation if may_repeat else 0, start.incarnation, command.index)
