"""The entries that give a command of a restored log the ending that a source has kept. Everything here is pure.

Each entry is a no-op for a command in another state than it expects, so the entries may be interrupted and repeated.
"""

from msgspec.structs import replace

from ..base.token import FencingToken
from ..outbox.state.causes import Cause, without
from ..outbox.state.codec import (
    OMITTED_RESULT,
    Abandon,
    Cancel,
    Discard,
    Dispatch,
    DispatchRow,
    Losses,
    OutboxEntry,
    Outcome,
    OutcomeRow,
    Redrive,
    Resolve,
    Uncertain,
)
from ..outbox.state.command_state import CommandState
from ..outbox.state.follow_up_ids import is_stable_id
from ..outbox.state.loss_table import LossStatus, Lost
from ..outbox.state.on_end import is_follow_up_id
from ..outbox.state.phrases import DISMISSED, KEPT_SUCCESS
from ..outbox.state.record import AT_REST, FINAL, CommandRecord
from ..outbox.state.revival import may_be_revived
from ..outbox.state.transitions import AttemptVerdict, Ruling
from .ending_rows import WITHHELD, KeptEnding
from .renamed_follow_ups import note_predecessors
from .rows import Reason

SUCCESS_BYTES_MAX = 1 << 16
"""The successes of one entry have at most this many bytes of results, unless it has only one."""
_BEFORE = "before the restore"


def cancel_unapplied(command: CommandRecord, token: FencingToken, reason: Reason, why: str) -> list[OutboxEntry]:
    """Cancel a command that is known not to have been applied. The second entry is for a command in doubt."""
    name, (note, causes) = command.operation_id, reason
    absent = Resolve(name, Ruling.ABSENT, command.attempt, token, b"", why, causes)
    return [Cancel(name, token, True, note, True, causes), absent]


def abandon(ending: KeptEnding, command: CommandRecord, token: FencingToken) -> list[OutboxEntry]:
    """Record again that the command has lost its row, so that its ending gets no follow-up."""
    lost = Losses(Lost.ROW, ending.abandoned_in, LossStatus.OPEN, [command.operation_id])
    return [lost, Abandon(command.resource, token, [command.operation_id], _BEFORE)]


def success(ending: KeptEnding, command: CommandRecord) -> Outcome:
    """The outcome that restores a success. Any token will do, and its term 0 shows that no leader has executed it.

    The token's incarnation is the one in which a ledger may have recorded the command's id, or else 0.
    """
    token = FencingToken(ending.incarnation if ending.id == command.operation_id else 0, 0)
    result = OMITTED_RESULT if ending.result == WITHHELD else ending.result
    row = OutcomeRow(command.index, max(command.attempt, 1), AttemptVerdict.SUCCEEDED, result, "", 0)
    return Outcome(command.resource, token, [row])


def joined(entries: list[OutboxEntry]) -> list[OutboxEntry]:
    """The same changes in the same order, with one entry for consecutive outcomes."""
    result, size = list[OutboxEntry](), 0
    for entry in entries:
        added = sum(len(row.result) for row in entry.rows) if isinstance(entry, Outcome) else 0
        last, size = result[-1] if result else None, size + added
        if type(entry) is Outcome and type(last) is Outcome and entry[:2] == last[:2] and size <= SUCCESS_BYTES_MAX:
            last.rows.extend(entry.rows)
        else:
            result.append(entry)
            size = added
    return result


def entries_for(ending: KeptEnding, command: CommandRecord, token: FencingToken) -> list[OutboxEntry]:
    name, resource, state, causes = command.operation_id, command.resource, ending.state, ending.causes
    if state is CommandState.SUCCEEDED and may_be_revived(command):
        return [Redrive(name, KEPT_SUCCESS, causes=(Cause.KEPT_SUCCESS,)), success(ending, command)]
    if state is CommandState.FAILED and Cause.DISMISSED in causes and is_follow_up_id(name):
        failure = replace(ending, error=ending.error.removesuffix(DISMISSED), stated=without(causes, Cause.DISMISSED))
        return [*entries_for(failure, command, token), Discard(name, _BEFORE)]
    if command.state in FINAL:
        return []
    if state is CommandState.SUCCEEDED:
        return [success(ending, command)]
    if state is CommandState.IN_DOUBT and (ending.id != name or is_stable_id(name)):
        return [Uncertain(resource, token, [command.index], True)]
    if state not in AT_REST and ending.id not in ("", name):
        return note_predecessors(command, ending.id.split(), token)
    if state is CommandState.CANCELLED:
        return cancel_unapplied(command, token, Reason(ending.error, causes), f"it was cancelled {_BEFORE}")
    if state not in (CommandState.FAILED, CommandState.DEAD):
        return []
    if command.state is CommandState.DEAD:
        return [Discard(name, _BEFORE)] if ending.discarded else []
    # Mark the command as possibly applied: the earlier incarnation may have redriven it after this ending was kept.
    mark = Uncertain(resource, token, [command.index], False)
    entries: list[OutboxEntry] = [mark]
    is_refusal = state is CommandState.FAILED and not ending.discarded
    if command.state is CommandState.IN_DOUBT and is_refusal and not command.cancel_ns:
        entries.insert(0, Resolve(name, Ruling.ABSENT, command.attempt, token, b"", ending.error))
    # An outcome needs a dispatched command, so an attempt is recorded that is never executed.
    attempt = DispatchRow(command.index, command.attempt + 1)
    verdict = AttemptVerdict.REJECTED if is_refusal else AttemptVerdict.DEAD
    row = OutcomeRow(*attempt, verdict, b"", ending.error, 0, causes)
    entries += Dispatch(resource, token, [attempt]), Outcome(resource, token, [row])
    # An overdue command, or one that was running in the backup, ignores that dispatch. So it is ended through doubt.
    if command.state is CommandState.DISPATCHED:
        entries.append(Cancel(name, token, False, f"it had ended {_BEFORE}"))
    entries += mark._replace(in_doubt=True), Resolve(name, Ruling.NOT_DONE, 0, None, b"", ending.error, causes)
    # A failed follow-up is not discarded, because that would dismiss it before an operator has seen it.
    discards = state is CommandState.FAILED and not (is_refusal and is_follow_up_id(name))
    return [*entries, Discard(name, _BEFORE) if discards else mark]
