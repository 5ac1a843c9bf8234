"""A short run with a state machine on disk."""

from __future__ import annotations

from fencepost.jepsen.proof.replay import run_plan
from fencepost.jepsen.proof.schedule import MACHINE_KINDS, SHORT, Focus, plan_of


def test_a_machine_on_disk_survives_its_faults_and_the_run_repeats_exactly() -> None:
    settings = {"on_disk": 1, "snapshot_entries": 8, "resources": "ledger", "think_ms": 2000}
    plan = plan_of(3, SHORT, focus=Focus(" ".join(MACHINE_KINDS), settings, faults=6))
    first, again = run_plan(plan)[0], run_plan(plan)[0]
    assert first.failure is None
    assert first.faults["observed.snapshot"]
    assert first.digest == again.digest
