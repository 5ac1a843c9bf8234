"""Linearizable reads see every earlier commit, on any node. Stale reads report their age."""

import dataclasses
from typing import Any

import pytest

from fencepost.base.errors import FencepostError, NotLeader
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.raft.core.messages import AppendEntries, ReadIndex
from fencepost.raft.reports import Consistency

from ...world import ELECTION_S, OPTIONS, FakeConnection, SimNode, World
from .snapshots_helpers import Network


class Asked:
    """One read of whether a command exists, and its result."""

    def __init__(
        self, world: World, node: SimNode, operation_id: str, consistency: Consistency = Consistency.LINEARIZABLE
    ) -> None:
        self.heard: list[tuple[bool | None, BaseException | None]] = []
        self.world = world
        self.node = node

        def query() -> bool:
            return operation_id in node.machine.commands

        node.process.loop.call_soon(
            node.service.reads.read, query, lambda result, error: self.heard.append((result, error)), consistency
        )

    def answer(self, *, within_s: float = 5.0) -> bool | str:
        """Wait for the read, and return its result or its error code."""
        self.world.until(lambda: self.heard, within_s=within_s, what="an answer to a read")
        ((result, error),) = self.heard
        if error is None:
            assert result is not None
            return result
        assert isinstance(error, FencepostError)
        return error.code


def follower_of(world: World, leader: SimNode) -> SimNode:
    return next(node for node in world.up() if node is not leader)


@pytest.mark.scenario("S29")
def test_follower_read_sees_the_latest_acknowledged_write() -> None:
    """The follower does not yet know of the commit when the read arrives."""
    with World(seed=1) as world:
        leader = world.active_leader()
        world.settle()
        follower = follower_of(world, leader)
        (request,) = world.submit(leader, "a", wait=Wait.COMMITTED)
        world.answer(request)
        assert "a" not in follower.machine.commands
        stale, fresh = Asked(world, follower, "a", Consistency.STALE), Asked(world, follower, "a")
        assert stale.answer() is False
        assert fresh.answer() is True
        assert len(follower.loop.reads) == 0


@pytest.mark.scenario("S29")
def test_new_leader_answers_reads_only_after_applying_its_no_op() -> None:
    """The old leader acknowledged the command. Its successor does not yet know that the entry is committed."""
    with World(seed=2) as world:
        old = world.active_leader()
        world.settle()
        network = Network(world)
        # The followers receive the entries, but never learn that they are committed.
        known = old.raft.commit_index
        network.drops = lambda source, to, message: (
            source == old.name and isinstance(message, AppendEntries) and message.leader_commit > known
        )
        (request,) = world.submit(old, "a", wait=Wait.COMMITTED)
        world.answer(request)
        world.crash(old.name)
        world.until(lambda: any(node.leads for node in world.up()))
        new = next(node for node in world.up() if node.leads)
        assert new.applier.last_applied < new.raft.term_start_index
        assert "a" not in new.machine.commands
        early = Asked(world, new, "a")
        world.advance(0.0005)
        assert not early.heard
        assert early.answer() is True
        assert new.applier.last_applied >= new.raft.term_start_index


@pytest.mark.scenario("S29")
def test_no_stale_read_after_all_nodes_restart() -> None:
    with World(seed=3) as world:
        world.done(world.active_leader(), "a")
        for name in world.voters:
            world.crash(name)
        nodes = [world.start(name) for name in world.voters]
        asked = [Asked(world, node, "a") for node in nodes]
        # There is no leader yet, so each read is either refused or correct.
        assert {each.answer() for each in asked} <= {"NOT_LEADER", True}
        world.active_leader()
        assert {Asked(world, node, "a").answer() for node in nodes} == {True}


