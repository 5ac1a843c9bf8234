"""What the judge awaits after the operator's repairs."""

from itertools import count
from subprocess import CompletedProcess
from types import SimpleNamespace

import pytest

from fencepost.jepsen.rigs.judge import failovers, judge, operator
from fencepost.jepsen.rigs.judge.rules import Evidence, Order, Row, Tables, Violation, Work

pytestmark = pytest.mark.slow  # The judge imports SQLAlchemy.


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Each look at it is a second later."""
    tick = count(100).__next__
    clock = SimpleNamespace(time=tick, monotonic=tick)
    for module in (failovers, judge, operator):
        monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.mark.parametrize(("lacks", "order"), [((), [1, 2, 3, 4]), (("safe-defaults",), [3, 2, 1, 4])])
def test_order_that_is_placed_during_a_redrive_is_awaited_after_the_redriven_ones(clock, lacks, order):
    evidence = Evidence({}, {}, [], period_s=1000)

    def place(ticket):
        evidence.orders[ticket], evidence.rows[ticket] = Order(ticket, "ada", clock.time()), Row(ticket, None, None)

    def redrive(*words, check):
        dead.clear()
        place(4)
        return CompletedProcess(words, 0, '{"id": "mail-2"}\n{"id": "mail-1"}', "")

    for ticket in (1, 2, 3):
        place(ticket)
    dead = [{"id": f"mail-{ticket}", "effect": "mail", "follows": None} for ticket in (1, 2)]
    form = SimpleNamespace(
        lines=lambda *_: dead,
        command_line=lambda *words, timeout_s: words,
        processes=SimpleNamespace(run=redrive, product=SimpleNamespace(lacks=lacks)),
    )
    site = form, SimpleNamespace(tables=lambda: Tables(evidence.rows, [], [])), None
    operator.Operator(*site, judge.Judge(evidence, *site, print), print).attend("command list --state dead")
    assert [each.ticket for each in evidence.waiting(clock.time()) if each.effect == "mail"] == order


def test_every_lost_renewal_is_awaited_even_if_a_later_one_has_taken_effect():
    evidence = Evidence({}, {}, [(Work("renew", 2), 50)], period_s=10)
    site = SimpleNamespace(
        judge=SimpleNamespace(evidence=evidence, read=lambda: evidence), recover=lambda *_, quiet: None
    )
    failovers._await_renewals(site, {Work("renew", 2)})
    with pytest.raises(Violation, match="renew-1 has not taken effect"):
        failovers._await_renewals(site, {Work("renew", 1), Work("renew", 2)})
