"""Finds the earlier execution whose lost effect a command replaces. It only reads the state."""

from itertools import pairwise

from ..resource import execution_of
from .command_state import CommandState
from .follow_ups import follow_ups_of, origin_of
from .record import TERMINAL, CommandRecord
from .related_ids import is_derived, original_of
from .state import OutboxState

_SUCCEEDED = CommandState.SUCCEEDED


def redone_execution(state: OutboxState, command: CommandRecord, *, is_retry: bool = False) -> str:
    """The first success of this command, or of the follow-up that it replaces. Empty if there was none.

    With ``is_retry``, an earlier attempt may have succeeded on the lost server without the log's knowledge.
    """
    first = _first_of(state, command)
    position, is_redone = first.index, is_retry or first.operation_id != command.operation_id
    for before, row in pairwise(first.rows):
        if before.state == _SUCCEEDED:
            is_redone = True
            break
        if before.state in TERMINAL and row.state == CommandState.COMMITTED:
            position = row.index
    return execution_of(position, first.operation_id) if is_redone else ""


def _first_of(state: OutboxState, command: CommandRecord) -> CommandRecord:
    """The first command that stood for this work, which can get a new id in two ways.

    A redone handler's row may replace its lost one, and a redone command gets a new follow-up.
    """
    if is_derived(command.operation_id):
        return state.commands.get(original_of(command.operation_id)) or command
    if (origin := state.commands.get(origin_of(command) or "")) is None:
        return command
    if all(each.operation_id != command.operation_id for each in _reports_of_success(state, origin)):
        return command
    return next(iter(_reports_of_success(state, _first_of(state, origin))), command)


def _reports_of_success(state: OutboxState, command: CommandRecord) -> list[CommandRecord]:
    return [each for row, each in follow_ups_of(state, command) if row.state == _SUCCEEDED]
