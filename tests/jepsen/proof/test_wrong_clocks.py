"""Clocks that step beyond the retention do not make an id new."""

import pytest

from fencepost.base.units import SECOND
from fencepost.jepsen.proof.run import Run
from fencepost.jepsen.proof.schedule import SHORT, plan_of

pytestmark = pytest.mark.slow


def retried(*, wrong_clocks, after_s):
    """Submit a command, set clocks ahead, and submit the command again. The retention is ten seconds."""
    plan = plan_of(1, SHORT, nodes=3)
    settings = {"retention_s": 10, "skew_s": 0, "resources": "naked", "failing": 0, "think_ms": 3000}
    settings |= {"heartbeat_ms": 100, "election_timeout_ms": 500}
    run = Run(plan._replace(faults=(), hard_state="", settings=plan.settings | settings, safety_ns=20 * SECOND))
    for at_s in (3, 3 + after_s):
        run.world.later(int(at_s * SECOND), lambda: run.stage.other_client().submit("twice", resource="naked"))
    for name in run.world.names[:wrong_clocks]:
        run.world.later(4 * SECOND, run.world.hosts[name].jump, 3600 * SECOND)
    result = run.run()
    return result.failure


@pytest.mark.parametrize(("wrong_clocks", "after_s"), [(1, 7), (1, 15), (2, 7)])
def test_retry_has_no_second_effect(wrong_clocks, after_s):
    assert retried(wrong_clocks=wrong_clocks, after_s=after_s) is None
