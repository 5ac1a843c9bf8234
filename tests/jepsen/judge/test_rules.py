"""Each rule of the judge finds its fault in made-up evidence, and each exemption excuses only its own."""

import re

import pytest

from fencepost.jepsen.rigs.judge.rules import (
    PATIENCE_S,
    Evidence,
    Exemption,
    Order,
    Row,
    Silence,
    Violation,
    Work,
    wrong_doubts,
    wrong_effects,
    wrong_reports,
)

from ...project.tree import ROOT


def work(name):
    effect, ticket = name.split("-")
    return Work(effect, int(ticket))


def shop(applied):
    """Orders 1 and 4 share their lanes. Order 2 is cancelled in time, 3 is due later, and 5 was rolled back."""
    orders = {ticket: Order(ticket, "ada", ticket, confirmed=True) for ticket in range(1, 6)}
    orders[2].due, orders[2].cancelled_at, orders[2].cancel_requested = 50, 40, True
    orders[3].due = 200
    rows = {ticket: Row(ticket, None, None) for ticket in range(1, 5)}
    return Evidence(orders, rows, [(work(name), 100) for name in applied.split()], period_s=10)


MOVED = {Exemption.REDRIVEN, Exemption.REDONE, Exemption.RESUBMITTED}
MISSED = {Exemption.OLD_PRIMARY_READ}


@pytest.mark.parametrize(
    ("applied", "fault", "excuses"),
    [
        ("charged-1 charged-1", "charged-1 took effect 2 times", set()),
        ("ship-1 ship-1", "ship-1 took effect 2 times", set()),
        ("misbooked-5", "charge-5 is booked on another customer's order", set()),
        ("charge-4 charge-1", "charge-4 overtook charge-1", MOVED),
        ("charged-4 charged-1", "charged-4 overtook charged-1", MOVED),
        ("mail-3 mail-2", "mail-3 overtook mail-2", MOVED),
        ("book-2 book-4 book-1", "book-4 overtook book-1", MOVED),
        ("charge-2", "after a timely cancellation", {*MISSED, Exemption.CLOCK_AHEAD}),
        ("charge-3", "100.0 s before its time", {Exemption.CLOCK_AHEAD}),
        ("mail-5", "not committed", {Exemption.LOST_WITH_DATABASE}),
    ],
)
def test_wrong_effect_is_found_unless_it_is_exempt(applied, fault, excuses):
    [found] = wrong_effects(shop(applied))
    assert fault in found
    for exemption in Exemption:
        evidence = shop(applied)
        evidence.exempt[exemption][evidence.applied[-1][0]] = 1
        assert list(wrong_effects(evidence)) == ([] if exemption in excuses else [found])


@pytest.mark.parametrize("exemption", Exemption)
def test_refunded_order_must_not_be_paid_again(exemption):
    evidence = shop("")
    evidence.rows[1] = Row(1, "succeeded", None, refunded=True)
    assert not list(wrong_effects(evidence))
    evidence.rows[1] = evidence.rows[1]._replace(paid=True)
    evidence.exempt[exemption][work("charged-1")] = 1
    assert any(wrong_effects(evidence))


def test_finished_work_must_not_be_listed_or_reported_as_in_doubt():
    evidence = shop("mail-1 mail-2")
    evidence.finished = {work("mail-1")}
    evidence.rows[2] = Row(2, None, "in-doubt")
    assert not list(wrong_doubts(evidence, [work("mail-2")]))
    assert list(wrong_doubts(evidence, [work("mail-1")]))
    evidence.rows[1] = Row(1, None, "in-doubt")
    assert list(wrong_doubts(evidence))


def test_uncopied_ending_excuses_a_listed_doubt_but_not_its_report():
    evidence = shop("mail-1")
    evidence.finished = {work("mail-1")}
    evidence.grant(Exemption.ENDING_NOT_COPIED, evidence.finished, now=100)
    assert not list(wrong_doubts(evidence, evidence.finished))
    evidence.rows[1] = Row(1, None, "in-doubt")
    assert list(wrong_doubts(evidence))


