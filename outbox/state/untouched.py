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
from .state_digest import NO_TOKEN, row_hash, row_prefix_crc, schedule_hash, submission_hash, sum_of

_COMMITTED, _CANCELLED = CommandState.COMMITTED, CommandState.CANCELLED


class UntouchedCancels:
    """Cancels the untouched commands of one log entry."""

    def __init__(self, state: OutboxState, entry: Entry, cancel: Cancel) -> None:
        self._state = state
        self._entry = entry
        self._token = cancel.token
        self._row = HistoryRow(entry.index, entry.time_ns, _CANCELLED, 0, None, cancel.note or "cancelled")
        self._prefix_crc = row_prefix_crc(entry.index, entry.time_ns, _CANCELLED, NO_TOKEN)

    def cancel(self, operation_id: str) -> CommandRecord | None:
        """Cancel the command and return it. Returns None if the caller must use ``apply_cancel`` instead."""
        state, entry, row = self._state, self._entry, self._row
        command = state.by_id.get(operation_id)
        # A waiting command whose record is still compact (no ``stored_digest``) has had no attempt. If it was submitted
        # in this term, no other leader can have started it either.
        if command is None or command.stored_digest or command.state is not _COMMITTED or command.term != entry.term:
            return None
        if not is_current(state, entry, resource := command.resource, self._token):
            return None
        if state.captures.active:
            state.captures.keep(command)
        submission = new_tuple(HistoryRow, (command.index, command.submitted_ns, _COMMITTED, 0, None, ""))
        command.rows, command.stored_digest = [submission, row], command.digest
        command.state, command.error = _CANCELLED, row.note
        command.cancel_ns = command.finished_ns = entry.time_ns
        counts = state.counts[resource]
        counts[_COMMITTED] -= 1
        counts[_CANCELLED] += 1
        state.backlogs[resource].count(command, -1)
        del state.pending[resource][command.index]
        state.ended.append(command)
        added = (
            submission_hash(command) + schedule_hash(command) + row_hash(self._prefix_crc, command.index, 0, row.note)
        )
        state.hash_sum = sum_of(state.hash_sum + added)
        return command
