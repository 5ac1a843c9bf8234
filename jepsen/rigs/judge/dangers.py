"""Counts the risky situations that each restore has met, so that a series cannot pass by meeting none. No I/O."""

import math
from typing import NamedTuple

from .rules import FINAL, Evidence, Tables, Work


class Backup(NamedTuple):
    """What the shop's tables tell about a backup of the log. An empty log is like a backup without any ticket."""

    ended: frozenset[int] = frozenset()
    """The tickets whose charges were reported back to the shop before the backup."""
    taken: frozenset[int] = frozenset()
    """The tickets whose charges had left the outbox table before the backup."""
    saved_at: float = 0

    @classmethod
    def between(cls, before: Tables, saved_at: float) -> Backup:
        ended = frozenset(ticket for ticket, row in before.rows.items() if row.charge in FINAL)
        waiting = {before.work(effect, id).ticket for effect, id in before.outbox if effect == "charge"}
        return cls(ended, frozenset(before.rows) - waiting, saved_at)


class Dangers(NamedTuple):
    """Counts the charges that are unfinished in the backup, by what the lost cluster did with them afterwards."""

    cancellations: int
    """The charges that were cancelled in time, and are due when the restored cluster begins to work."""
    follow_ups: int
    shipments: int
    refunds: int

    @classmethod
    def of(cls, backup: Backup, evidence: Evidence, lost_at: float, works_at: float) -> Dangers:
        since = {work for work, at in evidence.applied if backup.saved_at < at < lost_at}
        orders = [evidence.orders[ticket] for ticket in backup.taken]
        cancelled = [each for each in orders if backup.saved_at < each.cancelled_at < lost_at]
        settled = [
            each.ticket for each in orders if {Work("charge", each.ticket), Work("charged", each.ticket)} <= since
        ]
        return cls(
            sum(each.cancelled_in_time() and (each.due or math.inf) < works_at for each in cancelled),
            len(settled),
            sum(Work("ship", ticket) in since for ticket in settled),
            sum(evidence.rows[ticket].refunded for ticket in settled),
        )

    def __str__(self) -> str:
        return (
            f"of the backup's unfinished charges, {self.cancellations} cancelled and due, {self.follow_ups} settled, "
            f"{self.shipments} shipped and {self.refunds} refunded"
        )


def unmet(series: list[Dangers]) -> list[str]:
    """The dangers that no restore of the series has met."""
    return [name.replace("_", "-") for name in Dangers._fields if not any(getattr(each, name) for each in series)]
