"""A faster form of ``apply_cancel`` for the commands that nothing has changed since they were submitted.

When an operator cancels a bulk submission of the wrong file, every node has to cancel very many such commands. The
result must be exactly the same as with ``apply_cancel``.
"""

from ...raft.core.entry import Entry, new_tuple
from .bookkeeping import is_current
from .codec import Cancel
from .command_state import CommandState
from .record import CommandRecord, HistoryRow
from .state import OutboxState

_COMMITTED, _CANCELLED = CommandState.COMMITTED, CommandState.CANCELLED


def untouched(state: OutboxState, ids: list[str], term: int) -> list[CommandRecord]:
    """The commands with these distinct ids, if they are of one resource and all untouched in ``term``; otherwise none.

    A waiting command whose record is still compact (no ``stored_digest``) has had no attempt. If it was submitted in
    this term, no other leader can have started it either.
    """
    found = [
        each
        for each in state.by_id.get_all(ids)
        if each and each.state is _COMMITTED and each.term == term and not each.stored_digest
    ]
    return found if len(found) == len(ids) == len(set(ids)) and len({each.resource for each in found}) == 1 else []


def cancel_untouched(state: OutboxState, entry: Entry, cancel: Cancel, ids: list[str]) -> list[CommandRecord]:
    """Cancel the commands and return them. If it returns none, the caller must use ``apply_cancel`` instead."""
    commands = untouched(state, ids, entry.term)
    if not commands or not is_current(state, entry, resource := commands[0].resource, cancel.token):
        return []
    if state.captures.active:
        for command in commands:
            state.captures.keep(command)
    time_ns, note, pending = entry.time_ns, cancel.note or "cancelled", state.pending[resource]
    row = HistoryRow(entry.index, time_ns, _CANCELLED, 0, None, note, state.stated(cancel.causes))
    for command in commands:
        submission = new_tuple(HistoryRow, (command.index, command.submitted_ns, _COMMITTED, 0, None, "", None))
        command.rows, command.stored_digest = [submission, row], command.digest
        command.state, command.error = _CANCELLED, note
        command.cancel_ns = command.finished_ns = time_ns
        del pending[command.index]
    state.counts[resource][_COMMITTED] -= len(commands)
    state.counts[resource][_CANCELLED] += len(commands)
    state.backlogs[resource].count_unscheduled(commands, -1)
    state.ended += commands
    state.unhashed.update(commands)
    return commands
