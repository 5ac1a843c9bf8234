"""The simulation's subscribers get the applied commands, also from a machine that needs no driver."""

from fencepost.jepsen.proof.faults.clients import subscribers
from fencepost.jepsen.proof.stage import Stage
from fencepost.jepsen.sim.application import Application
from fencepost.jepsen.sim.world import World

SECOND = 10**9


def test_subscribers_catch_up_with_a_machine_in_memory() -> None:
    with World(1, 3, application=Application) as world:
        stage = Stage(world)
        world.start_all()
        world.elect()
        subscribers(stage, 10, 1, SECOND // 2)
        world.run_for(SECOND)
        stage.subscribers.finish()
        assert all(node.registers.commands for node in world.up())
