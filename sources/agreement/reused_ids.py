"""The rules for a row that has the id of a command whose own row the database has lost.

Such a row is either the same work, which a redone handler has enqueued again, or other work under a number that the
database has given out again. Other work needs another idempotency key. So its row gets a *successor* of the id, which
the application's cancellations of the original id reach too.
"""

from collections.abc import Iterator

from ...outbox.state.codec import Losses
from ...outbox.state.loss_table import LossStatus, Lost
from ...outbox.state.losses import is_cancelled_as_lost
from ...outbox.state.record import AT_REST
from ...outbox.state.related_ids import is_derived, successor_of
from ...outbox.state.state import OutboxState
from .events import Action, LogState, Rename, Repeat, ReusedIdRead, new_rows_key


def successors_in_use(state: OutboxState, operation_id: str, *, takes_new_rows: bool) -> Iterator[str]:
    """Yield the id's successors that a command or a waiting row may have, even if earlier ones are forgotten."""
    may_be_row = takes_new_rows
    while successor := successor_of(operation_id):
        if may_be_row or operation_id in state.losses.by_id[Lost.ROW] or successor in state.by_id:
            yield successor
        operation_id, may_be_row = successor, False


def reused_id_read(log: LogState, event: ReusedIdRead) -> list[Action]:
    """Decide whether the row is renamed or deleted. With no action, it is treated like any row with a known id."""
    command, name = event.command, event.command.operation_id
    # A command that is older than the redone handler's first execution cannot be that handler's work.
    is_same_work = is_derived(name) or (event.has_same_content and 0 < event.redone_index < command.index)
    if (loss := log.losses.by_id[Lost.ROW].get(name)) is None:
        return [Repeat()] if is_same_work and event.redone_index else []
    rename: list[Action] = [Rename(successor)] if (successor := successor_of(name)) else []
    if not is_same_work:
        taken = log.records.get(new_rows_key(loss.name))
        is_taken = taken is not None and loss.status is not LossStatus.OPEN and loss.issued <= taken.issued
        return rename if is_taken or event.is_cancelled else []
    # If the command's effect will never exist, the row is no repeat of it, and must run under a new id.
    effect = log.losses.status(Lost.EFFECT, name)
    is_given_up = effect is LossStatus.ACCEPTED or (effect is LossStatus.OPEN and not event.has_same_content)
    if is_cancelled_as_lost(command) or (is_given_up and not command.cancel_ns):
        return rename
    if event.has_same_content and not command.cancel_ns:
        return [Losses(Lost.ROW, loss.name, LossStatus.FOUND, [name]), Repeat()]
    # The command may carry a number from the lost transaction, so keep the row until the operator decides if it runs.
    is_undecided = loss.status is LossStatus.OPEN and command.state not in AT_REST and not event.is_cancelled
    return [] if is_undecided else [Repeat()]
