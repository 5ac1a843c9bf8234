"""Replaces a result that an operator has entered, if the command's follow-up cannot use it. Needs feature level 5.

Only the follow-up's target knows which results it can read, so a resolution cannot be checked in advance. A correction
is no new ending. The follow-up gets a new payload and keeps its id and its place, so the order of its lane holds.
"""

from ...base.levels import AMENDMENT_LEVEL
from ...raft.core.entry import Entry
from .causes import Cause
from .codec import Resolve, digest_fields
from .command_state import CommandState
from .follow_ups import follow_ups_of, payload_for
from .record import TERMINAL, CommandRecord
from .revival import amend, may_be_revived
from .state import OutboxState
from .uncertainty import may_have_been_applied


def is_resolved_by_operator(command: CommandRecord) -> bool:
    return Cause.RESOLVED_DONE in command.rows[-1].causes


def failing_follow_up(state: OutboxState, command: CommandRecord) -> CommandRecord | None:
    """The follow-up that reports an operator's result for the command, if it has failed and may yet be delivered."""
    if state.level < AMENDMENT_LEVEL or command.state is not CommandState.SUCCEEDED:
        return None
    for row, each in follow_ups_of(state, command) if is_resolved_by_operator(command) else ():
        is_open = each.state not in TERMINAL or each.state is CommandState.DEAD or may_be_revived(each)
        if row.state == CommandState.SUCCEEDED and each.error and is_open:
            return each
    return None


def correct_result(state: OutboxState, entry: Entry, command: CommandRecord, resolve: Resolve) -> None:
    """Does nothing if the follow-up may have been applied, because its target may then have used the old result."""
    follow_up = failing_follow_up(state, command)
    if follow_up is None or may_have_been_applied(state, follow_up, entry.term):
        return
    *earlier, last = command.rows
    note = f"{last.note.partition('; corrected: ')[0]}; corrected: {resolve.note}"
    amend(state, entry, command, result=resolve.result, rows=[*earlier, last._replace(note=note)])
    payload = payload_for(state, command)
    digest = digest_fields(follow_up.resource, follow_up.effect, follow_up.lane, payload)
    amend(state, entry, follow_up, payload=payload, stored_digest=digest)
