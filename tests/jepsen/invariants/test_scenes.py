"""Scenes in which no property is violated."""

import pytest

from fencepost.jepsen.invariants import all_properties, final_scan
from fencepost.jepsen.sim.resource import ResourceSpec
from fencepost.jepsen.sim.settings import ResourceSettings
from fencepost.jepsen.sim.users.load import Load, LoadSettings
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.events import Role
from fencepost.raft.core.options import Options

from .scene import MILLISECOND, SECOND, run_until_idle, scene

pytestmark = pytest.mark.slow

SLOW = ResourceSettings(latency_spread_ns=400 * MILLISECOND)


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.endure) for seed in range(2, 7))])
def test_leader_failures_under_load_violate_no_property(seed: int) -> None:
    """Run a cluster under load while successive leaders are isolated, crashed, paused and asked to transfer."""
    options = Options(snapshot_entries=25, retained_entries=5)
    with World(seed, 3, options=options, resources=[ResourceSpec(settings=SLOW, concurrency=2)]) as world:
        all_properties(world)
        world.start_all()
        load = Load(world, LoadSettings(clients=3, think_ns=100 * MILLISECOND, reads=0.3))
        load.start()
        for turn in range(10):
            world.run_for(1300 * MILLISECOND)
            leader = world.leader()
            if leader is not None:
                strike(world, leader.name, turn)
            world.run_for(2600 * MILLISECOND)
            world.network.heal()
            for node in world.up():
                if node.process.paused:
                    world.resume(node.name)
            world.start_all()
        run_until_idle(world, load)
        final_scan(world)


def strike(world: World, leader: str, turn: int) -> None:
    match turn % 5:
        case 0:
            world.network.isolate(leader)
        case 1:
            world.cut_power(leader)
        case 2:
            world.pause(leader)
        case 3:
            world.kill(leader)
        case 4:
            world.transfer(at=leader)


# -- scenarios with a single fault ---------------------------------------------------------------------


def test_campaign_of_a_lagging_node_violates_no_property() -> None:
    with scene() as it:
        world, behind = it.world, it.follower.name
        world.network.isolate(behind)
        it.submit("while it is away")
        world.network.heal()
        world.kill(it.leader.name)
        for _ in range(40):
            world.campaign(behind)
            world.run_for(100 * MILLISECOND)


def test_power_loss_of_a_node_violates_no_property() -> None:
    with scene() as it:
        it.world.cut_power(it.follower.name)
        it.world.start(it.follower.name)
        it.world.run_for(3 * SECOND)
        final_scan(it.world)


def test_node_that_does_not_hear_its_leader_violates_no_property() -> None:
    with scene() as it:
        it.world.run_for(3 * SECOND)
        it.world.network.cut(it.leader.name, it.follower.name)
        it.world.run_for(3 * SECOND)


def test_isolating_a_leader_during_its_leadership_transfer_violates_no_property() -> None:
    with scene() as it:
        world, old, new = it.world, it.leader.name, it.follower
        world.transfer(new.name)
        world.run_until(lambda: new.raft.role is Role.CANDIDATE)
        world.network.isolate(old)
        world.run_until(lambda: it.ledger.commit is not None and it.ledger.commit.term > 1)
        job = world.client().read("r", at=old)
        world.run_for(100 * MILLISECOND)
        assert job.tries[0].node == old


def test_old_leaders_resource_call_after_a_new_election_violates_no_property() -> None:
    with scene() as it:
        world, resource = it.world, it.world.resources["ledger"]
        usual, resource.settings = resource.settings, SLOW._replace(latency_min_ns=5 * SECOND)
        world.client().submit("late", at=it.leader.name)
        world.run_until(lambda: it.leader.node.resources["ledger"].under_way)
        resource.settings = usual
        world.network.isolate(it.leader.name)
        world.run_for(6 * SECOND)
        assert resource.zombies


def test_effects_delayed_across_a_leader_change_violate_no_property() -> None:
    with scene() as it:
        world, leader = it.world, it.leader
        leader.node.resources["ledger"]._thread.block(4 * SECOND)
        world.client().submit("late", at=leader.name)
        world.run_for(100 * MILLISECOND)
        world.step_down(leader.name)
        world.run_for(5 * SECOND)


def test_ordinary_election_violates_no_property() -> None:
    with scene():
        pass
