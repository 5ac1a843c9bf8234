"""The entries that give a command of a restored log the ending that a source has kept. Everything here is pure.

Each entry is a no-op for a command in another state than it expects, so the entries may be interrupted and repeated.
"""

from __future__ import annotations

from ...base.token import FencingToken
from ...outbox.state.codec import (
    Abandon,
    Cancel,
    Discard,
    Dispatch,
    DispatchRow,
    Losses,
    OutboxEntry,
    Outcome,
    OutcomeRow,
    Resolve,
    Uncertain,
)
from ...outbox.state.command_state import CommandState
from ...outbox.state.loss_table import LossStatus, Lost
from ...outbox.state.record import FINAL, CommandRecord
from ...outbox.state.transitions import AttemptVerdict, Ruling
from .endings import Ending

_BEFORE = "before the restore"


def concerns(ending: Ending, command: CommandRecord, *, read_back: bool) -> bool:
    """Whether the ending is that of this command, and the log has no later submission or redrive of it.

    A command that was ``read_back`` from a kept row is older than its submission to this log.
    """
    if read_back and command.lane_position == command.index:
        return ending.digest == command.digest
    started_ns = next((row.time_ns for row in command.history if row.index >= command.lane_position), 0)
    return ending.digest == command.digest and started_ns <= ending.time_ns


def cancel_unapplied(command: CommandRecord, token: FencingToken, note: str, why: str) -> list[OutboxEntry]:
    """Cancel a command that is known not to have been applied. The second entry is for a command in doubt."""
    name = command.operation_id
    return [Cancel(name, token, True, note, True), Resolve(name, Ruling.ABSENT, command.attempt, token, b"", why)]


def abandon(ending: Ending, command: CommandRecord, token: FencingToken) -> list[OutboxEntry]:
    """Record again that the command has lost its row, so that its ending gets no follow-up."""
    lost = Losses(Lost.ROW, ending.abandoned_in, LossStatus.OPEN, [ending.id])
    return [lost, Abandon(command.resource, token, [ending.id], _BEFORE)]


def entries_for(ending: Ending, command: CommandRecord, token: FencingToken) -> list[OutboxEntry]:
    name, resource, state = command.operation_id, command.resource, ending.state
    if command.state in FINAL:
        return []
    if state is CommandState.SUCCEEDED:
        row = OutcomeRow(command.index, max(command.attempt, 1), AttemptVerdict.SUCCEEDED, ending.result, "", 0)
        return [Outcome(resource, token, [row])]
    if state is CommandState.CANCELLED:
        return cancel_unapplied(command, token, ending.error, f"it was cancelled {_BEFORE}")
    if state not in (CommandState.FAILED, CommandState.DEAD):
        return []
    if command.state is CommandState.DEAD:
        return [Discard(name, _BEFORE)] if ending.discarded else []
    # The mark stays with the ending, because the earlier incarnation may have redriven the command in its last moment.
    mark = Uncertain(resource, token, [command.index], False)
    entries: list[OutboxEntry] = [mark]
    is_refusal = state is CommandState.FAILED and not ending.discarded
    if command.state is CommandState.IN_DOUBT and is_refusal and not command.cancel_ns:
        entries.insert(0, Resolve(name, Ruling.ABSENT, command.attempt, token, b"", ending.error))
    # An outcome needs a dispatched command, so an attempt is recorded that is never executed.
    attempt = DispatchRow(command.index, command.attempt + 1)
    row = OutcomeRow(*attempt, AttemptVerdict.REJECTED if is_refusal else AttemptVerdict.DEAD, b"", ending.error, 0)
    entries += Dispatch(resource, token, [attempt]), Outcome(resource, token, [row])
    # A command that is overdue, or was running in the backup, cannot be dispatched. It is put in doubt and resolved.
    if command.state is CommandState.DISPATCHED:
        entries.append(Cancel(name, token, False, f"it had ended {_BEFORE}"))
    entries += mark._replace(in_doubt=True), Resolve(name, Ruling.NOT_DONE, 0, None, b"", ending.error)
    return [*entries, Discard(name, _BEFORE) if state is CommandState.FAILED else mark]
