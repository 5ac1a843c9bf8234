"""What the judge knows, and what it concludes from that. Nothing here does I/O or reads a clock."""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from typing import NamedTuple

STALL_AFTER_S = 10
"""The only setting that every run changes. It hastens the alarm, which by default would take ten minutes an event."""
PATIENCE_S = STALL_AFTER_S + 15
"""How long work may stand still while the check passes."""
CLOCK_ERROR_S = 0.25
UNCOPIED_S = 0.5
"""How long after an effect its ending may still be missing from a source with ``keep_rows``."""
FAR_S = 86_400.0
"""An order that is due this much later can always be cancelled in time. No run waits for it."""
LEDGERS = 3
"""The number of lanes for bookings."""
FINAL = ("succeeded", "failed", "cancelled")
"""The endings that wait for nobody."""
FOLLOWS = {"charged": "charge", "mailed": "mail"}
"""The effect whose ending each follow-up reports."""
PROVIDED = ("charge", "mail", "ship")
"""The effects outside the shop's database."""


class Violation(Exception):
    def __init__(self, rule: int, message: str) -> None:
        super().__init__(f"rule {rule}: {message}")


class Work(NamedTuple):
    """One command. The ticket of the recurring job is its period."""

    effect: str
    ticket: int

    def __str__(self) -> str:
        return f"{self.effect}-{self.ticket}"


class Exemption(Enum):
    """Everything that the judge excuses. jepsen/README.md explains each."""

    REDRIVEN = "redriven"
    REDONE = "redone"
    RESUBMITTED = "resubmitted"
    OLD_PRIMARY_READ = "old primary read"
    LOST_WITH_DATABASE = "lost with the database"
    ENDING_NOT_COPIED = "ending not copied"
    CLOCK_AHEAD = "clock ahead"


MOVES = (Exemption.REDRIVEN, Exemption.REDONE, Exemption.RESUBMITTED)
"""The exemptions for work that the operator has sent to the end of its lane."""


@dataclass
class Order:
    """What a customer has asked for. Tickets are given out in the order of ``placed_at``."""

    ticket: int
    customer: str
    placed_at: float
    declined: bool = False
    due: float | None = None
    charge_only: bool = False
    """Whether the order has no mail and no booking."""
    confirmed: bool = False
    """Whether the shop answered. Otherwise the order may commit at any time, or never."""
    answered_at: float = 0
    cancel_requested: bool = False
    cancelled_at: float = math.inf
    """When the shop confirmed the cancellation."""
    found_unpaid: bool = False
    """Whether the cancellation is known to have worked: from an operator's resolution, or a report before a restore."""
    astray: bool = False
    """Whether it went to a primary that had lost its address. It then has no place among the orders of the new one."""

    def precedes(self, other: Order) -> bool:
        return self.confirmed and self.answered_at <= other.placed_at

    def may_fail(self, effect: str) -> bool:
        return effect == "charge" and (self.declined or self.cancel_requested)

    def cancelled_in_time(self) -> bool:
        return self.found_unpaid or (self.due is not None and self.cancelled_at < self.due - CLOCK_ERROR_S)


class Row(NamedTuple):
    """An order in the shop's table, with the endings that were reported back."""

    id: int
    charge: str | None
    mail: str | None
    withdrawn: bool = False
    charge_only: bool = False
    paid: bool = False
    refunded: bool = False

    def reports(self, ticket: int) -> dict[Work, str | None]:
        return {Work("charge", ticket): self.charge, Work("mail", ticket): self.mail}


