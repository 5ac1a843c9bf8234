"""Elections: campaigning, granting votes and counting them."""

import pytest

from fencepost.base.units import SECOND
from fencepost.raft.core.entry import EntryKind, HardState
from fencepost.raft.core.events import Role
from fencepost.raft.core.messages import (
    AppendEntries,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
)
from fencepost.raft.core.options import Options
from fencepost.raft.core.turns import turn_delay

from .cluster import Cluster
from .single_node import FIVE, SingleNode, entries


def test_election_timeout_starts_a_pre_vote_without_changing_the_term() -> None:
    node = SingleNode(term=3, log=entries(1, 3))
    node.advance(SECOND - 1)
    assert node.take() == []
    node.advance(1)
    sent = {send.to: send.message for send in node.visible}
    round_ = node.raft.pre_vote_round
    assert sent == dict.fromkeys(("n2", "n3"), PreVote(4, 2, 3, round_))
    assert (node.raft.role, node.raft.current_term, node.writes) == (Role.PRE_CANDIDATE, 3, [])


@pytest.mark.parametrize("last_grants", [True, False])
def test_first_pre_vote_of_a_new_cluster_needs_every_voter(last_grants) -> None:
    node = SingleNode(voters=FIVE)
    node.campaign()
    for peer in FIVE[1:]:
        assert (node.raft.role, node.raft.current_term, node.raft.is_founding) == (Role.PRE_CANDIDATE, 0, True)
        node.receive(peer, PreVoteResponse(0, last_grants or peer != FIVE[-1], node.raft.pre_vote_round, ""))
    assert node.raft.current_term == last_grants


def test_majority_is_enough_once_a_first_term_has_begun_although_every_log_is_empty() -> None:
    """The first vote was split, or its winner died before it had sent an entry."""
    node = SingleNode(term=1, voted_for="n3")
    node.campaign()
    node.receive("n2", PreVoteResponse(0, True, node.raft.pre_vote_round, ""))
    assert (node.raft.role, node.raft.current_term) == (Role.CANDIDATE, 2)


def test_unanswered_pre_vote_is_retried_in_a_new_round() -> None:
    node = SingleNode(term=3)
    rounds = iter((11, 22, 33))
    node.raft.between = lambda low, high: next(rounds) if low == 1 else low
    node.campaign()
    node.advance(2 * SECOND)
    asked = [message.round for message in node.take("n2") if isinstance(message, PreVote)]
    assert asked == [11, 22, 33]
    node.receive("n2", PreVoteResponse(3, True, 11, ""))
    assert node.raft.role is Role.PRE_CANDIDATE  # The response belonged to an earlier round, so it is ignored.
    node.receive("n2", PreVoteResponse(3, True, 33, ""))
    assert node.raft.role is Role.CANDIDATE


def test_pre_vote_refusal_with_a_higher_term_raises_the_term() -> None:
    node = SingleNode(term=3)
    node.campaign()
    round_ = node.raft.pre_vote_round
    node.receive("n2", PreVoteResponse(7, False, round_, "stale-term"))
    assert (node.raft.role, node.raft.current_term) == (Role.FOLLOWER, 7)


def test_late_pre_vote_refusal_is_ignored_by_a_follower() -> None:
    node = SingleNode(term=3)
    node.campaign()
    round_ = node.raft.pre_vote_round
    node.append(3, (0, 0), source="n2")
    node.receive("n3", PreVoteResponse(7, False, round_, "stale-term"))
    assert (node.raft.current_term, node.raft.leader) == (3, "n2")


def test_majority_of_refusals_ends_the_round() -> None:
    node = SingleNode(voters=FIVE, term=3)
    node.campaign()
    round_ = node.raft.pre_vote_round
    for voter in ("n2", "n3"):
        node.receive(voter, PreVoteResponse(3, False, round_, "log-behind"))
    assert node.raft.role is Role.PRE_CANDIDATE
    node.receive("n4", PreVoteResponse(3, False, round_, "log-behind"))
    assert node.raft.role is Role.FOLLOWER


def test_majority_of_refused_votes_ends_the_candidacy_in_the_same_term() -> None:
    node = SingleNode(term=3)
    node.become_candidate()
    node.durable()
    for voter in ("n2", "n3"):
        node.receive(voter, RequestVoteResponse(4, False, "already-voted"))
    assert (node.raft.role, node.raft.current_term, node.raft.voted_for) == (Role.FOLLOWER, 4, "n1")


