"""The failure scenarios of tests/scenarios.md that need only the Raft core."""

import pytest

from fencepost.base.errors import CommittedConflict
from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.entry import Entry, EntryKind, HardState
from fencepost.raft.core.events import Accepted, Propose, Role
from fencepost.raft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    Message,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
)

from .scenarios_helpers import cluster, log_of, write_to
from .settling import QUICK, TIMEOUT
from .single_node import FIVE, SingleNode, entries, entry

# -- pre-votes from a lagging node -----------------------------------------------------------------


@pytest.mark.scenario("S01")
def test_pre_vote_grant_with_an_old_term_counts() -> None:
    node = SingleNode(term=5, log=entries(1, 5))
    node.campaign()
    (question, _) = node.take()
    assert isinstance(question, PreVote)
    assert question.term == 6
    node.receive("n3", PreVoteResponse(1, True, question.round, ""))
    assert (node.raft.role, node.raft.current_term) == (Role.CANDIDATE, 6)


@pytest.mark.scenario("S01")
def test_granting_a_pre_vote_leaves_the_term_alone() -> None:
    node = SingleNode(term=1)
    assert node.receive("n3", PreVote(6, 9, 5, 77)) == [PreVoteResponse(1, True, 77, "")]
    assert (node.raft.current_term, node.raft.voted_for, node.writes) == (1, "", [])


@pytest.mark.scenario("S01")
def test_lagging_node_helps_elect_a_leader_within_five_timeouts() -> None:
    world = cluster()
    world.elect("n2")
    world.isolate("n3")
    behind = world.raft("n3").current_term
    for _ in range(4):
        world.step_down(world.elect())
    leader = world.elect()
    term = world.raft(leader).current_term
    assert behind == 1
    assert term >= 5
    world.heal()
    world.crash(leader)
    assert world.raft("n3").current_term == behind
    world.run_until(
        lambda: (now := world.leader()) is not None and world.raft(now).current_term > term,
        within=5 * TIMEOUT,
        what="the other one leads with n3's vote",
    )
    assert world.leader() not in (leader, "n3")


# -- disruptive nodes ------------------------------------------------------------------------------


@pytest.mark.scenario("S02")
@pytest.mark.requirement(83)
def test_isolated_node_keeps_its_term_and_rejoins_without_an_election() -> None:
    world = cluster()
    world.elect("n1")
    world.isolate("n3")
    world.run_for(80 * TIMEOUT)  # n3 times out at least forty times.
    assert world.raft("n3").current_term == 1
    write_to(world, "n1", b"x")
    world.heal()
    world.run_for(5 * TIMEOUT)
    assert world.leader() == "n1"
    assert [world.raft(name).current_term for name in world.nodes] == [1, 1, 1]
    assert log_of(world, "n3") == [b"x"]


@pytest.mark.scenario("S02")
def test_high_term_vote_request_is_refused_while_the_leader_is_alive() -> None:
    node = SingleNode(term=3, log=entries(3))
    node.append(3, (1, 3), source="n2")
    answer = node.receive("n3", RequestVote(40, 9, 3, False))
    assert answer == [RequestVoteResponse(3, False, "leader-alive")]
    assert (node.raft.current_term, node.raft.leader) == (3, "n2")
    assert node.receive("n3", PreVote(40, 9, 3, 5)) == [PreVoteResponse(3, False, 5, "leader-alive")]
    # In a leadership transfer the leader itself requested the election, so the vote is granted.
    node.receive("n3", RequestVote(40, 9, 3, True))
    assert node.durable() == [RequestVoteResponse(40, True, "")]


# -- terms after a restart -------------------------------------------------------------------------


@pytest.mark.scenario("S03")
def test_start_raises_the_term_to_that_of_the_last_entry() -> None:
    node = SingleNode(term=2, voted_for="n3", log=entries(1, 2, 5))
    assert (node.raft.current_term, node.raft.voted_for) == (5, "")
    node.campaign()
    assert node.take() == []  # Nothing is sent before the raised term is durable.
    (question, _) = node.durable()
    assert isinstance(question, PreVote)
    assert question.term == 6
    assert node.writes[0].hard_state == HardState(5, "")


