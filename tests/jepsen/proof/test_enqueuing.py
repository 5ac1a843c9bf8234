"""Runs in which the state machine enqueues commands and gets their endings."""

import pytest

from fencepost.jepsen.proof.mutants import MUTANTS
from fencepost.jepsen.proof.planting import planted
from fencepost.jepsen.proof.replay import run_plan
from fencepost.jepsen.proof.schedule import SHORT, Focus, plan_of
from fencepost.jepsen.rigs.proof.rare import RARE
from fencepost.jepsen.rigs.proof.runner import Task, hunt
from fencepost.jepsen.sim.enqueuing import endings_in

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("on_disk", [0, 1])
def test_machine_gets_endings_under_crashes_and_the_run_repeats_exactly(on_disk: int) -> None:
    settings = {"enqueues": 1, "on_disk": on_disk, "level": 9, "snapshot_entries": 8, "think_ms": 3000}
    plan = plan_of(3, SHORT, focus=Focus("machine.crash", settings, faults=3))
    first, run = run_plan(plan)
    assert first.failure is None
    assert endings_in(run.stage.properties.reference.at_end().commands)
    assert first.digest == run_plan(plan)[0].digest


def test_ids_without_results_and_those_of_commands_last_through_crashes_and_a_restore() -> None:
    settings = {"enqueues": 2, "on_disk": 1, "level": 9, "snapshot_entries": 8, "retained_entries": 0, "think_ms": 3000}
    focus = Focus("cluster.restore machine.retries machine.crash", settings, faults=4)
    result, run = run_plan(plan_of(2, SHORT, focus=focus))
    assert result.failure is None
    ids = run.stage.properties.reference.at_end().registers.embedded.ids
    assert ids.dropped.volumes
    assert ids.commands.volumes


@pytest.mark.parametrize(
    ("name", "about"),
    [
        ("a rolled-back change keeps its commands", "exactly its commands"),
        ("an ending is not deduplicated", "ending applied once"),
    ],
)
def test_fault_breaks_its_own_property(name: str, about: str) -> None:
    assert hunt(Task(1, SHORT, name)).about == about


def test_mark_of_a_restore_keeps_a_queued_cancellation_true() -> None:
    name = "a machine cancels before the restore has marked the command"
    trial = hunt(Task(4, SHORT, name))
    assert trial.about == "true cancellation"
    with planted(*MUTANTS[name].also[0]):
        assert run_plan(plan_of(3 + trial.seeds, SHORT, focus=RARE[name]))[0].failure is None


def test_endings_for_the_machine_do_not_keep_an_empty_log_from_being_accepted() -> None:
    settings = {"enqueues": 1, "level": 9, "resources": "keyed", "think_ms": 3000}
    plan = plan_of(3, SHORT, focus=Focus("cluster.wrong-disks", settings, faults=1))
    faults = tuple(each._replace(parameters={**each.parameters, "disks": "empty"}) for each in plan.faults)
    result = run_plan(plan._replace(faults=faults))[0]
    assert result.failure is None
    assert result.faults["cluster.wrong-disks"]
