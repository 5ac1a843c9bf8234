"""The pure function that decides what halts or waits when the log or a database has gone back in time."""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from ...outbox.resource import Guarantee
from ...outbox.state.codec import Losses
from ...outbox.state.loss_table import LossStatus, Lost
from ...outbox.state.on_end import MACHINE
from ...outbox.state.receipt import is_of_row
from ...raft.node.apply.counterparts import Counterpart, Disagreement, Loss, ReusableIds
from . import comparison, reused_ids, servers, stamps
from .events import (
    Action,
    ClaimAccepted,
    ClaimRefused,
    CommandDue,
    DispatchWanted,
    Event,
    KnownRowRead,
    LedgerAnswered,
    LogState,
    LossesReviewed,
    NodeStarts,
    OperatorAccepts,
    Refuse,
    ReusedIdRead,
    RowsChecked,
    SourceRead,
    StampStored,
    StampWanted,
    StepDown,
    Store,
    Why,
    new_rows_key,
    resource_key,
    source_key,
)


def step(log: LogState, event: Event) -> list[Action]:
    """What to do about the event, in order. If no action refuses it, what the event has asked for may happen."""
    return _RULES[type(event)](log, event)


def refusal(log: LogState, event: Event) -> Refuse | None:
    """:func:`step` for the events that only ask for permission."""
    return next((each for each in step(log, event) if isinstance(each, Refuse)), None)


def in_force(record: Counterpart, incarnation: int) -> Counterpart:
    """The record without the disagreements that a restore or a recovery has ended.

    A new incarnation passes every older token, and treats all unfinished commands as possibly applied. It does not
    bring back the rows that a log lacked when it went on without a halt.
    """
    current = tuple(
        each
        for each in record.disagreements
        if each.incarnation == incarnation or not (each.halts or each.evidence.startswith("token"))
    )
    return record if current == record.disagreements else replace(record, disagreements=current)


def is_behind(log: LogState, found: Disagreement) -> bool:
    """Whether a newer copy or another log has got further than this one, whose next indexes and terms are thus used."""
    return found.loss is Loss.LOG and found.incarnation == log.owner.incarnation


def is_overtaken(log: LogState, key: str, found: Disagreement) -> bool:
    """Whether a restored copy of this cluster has claimed a resource, which no election here can then win back."""
    return key.startswith(resource_key("")) and found.seen_incarnation > log.owner.incarnation


def needs_new_incarnation(log: LogState, key: str, found: Disagreement) -> bool:
    """Whether the cluster would not work if the disagreement were merely accepted.

    A fenced resource remembers the log index that each lane has reached, and rejects the commands below it for good.
    The tokens of scopes are log indexes too.
    """
    if is_overtaken(log, key, found):
        return key in map(resource_key, log.guarantees)
    return is_behind(log, found) and (log.has_scopes or any(_remembers_lanes(log, name) for name in log.guarantees))


def _remembers_lanes(log: LogState, resource: str) -> bool:
    """Whether the resource keeps lane positions that outlast the log. The state machine is fenced, but keeps none."""
    return resource != MACHINE and log.guarantees.get(resource) is Guarantee.FENCED


# -- a database that has gone back ----------------------------------------------------------------


def _rows_checked(log: LogState, event: RowsChecked) -> list[Action]:
    known, rows = log.losses.by_id[event.lost], log.losses.by_id[Lost.ROW]
    gone = [name for name, present in event.present.items() if not (present or name in known or name in rows)]
    back = [name for name, present in event.present.items() if present and name in known]
    issued, changes = log.record(source_key(event.name)).issued, {LossStatus.OPEN: gone, LossStatus.FOUND: back}
    return [Losses(event.lost, event.name, status, ids, issued) for status, ids in changes.items() if ids]


def _losses_reviewed(log: LogState, event: LossesReviewed) -> list[Action]:
    """End the losses of rows if the database that had those rows is back.

    Only that database can have a stamp which was issued after the row was taken, and before the loss was found.
    """
    back = [loss for loss, taken_after in event.losses if taken_after < event.serial <= loss.issued]
    by_kind = {lost: [each.operation_id for each in back if each.lost is lost] for lost in Lost}
    return [Losses(lost, event.name, LossStatus.FOUND, ids) for lost, ids in by_kind.items() if ids]


def _known_row_read(log: LogState, event: KnownRowRead) -> list[Action]:
    """A row that is not refused here is a repeat of its command, and is deleted."""
    command, name, key = event.command, event.command.operation_id, source_key(event.name)
    if name in log.losses.by_id[Lost.ROW]:
        return [Refuse(Why.ID_OF_LOST_ROW, key, operation_id=name)]
    reusable = _reusable_ids(log.record(key))
    if reusable and command.index <= reusable.index and not is_of_row(command.receipt):
        return [Refuse(Why.ID_MAY_BE_REUSED, key, operation_id=name)]
    if log.losses.status(Lost.EFFECT, name) is LossStatus.OPEN:
        return [Refuse(Why.EFFECT_LOST, resource_key(command.resource), operation_id=name)]
    return []


