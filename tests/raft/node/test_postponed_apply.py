"""A follower acknowledges a write before it applies what is committed, and collects entries unless it is read."""

import pytest

from fencepost.raft.core.options import COMMIT_NOTICE_DELAY
from fencepost.raft.node.apply.lazy import LAZY_NS

from ...world import World


def test_follower_applies_after_its_write_and_reports_staleness_meanwhile():
    with World() as world:
        leader = world.active_leader()
        world.advance(0.5)
        follower = next(node for node in world.up() if node is not leader)
        follower.loop.apply_promptly()
        before = leader.raft.log.last_index
        batch_end = before + 1
        world.propose(leader, b"x")
        world.until(lambda: leader.raft.commit_index == follower.raft.durable_index == batch_end)
        heard_at = follower.raft.last_leader_contact

        def step_until(holds):
            assert any(world.run_for(10_000) or holds() for _ in range(10_000))

        world.propose(leader, b"next")
        step_until(lambda: follower.raft.commit_index == batch_end)
        assert follower.applier.last_applied == before
        assert follower.loop.stale_read_age_ns() == follower.loop.now() - heard_at
        step_until(lambda: follower.raft.durable_index > batch_end)
        assert follower.applier.last_applied == batch_end


@pytest.mark.parametrize("then", ["nothing", "read", "campaign"])
def test_follower_collects_entries_until_they_are_due_or_needed(then):
    with World() as world:
        leader = world.active_leader()
        world.advance(2)
        follower = next(node for node in world.up() if node is not leader)
        before = follower.applier.last_applied
        world.done(leader, "a")
        world.run_for(2 * COMMIT_NOTICE_DELAY)
        assert follower.applier.last_applied == before < follower.raft.commit_index
        began = follower.loop.now()
        if then == "read":
            world.call(follower, "command.get", id="a")
        elif then == "campaign":
            follower.loop.campaign()
        assert any(world.run_for(100_000) or follower.applier.last_applied > before for _ in range(1000))
        assert follower.loop.now() - began < (LAZY_NS if then == "nothing" else 1_000_000)
