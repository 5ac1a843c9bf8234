"""A command that finished while clocks disagreed keeps its full retention, even if cluster time then jumps forward."""

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.state.codec import Retention

from ...world import World


@pytest.mark.slow
@pytest.mark.parametrize("failover", ["never", "before the jump", "after the jump"])
def test_a_clock_that_is_behind_expires_no_id_early(failover):
    retention = Retention(20 * SECOND)
    with World(retention=retention, skews={"n2": -86_400 * SECOND}) as world:
        world.until(lambda: world.node("n1").raft.current_term)  # The first election needs every voter.
        world.crash("n3")
        leader = world.active_leader()
        world.done(leader, "a")
        world.start("n3")
        if failover != "before the jump":
            world.advance(3)
        if failover != "never":
            world.crash(leader.name)
            world.start(leader.name)
        world.advance(12)
        leader = world.active_leader()
        world.done(leader, "b")
        assert world.done(leader, "a")[0].replayed
        world.until(lambda: "a" not in leader.machine.commands, within_s=20)
        assert leader.machine.retention == retention
