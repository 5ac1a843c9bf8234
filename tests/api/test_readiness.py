"""The readiness checks of a node."""

from fencepost.base.units import SECOND
from fencepost.jepsen.sim.world import World
from fencepost.outbox.requests import Wait


def failed(node):
    return [name for name, check in node.readiness(node.effects.status()).items() if not check.ok]


def test_a_follower_is_not_ready_until_it_has_caught_up():
    with World(1, 3) as world:
        world.start_all()
        leader = world.elect()
        name = next(name for name in world.names if name != leader.name)
        world.run_until(lambda: world.settled() and not any(failed(world.node(each)) for each in world.names))
        world.kill(name)
        jobs = [world.client().submit(f"op-{number}", wait=Wait.COMMITTED) for number in range(20)]
        world.run_until(lambda: all(job.done for job in jobs))
        committed = leader.raft.commit_index
        world.start(name)
        world.run_until(lambda: len(world.up()) == 3 and world.node(name).raft.leader)
        follower = world.node(name)
        assert failed(follower) == ["applied"]
        world.run_until(lambda: not failed(follower))
        assert follower.applier.last_applied >= committed

        world.network.isolate(name)
        world.run_for(5 * SECOND)
        assert failed(follower) == ["leader"]
