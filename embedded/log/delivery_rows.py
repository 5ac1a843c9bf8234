"""The table ``deliveries``, and what the proposals do to it. It is a stored format (docs/formats.md)."""

from sqlite3 import Connection
from typing import NamedTuple

from ...base.errors import ProposalRejected
from ...base.values import suggested
from .changes import Advance, Begin, Confirm, DeliveryChange, Forget, Position, Rewind
from .tables import head_of


class Delivery(NamedTuple):
    offset: int
    """The records up to here have become commands, or were passed over."""
    incarnation: int
    """The latest incarnation for which it may run."""
    round: int
    """It goes into the commands' ids. It is random, so that a restore cannot make an earlier one come back."""
    round_start: int
    round_incarnation: int
    """The offset and the incarnation at which the round began."""


def deliveries_of(db: Connection) -> dict[str, Delivery]:
    return {name: Delivery(*row) for name, *row in db.execute("SELECT * FROM deliveries WHERE offset IS NOT NULL")}


def apply(db: Connection, change: DeliveryChange) -> Position:
    """The result's offset is the delivery's, or None if there is no such delivery."""
    head, name = head_of(db), change.name
    stored = db.execute("SELECT * FROM deliveries WHERE name = ?", (name,)).fetchone()
    # The row of a deleted delivery keeps only a round, so that a later one of its name gets new ids.
    row = Delivery(*stored[1:]) if stored and stored[1] is not None else None
    match change:
        case Begin() if row is None:
            offset, round_ = head.last if change.at_end else head.first - 1, stored[3] if stored else 0
            row = Delivery(offset, change.incarnation, round_, offset + 1, change.incarnation)
        case Advance() if row and row.round == change.round:
            row = row._replace(offset=max(row.offset, min(change.offset, head.last)))
        case Confirm() if row:
            row = row._replace(incarnation=max(row.incarnation, change.incarnation))
        case Rewind() if row and row.round != change.round:
            if not head.first <= change.start <= row.offset + 1:
                limits = f"{head.first}, the first that is left, to {row.offset + 1}, the delivery's next"
                raise ProposalRejected(f"nothing was rebuilt, because the offset must be from {limits}")
            row = Delivery(change.start - 1, change.incarnation, change.round, change.start, change.incarnation)
        case Forget() if row:
            db.execute("UPDATE deliveries SET offset = NULL, round = ? WHERE name = ?", (change.round, name))
            row = None
    if row is not None:
        db.execute("INSERT OR REPLACE INTO deliveries VALUES (?, ?, ?, ?, ?, ?)", (name, *row))
    return Position(None if row is None else row.offset, head.last)


def check_truncation(db: Connection, before: int) -> None:
    query = "SELECT name, offset FROM deliveries WHERE offset + 1 < ? ORDER BY offset, name LIMIT 1"
    for name, offset in db.execute(query, (before,)).fetchall() if before <= head_of(db).last + 1 else ():
        raise ProposalRejected(
            f"nothing was truncated, because delivery {name!r} has yet to pass offset {offset + 1}; "
            f"if it is no longer wanted, remove it from the nodes and run:  {suggested('delivery delete', name)}"
        )