@dataclass
class Tables:
    """The shop's database at one time."""

    rows: dict[int, Row]
    entries: list[tuple[Work, float]]
    outbox: list[tuple[str, str]]
    """The effect and the operation id of each row in the outbox table."""
    shipments: dict[str, int] = field(default_factory=dict)
    """The ticket for the id of each shipment."""

    def work(self, effect: str, id: str) -> Work:
        """For a follow-up, give the id of the command that it follows. Work without an order has the ticket 0."""
        id = id.partition("~")[0]
        if not (named := re.fullmatch(r"([a-z]+)-(\d+)", id)):
            return Work(effect, self.shipments.get(id, 0))
        return Work(effect, self._tickets.get(int(named[2]), 0) if named[1] in ("charge", "book") else int(named[2]))

    @cached_property
    def _tickets(self) -> dict[int, int]:
        return {row.id: ticket for ticket, row in self.rows.items()}


@dataclass
class Evidence:
    orders: dict[int, Order]
    rows: dict[int, Row]
    applied: list[tuple[Work, float]]
    """What took effect and when, in the order in which each target recorded it."""
    period_s: float
    ordered_follow_ups: bool = True
    exempt: dict[Exemption, Counter[Work]] = field(default_factory=lambda: defaultdict(Counter))
    moved_at: dict[Work, float] = field(default_factory=dict)
    finished: set[Work] = field(default_factory=set)
    """The work whose final ending had been reported back before a restore with ``keep_rows``."""
    named_to_operator: set[Work] = field(default_factory=set)
    """The charges of lost rows that a list has shown as succeeded, or as possibly applied."""

    def grant(self, exemption: Exemption, works: Iterable[Work], now: float) -> None:
        for work in set(works):
            self.exempt[exemption][work] += 1
            if exemption in MOVES:
                # Work is unfinished until its follow-up has reported it, so it waits wherever the follow-up does.
                self.moved_at[Work(FOLLOWS.get(work.effect, work.effect), work.ticket)] = now

    def excuses(self, work: Work, *exemptions: Exemption) -> bool:
        return any(work in self.exempt[each] for each in exemptions)

    def next_renewal(self) -> Work:
        return Work("renew", 1 + max((work.ticket for work, _ in self.applied if work.effect == "renew"), default=0))

    def unfinished(self) -> dict[Work, float]:
        """The committed work that has not ended and been reported back, with the time from which it was due."""
        applied = dict(self.applied)
        renewed_at = max((at for work, at in self.applied if work.effect == "renew"), default=0)
        found = {self.next_renewal(): renewed_at + self.period_s}
        for ticket, row in self.rows.items():
            order = self.orders[ticket]
            if row.charge not in FINAL:
                found[Work("charge", ticket)] = min(order.due or order.placed_at, order.cancelled_at)
            if Work("charged", ticket) in applied and Work("ship", ticket) not in applied:
                found[Work("ship", ticket)] = applied[Work("charged", ticket)]
            if order.charge_only:
                continue
            if row.mail not in FINAL:
                found[Work("mail", ticket)] = order.placed_at
            if Work("book", ticket) not in applied:
                found[Work("book", ticket)] = order.placed_at
        return found

    def waiting(self, due_by: float) -> list[Work]:
        """The unfinished work that was due by this time, oldest first. Work that was moved is as old as its move."""
        due = {work: at for work, at in self.unfinished().items() if at <= due_by}
        return sorted(due, key=lambda work: (max(due[work], self.moved_at.get(work, 0)), due[work]))


# -- rule 1 -------------------------------------------------------------------------------------------


def misbookings(entries: Iterable[tuple[Work, float]]) -> Iterator[str]:
    for work in dict(entries):
        if work.effect == "misbooked":
            yield f"charge-{work.ticket} is booked on another customer's order"