@pytest.mark.scenario("S03")
def test_staggered_cold_start_keeps_what_was_acknowledged() -> None:
    world = cluster()
    for _ in range(5):
        world.elect()
        world.step_down(world.elect())
    leader = world.elect()
    write_to(world, leader, b"old")
    term = world.raft(leader).current_term
    world.run_for(TIMEOUT)
    for name in world.nodes:
        world.crash(name)
    for name in ("n1", "n3"):
        world.start(name)
    leader = world.elect()
    first = write_to(world, leader, b"43", b"44", b"45") - 2
    world.start("n2")
    world.run_for(10 * TIMEOUT)
    for name in world.nodes:
        assert log_of(world, name) == [b"old", b"43", b"44", b"45"]
        assert world.raft(name).log.term_at(first) > term


# -- counting votes --------------------------------------------------------------------------------


@pytest.mark.scenario("S06")
@pytest.mark.requirement(18)
def test_vote_counts_only_once_per_voter_and_only_in_its_term_and_phase() -> None:
    node = SingleNode(voters=FIVE, term=1)
    node.campaign()
    question = node.visible[0].message
    assert isinstance(question, PreVote)
    for voter in ("n2", "n2", "n9"):
        node.receive(voter, PreVoteResponse(1, True, question.round, ""))
    assert node.raft.role is Role.PRE_CANDIDATE
    node.receive("n3", PreVoteResponse(1, True, question.round, ""))
    assert (node.raft.role, node.raft.current_term) == (Role.CANDIDATE, 2)
    node.durable()
    node.receive("n2", RequestVoteResponse(2, True, ""))
    node.receive("n2", RequestVoteResponse(2, True, ""))  # A duplicate.
    node.receive("n3", RequestVoteResponse(1, True, ""))  # A late vote from an earlier term.
    node.receive("n4", PreVoteResponse(2, True, question.round, ""))  # A pre-vote, not a vote.
    node.receive("n9", RequestVoteResponse(2, True, ""))  # n9 is not a voter.
    assert node.raft.role is Role.CANDIDATE
    assert [voter for voter in FIVE if node.raft.votes.get(voter)] == ["n1", "n2"]
    node.receive("n5", RequestVoteResponse(2, True, ""))
    assert node.raft.role is Role.LEADER


@pytest.mark.scenario("S06")
def test_only_the_first_response_of_a_voter_counts() -> None:
    node = SingleNode(voters=FIVE, term=1)
    node.become_candidate()
    node.durable()
    node.receive("n2", RequestVoteResponse(2, False, "log-behind"))
    node.receive("n2", RequestVoteResponse(2, True, ""))
    node.receive("n3", RequestVoteResponse(2, True, ""))
    assert node.raft.role is Role.CANDIDATE


# -- the follower's commit index -------------------------------------------------------------------


@pytest.mark.scenario("S16")
def test_follower_does_not_commit_stale_entries_of_an_earlier_leader() -> None:
    node = SingleNode(term=2, log=entries(*[1] * 19, *[2] * 6), commit_index=20)  # Entries 21 to 25 are stale.
    node.append(3, (20, 2), commit=26)
    node.durable()
    assert (node.raft.commit_index, node.applied_to) == (20, 20)


@pytest.mark.scenario("S16")
def test_commit_index_stops_at_the_last_entry_matched_by_the_message() -> None:
    node = SingleNode(term=2, log=entries(1, 1, 2, 2))
    node.append(3, (1, 1), entries(1, start=2), commit=4)
    assert node.raft.commit_index == 2
    node.append(3, (4, 2), commit=3)
    assert node.raft.commit_index == 3


# -- truncation ------------------------------------------------------------------------------------


@pytest.mark.scenario("S17")
def test_late_append_of_a_prefix_truncates_nothing() -> None:
    node = SingleNode(term=1, log=entries(1, 1))
    assert node.append(1, (0, 0), entries(1)) == [AppendEntriesResponse(1, True, 1, 0, 0, 7, SECOND)]
    assert (node.raft.log.last_index, node.writes) == (2, [])
    assert node.append(1, (0, 0), entries(1, 1)) == [AppendEntriesResponse(1, True, 2, 0, 0, 7, SECOND)]
    assert node.writes == []


@pytest.mark.scenario("S17")
def test_conflict_removes_the_entry_and_everything_after_it() -> None:
    node = SingleNode(term=2, log=entries(1, 1, 1, 2))
    node.append(3, (1, 1), [entry(2, 3)])
    (write,) = node.writes
    assert (write.truncate_from, write.entries, write.hard_state) == (2, [entry(2, 3)], HardState(3, ""))
    assert node.raft.log.slice(1, 9) == [entry(1, 1), entry(2, 3)]
    assert node.durable() == [AppendEntriesResponse(3, True, 2, 0, 0, 7, SECOND)]