@pytest.mark.scenario("S30")
@pytest.mark.requirement(9)
def test_a_leader_that_was_cut_off_with_a_minority_does_not_answer() -> None:
    """The leader and one follower are cut off while the majority commits. Neither node may serve the old value."""
    with World(voters=("n1", "n2", "n3", "n4", "n5"), seed=4) as world:
        old = world.lead("n1")
        companion = world.nodes["n2"]
        world.settle()
        for name in ("n1", "n2"):
            for other in ("n3", "n4", "n5"):
                world.cut([(name, other), (other, name)])
        early = [Asked(world, node, "x") for node in (old, companion)]
        new = next(node for node in [world.active_leader(other_than="n1")] if node.name not in ("n1", "n2"))
        world.done(new, "x")
        late = [Asked(world, node, "x") for node in (old, companion)]
        for each in (*early, *late):
            assert each.answer() == "NOT_LEADER"
        assert Asked(world, old, "x", Consistency.STALE).answer() is False, "asked for by name"
        status = reply(world, old, "status")
        assert status["confirmed"] is False
        assert status["read"]["consistency"] == "stale"
        assert status["read"]["age_s"] is None or status["read"]["age_s"] > ELECTION_S
        assert len(old.loop.reads) == len(companion.loop.reads) == 0
        world.heal()
        world.settle()
        assert Asked(world, old, "x").answer() is True


def test_reads_of_one_loop_iteration_share_one_heartbeat_round() -> None:
    with World(seed=5) as world:
        leader = world.active_leader()
        world.settle()
        network = Network(world)
        asked = [Asked(world, leader, "none") for _ in range(50)]
        asked_elsewhere = [Asked(world, follower_of(world, leader), "none") for _ in range(50)]
        world.advance(0.01)
        assert {each.answer() for each in (*asked, *asked_elsewhere)} == {False}
        assert sum(isinstance(each, AppendEntries) for *_, each in network.seen) <= 4
        assert sum(isinstance(each, ReadIndex) for *_, each in network.seen) == 1


@pytest.mark.scenario("S29")
def test_lost_read_index_request_times_out() -> None:
    with World(seed=6) as world:
        leader = world.active_leader()
        world.settle()
        follower = follower_of(world, leader)
        network = Network(world)
        network.drops = lambda source, to, message: isinstance(message, ReadIndex)
        asked = Asked(world, follower, "a")
        assert asked.answer(within_s=5 * ELECTION_S) == "NOT_LEADER"
        assert len(follower.loop.reads) == 0
        # The read also times out if the core loses track of it.
        follower.loop.raft.forwarded_reads.clear()
        asked = Asked(world, follower, "a")
        world.advance(0.0005)
        follower.loop.raft.forwarded_reads.clear()
        assert asked.answer(within_s=6 * ELECTION_S) == "NOT_LEADER"


def test_confirmed_read_waits_for_its_index_or_times_out() -> None:
    """The follower knows the read index, but does not receive the entries up to it."""
    with World(seed=7) as world:
        leader = world.active_leader()
        world.settle()
        follower = follower_of(world, leader)
        network = Network(world)
        network.drops = lambda source, to, message: (
            to == follower.name and isinstance(message, AppendEntries) and bool(message.entries)
        )
        (request,) = world.submit(leader, "a", wait=Wait.COMMITTED)
        world.answer(request)
        first, second = Asked(world, follower, "a"), Asked(world, follower, "a")
        world.advance(ELECTION_S)
        assert not first.heard
        network.drops = lambda source, to, message: False
        assert first.answer() is second.answer() is True
        network.drops = lambda source, to, message: (
            to == follower.name and isinstance(message, AppendEntries) and bool(message.entries)
        )
        (request,) = world.submit(leader, "b", wait=Wait.COMMITTED)
        world.answer(request)
        assert Asked(world, follower, "b").answer(within_s=6 * ELECTION_S) == "NOT_LEADER"
        assert len(follower.loop.reads) == 0


def test_reads_of_a_node_that_stops_are_answered() -> None:
    with World(seed=8) as world:
        leader = world.active_leader()
        world.isolate(leader.name)
        asked = Asked(world, leader, "a")
        world.advance(0.01)
        assert not asked.heard
        leader.loop.stop()
        assert asked.answer() == "NOT_LEADER"
        assert Asked(world, leader, "a").answer() == "NOT_LEADER"
        assert len(leader.loop.reads) == 0


