"""The rules that compare a source's claim and stamp with the log's record of that source. ``stamps`` explains both."""

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from ...outbox.state.receipt import table_number
from ...raft.node.apply.counterparts import Counterpart, Disagreement, Loss, Other
from ..table import Owner, SourceState, Stamp
from .cluster_ids import is_dev, is_disposable, is_of_kept_directory, is_thrown_away
from .events import (
    Action,
    CheckRows,
    Claim,
    LogState,
    NodeStarts,
    ReadKeptRows,
    Refuse,
    RenewStamp,
    SourceRead,
    Store,
    Why,
    source_key,
)


def compare_at_start(log: LogState, event: NodeStarts) -> list[Action]:
    """Refuse to start a lone voter if the table's claim shows that the table belongs to another log.

    A lone voter begins every term itself, so a claim with a later term cannot have come from its own log.
    """
    key, source, stamp = source_key(event.name), event.source, event.source.stamp
    if _is_foreign(source, log.owner):
        return [Refuse(Why.OTHER_CLUSTER, key, source=source)]
    if is_thrown_away(log.owner) and is_of_kept_directory(source):
        return [Refuse(Why.KEPT_DIRECTORY, key)]
    if not (source.owner and _is_overtaken(source, log.owner)):
        return []
    if source.owner.incarnation == log.owner.incarnation and stamp.history and stamp.serial <= log.now_ns:
        return []  # An older copy may have claimed the table and taken nothing. Start, and let the relay find out.
    return [Refuse(Why.DISAGREEMENT, key, foreign_token(log, *source.owner[1:], 0), source)]


def compare(log: LogState, event: SourceRead) -> list[Action]:
    key, source = source_key(event.name), event.source
    if _is_foreign(source, log.owner):
        return [Refuse(Why.OTHER_CLUSTER, key, source=source)]
    record, stamp = _record_of_table(log, key, source.stamp), source.stamp
    overtaken = _is_overtaken(source, log.owner)
    is_new_dev = is_dev(log.owner) and not record.history and not overtaken
    restored = not is_new_dev and _follows_restore(log.owner, record, source)
    if restored and event.recovered is None:
        return [Claim(), ReadKeptRows(record.issued)]  # Claim first, so that the old cluster takes no more rows.
    is_compared = not is_new_dev and not is_disposable(log.owner.cluster)
    found = _disagreement(log, event, record, restored=restored) if is_compared else None
    found = None if found and found.evidence in log.record(key).accepted else found
    updated = _updated(log, key, record, stamp, found)
    if restored or not record.receipts_from:
        updated = replace(updated, receipts_from=max(record.issued, stamp.serial) + 1)
    yields = overtaken and found is not None and found.loss is Loss.LOG
    # Before it replaces a higher token, this node commits an entry, which proves that it has no successor.
    actions: list[Action] = [*_retired(log, key, stamp), Store(key, updated, overtaken and not yields)]
    if yields:
        return [*actions, Refuse(Why.DISAGREEMENT, key, found)]
    if halted := halt(replace(log, records={**log.records, key: updated})):
        return [*actions, *halted]
    actions.append(Claim())
    if is_compared and record.receipts_from and not _is_ahead(stamp, record):
        tables = {*map(table_number, [stamp.history] if stamp.history else [record.history, event.name])}
        actions.append(CheckRows(tables, stamp.serial, stamp.serial - record.lead_ns, _has_gone_back(stamp, record)))
    if restored:
        # Without a stamp of this incarnation, the next comparison would count the kept rows as missing again.
        actions.append(RenewStamp())
    return actions


def rows_taken_since(log: LogState, name: str, stamp: Stamp) -> int | None:
    """How many rows were taken from a source that this log does not know of. None if the stamp is not ahead of it."""
    record = _record_of_table(log, source_key(name), stamp)
    if not _is_ahead(stamp, record):
        return None
    return max(stamp.taken - (record.taken if stamp.history == record.history else 0), 0)


def halt(log: LogState) -> list[Action]:
    return [Refuse(Why.DISAGREEMENT, key, each) for key, each in log.disagreements() if each.halts]


def foreign_token(log: LogState, incarnation: int, term: int, repeatable: int) -> Disagreement:
    """The disagreement for a token that this log never issued. It is lasting, since elections may hide the evidence."""
    return Disagreement(
        loss=Loss.LOG,
        evidence=f"token {incarnation}.{term}",
        incarnation=log.owner.incarnation,
        index=log.index,
        halts=bool(repeatable),
        lasting=True,
        other=Other.UNKNOWN,
        other_incarnation=incarnation,
        repeatable=repeatable,
    )