def test_own_vote_counts_only_once_it_is_durable() -> None:
    node = SingleNode(term=3)
    node.become_candidate()
    node.receive("n2", RequestVoteResponse(4, True, ""))
    assert node.raft.role is Role.CANDIDATE
    node.durable()
    assert node.raft.role is Role.LEADER


def test_durable_vote_of_an_earlier_term_does_not_count() -> None:
    node = SingleNode(term=3)
    node.become_candidate()
    node.become_candidate()
    assert node.raft.current_term == 5
    node.durable(1)
    node.receive("n2", RequestVoteResponse(5, True, ""))
    assert node.raft.role is Role.CANDIDATE
    node.durable(1)
    assert node.raft.role is Role.LEADER


def test_leader_begins_with_a_no_op_of_its_term() -> None:
    node = SingleNode(term=3, log=entries(1, 3))
    node.become_leader()
    last = node.raft.log.entry(3)
    assert (last.term, last.kind, last.data) == (4, EntryKind.NO_OP, b"")
    assert node.raft.term_start_index == 3


def test_single_voter_leads_and_commits_once_its_writes_are_durable() -> None:
    node = SingleNode(voters=("n1",))
    node.advance(SECOND)
    assert node.raft.role is Role.CANDIDATE
    node.durable()
    assert (node.raft.role, node.raft.commit_index) == (Role.LEADER, 0)
    node.durable()
    assert (node.raft.commit_index, node.applied_to) == (1, 1)
    node.advance(100 * SECOND)
    assert node.raft.role is Role.LEADER


@pytest.mark.requirement(19, 29)
@pytest.mark.parametrize(
    ("last", "granted"),
    [((2, 3), True), ((3, 3), True), ((1, 4), True), ((1, 3), False), ((9, 2), False)],
)
def test_vote_only_for_a_log_at_least_as_up_to_date(last: tuple[int, int], granted: bool) -> None:
    node = SingleNode(term=4, log=entries(1, 3))
    node.receive("n2", RequestVote(5, *last, False))
    (answer,) = node.durable()
    assert answer == RequestVoteResponse(5, granted, "" if granted else "log-behind")
    node = SingleNode(term=4, log=entries(1, 3))
    assert node.receive("n2", PreVote(5, *last, 1)) == [PreVoteResponse(4, granted, 1, "" if granted else "log-behind")]


@pytest.mark.requirement(61)
def test_one_vote_per_term_but_same_candidate_may_ask_again() -> None:
    node = SingleNode(term=4)
    node.receive("n2", RequestVote(5, 0, 0, False))
    node.durable()
    assert node.receive("n3", RequestVote(5, 0, 0, False)) == [RequestVoteResponse(5, False, "already-voted")]
    assert node.receive("n2", RequestVote(5, 0, 0, False)) == [RequestVoteResponse(5, True, "")]
    assert len(node.writes) == 1
    assert node.receive("n3", PreVote(5, 0, 0, 1)) == [PreVoteResponse(5, False, 1, "already-voted")]


def test_higher_term_clears_the_vote_and_the_same_term_does_not() -> None:
    node = SingleNode(term=5, voted_for="n2")
    node.append(5, (0, 0), source="n3")
    assert node.raft.voted_for == "n2"
    node.append(6, (0, 0), source="n3")
    assert node.raft.voted_for == ""
    assert node.writes[-1].hard_state == HardState(6, "")


def test_vote_request_of_an_earlier_term_is_refused_and_the_response_has_the_current_term() -> None:
    node = SingleNode(term=5)
    assert node.receive("n2", RequestVote(4, 9, 9, False)) == [RequestVoteResponse(5, False, "stale-term")]
    assert node.receive("n2", PreVote(4, 9, 9, 2)) == [PreVoteResponse(5, False, 2, "stale-term")]


def test_granted_vote_ends_a_pre_candidacy() -> None:
    node = SingleNode(voters=FIVE, term=4)
    node.campaign()
    round_ = node.raft.pre_vote_round
    node.take()
    node.append(5, (0, 0), source="n5")  # Become a follower, then campaign again.
    node.now += 2 * SECOND
    node.campaign()
    node.settle()
    round_ = node.raft.pre_vote_round
    node.receive("n2", RequestVote(5, 0, 0, False))
    assert node.durable()[-1] == RequestVoteResponse(5, True, "")
    for voter in ("n3", "n4", "n5"):
        node.receive(voter, PreVoteResponse(5, True, round_, ""))
    assert (node.raft.role, node.raft.current_term) == (Role.FOLLOWER, 5)  # n2's election is not disrupted.


