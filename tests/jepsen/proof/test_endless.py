"""A run is declared endless by its number of events, so the verdict does not depend on the machine's speed."""

import pytest

from fencepost.jepsen.proof.replay import run_plan
from fencepost.jepsen.proof.schedule import SHORT, plan_of
from fencepost.jepsen.proof.watchdog import watchdog
from fencepost.testing.virtual.agenda import Endless


@pytest.mark.slow
def test_run_fails_at_event_limit():
    plan = plan_of(1, SHORT)._replace(faults=(), safety_ns=0, quiet_ns=0)
    events = run_plan(plan)[0].events
    assert run_plan(plan, events_max=events)[0].failure is None
    assert run_plan(plan, events_max=events // 2)[0].failure.about == "it does not end"


def test_watchdog_fires_only_without_progress():
    progress = [1, 2, 3, 4, 4]

    def spin():
        while True:
            pass

    with pytest.raises(Endless), watchdog(lambda: progress.pop(0), stuck_s=0.01):
        spin()
    assert progress == []
