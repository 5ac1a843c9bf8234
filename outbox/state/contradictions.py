"""Records that a command took effect although it had ended as not applied. Needs feature level 8.

An attempt can report its success after an operator has resolved the command as failed. Somebody may have acted on that
ending, or sent the command again, and only a person can put that right. So the contradiction stays on record until an
operator dismisses it, also if the command is forgotten first.
"""

from ...raft.core.entry import Entry
from .causes import Cause
from .codec import Dismiss, Late
from .command_state import CommandState
from .corrections import is_resolved_by_operator
from .phrases import CONTRADICTED
from .record import TERMINAL, CommandRecord
from .revival import amend, remarked, replaced_by
from .state import Contradiction, OutboxState
from .state_digest import record_hash, sum_of

RESULT_BYTES_NOTED = 200
"""How much of the late result the command's history shows."""

_SUCCEEDED = CommandState.SUCCEEDED


def attempted_command(state: OutboxState, operation_id: str, position: int) -> CommandRecord | None:
    """The command that an attempt at this lane position belongs to.

    Returns None if that command has been forgotten, even if a newer command now has its id.
    """
    command = state.commands.get(operation_id)
    return command if command is not None and command.index <= position else None


def contradiction_of(command: CommandRecord, position: int) -> Contradiction | None:
    """What the success of an attempt at this lane position contradicts in the command's history, if anything."""
    rows = [row for row in command.rows if row.index > position]
    at = next((number for number, row in enumerate(rows) if row.state in TERMINAL), None)
    if at is None or rows[at].state == _SUCCEEDED:
        return None
    is_repeated = bool(replaced_by(command)) or any(row.state == CommandState.DISPATCHED for row in rows[at:])
    if is_resolved_by_operator(command) and not is_repeated:
        return None  # An operator has already corrected the ending.
    ending = next(row for row in reversed(rows) if row.state in TERMINAL and row.state != _SUCCEEDED)
    return Contradiction(command.operation_id, command.resource, CommandState(ending.state), is_repeated)


def was_contradicted(command: CommandRecord) -> bool:
    """Whether an attempt has succeeded after the command's ending, even if an operator has dismissed that."""
    return command.has_had(Cause.CONTRADICTED)


def apply_late(state: OutboxState, entry: Entry, late: Late) -> None:
    for operation_id, position, attempt, result in late.rows:
        command = attempted_command(state, operation_id, position)
        if command is None or (found := contradiction_of(command, position)) is None:
            continue
        cause = Cause.CONTRADICTED, str(attempt)
        if any(cause in row.causes for row in command.rows):
            continue  # This is a duplicate from a leader that was deposed before it saw its first report applied.
        # The command's final state cannot change. Setting ``maybe_applied`` keeps the command from being replaced,
        # which would repeat its effect.
        maybe_applied = command.maybe_applied or command.state is not _SUCCEEDED
        note = f"{CONTRADICTED}{attempt}, with the result {result.decode(errors='replace') or 'null'}"
        amend(state, entry, command, rows=remarked(state, command, note, cause), maybe_applied=maybe_applied)
        _remove(state, operation_id)
        state.contradictions[operation_id] = found
        state.hash_sum = sum_of(state.hash_sum + record_hash(found))


def apply_dismiss(state: OutboxState, entry: Entry, dismiss: Dismiss) -> None:
    command = state.commands.get(dismiss.operation_id)
    if _remove(state, dismiss.operation_id) and command is not None and was_contradicted(command):
        note = f"contradiction dismissed: {dismiss.note}".rstrip(": ")
        amend(state, entry, command, rows=remarked(state, command, note))


def _remove(state: OutboxState, operation_id: str) -> bool:
    if found := state.contradictions.pop(operation_id, None):
        state.hash_sum = sum_of(state.hash_sum - record_hash(found))
    return found is not None
