"""A restore counts only as a test of what it could have got wrong."""

import pytest

from fencepost.jepsen.rigs.judge.dangers import Backup, Dangers, unmet
from fencepost.jepsen.rigs.judge.rules import Evidence, Order, Row, Tables, Work

SAVED_AT, LOST_AT, WORKS_AT = 10, 20, 30


def dangers(*, due=None, cancelled_at=float("inf"), paid_at=None, outbox=()):
    backup = Backup.between(Tables({1: Row(11, None, None)}, [], list(outbox)), SAVED_AT)
    applied = [(Work(effect, 1), paid_at) for effect in ("charge", "charged", "ship") if paid_at]
    order = Order(1, "ada", 0, due=due, cancelled_at=cancelled_at)
    evidence = Evidence({1: order}, {1: Row(11, None, None, refunded=True)}, applied, period_s=1)
    return Dangers.of(backup, evidence, LOST_AT, WORKS_AT)


@pytest.mark.parametrize(
    ("cancelled_at", "due", "count"), [(15, 25, 1), (5, 25, 0), (22, 25, 0), (15, 35, 0), (15, 14, 0), (15, None, 0)]
)
def test_cancellation_counts_if_it_was_timely_and_lost_and_its_charge_is_due(cancelled_at, due, count):
    assert dangers(cancelled_at=cancelled_at, due=due) == (count, 0, 0, 0)


@pytest.mark.parametrize(("paid_at", "count"), [(5, 0), (15, 1), (35, 0)])
def test_payment_counts_if_only_the_lost_log_had_it(paid_at, count):
    assert dangers(paid_at=paid_at) == (0, count, count, count)


def test_charge_that_the_backup_may_lack_does_not_count():
    assert not any(dangers(paid_at=15, outbox=[("charge", "charge-11")]))


def test_series_must_meet_each_danger():
    assert unmet([Dangers(1, 0, 0, 0), Dangers(0, 0, 2, 1)]) == ["follow-ups"]
