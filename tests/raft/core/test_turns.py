"""The followers of a silent leader campaign in turn."""

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.events import PeerDown, Role
from fencepost.raft.core.messages import PreVote
from fencepost.raft.core.options import Options

from .cluster import Cluster
from .elections import CASES, FAULTS, Elections, compare
from .single_node import FIVE, SingleNode, entries


def follower_of_n2(name, **arguments):
    node = SingleNode(name=name, voters=FIVE, term=1, log=entries(1), **arguments)
    node.append(1, (1, 1))
    node.take()
    return node


def waits_ms(node):
    return (node.raft.deadline() - node.now) // MILLISECOND


@pytest.mark.parametrize(
    "configuration", [Configuration(FIVE, learners=("n2a",)), Configuration(FIVE[:3], outgoing=FIVE[2:])]
)
def test_turns_go_round_the_voters_from_the_leader_on_and_precede_all_random_attempts(configuration):
    nodes = [follower_of_n2(name, configuration=configuration) for name in ("n3", "n4", "n5", "n1")]
    assert [waits_ms(node) for node in nodes] == [1010, 1043, 1076, 1110]
    assert all(node.raft.election_deadline > nodes[-1].raft.deadline() for node in nodes)


def test_learner_takes_no_turn():
    node = follower_of_n2("n6", configuration=Configuration(FIVE, learners=("n6",)))
    node.advance(3 * SECOND)
    assert not node.take()


def test_there_are_no_turns_without_pre_vote():
    assert not follower_of_n2("n3", options=Options(pre_vote=False)).raft.early_elections


@pytest.mark.parametrize(("log", "role"), [((1, 1), Role.FOLLOWER), ((0, 0), Role.PRE_CANDIDATE)])
def test_voter_gives_up_its_turn_only_if_it_has_granted_a_pre_vote(log, role):
    node = follower_of_n2("n4")
    node.advance(1010 * MILLISECOND)
    node.receive("n3", PreVote(2, *log, 1))
    node.advance(50 * MILLISECOND)
    assert node.raft.role is role


@pytest.mark.parametrize(
    ("source", "index", "role"), [("n3", 1, Role.FOLLOWER), ("n1", 1, Role.PRE_CANDIDATE), ("n1", 2, Role.FOLLOWER)]
)
def test_if_turns_cross_the_better_log_goes_on_or_else_the_earlier_turn(source, index, role):
    node = follower_of_n2("n4")
    node.advance(1050 * MILLISECOND)
    assert node.receive(source, PreVote(2, index, 1, 1))[0].granted
    assert node.raft.role is role


@pytest.mark.parametrize(("down", "after_ms"), [("", 1200), ("n2", 100)])
def test_random_attempts_and_those_after_a_leaders_death_do_not_give_way(down, after_ms):
    node = follower_of_n2("n4")
    node.step(PeerDown(node.now, down))
    node.advance(after_ms * MILLISECOND)
    assert node.receive("n3", PreVote(2, 1, 1, 1))[0].granted
    assert node.raft.role is Role.PRE_CANDIDATE


def test_voter_that_wakes_from_a_stall_postpones_its_overdue_attempt_for_one_pre_vote_only():
    node = follower_of_n2("n4")
    node.now += 3 * SECOND
    for left_ms in (1000, 900):
        node.receive("n3", PreVote(2, 1, 1, 1))
        assert waits_ms(node) == left_ms
        node.advance(100 * MILLISECOND)


def test_voter_that_is_behind_costs_one_turn():
    cluster = Cluster()
    cluster.elect("n1")
    cluster.cut("n1", "n2")
    cluster.propose("n1", b"only n3 gets this")
    cluster.run_for(20 * MILLISECOND)
    cluster.sim.pause("n1")
    cluster.run_for(1070 * MILLISECOND)
    assert (cluster.leader(), cluster.raft("n3").current_term) == ("n3", 2)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["three", "400ms", "lease-reads", "first-down", "mixed", "distant", "slow-disks"])
def test_silent_leader_is_replaced_in_one_term_soon_after_one_timeout(name):
    elections = Elections(CASES[name], 2)
    assert (elections.terms, elections.contested) == (2 * FAULTS, 0)
    assert max(elections.seconds) < CASES[name].options.election_timeout / SECOND + 0.3


@pytest.mark.slow
@pytest.mark.parametrize(("name", "seeds"), [("distant", 5), ("short-stalls", 5), ("distant-loss", 20)])
def test_turns_add_neither_terms_nor_rival_candidates(name, seeds):
    without, with_turns = compare(name, seeds)
    assert with_turns.terms <= without.terms
    assert with_turns.contested <= without.contested