def wrong_effects(evidence: Evidence) -> Iterator[str]:
    yield from misbookings(evidence.applied)
    for ticket, row in evidence.rows.items():
        if row.refunded and row.paid:
            yield f"order {ticket} was refunded, and is paid again"
    for work, count in Counter(work for work, _ in evidence.applied).items():
        if count > 1:
            yield f"{work} took effect {count} times"
    yield from _out_of_order(evidence)
    for work, at in evidence.applied:
        if work.effect in ("renew", "misbooked"):
            continue
        order = evidence.orders[work.ticket]
        if work.ticket not in evidence.rows and not evidence.excuses(work, Exemption.LOST_WITH_DATABASE):
            yield f"{work} took effect, although its order was not committed"
        if work.effect == "charge" and not evidence.excuses(work, Exemption.CLOCK_AHEAD):
            is_missed = evidence.excuses(work, Exemption.OLD_PRIMARY_READ)
            if order.cancelled_in_time() and not is_missed:
                yield f"{work} took effect after a timely cancellation"
            if order.due and at < order.due - CLOCK_ERROR_S:
                yield f"{work} took effect {order.due - at:.1f} s before its time"


def _out_of_order(evidence: Evidence) -> Iterator[str]:
    latest: dict[tuple[str, str], Work] = {}
    for work in dict(evidence.applied):
        if lane := _lane(evidence, work):
            ahead = latest[work.effect, lane] = max(work, latest.get((work.effect, lane), work))
            moved = evidence.excuses(work, *MOVES)
            if ahead != work and evidence.orders[work.ticket].precedes(evidence.orders[ahead.ticket]) and not moved:
                yield f"{ahead} overtook {work} in lane {lane}"


def _lane(evidence: Evidence, work: Work) -> str:
    if work.effect in ("renew", "ship", "misbooked") or (work.effect == "charged" and not evidence.ordered_follow_ups):
        return ""
    if work.effect == "book":
        return f"ledger-{evidence.rows[work.ticket].id % LEDGERS}"
    order = evidence.orders[work.ticket]
    return "" if order.astray or (order.due and work.effect != "mail") else order.customer


# -- rule 2 -------------------------------------------------------------------------------------------


def wrong_reports(evidence: Evidence) -> Iterator[str]:
    """Compare the endings in the shop's table with the providers' records, once all work has ended."""
    applied = dict(evidence.applied)
    for ticket, row in evidence.rows.items():
        order = evidence.orders[ticket]
        if row.charge == "succeeded" and Work("charged", ticket) not in applied:
            yield f"charge-{ticket} is reported as succeeded, but was not settled"
        if Work("ship", ticket) in applied and Work("charge", ticket) not in applied:
            yield f"order {ticket} was shipped, but not charged"
        for work, state in row.reports(ticket).items():
            if state in FINAL and (state == "succeeded") != (work in applied):
                yield f"{work} is reported as {state}, but took {'effect' if work in applied else 'no effect'}"
            elif state in FINAL and state != "succeeded" and not order.may_fail(work.effect):
                yield f"{work} is reported as {state}, although nobody declined or cancelled it"


def wrong_doubts(evidence: Evidence, in_doubt: Iterable[Work] = ()) -> Iterator[str]:
    """``in_doubt`` is what the cluster has listed so. The shop's table may know of more."""
    reported = (
        work
        for ticket, row in evidence.rows.items()
        for work, state in row.reports(ticket).items()
        if state == "in-doubt"
    )
    listed = (work for work in in_doubt if not evidence.excuses(work, Exemption.ENDING_NOT_COPIED))
    for work in sorted(evidence.finished.intersection([*listed, *reported])):
        yield f"{work} had finished before the restore, and is in doubt"


class Silence:
    """Measures how long the oldest due work has stood still while the check passed.

    Younger work may be queued after the oldest. If it is stuck too, it becomes the oldest in its turn.
    """

    def __init__(self) -> None:
        self._oldest: Work | None = None
        self._since = 0.0

    def observe(self, now: float, oldest: Work | None, alarm: bool) -> None:
        """``now`` is when the check began, and ``oldest`` was read after it. Raises :class:`Violation`."""
        if alarm or oldest is None or oldest != self._oldest:
            self._oldest, self._since = None if alarm else oldest, now
        elif now - self._since > PATIENCE_S:
            raise Violation(2, f"{oldest} has stood still for {now - self._since:.0f} s, and the check passes")
