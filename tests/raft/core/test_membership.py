"""Membership changes: when they are accepted, when they take effect, and how nodes leave (thesis chapter 4)."""

from __future__ import annotations

import pytest

from fencepost.raft.core.configuration import (
    Change,
    ChangeKind,
    Configuration,
    decode_configuration,
    encode_configuration,
)
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.errors import UnknownEntry
from fencepost.raft.core.events import Accepted, Role, Transition
from fencepost.raft.core.messages import (
    AppendEntries,
    InstallSnapshotResponse,
    PreVote,
    PreVoteResponse,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from fencepost.raft.core.options import MILLISECOND, SECOND, Options
from fencepost.raft.core.progress import ProgressState

from .cluster import Cluster
from .lone import FIVE, THREE, Lone, entries, label

VOTER, LEARNER, REMOVE = ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER, ChangeKind.REMOVE
HEARTBEAT = 100 * MILLISECOND
FOUR = ("n1", "n2", "n3", "n4")


def configured(index: int, term: int, configuration: Configuration) -> Entry:
    return Entry(index, term, EntryKind.CONFIGURATION, 0, encode_configuration(configuration))


def leading(
    configuration: Configuration | None = None, *, committed: bool = True, options: Options | None = None
) -> Lone:
    """n1 leads term 2; its no-op, the entry at 1, is committed by the other voters."""
    lone = Lone(configuration=configuration or Configuration(THREE), term=1, options=options)
    lone.become_leader()
    if committed:
        for peer in lone.raft.voting_peers:
            lone.acknowledge(peer, 1)
    lone.take()
    return lone


def sent(lone: Lone, to: str) -> list[AppendEntries]:
    """Return the appends sent to ``to`` since the last call."""
    found = [send.message for send in lone.visible if send.to == to and isinstance(send.message, AppendEntries)]
    lone.visible = [send for send in lone.visible if send.to != to]
    return found


def commit(lone: Lone, *peers: str) -> None:
    """Make the whole log durable on this node and on ``peers``."""
    lone.settle()
    for peer in peers:
        if lone.raft.role is Role.LEADER:
            lone.acknowledge(peer, lone.raft.log.last_index)


# -- a change takes effect when it is appended -----------------------------------------------------


def test_change_takes_effect_at_once_and_new_member_gets_the_log() -> None:
    lone = leading()
    assert lone.change(Change(LEARNER, "n4", "host4:7000")) == Accepted(2, 2)
    after = Configuration(THREE, learners=("n4",), addresses=(("n4", "host4:7000"),))
    assert lone.raft.configuration == after
    assert lone.configurations == [after]
    assert lone.raft.committed_configuration() == Configuration(THREE)
    (entry,) = lone.writes[-1].entries
    assert (entry.kind, decode_configuration(entry.data)) == (EntryKind.CONFIGURATION, after)
    (probe,) = sent(lone, "n4")
    assert (probe.prev_log_index, probe.entries) == (1, [entry])
    lone.refuse("n4", 1, (0, 0))
    assert [item.index for item in sent(lone, "n4")[0].entries] == [1, 2]


def test_follower_reverts_an_overwritten_configuration() -> None:
    lone = Lone(term=1)
    four = Configuration(FOUR)
    lone.append(1, (0, 0), [configured(1, 1, four)])
    assert lone.raft.configuration == four
    lone.append(2, (0, 0), entries(2), source="n3")
    assert lone.raft.configuration == Configuration(THREE)
    assert lone.configurations == [four, Configuration(THREE)]


def test_a_configuration_of_another_version_stops_the_node() -> None:
    lone = Lone(term=1)
    strange = Entry(1, 1, EntryKind.CONFIGURATION, 0, b"voters n1 n2 n3\nwitnesses n4")
    with pytest.raises(UnknownEntry, match="witnesses"):
        lone.append(1, (0, 0), [strange])
    with pytest.raises(UnknownEntry):
        Lone(term=1, log=[strange])


def test_quorum_uses_the_current_configuration() -> None:
    lone = leading(Configuration(THREE, learners=("n4", "n5")))
    lone.propose(b"x")
    commit(lone, "n4", "n5")
    assert lone.raft.commit_index == 1  # Learners are counted in no quorum.
    commit(lone, "n2")
    assert lone.raft.commit_index == 2
    lone.change(Change(VOTER, "n4"))
    commit(lone, "n2")
    assert lone.raft.commit_index == 2  # Three of the four voters are needed now.
    commit(lone, "n4")
    assert lone.raft.commit_index == 3


# -- when a change is accepted ---------------------------------------------------------------------


def test_only_a_leader_takes_changes() -> None:
    lone = Lone(term=1)
    assert lone.change(Change(LEARNER, "n4"))[:2] == ("NOT_LEADER", "")
    lone.append(1, (0, 0), source="n3")
    assert lone.change(Change(LEARNER, "n4"))[:2] == ("NOT_LEADER", "n3")
    assert lone.raft.log.last_index == 0


def test_one_change_at_a_time() -> None:
    lone = leading()
    assert isinstance(lone.change(Change(LEARNER, "n4")), Accepted)
    assert lone.change(Change(LEARNER, "n5")) == (
        "BUSY",
        "n1",
        "the change at index 2 is not committed yet",
    )
    commit(lone, "n2")
    assert lone.change(Change(LEARNER, "n5")) == Accepted(3, 2)


def test_no_change_while_leadership_is_handed_over() -> None:
    lone = leading()
    lone.transfer("n2")
    assert lone.change(Change(LEARNER, "n4"))[0] == "BUSY"


def test_invalid_changes_are_refused_and_append_nothing() -> None:
    lone = leading(Configuration(("n1", "n2"), retired=("n9",)))
    for changes in (
        [],
        [Change(VOTER, "n9")],
        [Change(LEARNER, "n9")],
        [Change(REMOVE, "n1"), Change(REMOVE, "n2")],
        [Change(LEARNER, "n 3")],
    ):
        assert lone.change(*changes, unchecked=True)[0] == "CHANGE_REFUSED"
    assert (lone.raft.log.last_index, lone.raft.configuration_index) == (1, 0)


def test_an_id_that_was_removed_never_comes_back() -> None:
    lone = leading(Configuration(FOUR))
    lone.change(Change(REMOVE, "n4"))
    commit(lone, "n2", "n3")
    for change in (Change(VOTER, "n4"), Change(LEARNER, "n4")):
        refused = lone.change(change, unchecked=True)
        assert refused == ("CHANGE_REFUSED", "n1", "n4 was removed, and ids cannot be reused: give it a new one")
    # Adding it together with other nodes, through a joint configuration, is refused too.
    assert lone.change(Change(VOTER, "n5"), Change(VOTER, "n4"), unchecked=True)[0] == "CHANGE_REFUSED"


# -- who may become a voter -----------------------------------------------------------------------------


def test_promotion_needs_a_responsive_caught_up_learner() -> None:
    lone = leading(Configuration(THREE, learners=("n4",)), options=Options(promotion_lag_max=3))
    assert lone.change(Change(VOTER, "n5")) == ("NOT_CAUGHT_UP", "n1", "n5 is not a learner: add it as one first")
    assert lone.change(Change(VOTER, "n4")) == ("NOT_CAUGHT_UP", "n1", "n4 is behind by 1, last seen never")
    lone.propose(*[b"x"] * 4)
    commit(lone, "n2", "n3")
    lone.acknowledge("n4", 1)
    refused = lone.change(Change(VOTER, "n4"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n4 is behind by 4, at most 3 is allowed")
    lone.acknowledge("n4", 2)
    heard_at = lone.now
    lone.now += SECOND - 1
    lone.acknowledge("n2", 5)
    lone.now = heard_at + SECOND
    refused = lone.change(Change(VOTER, "n4"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n4 is behind by 3, last seen 1.0 s ago")
    lone.acknowledge("n4", 2)
    assert isinstance(lone.change(Change(VOTER, "n4")), Accepted)


@pytest.mark.scenario("S28")
def test_learner_that_needs_a_snapshot_is_not_promoted() -> None:
    held = label(6, 3, size_bytes=10)
    lone = Lone(term=3, snapshot=held, previous=(6, 3), options=Options(retained_entries=0))
    lone.become_leader()
    lone.acknowledge("n2", 7)
    lone.change(Change(LEARNER, "n4"))
    commit(lone, "n2")
    lone.refuse("n4", lone.raft.progress["n4"].next_index - 1, (0, 0))
    assert lone.raft.progress["n4"].state is ProgressState.SNAPSHOT
    refused = lone.change(Change(VOTER, "n4"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n4 is behind by 8, and needs a snapshot")
    lone.receive("n4", InstallSnapshotResponse(4, 6, 10, True, lone.now))
    assert isinstance(lone.change(Change(VOTER, "n4")), Accepted)


def test_unchecked_change_adds_an_unreachable_voter() -> None:
    lone = leading()
    assert isinstance(lone.change(Change(VOTER, "n4"), unchecked=True), Accepted)
    assert lone.raft.configuration.voters == FOUR


def test_removal_is_refused_if_the_remaining_voters_lack_a_live_quorum() -> None:
    """Without a responsive majority in the new configuration, the leader would have to step down at once."""
    lone = leading()  # n2 and n3 have answered.
    lone.now += SECOND // 2
    lone.acknowledge("n2", 1)
    lone.now += SECOND // 2
    for change in (Change(REMOVE, "n2"), Change(LEARNER, "n2")):
        refused = lone.change(change)
        assert refused == ("NOT_CAUGHT_UP", "n1", "too few of the resulting voters have responded recently")
    assert isinstance(lone.change(Change(REMOVE, "n3")), Accepted)  # Removing the unresponsive voter is allowed.


def test_unchecked_change_to_unresponsive_voters_deposes_the_leader() -> None:
    lone = leading()
    lone.now += SECOND // 2
    lone.acknowledge("n2", 1)
    lone.now += SECOND // 2
    lone.take()
    assert isinstance(lone.change(Change(REMOVE, "n2"), unchecked=True), Accepted)
    assert lone.raft.lost_quorum()
    assert lone.take() == []
    lone.advance(1)
    assert lone.raft.role is Role.FOLLOWER


# -- joint configurations -------------------------------------------------------------------------------


def test_joint_configuration_is_left_once_both_majorities_commit_it() -> None:
    lone = leading(Configuration(("n1", "n2"), learners=("n3", "n4")))
    for peer in ("n3", "n4"):
        lone.acknowledge(peer, 1)
    assert lone.change(Change(REMOVE, "n2"), Change(VOTER, "n3"), Change(VOTER, "n4")) == Accepted(2, 2)
    assert (lone.raft.configuration.voters, lone.raft.configuration.outgoing) == (("n1", "n3", "n4"), ("n1", "n2"))
    commit(lone, "n3", "n4")
    assert lone.raft.commit_index == 1  # The new voters have a majority, but the old ones do not.
    lone.acknowledge("n2", 2)
    assert lone.raft.commit_index == 2
    assert lone.raft.configuration == Configuration(("n1", "n3", "n4"), retired=("n2",))
    commit(lone, "n3")
    assert lone.raft.commit_index == 3  # Now the new voters alone decide.


def test_single_voter_change_is_joint_only_on_request() -> None:
    lone = leading()
    lone.change(Change(VOTER, "n4"), unchecked=True)
    assert not lone.raft.configuration.is_joint
    for transition, leaves in ((Transition.IMPLICIT, True), (Transition.EXPLICIT, False)):
        lone = leading()
        lone.change(Change(VOTER, "n4"), transition=transition, unchecked=True)
        assert lone.raft.configuration.outgoing == THREE
        assert lone.raft.configuration.auto_leave is leaves


def test_explicit_joint_configuration_is_left_on_request() -> None:
    lone = leading()
    lone.change(Change(VOTER, "n4"), transition=Transition.EXPLICIT, unchecked=True)
    assert lone.change()[0] == "BUSY"  # Not committed yet.
    commit(lone, "n2", "n4")
    lone.advance(5 * HEARTBEAT)
    assert lone.raft.configuration.is_joint
    assert lone.change(Change(LEARNER, "n5"))[0] == "CHANGE_REFUSED"
    assert lone.change() == Accepted(3, 2)
    assert lone.raft.configuration == Configuration(FOUR)


def test_leaving_a_joint_configuration_waits_for_a_leadership_transfer() -> None:
    lone = leading(options=Options(transfer_timeout=5 * HEARTBEAT))
    lone.change(Change(VOTER, "n4"), transition=Transition.IMPLICIT, unchecked=True)
    lone.settle()
    assert lone.transfer("n2")[0] == "n2"
    commit(lone, "n2", "n4")
    assert (lone.raft.commit_index, lone.raft.configuration.is_joint) == (2, True)
    lone.advance(6 * HEARTBEAT)
    assert lone.raft.configuration == Configuration(FOUR)


# -- removing nodes --------------------------------------------------------------------------------


def test_removed_leader_leads_until_the_removal_commits_without_counting_itself() -> None:
    lone = leading(Configuration(FOUR))
    assert isinstance(lone.change(Change(REMOVE, "n1")), Accepted)
    assert lone.raft.role is Role.LEADER
    assert isinstance(lone.propose(b"x"), Accepted)
    lone.settle()
    lone.acknowledge("n2", 3)
    assert lone.raft.commit_index == 1  # Only one of n2, n3, n4 has it; n1's copy does not count.
    lone.take()
    lone.acknowledge("n3", 2)
    assert (lone.raft.commit_index, lone.raft.role) == (2, Role.FOLLOWER)
    # The leader announces the commit before it steps down.
    assert {message.leader_commit for message in sent(lone, "n4")} == {2}
    assert lone.propose(b"y")[:2] == ("NOT_LEADER", "")
    lone.take()
    lone.advance(20 * SECOND)
    assert lone.take() == []  # It no longer campaigns.


def test_removed_leader_transfers_to_the_most_up_to_date_voter() -> None:
    lone = leading(Configuration(FOUR, learners=("n5",)))
    for peer in ("n2", "n3", "n4", "n5"):
        lone.acknowledge(peer, 1)
    lone.change(Change(REMOVE, "n1"))
    lone.propose(b"x")
    lone.settle()
    lone.acknowledge("n5", 3)
    lone.acknowledge("n3", 3)
    lone.take()
    lone.acknowledge("n2", 2)
    assert lone.raft.role is Role.FOLLOWER
    last = [(send.to, send.message) for send in lone.visible if isinstance(send.message, TimeoutNow)]
    assert last == [("n3", TimeoutNow(2))]
    # TimeoutNow is sent last, so every node learns of the commit first.
    assert lone.visible[-1].message == TimeoutNow(2)


def test_removed_leader_keeps_the_target_of_a_running_transfer() -> None:
    lone = leading(Configuration(FOUR))
    for peer in ("n2", "n3", "n4"):
        lone.acknowledge(peer, 1)
    lone.change(Change(REMOVE, "n1"))
    lone.transfer("n2")
    lone.settle()
    lone.acknowledge("n4", 2)
    lone.acknowledge("n2", 2)
    assert lone.raft.role is Role.FOLLOWER
    assert {send.to for send in lone.visible if isinstance(send.message, TimeoutNow)} == {"n2"}


def test_removed_leader_is_replaced_before_the_election_timeout() -> None:
    world = Cluster(FOUR)
    world.elect("n1")
    world.change("n1", Change(REMOVE, "n1"))
    world.run_until(lambda: world.raft("n1").role is not Role.LEADER, within=SECOND, what="n1 steps down")
    world.run_until(lambda: world.leader() is not None, within=SECOND // 2, what="another leads")


def test_a_removed_leader_that_is_told_not_to_step_down_takes_no_proposals() -> None:
    lone = leading(options=Options(step_down_on_removal=False))
    lone.change(Change(REMOVE, "n1"))
    commit(lone, "n2", "n3")
    assert (lone.raft.commit_index, lone.raft.role) == (2, Role.LEADER)
    assert lone.propose(b"x") == ("NOT_LEADER", "", "this leader is no longer a voter")


def test_removed_member_is_dropped_after_learning_of_its_removal() -> None:
    lone = leading(Configuration(FOUR))
    lone.acknowledge("n4", 1)
    sent(lone, "n4")
    lone.change(Change(REMOVE, "n4"))
    (farewell,) = sent(lone, "n4")
    assert [entry.index for entry in farewell.entries] == [2]
    lone.acknowledge("n4", 2)
    assert "n4" in lone.raft.progress  # It does not know yet that this is committed.
    commit(lone, "n2", "n3")
    lone.advance(HEARTBEAT)
    assert sent(lone, "n4")[-1].leader_commit == 2
    lone.acknowledge("n4", 2)
    assert (sorted(lone.raft.progress), lone.raft.departing) == (["n2", "n3"], {})


def test_removed_member_is_kept_until_it_responds() -> None:
    lone = leading(Configuration(FOUR))
    lone.acknowledge("n4", 1)
    lone.change(Change(REMOVE, "n4"))
    commit(lone, "n2", "n3")
    lone.advance(HEARTBEAT)
    commit(lone, "n2", "n3")
    assert lone.raft.progress["n4"].commit_sent == 2
    assert "n4" in lone.raft.departing
    lone.acknowledge("n4", 2)
    assert "n4" not in lone.raft.progress


def test_unreachable_removed_member_is_eventually_dropped() -> None:
    lone = leading(Configuration(FOUR))
    lone.change(Change(REMOVE, "n4"))
    commit(lone, "n2", "n3")
    for _ in range(25):
        lone.advance(HEARTBEAT)
        commit(lone, "n2", "n3")
    assert "n4" not in lone.raft.progress
    sent(lone, "n4")
    lone.advance(5 * HEARTBEAT)
    assert sent(lone, "n4") == []


def test_a_member_is_not_forgotten_before_its_removal_is_committed() -> None:
    lone = leading(Configuration(FOUR))
    lone.change(Change(REMOVE, "n4"))
    lone.settle()
    lone.acknowledge("n4", 2)
    for _ in range(30):
        lone.advance(HEARTBEAT)
        lone.acknowledge("n2", 1)
    assert (lone.raft.role, lone.raft.commit_index) == (Role.LEADER, 1)
    assert "n4" in lone.raft.progress


def test_removed_node_stops_campaigning_when_a_voter_reports_its_removal() -> None:
    voter = Lone(term=2, log=[configured(1, 2, Configuration(("n1", "n2"), retired=("n3",)))], commit_index=1)
    voter.append(2, (1, 2))
    assert voter.receive("n3", PreVote(3, 1, 2, 5)) == [PreVoteResponse(2, False, 5, "removed")]
    removed = Lone(term=2)
    removed.campaign()
    removed.receive("n2", PreVoteResponse(2, False, removed.raft.pre_vote_round, "removed"))
    assert (removed.raft.role, removed.raft.removed) == (Role.FOLLOWER, True)
    removed.take()
    removed.advance(20 * SECOND)
    assert removed.take() == []
    removed.append(2, (0, 0))  # A leader treats it as a member after all.
    assert not removed.raft.removed


def test_uncommitted_removal_is_not_reported_to_the_node() -> None:
    voter = Lone(term=2, log=[configured(1, 2, Configuration(("n1", "n2"), retired=("n3",)))])
    assert voter.receive("n3", PreVote(3, 1, 2, 5)) == [PreVoteResponse(2, True, 5, "")]


def test_learner_or_non_member_does_not_campaign() -> None:
    for configuration in (
        Configuration(("n2", "n3"), learners=("n1",)),
        Configuration(("n2", "n3")),
        Configuration(()),
    ):
        lone = Lone(configuration=configuration, term=1)
        lone.campaign()
        lone.advance(20 * SECOND)
        assert (lone.raft.role, lone.take()) == (Role.FOLLOWER, [])


def test_node_with_uncommitted_removal_campaigns_without_counting_itself() -> None:
    """It may have the longest log, and nodes that have not seen its removal may need it to elect a leader."""
    joint = Configuration(("n2", "n3"), outgoing=("n1", "n2"), auto_leave=True, retired=("n1",))
    after = Configuration(("n2", "n3"), retired=("n1",))
    log = [configured(1, 1, joint), configured(2, 1, after)]
    lone = Lone(term=1, log=log, commit_index=1)
    lone.campaign()
    assert [send.to for send in lone.visible] == ["n2", "n3"]
    round_ = lone.raft.pre_vote_round
    lone.receive("n2", PreVoteResponse(1, True, round_, ""))
    assert lone.raft.role is Role.PRE_CANDIDATE
    lone.receive("n3", PreVoteResponse(1, True, round_, ""))
    lone.settle()
    lone.receive("n2", RequestVoteResponse(2, True, ""))
    assert lone.raft.role is Role.CANDIDATE
    lone.receive("n3", RequestVoteResponse(2, True, ""))
    assert lone.raft.role is Role.LEADER
    lone.settle()
    for peer in ("n2", "n3"):
        lone.acknowledge(peer, 3)
    assert (lone.raft.commit_index, lone.raft.role) == (3, Role.FOLLOWER)
    lone.take()
    lone.advance(20 * SECOND)  # Now it is committed.
    assert lone.take() == []


def test_node_that_votes_in_an_uncommitted_configuration_still_campaigns() -> None:
    """n1 was promoted and then removed, both uncommitted. Other nodes may still use the configuration in between."""
    middle = Configuration(("n1", "n2"))
    log = [configured(1, 1, middle), configured(2, 1, Configuration(("n2",), retired=("n1",)))]
    lone = Lone(configuration=Configuration(("n2",), learners=("n1",)), term=1, log=log)
    assert not lone.raft.is_voter
    lone.campaign()
    assert lone.raft.role is Role.PRE_CANDIDATE


# -- after a leader change -------------------------------------------------------------------------


@pytest.mark.parametrize("durable_first", [True, False])
def test_a_new_leader_leaves_a_joint_configuration_once_its_no_op_is_committed(durable_first: bool) -> None:
    joint = Configuration(("n1", "n4", "n5"), outgoing=THREE, auto_leave=True, retired=("n2", "n3"))
    lone = Lone(term=1, log=[configured(1, 1, joint)], commit_index=1)
    lone.become_candidate()
    lone.durable()
    for peer in ("n2", "n4"):
        assert lone.raft.role is Role.CANDIDATE
        lone.receive(peer, RequestVoteResponse(2, True, ""))
    assert lone.raft.role is Role.LEADER
    if durable_first:
        lone.settle()
    lone.acknowledge("n4", 2)
    assert lone.raft.configuration.is_joint  # Only the new voters have a majority so far.
    lone.acknowledge("n2", 2)
    lone.settle()
    assert lone.raft.commit_index == 2
    assert lone.raft.configuration == Configuration(("n1", "n4", "n5"), retired=("n2", "n3"))
    assert lone.raft.log.last_index == 3  # Exactly one entry leaves the joint configuration.
    lone.advance(3 * HEARTBEAT)
    assert lone.raft.log.last_index == 3


def test_new_leader_stays_joint_until_its_no_op_is_committed() -> None:
    joint = Configuration(("n1", "n4"), outgoing=("n1", "n2"), auto_leave=True)
    lone = Lone(term=1, log=[configured(1, 1, joint)], commit_index=1)
    lone.become_leader()
    lone.advance(3 * HEARTBEAT)
    assert (lone.raft.configuration.is_joint, lone.raft.log.last_index) == (True, 2)


def test_votes_are_counted_in_both_halves_of_a_joint_configuration() -> None:
    joint = Configuration(("n1", "n4", "n5"), outgoing=THREE, auto_leave=True)
    lone = Lone(configuration=joint, term=1)
    lone.become_candidate()
    lone.durable()
    for peer in ("n4", "n5"):
        lone.receive(peer, RequestVoteResponse(2, True, ""))
    assert lone.raft.role is Role.CANDIDATE
    lone.receive("n3", RequestVoteResponse(2, True, ""))
    assert lone.raft.role is Role.LEADER
    again = Lone(configuration=joint, term=1)
    again.become_candidate()
    again.durable()
    for peer in ("n2", "n3"):
        again.receive(peer, RequestVoteResponse(2, False, "log-behind"))
    assert again.raft.role is Role.FOLLOWER  # Losing either majority loses the election.


def test_vote_is_granted_to_a_non_member() -> None:
    """The candidate's configuration decides which votes count, not the voter's."""
    lone = Lone(term=1)
    lone.receive("n9", RequestVote(2, 0, 0, False))
    assert lone.durable() == [RequestVoteResponse(2, True, "")]


def test_peers_include_old_voters_new_voters_and_learners() -> None:
    joint = Configuration(("n1", "n4"), outgoing=THREE, learners=("n5",))
    lone = Lone(configuration=joint, term=1)
    assert lone.raft.voting_peers == ["n2", "n3", "n4"]
    assert ("n1", *lone.raft.peers) == FIVE


def test_an_earlier_commit_does_not_end_a_joint_configuration() -> None:
    world = Cluster(FOUR)
    world.elect("n1")
    earlier = world.propose("n1", b"x").first_index
    world.run_until(lambda: world.raft("n2").log.last_index == earlier, within=SECOND, what="n2 has the entry")
    world.change("n1", Change(REMOVE, "n4"), transition=Transition.IMPLICIT, unchecked=True)
    leader = world.raft("n1")
    world.run_until(lambda: leader.commit_index >= earlier, within=SECOND, what="the entry is committed")
    assert (leader.commit_index, leader.configuration.is_joint) == (earlier, True)