def test_read_that_raises_reports_the_error_and_spares_the_node() -> None:
    with World(seed=9) as world:
        leader = world.active_leader()
        heard: list[Any] = []

        def broken() -> None:
            raise KeyError("bug")

        leader.service.reads.read(broken, lambda result, error: heard.append(error))
        world.until(lambda: heard)
        assert isinstance(heard[0], KeyError)
        world.done(leader, "a")


def test_reads_can_be_awaited_and_cancelled() -> None:
    with World(seed=10) as world:
        leader = world.active_leader()
        world.done(leader, "a")

        async def read(node: SimNode) -> int:
            return await node.service.reads.ask(lambda: len(node.machine.commands))

        tasks = [world.outside.create_task(read(node)) for node in world.up()]
        world.until(lambda: all(task.done() for task in tasks))
        assert [task.result() for task in tasks] == [1, 1, 1]
        world.isolate(leader.name)
        refused = world.outside.create_task(read(leader))
        world.until(refused.done)
        assert isinstance(refused.exception(), NotLeader)
        given_up = world.outside.create_task(read(follower_of(world, leader)))
        world.outside.call_soon(given_up.cancel)
        world.advance(2.0)
        assert given_up.cancelled()


def test_stale_answers_say_how_old_they_are() -> None:
    with World(seed=11) as world:
        leader = world.active_leader()
        world.done(leader, "a")
        world.settle()
        follower = follower_of(world, leader)
        for node in (leader, follower):
            label = reply(world, node, "command.get", id="a", consistency="stale")["read"]
            assert label["consistency"] == "stale"
            assert 0 <= label["age_s"] < 0.2
            assert label["applied_index"] == node.applier.last_applied
        assert reply(world, follower, "command.get", id="a")["read"]["consistency"] == "linearizable"
        assert reply(world, follower, "command.list")["read"]["consistency"] == "linearizable"
        assert reply(world, follower, "status", consistency="linearizable")["read"]["consistency"] == "linearizable"
        world.isolate(follower.name)
        world.advance(0.8 * ELECTION_S)
        assert 0.6 * ELECTION_S < reply(world, follower, "status")["read"]["age_s"] < ELECTION_S
        world.advance(5 * ELECTION_S)
        assert reply(world, follower, "status")["read"]["age_s"] is None, "it follows nobody"


@pytest.mark.parametrize("lease_reads", [False, True])
def test_lease_read_needs_no_round_trip_if_enabled(lease_reads: bool) -> None:
    options = dataclasses.replace(OPTIONS, lease_reads=lease_reads)
    with World(seed=12, options=options) as world:
        leader = world.active_leader()
        world.done(leader, "a")
        world.settle()
        asked = Asked(world, leader, "a", Consistency.LEASE)
        world.advance(0.0005)
        assert bool(asked.heard) is lease_reads
        assert asked.answer() is True
        assert reply(world, leader, "command.get", id="a", consistency="lease")["read"]["consistency"] == "lease"


def test_follower_read_is_refused_if_the_leader_crashes() -> None:
    with World(seed=13) as world:
        leader = world.active_leader()
        world.done(leader, "a")
        world.settle()
        follower = follower_of(world, leader)
        world.crash(leader.name)
        asked = Asked(world, follower, "a")
        assert asked.answer(within_s=5 * ELECTION_S) == "NOT_LEADER"
        world.active_leader(other_than=leader.name)
        assert Asked(world, follower, "a").answer() is True


def reply(world: World, node: SimNode, method: str, **parameters: Any) -> Any:
    request = world.call(node, method, **parameters)
    world.until(lambda: request in world.connection.replies or request in world.connection.errors)
    return world.connection.replies[request]


def test_call_from_a_closed_connection_does_not_crash_the_node() -> None:
    with World(seed=14) as world:
        leader = world.active_leader()
        connection = FakeConnection()
        leader.process.loop.call_soon(leader.service.call, connection, 1, "command.get", {"id": "a"})
        leader.process.loop.call_soon(leader.service.closed, connection)
        world.advance(0.1)
        assert connection.errors[1].code == "NOT_FOUND"
        assert world.answer(world.submit(leader, "b")[0]).status == AnswerStatus.DONE
