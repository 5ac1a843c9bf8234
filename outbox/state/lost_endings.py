"""Keeps the endings of commands that a restore has lost, and that this log may create again. Needs feature level 9.

A restored state machine enqueues a command again when it gets the same ending again, and a resubmitted command creates
its follow-ups again. That can happen long after the sources were read, and under another leader. So what the sources
have kept about such commands waits in the state, and the entry that creates one of them also gives it its ending.
"""

from ...base.token import FencingToken
from ...raft.core.entry import Entry
from .bookkeeping import begin_change, finish_change
from .causes import Cause, without
from .codec import LostEnding
from .command_state import CommandState
from .on_end import is_follow_up_id
from .phrases import DISMISSED, UNRECORDED, stated_or_in
from .record import CommandRecord
from .revival import dismiss
from .state import OutboxState
from .state_digest import record_hash, sum_of

_OF_ANOTHER = "not executed: before the restore, its id belonged to a command with other content"
"""The error of a dead letter. It is replicated, so it cannot be reworded."""
_DEAD, _FAILED, _DISPATCHED = CommandState.DEAD, CommandState.FAILED, CommandState.DISPATCHED
_STEPS: dict[CommandState, tuple[CommandState, ...]] = {
    CommandState.CANCELLED: (CommandState.CANCELLED,),
    _DEAD: (_DEAD,),
    _FAILED: (_DISPATCHED, _FAILED),
}
"""The states through which a new command reaches each ending without effect."""
_DISCARD = (_DEAD, _FAILED)


def apply_lost_ending(state: OutboxState, entry: Entry, ending: LostEnding) -> None:
    before = state.lost_endings.get(ending.operation_id)
    state.lost_endings[ending.operation_id] = ending
    state.hash_sum = sum_of(state.hash_sum + record_hash(ending) - (record_hash(before) if before else 0))


def end_as_before(state: OutboxState, entry: Entry, command: CommandRecord) -> bool:
    """Give a new command the ending that it had before the restore, if any. Returns whether it has ended.

    A command that had not ended without effect is only marked as possibly applied, and its resource's guarantee then
    decides whether it is sent.
    """
    if (ending := state.lost_endings.pop(command.operation_id, None)) is None:
        return False
    state.hash_sum -= record_hash(ending)
    if ending.digest != command.digest and not is_follow_up_id(command.operation_id):
        # It may be the same work with a newer value, or new work under a number that the machine has given out again.
        ending = ending._replace(state=_DEAD, error=_OF_ANOTHER, cancel=False, discarded=False, causes=())
    # No leader has the term 0, so the history shows that none of this log has executed the command.
    token, steps = FencingToken(ending.incarnation, 0), _DISCARD if ending.discarded else _STEPS.get(ending.state, ())
    begin_change(state, command)
    command.maybe_applied, command.cancel_ns = not steps, entry.time_ns if ending.cancel else 0
    finish_change(state, entry, command, command.state, 0, token, UNRECORDED, (Cause.UNRECORDED,))
    causes = stated_or_in(ending.causes, ending.error, command.operation_id)
    error = ending.error.removesuffix(DISMISSED) if Cause.DISMISSED in causes else ending.error
    for step in steps:
        begin_change(state, command)
        command.attempt += step is _DISPATCHED
        command.token, command.error = token, error
        finish_change(state, entry, command, step, command.attempt, token, error, without(causes, Cause.DISMISSED))
    if Cause.DISMISSED in causes and state.is_failed_follow_up(command):
        dismiss(state, entry, command, "discarded before the restore")
    return bool(steps)
