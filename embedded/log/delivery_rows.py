"""The table ``deliveries``, and what the proposals do to it. It is a stored format (docs/formats.md)."""

from sqlite3 import Connection
from typing import NamedTuple

from msgspec import msgpack

from ...base.errors import ProposalRejected
from ...base.values import suggested
from ...outbox.state.delivery_ids import Delivered
from .changes import Advance, Begin, Confirm, DeliveryChange, Forget, Position, Rewind
from .tables import head_of

_decode_rounds = msgpack.Decoder(list[tuple[int, int]]).decode


class Delivery(NamedTuple):
    offset: int
    """The records up to here have become commands, or were passed over."""
    incarnation: int
    """The latest incarnation for which it may run. It is 0 if it has come back after a deletion, or may be renamed."""
    round_incarnation: int
    """The incarnation in which the current round began."""
    is_deleted: bool
    """The row stays, because a later delivery of this name would repeat the records."""
    rounds: list[tuple[int, int]]
    """By ascending offset, the round that is responsible for the records from there on.

    A round goes into the commands' ids. It is random, so that a restore cannot make an earlier one come back.
    """

    @property
    def round(self) -> int:
        return self.rounds[-1][1]

    def replaces(self, command: Delivered) -> bool:
        """Whether a rebuild delivers the command's record under another id."""
        return command.round != max(each for each in self.rounds if each[0] <= command.offset)[1]


def deliveries_of(db: Connection) -> dict[str, Delivery]:
    return {row[0]: _delivery(row) for row in db.execute("SELECT * FROM deliveries ORDER BY name")}


def _delivery(row: tuple[str, int, int, int, int, bytes]) -> Delivery:
    return Delivery(row[1], row[2], row[3], bool(row[4]), _decode_rounds(row[5]))


def apply(db: Connection, change: DeliveryChange) -> Position:
    """The result's offset is the delivery's, or None if there is no such delivery."""
    head, name = head_of(db), change.name
    stored = db.execute("SELECT * FROM deliveries WHERE name = ?", (name,)).fetchone()
    row = stored and _delivery(stored)
    match change:
        case Begin() if row is None or (row.is_deleted and change.at_end):
            offset, rounds = head.last if change.at_end else head.first - 1, row.rounds if row else [(0, 0)]
            # Under a new name the commands get new ids, so no resource would recognise the records as repeats.
            left = {its for its, each in deliveries_of(db).items() if not each.is_deleted} - {*change.declared}
            row = Delivery(offset, 0 if left else change.incarnation, change.incarnation, False, rounds)
        case Begin() if row.is_deleted:  # Only an operator knows whether its target still has the earlier records.
            row = row._replace(offset=max(row.offset, head.first - 1), incarnation=0, is_deleted=False)
        case _ if row is None or row.is_deleted:
            return Position(None, head.last)
        case Advance() if row.round == change.round:
            row = row._replace(offset=max(row.offset, min(change.offset, head.last)))
        case Confirm():
            row = row._replace(incarnation=max(row.incarnation, change.incarnation))
        case Rewind(start=start) if row.round != change.round:
            if not head.first <= start <= row.offset + 1:
                limits = f"{head.first}, the first that is left, to {row.offset + 1}, the delivery's next"
                raise ProposalRejected(f"nothing was rebuilt, because the offset must be from {limits}")
            rounds = [*(each for each in row.rounds if each[0] < start), (start, change.round)]
            row = Delivery(start - 1, change.incarnation, change.incarnation, False, rounds)
        case Forget():
            row = row._replace(is_deleted=True)
    db.execute("REPLACE INTO deliveries VALUES (?, ?, ?, ?, ?, ?)", (name, *row[:-1], msgpack.encode(row.rounds)))
    return Position(row.offset, head.last)


def check_truncation(db: Connection, before: int) -> None:
    query = "SELECT name, offset FROM deliveries WHERE NOT is_deleted AND offset + 1 < ? ORDER BY offset, name LIMIT 1"
    for name, offset in db.execute(query, (before,)).fetchall() if before <= head_of(db).last + 1 else ():
        raise ProposalRejected(
            f"nothing was truncated, because delivery {name!r} has yet to pass offset {offset + 1}; "
            f"if it is no longer wanted, remove it from the nodes and run:  {suggested('delivery delete', name)}"
        )