@pytest.mark.scenario("S17")
def test_known_entries_before_a_conflict_are_not_written_again() -> None:
    node = SingleNode(term=2, log=entries(1, 1, 2, 2))
    node.append(3, (0, 0), [*entries(1, 1), entry(3, 3)])
    (write,) = node.writes
    assert (write.truncate_from, write.entries) == (3, [entry(3, 3)])


@pytest.mark.scenario("S17")
def test_committed_entries_cannot_be_truncated() -> None:
    node = SingleNode(term=2, log=entries(1, 1, 2), commit_index=2)
    with pytest.raises(AssertionError, match="committed"):
        node.raft.truncate_from(2)
    # An append that conflicts with committed entries raises an error and truncates nothing.
    with pytest.raises(CommittedConflict, match="entry 1 of term 1 is committed here, and n2"):
        node.append(3, (0, 0), [entry(1, 3), entry(2, 3)])
    assert node.raft.log.slice(1, 2) == entries(1, 1)


# -- entries of earlier terms ----------------------------------------------------------------------


@pytest.mark.scenario("S22")
def test_entry_of_an_earlier_term_is_not_committed_by_counting_replicas() -> None:
    """Figure 3.7 of the thesis: the leader of term 4 has replicated entry 2, from term 2, to a majority."""
    node = SingleNode(voters=FIVE, term=3, log=entries(1, 2), commit_index=1)
    node.become_leader()
    assert (node.raft.current_term, node.raft.term_start_index) == (4, 3)
    node.acknowledge("n2", 2)
    node.acknowledge("n3", 2)
    assert node.raft.commit_index == 1
    node.acknowledge("n2", 3)
    assert node.raft.commit_index == 1
    node.acknowledge("n3", 3)
    assert node.raft.commit_index == 3


# -- isolated leaders ------------------------------------------------------------------------------


@pytest.mark.scenario("S30")
@pytest.mark.requirement(27, 67)
def test_leader_without_quorum_steps_down_and_stops_sending() -> None:
    world = cluster("n1", "n2", "n3", "n4", "n5")
    world.elect("n1")
    clock = world.clock("n1") - world.now
    assert world.raft("n1").holds_lease(world.now + clock)
    world.partition(("n1", "n2"), ("n3", "n4", "n5"))
    cut_at = world.now
    # The lease runs from when the last acknowledged message was sent, so it ends within one election timeout.
    assert not world.raft("n1").holds_lease(cut_at + TIMEOUT + clock)
    world.run_for(TIMEOUT + QUICK.heartbeat_interval)
    assert world.raft("n1").role is Role.FOLLOWER
    said: list[Message] = []
    world.on_message = lambda source, to, message: said.append(message) if source == "n1" else None
    world.run_until(lambda: world.leader() in ("n3", "n4", "n5"), within=10 * TIMEOUT, what="the majority elects")
    leader = world.leader()
    assert leader is not None
    write_to(world, leader, b"x=2")
    assert not any(isinstance(message, AppendEntries) for message in said)
    assert log_of(world, "n1") == []


@pytest.mark.scenario("S30")
@pytest.mark.requirement(118, 119)
def test_leader_that_receives_no_responses_is_replaced() -> None:
    """The partition is one-way: the followers hear the leader, but the leader does not hear them."""
    world = cluster()
    world.elect("n1")
    world.cut("n2", "n1")
    world.cut("n3", "n1")
    world.run_until(lambda: world.leader() in ("n2", "n3"), within=6 * TIMEOUT, what="another leads")
    assert world.raft("n1").role is Role.FOLLOWER


@pytest.mark.scenario("S30")
def test_no_lease_before_a_quorum_has_followed_in_this_term() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    assert not node.raft.holds_lease(node.now)  # A vote is not a promise to refuse other candidates.
    node.acknowledge("n2", 1)
    assert node.raft.holds_lease(node.now)
    assert node.raft.holds_lease(node.now + node.raft.options.election_timeout - 1)
    assert not node.raft.holds_lease(node.now + node.raft.options.election_timeout)


@pytest.mark.scenario("S30")
@pytest.mark.requirement(20, 41)
def test_lease_starts_when_the_request_was_sent() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    node.now += SECOND // 4
    asked = node.now
    node.now += SECOND // 2
    node.acknowledge("n2", 1, sent_at=asked)
    assert node.raft.holds_lease(asked + SECOND - 1)
    assert not node.raft.holds_lease(asked + SECOND)
    node.acknowledge("n3", 1, sent_at=node.now + 5 * SECOND)  # A timestamp from the future is ignored.
    assert not node.raft.holds_lease(asked + SECOND)


