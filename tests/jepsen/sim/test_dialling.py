"""Simulated connections: hanging up, replying on incoming connections, and connections to dead processes."""

import pytest

from fencepost.jepsen.sim.settings import NetworkSettings
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.messages import AppendEntries, AppendEntriesResponse
from fencepost.raft.core.options import Options

from .observers import MILLISECOND, SECOND, Watcher, running_world

CALM = NetworkSettings(tail=0.0, encoded=0.0)


def stop_dialling(world: World, name: str, peer: str) -> None:
    """Make the node stop dialling the peer, while still accepting its connections."""
    node = world.node(name)
    addresses = {other: "" for other in world.names if other not in (name, peer)}
    node.transport.set_peers(addresses, retired=())


def resume_dialling(world: World, name: str) -> None:
    world.node(name).transport.set_peers({other: "" for other in world.names if other != name}, retired=())


def pair(world: World) -> tuple[str, str]:
    """The leader and a follower."""
    leader = world.elect().name
    return leader, next(name for name in world.names if name != leader)


def test_node_that_hangs_up_replies_on_incoming_connection() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM) as world:
        leader, follower = pair(world)
        term = world.node(leader).raft.current_term
        own, came = world.network.link(leader, follower), world.network.link(follower, leader)
        assert (own.lender, came.lender) == (None, None)
        stop_dialling(world, leader, follower)
        assert (own.up, own.lender, own.dialled_by) == (True, came, None)
        world.run_for(1)
        assert watcher.unreachable == [(leader, follower)], "the core is told that messages may have been lost"
        watcher.clear()
        world.run_for(10 * SECOND)
        assert len([m for m in watcher.between(leader, follower) if isinstance(m, AppendEntries)]) > 50
        assert [m for m in watcher.between(follower, leader) if isinstance(m, AppendEntriesResponse)]
        assert watcher.unreachable == []
        assert {node.raft.current_term for node in world.up()} == {term}


def test_reply_link_breaks_and_recovers_with_the_incoming_connection_it_uses() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM, options=Options(check_quorum=False)) as world:
        leader, follower = pair(world)
        stop_dialling(world, leader, follower)
        own, came = world.network.link(leader, follower), world.network.link(follower, leader)
        world.run_for(1)
        watcher.clear()
        world.network.break_link(follower, leader)
        world.run_for(1)
        assert not own.up
        assert own.lender is None
        assert sorted(watcher.unreachable) == sorted([(leader, follower), (follower, leader)])
        world.run_until(lambda: came.up)
        assert own.up
        assert own.lender is came


def test_no_messages_flow_if_neither_side_dials() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM, options=Options(check_quorum=False)) as world:
        leader, follower = pair(world)
        stop_dialling(world, follower, leader)  # The follower stops dialling, and replies on the leader's connection.
        own, back = world.network.link(leader, follower), world.network.link(follower, leader)
        assert back.lender is own
        stop_dialling(world, leader, follower)
        assert (own.up, own.lender) == (False, None)
        assert (back.up, back.lender) == (False, None)
        world.run_for(10 * MILLISECOND)
        watcher.clear()
        world.run_for(5 * SECOND)
        assert watcher.between(leader, follower) == watcher.between(follower, leader) == []


def test_node_that_dials_again_uses_own_connection() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM) as world:
        leader, follower = pair(world)
        stop_dialling(world, leader, follower)
        own, came = world.network.link(leader, follower), world.network.link(follower, leader)
        resume_dialling(world, leader)
        world.run_until(lambda: own.up)
        assert own.lender is None
        assert own.dialled_by is world.node(leader).transport
        watcher.clear()
        world.network.break_link(follower, leader)
        world.run_for(20 * MILLISECOND)
        assert own.up, "it no longer depends on the peer's connection"
        world.run_until(lambda: came.up)
        assert came.lender is None


def test_restarted_node_cannot_reply_on_old_connection() -> None:
    """The sender still thinks that the connection is up, but the restarted process has never seen it."""
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM._replace(ping_timeout_ns=0)) as world:
        leader, follower = pair(world)
        world.network.half_open(leader, follower)
        world.kill(follower)
        world.start(follower)
        own, came = world.network.link(follower, leader), world.network.link(leader, follower)
        world.run_until(lambda: world.hosts[follower].node is not None and own.up)
        assert came.up
        assert came.reached is not world.node(follower).transport
        stop_dialling(world, follower, leader)
        world.run_for(10 * MILLISECOND)
        watcher.clear()
        world.run_for(5 * SECOND)
        assert not own.up
        assert watcher.between(follower, leader) == []


@pytest.mark.scenario("S35")
def test_half_open_link_to_dead_process_resets_when_mended() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM._replace(ping_timeout_ns=0)) as world:
        leader, follower = pair(world)
        world.network.half_open(leader, follower)
        world.kill(follower)
        world.start(follower)
        link = world.network.link(leader, follower)
        world.run_until(lambda: world.hosts[follower].node is not None)
        world.run_for(5 * SECOND)
        assert link.up, "no reset comes while the link drops everything"
        assert link.reached is not world.node(follower).transport
        watcher.clear()
        world.network.mend(leader, follower)
        world.run_for(2 * MILLISECOND)
        assert not link.up
        assert watcher.unreachable == [(leader, follower)]
        world.run_for(2 * SECOND)
        assert link.up
        assert link.reached is world.node(follower).transport


def test_half_open_link_to_live_process_resumes_when_mended() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM._replace(ping_timeout_ns=0)) as world:
        leader, follower = pair(world)
        world.network.half_open(leader, follower)
        world.run_for(100 * MILLISECOND)
        watcher.clear()
        world.network.mend(leader, follower)
        world.run_for(5 * SECOND)
        assert watcher.unreachable == []
        assert watcher.between(leader, follower)


def test_broken_incoming_connection_carries_replies_only_after_reconnect() -> None:
    with running_world(network=CALM, options=Options(check_quorum=False)) as world:
        leader, follower = pair(world)
        own, came = world.network.link(leader, follower), world.network.link(follower, leader)
        world.network.break_link(follower, leader)
        stop_dialling(world, leader, follower)
        assert (own.up, own.lender) == (False, None)
        world.run_until(lambda: came.up)
        assert (own.up, own.lender) == (True, came)
