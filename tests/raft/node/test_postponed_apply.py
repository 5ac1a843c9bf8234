"""A follower acknowledges a write before it applies what is committed."""

from ...world import World


def test_follower_applies_after_its_write_and_reports_staleness_meanwhile():
    with World() as world:
        leader = world.active_leader()
        world.advance(0.5)
        follower = next(node for node in world.up() if node is not leader)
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
