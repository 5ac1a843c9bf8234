"""Rule 4: ``cluster losses`` lists what the shop's tables and the providers show as lost. Nothing here does I/O."""

from collections.abc import Iterator
from typing import NamedTuple

from .rules import PROVIDED, Evidence, Tables, Work

_FOLLOW_UPS = ("charged", "mailed")
_UNANSWERED = ("dispatched", "in-doubt")


class Listed(NamedTuple):
    """A line of ``cluster losses``. ``lost`` is ``row``, ``cancellation`` or ``effect``."""

    work: Work
    lost: str
    state: str
    held: bool = False
    may_have_been_applied: bool = False


class Loss:
    """The difference between the tables just before the database went back, and the tables that survived."""

    def __init__(self, before: Tables, survived: Tables) -> None:
        self.before = before
        self.orders = before.rows.keys() - survived.rows.keys()
        self._surviving_writes = _writes(survived)
        self.effects = {work for work, _ in _writes(before).items() - self._surviving_writes.items()}
        self.rows = {Work("charge", ticket) for ticket in self.orders}
        full_orders = {ticket for ticket in self.orders if not before.rows[ticket].charge_only}
        self.rows |= {Work(effect, ticket) for ticket in full_orders for effect in ("mail", "book")}
        self.rows |= {Work("renew", work.ticket + 1) for work in self.effects if work.effect == "renew"}
        settlements = dict(before.entries).keys() & self.effects
        self.rows |= {Work("ship", work.ticket) for work in settlements if work.effect == "charged"}
        self.undeleted = {before.work(*row) for row in before.outbox}
        self.cancellations = _withdrawn(before) - _withdrawn(survived)

    def wrong_lists(self, listed: list[Listed], provided: set[Work], now: Tables) -> Iterator[str]:
        """``provided`` is what the providers have applied. Call this before the operator repairs anything."""
        yield from self._wrong_rows(listed, provided, now)
        yield from self._wrong_effects(listed, now)
        # A cancellation that came too late has changed nothing, and one of a lost order is listed as a lost row.
        delivered = {
            work
            for work in self.cancellations
            if work.ticket not in self.orders and self.before.rows[work.ticket].charge == "cancelled"
        }
        yield from _differences(listed, "cancellation", delivered, self.cancellations)

    def wrong_first_list(self, listed: list[Listed]) -> Iterator[str]:
        """Even a list that is asked for at once has the lost orders' commands, unless the answer is ``BUSY``."""
        ordered = {work for work in self.rows - self.undeleted if work.effect in ("charge", "mail", "book")}
        named = {each.work for each in listed if each.lost == "row"}
        yield from (f"the row of {work} is lost, but the first list lacks it" for work in sorted(ordered - named))

    def _wrong_rows(self, listed: list[Listed], provided: set[Work], now: Tables) -> Iterator[str]:
        # The tables cannot show whether the cluster had taken a row that was still in the outbox table. If such a row
        # is not listed and takes effect later, rule 1 finds it.
        possible = self.rows | {Work(effect, ticket) for ticket in self.orders for effect in _FOLLOW_UPS}
        certain = (self.rows - self.undeleted) | (possible & (provided | self.effects))
        # A handler whose commit got no answer runs again by itself, and its rows then come back.
        certain -= {Work("ship", work.ticket) for work, _ in now.entries if work.effect == "charged"}
        certain -= {Work("renew", work.ticket + 1) for work, _ in now.entries if work.effect == "renew"}
        yield from _differences(listed, "row", certain, possible)
        for work, lost, state, _, may_have_been_applied in listed:
            is_known = lost == "row" and work.effect in PROVIDED and not may_have_been_applied
            if is_known and (state == "succeeded") != (work in provided):
                yield f"{work} is listed as {state}, but took {'effect' if work in provided else 'no effect'}"

    def _wrong_effects(self, listed: list[Listed], now: Tables) -> Iterator[str]:
        # A command whose commit got no answer has not succeeded. It is held, or else it runs again by itself.
        writes, entries = _writes(now), dict(self.before.entries)
        missing = {work for work in self.effects if writes.get(work) == self._surviving_writes.get(work)}
        held = {each.work for each in listed if each.held}
        # Without its order, a report that adds no entry leaves no trace when it runs again.
        traceless = {work for work in missing if work not in entries and work.ticket in self.orders}
        yield from _differences(listed, "effect", missing - held - traceless, missing)


def begun(listed: list[Listed], provided: set[Work]) -> set[Work]:
    """The calls of providers that have lost their rows, but could no longer be held. Only those may take effect."""
    lost = [each for each in listed if each.lost == "row" and each.work.effect in PROVIDED]
    return {each.work for each in lost if each.work in provided or each.state in _UNANSWERED}


def wrong_refunds(evidence: Evidence) -> Iterator[str]:
    """The operator refunds by the listed payloads, so those must name exactly the charges without orders."""
    named = evidence.named_to_operator
    for work in dict(evidence.applied):
        if work.effect == "charge" and work.ticket not in evidence.rows and work not in named:
            yield f"{work} has no order, and no list has told the operator to refund it"
    yield from (f"{work} is listed for a refund, but has its order" for work in named if work.ticket in evidence.rows)


def _differences(listed: list[Listed], lost: str, certain: set[Work], possible: set[Work]) -> Iterator[str]:
    named = {each.work for each in listed if each.lost == lost}
    yield from (f"the {lost} of {work} is lost, but is not listed" for work in sorted(certain - named))
    yield from (f"the {lost} of {work} is listed, but is not lost" for work in sorted(named - possible))


def _writes(tables: Tables) -> dict[Work, object]:
    """What each database handler has written."""
    writes: dict[Work, object] = {}
    for ticket, row in tables.rows.items():
        reports = zip(_FOLLOW_UPS, (row.charge, row.mail), strict=True)
        writes |= {Work(effect, ticket): state for effect, state in reports if state}
    return writes | dict(tables.entries)


def _withdrawn(tables: Tables) -> set[Work]:
    return {Work("charge", ticket) for ticket, row in tables.rows.items() if row.withdrawn}