def test_settled_order_is_unfinished_until_it_is_shipped():
    assert work("ship-1") in shop("charge-1 charged-1").unfinished()
    assert work("ship-1") not in shop("charge-1 charged-1 ship-1").unfinished()


def test_orders_that_overlap_may_take_effect_in_either_order():
    evidence = shop("charge-4 charge-1")
    evidence.orders[1].answered_at = 3.9
    assert list(wrong_effects(evidence))
    evidence.orders[1].answered_at = 4.1
    assert not list(wrong_effects(evidence))


def test_late_cancellation_binds_once_the_charge_is_resolved_as_failed():
    evidence = shop("charge-2")
    evidence.orders[2].cancelled_at = 50
    assert not list(wrong_effects(evidence))
    evidence.orders[2].found_unpaid = True
    assert list(wrong_effects(evidence))


def test_work_is_unfinished_until_a_final_ending_is_reported_back():
    evidence = shop("charge-1 book-1 book-2 renew-1")
    evidence.rows = {1: Row(1, "in-doubt", "succeeded"), 2: Row(2, None, "dead"), 3: Row(3, None, "succeeded")}
    due = {str(each): at for each, at in evidence.unfinished().items()}
    assert due == {"charge-1": 1, "charge-2": 40, "mail-2": 2, "charge-3": 200, "book-3": 3, "renew-2": 110}


@pytest.mark.parametrize("exemption", Exemption)
def test_no_exemption_excuses_work_that_was_never_done(exemption):
    evidence = shop("mail-1")
    unfinished = set(evidence.unfinished())
    evidence.exempt[exemption].update(map(work, ["mail-1", "mail-4", "charge-4", "book-4", "renew-1"]))
    assert set(evidence.unfinished()) == unfinished


@pytest.mark.parametrize(
    ("applied", "ticket", "state", "right"),
    [
        ("charge-1 charged-1", 1, "succeeded", True),
        ("charge-1", 1, "succeeded", False),
        ("ship-2", 2, "cancelled", False),
        ("charged-1", 1, "succeeded", False),
        ("", 1, "failed", False),
        ("", 2, "cancelled", True),
        ("charge-2", 2, "cancelled", False),
    ],
)
def test_report_must_match_the_provider(applied, ticket, state, right):
    evidence = shop(applied)
    evidence.rows[ticket] = Row(ticket, state, None)
    assert any(wrong_reports(evidence)) != right


@pytest.mark.parametrize("exemption", Exemption)
@pytest.mark.parametrize(("moved", "awaited"), [("book", "book"), ("charged", "charge"), ("mailed", "mail")])
def test_moved_work_is_still_awaited_but_at_its_new_place(exemption, moved, awaited):
    orders = {ticket: Order(ticket, "ada", ticket) for ticket in (2, 1, 3, 4)}
    evidence = Evidence(orders, {ticket: Row(ticket, None, None) for ticket in orders}, [], period_s=100)
    evidence.grant(exemption, [Work(moved, 2), Work(moved, 1)], now=3.5)
    tickets = [each.ticket for each in evidence.waiting(4) if each.effect == awaited]
    assert tickets == ([3, 1, 2, 4] if exemption in MOVED else [1, 2, 3, 4])
    assert Work(awaited, 1) in evidence.waiting(1)


def test_silence_counts_from_the_last_alarm_or_progress():
    silence, step = Silence(), PATIENCE_S + 1
    silence.observe(0, work("mail-1"), alarm=False)
    silence.observe(step, work("mail-2"), alarm=False)
    silence.observe(2 * step, work("mail-2"), alarm=True)
    silence.observe(3 * step, work("mail-2"), alarm=False)
    silence.observe(4 * step - 1, work("mail-2"), alarm=False)
    with pytest.raises(Violation, match="rule 2: mail-2"):
        silence.observe(4 * step, work("mail-2"), alarm=False)


@pytest.mark.parametrize("exemption", Exemption)
def test_exemption_is_listed_with_what_it_excuses_and_why(exemption):
    row = rf"^\| {exemption.value.capitalize()} \| [^|]+ \| [^|]+ \|$"
    assert re.search(row, (ROOT / "jepsen/README.md").read_text(), re.MULTILINE)
