"""Records an operator's word that an ended command took no effect in the time that a restore has lost.

It needs feature level 9. The word covers the command's replacements too, and holds until the next restore.
"""

from ...raft.core.entry import Entry
from .bookkeeping import is_current
from .causes import Cause
from .codec import Resolve
from .contradictions import was_contradicted
from .phrases import CONFIRMED
from .record import TERMINAL, CommandRecord
from .revival import amend, remarked
from .state import OutboxState
from .uncertainty import Doubt, IncarnationStart, incarnation_start, may_have_been_applied


def awaits_confirmation(state: OutboxState, command: CommandRecord, start: IncarnationStart) -> bool:
    """Whether the command has ended without effect as far as this log knows, but not as far as a lost one may."""
    if command.state not in TERMINAL or was_contradicted(command):
        return False
    return may_have_been_applied(state, command, start.term, start) in (Doubt.RESTORE, Doubt.LOST_ID)


def apply_confirmation(state: OutboxState, entry: Entry, command: CommandRecord, resolve: Resolve) -> None:
    if (token := resolve.token) is None or not is_current(state, entry, command.resource, token):
        return
    if awaits_confirmation(state, command, incarnation_start(state, *token, entry.time_ns)):
        note, cause = f"{CONFIRMED}{token.incarnation}: {resolve.note}", (Cause.CONFIRMED, str(token.incarnation))
        amend(state, entry, command, rows=remarked(state, command, note, cause), maybe_applied=False)