@pytest.mark.scenario("S30")
def test_follower_refuses_votes_while_the_leaders_lease_may_hold() -> None:
    node = SingleNode(term=1, log=entries(1))
    node.append(1, (1, 1), source="n2")
    node.now += SECOND - 1
    assert node.receive("n3", RequestVote(2, 9, 1, False)) == [RequestVoteResponse(1, False, "leader-alive")]
    # Learning of a later term clears the known leader, but the old leader's lease still relies on this node.
    node.receive("n3", RequestVoteResponse(3, False, "stale-term"))
    node.durable()
    assert (node.raft.current_term, node.raft.leader) == (3, "")
    assert node.receive("n3", RequestVote(4, 9, 3, False)) == [RequestVoteResponse(3, False, "leader-alive")]
    node.now += 1
    node.receive("n3", RequestVote(4, 9, 3, False))
    assert node.durable() == [RequestVoteResponse(4, True, "")]


# -- unknown outcomes ------------------------------------------------------------------------------


@pytest.mark.scenario("S31")
def test_write_that_looked_lost_is_committed_by_the_next_leader() -> None:
    world = cluster()
    world.elect("n1")
    world.run_for(TIMEOUT)
    world.cut("n1", "n3")
    world.cut("n2", "n1")  # n1's entry reaches n2, but n2's response is lost.
    outcome = world.propose("n1", b"X")
    assert isinstance(outcome, Accepted)
    world.run_for(10 * MILLISECOND)
    world.isolate("n1")
    world.run_until(lambda: world.raft("n1").role is not Role.LEADER, within=3 * TIMEOUT, what="n1 steps down")
    assert world.raft("n1").commit_index < outcome.first_index  # n1 does not know the outcome.
    leader = world.elect()
    assert leader == "n2"
    assert log_of(world, "n2") == [b"X"]
    world.heal()
    world.run_for(5 * TIMEOUT)
    assert [log_of(world, name) for name in world.nodes] == [[b"X"]] * 3  # Exactly once on each node.
    assert world.nodes["n1"].applied == world.nodes["n2"].applied > outcome.first_index


# -- clocks ----------------------------------------------------------------------------------------


@pytest.mark.scenario("S46")
@pytest.mark.requirement(39, 40, 116)
def test_entry_timestamps_follow_the_wall_clock_but_never_go_back() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    hour = 3600 * SECOND
    for time_ns in (10 * hour, 9 * hour, 11 * hour):
        node.step(Propose(node.now, time_ns, [(EntryKind.EMBEDDED, b"x")]))
    deadline = node.raft.deadline()
    assert deadline - node.now <= node.raft.options.heartbeat_interval
    assert [item.time_ns for item in node.raft.log.slice(2, 4)] == [10 * hour, 10 * hour, 11 * hour]
    # A leader whose clock is behind reuses the last entry's time.
    other = SingleNode(term=1, log=[Entry(1, 1, EntryKind.EMBEDDED, 10 * hour, b"x")])
    other.become_leader()
    other.propose(b"y")
    assert [item.time_ns for item in other.raft.log.slice(2, 3)] == [10 * hour, 10 * hour]


@pytest.mark.scenario("S46")
@pytest.mark.requirement(115)
def test_suspended_leader_has_no_lease_and_stops_acting_as_leader_when_it_resumes() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    node.acknowledge("n2", 1)
    node.now += 3 * SECOND  # After a pause, the queued response is handled before the tick.
    node.acknowledge("n2", 1, sent_at=node.now - 3 * SECOND)
    assert not node.raft.holds_lease(node.now)
    node.tick()
    assert node.raft.role is Role.FOLLOWER
    assert not any(isinstance(message, AppendEntries) for message in node.take())


@pytest.mark.scenario("S46")
@pytest.mark.requirement(117)
def test_event_with_an_earlier_timestamp_does_not_move_time_back() -> None:
    node = SingleNode(term=1)
    now = node.now
    node.now -= SECOND
    node.append(1, (0, 0))
    assert (node.raft.now, node.raft.last_leader_contact) == (now, now)


@pytest.mark.scenario("S46")
def test_election_timeout_of_150_ms_is_stable_and_fails_over() -> None:
    world = cluster()
    world.elect("n1")
    world.run_for(100 * TIMEOUT)
    assert (world.leader(), world.raft("n1").current_term) == ("n1", 1)
    world.crash("n1")
    world.run_until(lambda: world.leader() is not None, within=5 * TIMEOUT, what="the others elect")
