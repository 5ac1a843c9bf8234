"""Early elections after the leader's process has died."""

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.events import PeerDown
from fencepost.raft.core.messages import PreVote
from fencepost.raft.core.options import Options

from .single_node import SingleNode


def follower_of_n2(down="", **arguments):
    node = SingleNode(**arguments)
    node.append(1, (0, 0))
    node.settle()
    node.step(PeerDown(node.now, down))
    node.take()
    return node


def pre_votes_within(node, duration):
    node.advance(duration)
    return sum(isinstance(message, PreVote) for message in node.take("n2"))


def grants(node):
    return node.receive("n3", PreVote(2, 0, 0, 1))[0].granted


def test_followers_of_a_dead_leader_campaign_in_turn():
    first, second = follower_of_n2("n2"), follower_of_n2("n2", name="n3")
    assert grants(first)
    assert [pre_votes_within(node, 25 * MILLISECOND) for node in (first, second)] == [1, 0]
    assert [pre_votes_within(node, 25 * MILLISECOND) for node in (first, second)] == [0, 1]


def test_early_campaigns_after_a_leaders_death_are_limited_and_do_not_postpone_the_election_timeout():
    node = follower_of_n2("n2")
    timeout = follower_of_n2().raft.election_deadline - node.now
    assert pre_votes_within(node, timeout - 1) == 3
    assert pre_votes_within(node, 1) == 1
    assert node.raft.current_term == 1


@pytest.mark.parametrize(
    ("down", "options"), [("n3", Options()), ("n2", Options(lease_reads=True)), ("n2", Options(pre_vote=False))]
)
def test_no_early_campaign_if_the_dead_node_is_a_follower_or_the_options_forbid_it(down, options):
    node = follower_of_n2(down, options=options)
    assert pre_votes_within(node, SECOND - 1) == 0
    assert not grants(node)


def test_heartbeat_cancels_the_early_campaign():
    node = follower_of_n2("n2")
    node.append(1, (0, 0))
    assert pre_votes_within(node, SECOND - 1) == 0
    assert not grants(node)


def test_leaders_lease_does_not_count_peers_whose_connection_broke():
    node = SingleNode()
    node.become_leader()
    sent_at = node.now
    for peer in ("n2", "n3"):
        node.acknowledge(peer, 1)
    node.unreachable("n2")
    assert node.raft.holds_lease(node.now)
    node.unreachable("n3")
    node.advance(MILLISECOND)
    node.acknowledge("n3", 1, sent_at=sent_at)
    assert not node.raft.holds_lease(node.now)
    node.acknowledge("n3", 1)
    assert node.raft.holds_lease(node.now)


@pytest.mark.parametrize(("fault", "early"), [(World.kill, True), (World.pause, False)])
def test_only_a_dead_leader_is_replaced_before_the_timeout(fault, early):
    with World(seed=1) as world:
        world.start_all()
        old = world.elect()
        world.run_for(SECOND)
        fault(world, old.name)
        world.run_for(world.options.election_timeout // 2)
        assert (world.leader() not in (None, old)) is early
