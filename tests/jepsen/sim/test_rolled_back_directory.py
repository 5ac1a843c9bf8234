"""The leader detects a follower whose directory was replaced by an older copy, and makes it stop."""

import pytest
from structlog.testing import capture_logs

from fencepost.base.errors import AcknowledgedLost
from fencepost.jepsen.sim.settings import NetworkSettings
from fencepost.jepsen.sim.world import World
from fencepost.testing.virtual.violation import Violation

from .observers import MILLISECOND, SECOND, running_world

CALM = NetworkSettings(tail=0.0, encoded=0.0)


def submit(world: World, *ids: str) -> None:
    client = world.client()
    for each in ids:
        job = client.submit(each, payload=b'{"x":1}')
        world.run_until(lambda job=job: job.done)
    world.run_for(2 * SECOND)


def ends(world: World, name: str) -> list[str]:
    return [why for _, why in world.hosts[name].ends]


@pytest.mark.scenario("S21")
def test_rolled_back_follower_is_stopped_and_others_continue() -> None:
    with running_world(network=CALM) as world:
        leader = world.elect()
        name = next(other for other in world.names if other != leader.name)
        submit(world, "a")
        copy = world.hosts[name].disk.copy()
        last = world.node(name).raft.log.last_index
        submit(world, "b", "c", "d")
        acknowledged = leader.raft.progress[name].match_index
        assert acknowledged > last
        world.kill(name)
        world.hosts[name].disk.restore(copy)
        world.start(name)
        with capture_logs() as lines:
            world.run_until(lambda: any("ACKNOWLEDGED_LOST" in why for why in ends(world, name)))
        (found,) = [line for line in lines if line["event"] == "follower lost acknowledged entries"]
        assert (found["log_level"], found["peer"], found["acknowledged"]) == ("error", name, acknowledged)
        (failed,) = [line for line in lines if line["event"] == "node failed"]
        assert failed["code"] == AcknowledgedLost.code
        assert f"acknowledged the entries up to {acknowledged} to {leader.name}" in failed["error"]
        assert leader.raft.progress[name].match_index == 0
        # The others keep working, and the node is stopped again on every start.
        submit(world, "e")
        assert world.elect() is leader
        before = len(ends(world, name))
        world.start(name)
        world.run_until(lambda: len(ends(world, name)) > before)
        assert "ACKNOWLEDGED_LOST" in ends(world, name)[-1]


def test_node_rejoins_with_its_original_directory() -> None:
    with running_world(network=CALM) as world:
        leader = world.elect()
        name = next(other for other in world.names if other != leader.name)
        old = world.hosts[name].disk.copy()
        submit(world, "a", "b")
        world.kill(name)
        world.run_for(SECOND)
        right = world.hosts[name].disk.copy()
        world.hosts[name].disk.restore(old)
        world.start(name)
        world.run_until(lambda: any("ACKNOWLEDGED_LOST" in why for why in ends(world, name)))
        world.hosts[name].disk.restore(right)
        world.start(name)
        submit(world, "c")
        # Starting the old copy has already used this boot count. So peers reject the original directory until another
        # restart raises its count.
        assert "copies of one data directory" in leader.transport.links()[name].last_error
        world.kill(name)
        world.start(name)
        world.run_for(2 * SECOND)
        assert world.elect() is leader
        assert leader.raft.progress[name].match_index == leader.raft.log.last_index
        assert world.node(name).raft.commit_index == leader.raft.commit_index


@pytest.mark.slow
@pytest.mark.parametrize("power", [False, True])
def test_restarted_follower_is_not_suspected_of_rollback(power: bool) -> None:
    """A restart may lose unsynced entries, but the follower never acknowledged those."""
    with running_world(network=CALM) as world, capture_logs() as lines:
        leader = world.elect()
        name = next(other for other in world.names if other != leader.name)
        for number in range(40):
            world.client().submit(f"op{number}", payload=b'{"x":1}')
            world.run_for((number % 7) * MILLISECOND)
            if number % 4 == 3:
                (world.cut_power if power else world.kill)(name)
                world.start(name)
                world.run_until(lambda: world.hosts[name].node is not None)
                world.run_for(20 * MILLISECOND)
        world.run_for(3 * SECOND)
        assert world.node(name).raft.commit_index == leader.raft.commit_index
        assert [line for line in lines if line["event"] == "follower lost acknowledged entries"] == []


@pytest.mark.scenario("S21")
def test_node_stops_on_conflict_after_undetected_rollback() -> None:
    """Only n1 and n2 hold an entry. Both stop, n2 is rolled back, and n2 and n3 elect a leader without the entry.

    No running node can detect the loss. When n1 returns, it must stop instead of overwriting its committed entry.
    """
    world = World(5, 3, network=CALM)
    with world:
        world.start_all()
        first = world.elect()
        one = first.name
        two, three = (name for name in world.names if name != one)
        submit(world, "a")
        world.kill(three)
        copy = world.hosts[two].disk.copy()
        submit(world, "b", "c")
        assert first.raft.commit_index > 0
        world.kill(one)
        world.kill(two)
        world.hosts[two].disk.restore(copy)
        world.start(two)
        world.start(three)
        world.elect()
        submit(world, "d", "e", "f")
        world.start(one)
        with pytest.raises(Violation, match=f"{one} ended with CommittedConflict: entry .* is committed here"):
            world.run_for(10 * SECOND)
