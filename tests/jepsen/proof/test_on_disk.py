"""A short run with a state machine on disk."""

import pytest

from fencepost.jepsen.proof.plan import Plan
from fencepost.jepsen.proof.replay import run_plan
from fencepost.jepsen.proof.schedule import MACHINE_KINDS, SHORT, Focus, plan_of
from fencepost.raft.core.level import SUPPORTED_LEVEL


def short_plan(votes: int) -> Plan:
    settings = {"on_disk": 1, "votes": votes, "level": SUPPORTED_LEVEL}
    settings |= {"snapshot_entries": 8, "resources": "ledger", "think_ms": 2000}
    return plan_of(3, SHORT, focus=Focus(" ".join(MACHINE_KINDS), settings, faults=6))


@pytest.mark.slow
@pytest.mark.parametrize("votes", [0, 1])
def test_a_machine_on_disk_survives_its_faults_and_the_run_repeats_exactly(votes: int) -> None:
    (first, run), (again, _) = run_plan(short_plan(votes)), run_plan(short_plan(votes))
    assert run.world.hosts["n1"].node.applier.cluster.machine.admitted.votes == votes
    assert first.failure is None
    assert first.faults["observed.snapshot"]
    assert first.digest == again.digest


def test_indexes_that_are_out_of_order_are_noticed() -> None:
    failure = run_plan(short_plan(0), mutant="bookmarks are deleted before a snapshot covers them")[0].failure
    assert "are out of order" in failure.text
