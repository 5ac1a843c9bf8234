"""A run excuses a forgotten id only if a majority of the clocks is to blame."""

import pytest

from fencepost.base.units import SECOND
from fencepost.jepsen.proof.run import Run
from fencepost.jepsen.proof.schedule import SHORT, plan_of
from fencepost.outbox.state import retention

pytestmark = pytest.mark.slow


def retried(*, wrong_clocks, after_s, ahead_s=3600, level=8):
    """Submit a command, set clocks ahead, and submit the command again. The retention is ten seconds."""
    plan = plan_of(1, SHORT, nodes=3)
    settings = {"retention_s": 10, "skew_s": 0, "resources": "naked", "failing": 0, "think_ms": 3000}
    settings |= {"heartbeat_ms": 100, "election_timeout_ms": 500, "level": level}
    run = Run(plan._replace(faults=(), hard_state="", settings=plan.settings | settings, safety_ns=20 * SECOND))
    for at_s in (3, 3 + after_s):
        run.world.later(int(at_s * SECOND), lambda: run.stage.other_client().submit("twice", resource="naked"))
    for name in run.world.names[:wrong_clocks]:
        run.world.later(4 * SECOND, run.world.hosts[name].jump, ahead_s * SECOND)
    result = run.run()
    return result.failure and result.failure.about, result.faults["observed.early-expiry"]


def test_run_ends_without_a_violation_if_most_clocks_have_made_the_cluster_forget():
    assert retried(wrong_clocks=2, after_s=7) == (None, 1)


def test_from_level_9_not_even_most_clocks_make_an_id_new():
    assert retried(wrong_clocks=2, after_s=7, level=9) == (None, 0)


def test_one_wrong_clock_neither_makes_the_cluster_forget_nor_excuses_a_repeated_effect():
    assert retried(wrong_clocks=1, after_s=7) == (None, 0)
    assert retried(wrong_clocks=1, after_s=15) == ("F2 effect once", 0)


def test_most_clocks_do_not_excuse_a_node_that_forgets_too_soon(monkeypatch):
    oldest_ns = retention._oldest_ns
    monkeypatch.setattr(retention, "_oldest_ns", lambda state: oldest_ns(state) - 8 * SECOND)
    assert retried(wrong_clocks=2, after_s=3.5, ahead_s=6) == ("F2 effect once", 0)
