"""How cancellations and deadlines were applied below feature level 4. Stored logs depend on it, so it never changes.

These levels leave a command that may have been applied waiting at a fenced resource, although it is to be cancelled.
Older leaders executed it once more. The dispatcher now puts it in doubt instead.
"""

from ...base.levels import FENCED_TERMS_LEVEL
from ...raft.core.entry import Entry
from .bookkeeping import FENCED
from .codec import Cancel
from .command_state import CommandState
from .record import CommandRecord
from .state import OutboxState
from .transitions import Trigger


def is_fenced(state: OutboxState, command: CommandRecord) -> bool:
    active = state.tokens.get(command.resource)
    return active is not None and active.guarantee == FENCED


def was_fenced(state: OutboxState, command: CommandRecord) -> bool:
    """Below feature level 3 only the most recent activations are consulted, so the result can wrongly be False."""
    if state.level >= FENCED_TERMS_LEVEL:
        return state.fenced_terms.get(command.resource, 0) >= command.term
    made = (record.activation for record in state.activations)
    return any(each.resource == command.resource and each.guarantee == FENCED for each in made)


def is_uncertain(state: OutboxState, entry: Entry, command: CommandRecord) -> bool:
    """Whether an attempt that has ended may have been applied."""
    attempted = command.token is not None and command.token.term == entry.term
    if command.maybe_applied or (command.lost_attempts and not (attempted and is_fenced(state, command))):
        return True
    on_record = attempted or command.term == entry.term or command.waits_for_its_dispatch
    return not on_record and was_fenced(state, command)


def cancel_trigger(state: OutboxState, entry: Entry, command: CommandRecord, cancel: Cancel) -> Trigger:
    if command.state is CommandState.DISPATCHED:
        return Trigger.CANCEL_LATER
    if not is_uncertain(state, entry, command):
        return Trigger.CANCEL
    if not is_fenced(state, command):
        return Trigger.CANCEL_UNSURE
    fenced_out = command.token is None or command.token < cancel.token
    return Trigger.CANCEL if cancel.absent and fenced_out else Trigger.CANCEL_LATER


def after_cancel_request(state: OutboxState, entry: Entry, command: CommandRecord, after: CommandState) -> CommandState:
    """The next state of a command that is to be cancelled, and whose attempt would otherwise lead to ``after``."""
    if not is_uncertain(state, entry, command):
        return CommandState.CANCELLED
    return after if is_fenced(state, command) else CommandState.IN_DOUBT