def _disagreement(log: LogState, event: SourceRead, record: Counterpart, *, restored: bool) -> Disagreement | None:
    owner, stamp = event.source.owner, event.source.stamp
    known, released = stamp.history == record.history, owner is not None and not owner.cluster
    found = partial(Disagreement, incarnation=log.owner.incarnation, index=log.index, evidence=f"stamp {stamp.serial}")
    # A log that never served the table can still be the older copy of one that did, if it has work from before the
    # stamp.
    has_served = known if stamp.history else source_key(event.name) in log.records
    repeatable = event.inherited if has_served or event.oldest_ns < stamp.serial else 0
    if _is_ahead(stamp, record):
        missing = max(stamp.taken - (record.taken if known else 0) - (event.recovered or 0), 0)
        if restored:
            return found(loss=Loss.RESTORE, missing=missing) if missing else None
        if released and (not known or record.retired or not repeatable):
            return found(loss=Loss.RESTORE, other=Other.CLUSTER, unfinished=stamp.unfinished, lasting=True)
        return found(
            loss=Loss.LOG,
            halts=bool(stamp.unfinished or repeatable),
            other=Other.COPY if known else Other.LOG,
            other_incarnation=max(stamp.incarnation, owner.incarnation if owner else 0),
            missing=missing,
            unfinished=stamp.unfinished,
            repeatable=repeatable,
        )
    # A higher term beside a stamp that agrees is no disagreement: another log has claimed the table, but taken nothing.
    if (
        owner
        and _is_overtaken(event.source, log.owner)
        and (not stamp.history or owner.incarnation > log.owner.incarnation)
    ):
        return foreign_token(log, owner.incarnation, owner.term, repeatable)
    # The row check finds lost rows by their receipts. Only if some commands have no receipt, or are forgotten, is a
    # disagreement needed, which gives just the number of lost rows.
    is_named = 0 < record.receipts_from <= stamp.serial and event.forgotten_ns < stamp.serial - record.lead_ns
    if _has_gone_back(stamp, record) and not is_named:
        evidence, missing = f"stamp {stamp.serial} before {record.confirmed}", max(record.taken - stamp.taken, 1)
        return found(loss=Loss.DATABASE, evidence=evidence, missing=missing, emptied=not stamp.history)
    return None


def _updated(log: LogState, key: str, record: Counterpart, stamp: Stamp, found: Disagreement | None) -> Counterpart:
    """The record after a comparison. A disagreement that is not found again ends, unless it is lasting."""
    before = log.record(key)
    current = {each.loss: each for each in before.disagreements if each.lasting}
    if found and found.other is Other.CLUSTER:
        # The table was handed over, so this log continues the stamps of the previous cluster.
        record = replace(record, history=stamp.history, incarnation=log.owner.incarnation, taken=stamp.taken)
        record = replace(record, issued=stamp.serial, confirmed=stamp.serial)
        found = found if found.unfinished else None
    if found:
        same = (each for each in before.disagreements if (each.loss, each.evidence) == (found.loss, found.evidence))
        current[found.loss] = next(same, replace(found, lasting=found.lasting or found.loss in current))
    elif record.confirmed < stamp.serial <= record.issued:
        record = replace(record, confirmed=stamp.serial)  # The previous leader may have stopped before confirming it.
    return replace(record, disagreements=tuple(current.values()), accepted=before.accepted, retired=False)


def _aliases(log: LogState, key: str, stamp: Stamp) -> dict[str, Counterpart]:
    """The records of the same table under other names. A source may have been renamed, or be defined twice."""
    return {name: each for name, each in log.records.items() if name != key and each.history == stamp.history != ""}


def _record_of_table(log: LogState, key: str, stamp: Stamp) -> Counterpart:
    record = log.record(key)
    for other in _aliases(log, key, stamp).values():
        if record.history != stamp.history:
            record = replace(other, confirmed=0)
        record = replace(record, issued=max(record.issued, other.issued))
    return record


def _retired(log: LogState, key: str, stamp: Stamp) -> Iterator[Store]:
    """Retire the record of the table that this source used to read, and those of this table's former names."""
    if stamp.history and (earlier := log.record(key)).history not in ("", stamp.history):
        yield Store(f"table {earlier.history}", replace(earlier, disagreements=(), retired=True))
    for name, other in _aliases(log, key, stamp).items():
        if name in map(source_key, log.vanished):
            yield Store(name, replace(other, retired=True))


def _is_ahead(stamp: Stamp, record: Counterpart) -> bool:
    return bool(stamp.history) and (stamp.history != record.history or stamp.serial > record.issued)


def _has_gone_back(stamp: Stamp, record: Counterpart) -> bool:
    return stamp.serial < record.confirmed and stamp.taken != record.taken


def _is_foreign(source: SourceState, own: Owner) -> bool:
    return source.owner is not None and source.owner.cluster not in ("", own.cluster)


def _is_overtaken(source: SourceState, own: Owner) -> bool:
    return source.owner is not None and source.owner.cluster == own.cluster and source.owner > own


def _follows_restore(own: Owner, record: Counterpart, source: SourceState) -> bool:
    """Whether the log was restored or recovered since it last served this source."""
    if not source.owner or _is_overtaken(source, own):
        return False
    # A table that an operator has released names no cluster, but its stamp still shows which log it has served.
    is_ours = source.owner.cluster == own.cluster or source.stamp.history == record.history != ""
    return is_ours and max(source.stamp.incarnation, record.incarnation, 1) < own.incarnation