def _reusable_ids(record: Counterpart) -> ReusableIds | None:
    found = (ReusableIds(each.index) for each in record.disagreements if each.loss is Loss.DATABASE)
    return next(found, record.reusable_ids)


# -- fences and dispatch --------------------------------------------------------------------------


def _claim_refused(log: LogState, event: ClaimRefused) -> list[Action]:
    record, (incarnation, term) = log.record(key := resource_key(event.name)), event.fence or log.owner[1:]
    overtaken = incarnation > log.owner.incarnation
    # Commands can be repeated only if the holder ran on a copy of our directories. Any other holder never had them.
    repeatable = event.inherited if event.by_member and event.active and not overtaken else 0
    found = comparison.foreign_token(log, incarnation, term, repeatable)
    if event.fence is None:
        found = replace(found, evidence=f"token above {event.active or 0}")
    is_new = found.evidence not in (each.evidence for each in record.disagreements)
    store: list[Action] = [Store(key, replace(record, disagreements=(found,)))] if is_new else []
    if overtaken:
        return [*store, Refuse(Why.DISAGREEMENT, key, found)]
    if found.evidence in record.accepted:
        return [StepDown()]
    return store if store and found.halts else [*store, StepDown()]


def _claim_accepted(log: LogState, event: ClaimAccepted) -> list[Action]:
    record = log.record(key := resource_key(event.name))
    left = tuple(each for each in record.disagreements if not is_overtaken(log, key, each))
    updated = replace(record, disagreements=left)
    # Note where the ledger begins, so that the resource's earlier successes, which it lacks, do not count as lost.
    if event.has_ledger and record.ledger_from is None:
        updated = replace(updated, ledger_from=log.index)
    elif not event.has_ledger and log.guarantees.get(event.name) is Guarantee.FENCED:
        updated = replace(updated, ledger_from=None)
    return [] if updated == record else [Store(key, updated)]


def _dispatch_wanted(log: LogState, event: DispatchWanted) -> list[Action]:
    if halted := comparison.halt(log):
        return halted
    if event.checking or (event.patient and (event.unanswered or event.unread or event.undelivered)):
        return [Refuse(Why.COMPARING)]
    why = Why.KEPT_ROWS_UNREAD if event.unread else Why.CANCELLATIONS_UNREAD
    return [Refuse(why, source_key(name)) for name in sorted(event.unread or event.undelivered)]


def _command_due(log: LogState, event: CommandDue) -> list[Action]:
    command, guarantee = event.command, log.guarantees.get(event.command.resource)
    if (loss := log.losses.by_id[Lost.ROW].get(command.operation_id)) and loss.status is LossStatus.OPEN:
        return [Refuse(Why.ROW_LOST, source_key(loss.name))]
    for key, found in log.disagreements():
        if is_overtaken(log, key, found):
            # The restored copy may have this command too, and a naked resource would execute it for both clusters.
            is_unsafe = guarantee is Guarantee.NAKED and command.index <= found.index
        else:
            is_unsafe = _remembers_lanes(log, command.resource) and bool(command.lane) and is_behind(log, found)
        if is_unsafe:
            return [Refuse(Why.DISAGREEMENT, key, found)]
    return []


# -- the operator ---------------------------------------------------------------------------------


def _operator_accepts(log: LogState, event: OperatorAccepts) -> list[Action]:
    chosen = [(key, each) for key, each in log.disagreements() if event.name in ("", key.partition(" ")[2])]
    for key, found in chosen:
        if needs_new_incarnation(log, key, found):
            return [Refuse(Why.DISAGREEMENT, key, found)]
    retired, actions = [source_key(name) for name in log.vanished if event.name in ("", name)], list[Action]()
    for key in dict.fromkeys([*dict(chosen), *retired]):
        record = log.record(key)
        evidence = tuple(each.evidence for each in record.disagreements) or record.accepted
        record = replace(record, disagreements=(), accepted=evidence, reusable_ids=_reusable_ids(record))
        actions.append(Store(key, replace(record, retired=key in retired)))
    for name in sources_with_lost_rows(log, event.name) if event.takes_new_rows else ():
        actions.append(Store(new_rows_key(name), Counterpart(issued=log.record(source_key(name)).issued)))
    return actions


def sources_with_lost_rows(log: LogState, name: str) -> list[str]:
    """The sources with lost rows: all, or only ``name``. Accepted losses count too, since their ids stay refused."""
    return sorted({each.name for each in log.losses.by_id[Lost.ROW].values() if name in ("", each.name)})


_RULES: dict[type, Callable[[LogState, Any], list[Action]]] = {
    NodeStarts: comparison.compare_at_start,
    SourceRead: comparison.compare,
    StampWanted: stamps.issue,
    StampStored: stamps.confirm,
    RowsChecked: _rows_checked,
    LossesReviewed: _losses_reviewed,
    KnownRowRead: _known_row_read,
    ReusedIdRead: reused_ids.reused_id_read,
    LedgerAnswered: servers.ledger_answered,
    ClaimRefused: _claim_refused,
    ClaimAccepted: _claim_accepted,
    DispatchWanted: _dispatch_wanted,
    CommandDue: _command_due,
    OperatorAccepts: _operator_accepts,
}
