"""Plans depend only on the seed, work for any number of nodes, and together cover every kind of fault."""

import pytest

from fencepost.jepsen.proof.faults import KINDS
from fencepost.jepsen.proof.initial_states import INITIAL_STATES
from fencepost.jepsen.proof.schedule import DRAWN_APART, SHORT, plan_of
from fencepost.jepsen.proof.world_setup import options_of
from fencepost.jepsen.sim.streams import stream

SEEDS = range(1, 400)


@pytest.mark.slow
def test_plan_depends_only_on_seed() -> None:
    for seed in SEEDS:
        assert plan_of(seed) == plan_of(seed)
    assert plan_of(1) != plan_of(2)


@pytest.mark.slow
def test_node_count_and_scale_do_not_change_the_rest_of_a_seeds_plan() -> None:
    for seed in SEEDS:
        plan = plan_of(seed)
        assert plan_of(seed, nodes=7) == plan._replace(nodes=7)
        assert plan_of(seed, SHORT).faults == plan.faults


def test_plans_together_cover_all_fault_types_although_each_plan_uses_few() -> None:
    plans = [plan_of(seed) for seed in SEEDS]
    assert {fault.kind for plan in plans for fault in plan.faults} == set(KINDS)
    assert {plan.hard_state for plan in plans} == {*INITIAL_STATES, ""}
    assert {plan.nodes for plan in plans} == {1, 3, 5}
    assert all(len({fault.kind for fault in plan.faults} - DRAWN_APART) <= 8 for plan in plans)
    for plan in plans:
        options_of(plan.settings)  # Raises if the settings are inconsistent.
        assert [fault.at_ns for fault in plan.faults] == sorted(fault.at_ns for fault in plan.faults)
        needs = INITIAL_STATES[plan.hard_state].needs if plan.hard_state else ()
        assert set(needs) <= set(str(plan.settings["resources"]).split())


@pytest.mark.parametrize("purpose", ["network", "machine n1", "wishes of client1"])
def test_random_streams_are_independent(purpose: str) -> None:
    first, again, other = stream(7, purpose), stream(7, purpose), stream(7, "another")
    drawn = [first.random() for _ in range(5)]
    found = []
    for _ in range(5):
        other.random()
        found.append(again.random())
    assert found == drawn
    assert stream(8, purpose).random() != drawn[0] != stream(7, "another").random()
