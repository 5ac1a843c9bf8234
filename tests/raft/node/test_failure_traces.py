"""Well-known ways in which a failover goes wrong."""

import sqlite3
from contextlib import closing

import pytest

from fencepost import LeaseLost, StaleLeader
from fencepost.base.units import MILLISECOND
from fencepost.guards import guard
from fencepost.jepsen.sim.users.holders import HolderProcess
from fencepost.raft.core.options import Options

from ...world import World


@pytest.mark.requirement(44, 81, 106)
@pytest.mark.parametrize(("timeout_ms", "leaders"), [(200, 4), (1000, 1)])
def test_too_short_election_timeout_causes_many_elections_but_no_duplicate_effects(timeout_ms, leaders):
    with World(
        options=Options(election_timeout=timeout_ms * MILLISECOND, heartbeat_interval=60 * MILLISECOND)
    ) as world:
        tokens = set()
        for job in "abcd":
            leader = world.active_leader()
            world.submit(leader, job)
            world.until(lambda: leader.record(job))  # noqa: B023 - called at once
            if leader.effects.token not in tokens:
                tokens.add(leader.effects.token)
                world.pause(leader.name, 500 * MILLISECOND)  # The pause simulates load on a leader with cold caches.
            world.advance(0.6)
        world.settle()
        assert len(tokens) == leaders
        assert [each.operation_id for each in world.specs[0].store.operations] == list("abcd")
        world.check_store()


@pytest.mark.requirement(123)
def test_successor_that_cannot_commit_its_no_op_executes_nothing_and_is_replaced():
    with World(voters=("n1", "n2", "n3", "n4", "n5")) as world:
        first = world.active_leader()
        first.resource.hold_before = True
        world.submit(first, "a")
        world.until(lambda: first.resource.held)
        world.crash(first.name)
        world.run_until(lambda: any(node.leads for node in world.up()))
        second = next(node for node in world.up() if node.leads)
        world.isolate(second.name)
        third = world.active_leader(other_than=second.name)
        world.done(third, "a")
        world.until(lambda: not second.leads)
        store = world.specs[0].store
        assert [claim.holder for claim in store.claims] == [first.effects.holder, third.effects.holder]
        assert [each.token for each in store.operations] == [third.effects.token]


@pytest.mark.requirement(46, 57, 78, 80)
def test_holder_resuming_from_old_checkpoint_repeats_nothing():
    def wait(process, work):
        task = process.spawn(work)
        world.until(task.done)
        return task.result()

    def schedule(leader, end):
        with database:
            guard(database, leader.token)
        jobs = (f"job-{number}" for number in range(int(leader.checkpoint or 0), end))
        return [answer.replayed for answer in world.done(node, *jobs)]

    with World() as world, closing(sqlite3.connect(":memory:")) as database:
        node = world.active_leader()
        first, second = HolderProcess(world, "first"), HolderProcess(world, "second")
        old = wait(first, first.lead("s", ttl_s=1).acquire())
        assert schedule(old, 3) == [False] * 3
        wait(first, old.save(b"1"))
        first.process.pause()
        new = wait(second, second.lead("s").acquire())
        assert schedule(new, 4) == [True, True, False]
        first.process.resume()
        with pytest.raises(StaleLeader):
            schedule(old, 5)
        with pytest.raises(LeaseLost):
            wait(first, old.save(b"3"))
        assert len(world.specs[0].store.operations) == 4