def test_follower_grants_votes_again_after_the_minimum_election_timeout() -> None:
    node = SingleNode(term=5)
    node.append(5, (0, 0), source="n2")
    node.now += SECOND - 1
    assert node.receive("n3", PreVote(6, 0, 0, 1)) == [PreVoteResponse(5, False, 1, "leader-alive")]
    node.now += 1
    assert node.receive("n3", PreVote(6, 0, 0, 1)) == [PreVoteResponse(5, True, 1, "")]


def test_follower_grants_a_pre_vote_to_its_own_current_leader() -> None:
    node = SingleNode(term=5)
    node.append(5, (0, 0), source="n2")
    assert node.receive("n2", PreVote(6, 0, 0, 1)) == [PreVoteResponse(5, True, 1, "")]


def test_leader_refuses_votes_while_it_leads() -> None:
    node = SingleNode(term=5)
    node.become_leader()
    assert node.receive("n3", RequestVote(9, 9, 9, False)) == [RequestVoteResponse(6, False, "leader-alive")]
    assert node.raft.role is Role.LEADER


def test_elections_follow_basic_raft_without_check_quorum_and_pre_vote() -> None:
    node = SingleNode(term=5, options=Options(pre_vote=False, check_quorum=False))
    node.append(5, (0, 0), source="n2")
    node.receive("n3", RequestVote(6, 0, 0, False))
    assert node.durable() == [RequestVoteResponse(6, True, "")]
    node.advance(SECOND)
    assert (node.raft.role, node.raft.current_term) == (Role.CANDIDATE, 7)


def test_step_down_keeps_term_and_vote_and_ignores_late_responses() -> None:
    node = SingleNode(term=5)
    node.become_leader()
    node.propose(b"x")
    node.step_down()
    assert (node.raft.role, node.raft.current_term, node.raft.voted_for) == (Role.FOLLOWER, 6, "n1")
    assert node.propose(b"y")[:2] == ("NOT_LEADER", "")
    node.take()
    node.acknowledge("n2", 2)  # A response to a message that n1 sent as leader.
    assert node.raft.commit_index == 0
    node.settle()
    node.become_leader()
    assert (node.raft.current_term, node.raft.term_start_index) == (7, 3)
    node.acknowledge("n2", 3)
    assert node.raft.commit_index == 3


@pytest.mark.slow
def test_another_node_wins_after_a_step_down() -> None:
    for seed in range(20):
        world = Cluster(seed=seed)
        leader = world.elect()
        world.step_down(leader)
        assert world.elect() != leader


def test_single_voter_is_reelected_after_stepping_down() -> None:
    node = SingleNode(voters=("n1",))
    node.become_leader()
    node.step_down()
    node.advance(4 * SECOND)
    node.durable()
    assert node.raft.role is Role.LEADER


def test_non_voter_never_campaigns() -> None:
    node = SingleNode(voters=("n2", "n3"), term=5)
    node.advance(10 * SECOND)
    assert (node.raft.role, node.take()) == (Role.FOLLOWER, [])


def test_node_whose_disk_hangs_does_not_campaign() -> None:
    node = SingleNode(term=5, options=Options(stall_bound=SECOND // 2))
    node.append(5, (0, 0), entries(5))
    node.advance(20 * SECOND)
    assert not any(isinstance(message, PreVote | RequestVote) for message in node.take())
    node.durable()
    node.advance(2 * SECOND)
    assert any(isinstance(message, PreVote) for message in node.take())


@pytest.mark.requirement(92)
def test_election_timeout_is_random_between_one_and_two_times_the_setting() -> None:
    asked: list[tuple[int, int]] = []
    node = SingleNode(term=5)
    node.raft.between = lambda low, high: asked.append((low, high)) or high
    node.append(5, (0, 0))
    assert asked == [(SECOND, 2 * SECOND)]
    assert node.raft.election_deadline == node.now + 2 * SECOND + turn_delay(node.raft, 2)  # It follows two turns.
    node.advance(node.raft.election_deadline - node.now)
    assert node.raft.deadline() == node.now + 2 * SECOND


def test_two_leaders_in_one_term_stop_the_node() -> None:
    node = SingleNode(term=5)
    node.become_leader()
    with pytest.raises(AssertionError, match="two leaders in term 6"):
        node.raft._receive("n2", AppendEntries(6, 0, 0, 0, 0, []))
