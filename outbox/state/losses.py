"""Applies the entries that record what a database has lost, and what an operator has decided about it."""

from collections.abc import Iterator

from msgspec.structs import replace

from ...raft.core.entry import Entry
from .bookkeeping import begin_change, drop_loss, is_current, put_loss
from .causes import Cause
from .codec import Abandon, Cancel, Losses, Redo
from .command_state import CommandState
from .follow_ups import find_command, follow_ups_of, has_newer_ending
from .loss_table import CommandLoss, LossStatus, Lost
from .operator_requests import apply_cancel, run_again
from .phrases import ROW_LOST
from .record import CommandRecord
from .revival import revive
from .state import FollowUp, OutboxState
from .state_digest import follow_up_hash, kept_row_hash, sum_of
from .transitions import TRANSITIONS, Trigger

NAMED_AT_ONCE = 64
"""The most commands that a leader names in one of these entries. Applying may read the archive for each."""


def apply_losses(state: OutboxState, entry: Entry, change: Losses) -> None:
    known, state.losses.changed_ns = state.losses.by_id[change.lost], entry.time_ns
    for command in _concerned(state, change):
        loss = known.get(name := command.operation_id)
        if loss is None:
            possible = change.lost is not Lost.EFFECT or command.state is CommandState.SUCCEEDED
            if change.status is LossStatus.OPEN and possible:
                number = state.losses.next_number
                put_loss(state, CommandLoss(number, change.lost, name, change.name, change.status, change.issued))
        elif loss.status is LossStatus.REDOING or (loss.status is LossStatus.ABANDONED and command.cancel_ns):
            continue  # The right database undoes neither a redo nor a cancellation, so these stay on record.
        elif change.status is LossStatus.FOUND:
            drop_loss(state, loss)
        elif loss.status is LossStatus.OPEN:
            put_loss(state, replace(loss, status=change.status))


def _concerned(state: OutboxState, change: Losses) -> Iterator[CommandRecord]:
    """A follow-up carries its command's request, so the loss and the return of that command's row concern it too."""
    commands = [command for name in reversed(change.ids) if (command := find_command(state, name))]
    while commands:
        yield (command := commands.pop())
        if change.lost is Lost.ROW and change.status is not LossStatus.ACCEPTED:
            commands += [follow_up for _, follow_up in follow_ups_of(state, command)]


def apply_abandon(state: OutboxState, entry: Entry, abandon: Abandon) -> list[CommandRecord]:
    changed, state.losses.changed_ns = [], entry.time_ns
    for name in abandon.ids if is_current(state, entry, abandon.resource, abandon.token) else ():
        loss = state.losses.by_id[Lost.ROW].get(name)
        if loss is None or loss.status is not LossStatus.OPEN:
            continue
        if isinstance(waiting := state.index_queue.get(name), FollowUp):
            del state.index_queue[name]
            state.hash_sum = sum_of(state.hash_sum - follow_up_hash(waiting))
            drop_loss(state, loss)
        else:
            put_loss(state, replace(loss, status=LossStatus.ABANDONED))
            note = f"{ROW_LOST}: {abandon.note}".rstrip(": ")
            cancel = Cancel(name, abandon.token, False, note, True, (Cause.ROW_LOST,))
            changed += apply_cancel(state, entry, cancel, marks_id=False)
    return changed


def is_cancelled_as_lost(command: CommandRecord) -> bool:
    """Whether the command has not run only because an operator gave up its lost row."""
    return command.state is CommandState.CANCELLED and command.has_had(Cause.ROW_LOST)


def _accept_replaced(state: OutboxState, command: CommandRecord) -> None:
    """Give up the lost effects of a redone command's follow-ups, and of theirs, because new ones replace them."""
    for _, follow_up in follow_ups_of(state, command):
        replaced = state.losses.by_id[Lost.EFFECT].get(follow_up.operation_id)
        if replaced and replaced.status is LossStatus.OPEN and has_newer_ending(state, follow_up):
            _accept_replaced(state, follow_up)  # While its loss is open, its own follow-ups count as replaced.
            put_loss(state, replace(replaced, status=LossStatus.ACCEPTED))


def apply_redo(state: OutboxState, entry: Entry, redo: Redo) -> list[CommandRecord]:
    loss = state.losses.by_id[Lost.EFFECT].get(redo.operation_id)
    if loss is None or (command := state.commands[redo.operation_id]).state not in TRANSITIONS[Trigger.REDO]:
        return []
    if redo.unless_cancelled and command.cancel_ns:
        return []
    put_loss(state, replace(loss, status=LossStatus.REDOING))
    _accept_replaced(state, command)
    state.losses.changed_ns = entry.time_ns
    revive(state, command)
    begin_change(state, command)
    state.hash_sum -= kept_row_hash(command, command.rows[-1])  # The hash of a success covers its result.
    command.result = b""
    state.hash_sum += kept_row_hash(command, command.rows[-1])
    run_again(state, entry, command, f"its lost effect is redone: {redo.note}".rstrip(": "))
    return [command]
