"""Membership changes: when they are accepted, and when they take effect (thesis chapter 4)."""

import pytest

from fencepost.base.errors import UnknownEntry
from fencepost.base.units import SECOND
from fencepost.raft.core.configuration import (
    Change,
    Configuration,
    decode_configuration,
)
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.events import Accepted, Role, Transition
from fencepost.raft.core.messages import (
    InstallSnapshotResponse,
    RequestVote,
    RequestVoteResponse,
    SnapshotWanted,
)
from fencepost.raft.core.options import Options
from fencepost.raft.core.progress import ProgressState

from .cluster import Cluster
from .membership_helpers import FOUR, HEARTBEAT, LEARNER, REMOVE, VOTER, commit, configured, leading, sent
from .single_node import FIVE, THREE, SingleNode, entries, label

# -- a change takes effect when it is appended -----------------------------------------------------


def test_change_takes_effect_at_once_and_new_member_gets_the_log() -> None:
    node = leading()
    assert node.change(Change(LEARNER, "n4", "host4:7000")) == Accepted(2, 2)
    after = Configuration(THREE, learners=("n4",), addresses=(("n4", "host4:7000"),))
    assert node.raft.configuration == after
    assert node.configurations == [after]
    assert node.raft.committed_configuration() == Configuration(THREE)
    (entry,) = node.writes[-1].entries
    assert (entry.kind, decode_configuration(entry.data)) == (EntryKind.CONFIGURATION, after)
    (probe,) = sent(node, "n4")
    assert (probe.prev_log_index, probe.entries) == (1, [entry])
    node.refuse("n4", 1, (0, 0))
    assert [item.index for item in sent(node, "n4")[0].entries] == [1, 2]


def test_follower_reverts_an_overwritten_configuration() -> None:
    node = SingleNode(term=1)
    four = Configuration(FOUR)
    node.append(1, (0, 0), [configured(1, 1, four)])
    assert node.raft.configuration == four
    node.append(2, (0, 0), entries(2), source="n3")
    assert node.raft.configuration == Configuration(THREE)
    assert node.configurations == [four, Configuration(THREE)]


def test_a_configuration_of_another_version_stops_the_node() -> None:
    node = SingleNode(term=1)
    strange = Entry(1, 1, EntryKind.CONFIGURATION, 0, b"voters n1 n2 n3\nwitnesses n4")
    with pytest.raises(UnknownEntry, match="witnesses"):
        node.append(1, (0, 0), [strange])
    with pytest.raises(UnknownEntry):
        SingleNode(term=1, log=[strange])


def test_quorum_uses_the_current_configuration() -> None:
    node = leading(Configuration(THREE, learners=("n4", "n5")))
    node.propose(b"x")
    commit(node, "n4", "n5")
    assert node.raft.commit_index == 1  # Learners are counted in no quorum.
    commit(node, "n2")
    assert node.raft.commit_index == 2
    node.change(Change(VOTER, "n4"))
    commit(node, "n2")
    assert node.raft.commit_index == 2  # Three of the four voters are needed now.
    commit(node, "n4")
    assert node.raft.commit_index == 3


# -- when a change is accepted ---------------------------------------------------------------------


def test_only_a_leader_accepts_membership_changes() -> None:
    node = SingleNode(term=1)
    assert node.change(Change(LEARNER, "n4"))[:2] == ("NOT_LEADER", "")
    node.append(1, (0, 0), source="n3")
    assert node.change(Change(LEARNER, "n4"))[:2] == ("NOT_LEADER", "n3")
    assert node.raft.log.last_index == 0


def test_second_change_is_refused_while_one_is_pending() -> None:
    node = leading()
    assert isinstance(node.change(Change(LEARNER, "n4")), Accepted)
    assert node.change(Change(LEARNER, "n5")) == (
        "BUSY",
        "n1",
        "the change at index 2 is not committed yet",
    )
    commit(node, "n2")
    assert node.change(Change(LEARNER, "n5")) == Accepted(3, 2)


def test_membership_change_is_refused_during_a_leadership_transfer() -> None:
    node = leading()
    node.transfer("n2")
    assert node.change(Change(LEARNER, "n4"))[0] == "BUSY"


def test_invalid_changes_are_refused_and_append_nothing() -> None:
    node = leading(Configuration(("n1", "n2"), retired=("n9",)))
    for changes in (
        [],
        [Change(VOTER, "n9")],
        [Change(LEARNER, "n9")],
        [Change(REMOVE, "n1"), Change(REMOVE, "n2")],
        [Change(LEARNER, "n 3")],
    ):
        assert node.change(*changes, unchecked=True)[0] == "CHANGE_REFUSED"
    assert (node.raft.log.last_index, node.raft.configuration_index) == (1, 0)


def test_an_id_that_was_removed_never_comes_back() -> None:
    node = leading(Configuration(FOUR))
    node.change(Change(REMOVE, "n4"))
    commit(node, "n2", "n3")
    for change in (Change(VOTER, "n4"), Change(LEARNER, "n4")):
        refused = node.change(change, unchecked=True)
        assert refused == ("CHANGE_REFUSED", "n1", "n4 was removed, and ids cannot be reused: give it a new one")
    # Adding the removed id together with other nodes, through a joint configuration, is refused too.
    assert node.change(Change(VOTER, "n5"), Change(VOTER, "n4"), unchecked=True)[0] == "CHANGE_REFUSED"


# -- who may become a voter -----------------------------------------------------------------------------


def test_promotion_needs_a_responsive_caught_up_learner() -> None:
    node = leading(Configuration(THREE, learners=("n4",)), options=Options(promotion_lag_max=3))
    assert node.change(Change(VOTER, "n5")) == ("NOT_CAUGHT_UP", "n1", "n5 is not a learner: add it as one first")
    refused = node.change(Change(VOTER, "n4"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n4 has not answered since this leader was elected")
    node.propose(*[b"x"] * 4)
    commit(node, "n2", "n3")
    node.acknowledge("n4", 1)
    refused = node.change(Change(VOTER, "n4"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n4 is behind by 4, at most 3 is allowed")
    node.acknowledge("n4", 2)
    heard_at = node.now
    node.now += SECOND - 1
    node.acknowledge("n2", 5)
    node.now = heard_at + SECOND
    refused = node.change(Change(VOTER, "n4"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n4 is behind by 3, last seen 1.0 s ago")
    node.acknowledge("n4", 2)
    assert isinstance(node.change(Change(VOTER, "n4")), Accepted)


@pytest.mark.scenario("S28")
def test_learner_that_needs_a_snapshot_is_not_promoted() -> None:
    held = label(6, 3, size_bytes=10)
    node = SingleNode(term=3, snapshot=held, previous=(6, 3), options=Options(retained_entries=0))
    node.become_leader()
    node.acknowledge("n2", 7)
    node.change(Change(LEARNER, "n4"))
    commit(node, "n2")
    node.refuse("n4", node.raft.progress["n4"].next_index - 1, (0, 0))
    assert node.raft.progress["n4"].state is ProgressState.SNAPSHOT
    refused = node.change(Change(VOTER, "n4"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n4 is behind by 8, and needs a snapshot")
    node.receive("n4", InstallSnapshotResponse(4, 6, 10, True, node.now))
    assert isinstance(node.change(Change(VOTER, "n4")), Accepted)


def test_learner_that_has_the_log_but_has_lost_its_state_is_not_promoted() -> None:
    node = SingleNode(term=3, snapshot=label(6, 3, size_bytes=10), previous=(6, 3))
    node.become_leader()
    node.acknowledge("n2", 7)
    node.change(Change(LEARNER, "n4"))
    commit(node, "n2", "n4")
    node.receive("n4", SnapshotWanted(4, 6))
    refused = node.change(Change(VOTER, "n4"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n4 is behind by 0, and needs a snapshot")
    node.receive("n4", InstallSnapshotResponse(4, 6, 10, True, node.now))
    assert isinstance(node.change(Change(VOTER, "n4")), Accepted)


def test_change_with_safety_checks_disabled_can_add_an_unreachable_voter() -> None:
    node = leading()
    assert isinstance(node.change(Change(VOTER, "n4"), unchecked=True), Accepted)
    assert node.raft.configuration.voters == FOUR


def test_removal_is_refused_if_the_remaining_voters_lack_a_live_quorum() -> None:
    """Without a responsive majority in the new configuration, the leader would have to step down at once."""
    node = leading()  # n2 and n3 have answered.
    node.now += SECOND // 2
    node.acknowledge("n2", 1)
    node.now += SECOND // 2
    for change in (Change(REMOVE, "n2"), Change(LEARNER, "n2")):
        refused = node.change(change)
        assert refused == ("NOT_CAUGHT_UP", "n1", "too few of the resulting voters have responded recently")
    assert isinstance(node.change(Change(REMOVE, "n3")), Accepted)  # Removing the unresponsive voter is allowed.


def test_leader_steps_down_after_a_forced_change_to_unresponsive_voters() -> None:
    node = leading()
    node.now += SECOND // 2
    node.acknowledge("n2", 1)
    node.now += SECOND // 2
    node.take()
    assert isinstance(node.change(Change(REMOVE, "n2"), unchecked=True), Accepted)
    assert node.raft.lost_quorum()
    assert node.take() == []
    node.advance(1)
    assert node.raft.role is Role.FOLLOWER


# -- joint configurations -------------------------------------------------------------------------------


def test_joint_configuration_is_left_once_both_majorities_commit_it() -> None:
    node = leading(Configuration(("n1", "n2"), learners=("n3", "n4")))
    for peer in ("n3", "n4"):
        node.acknowledge(peer, 1)
    assert node.change(Change(REMOVE, "n2"), Change(VOTER, "n3"), Change(VOTER, "n4")) == Accepted(2, 2)
    assert (node.raft.configuration.voters, node.raft.configuration.outgoing) == (("n1", "n3", "n4"), ("n1", "n2"))
    commit(node, "n3", "n4")
    assert node.raft.commit_index == 1  # The new voters have a majority, but the old ones do not.
    node.acknowledge("n2", 2)
    assert node.raft.commit_index == 2
    assert node.raft.configuration == Configuration(("n1", "n3", "n4"), retired=("n2",))
    commit(node, "n3")
    assert node.raft.commit_index == 3  # Now the new voters alone decide.


def test_changing_one_voter_uses_a_joint_configuration_only_on_request() -> None:
    node = leading()
    node.change(Change(VOTER, "n4"), unchecked=True)
    assert not node.raft.configuration.is_joint
    for transition, leaves in ((Transition.IMPLICIT, True), (Transition.EXPLICIT, False)):
        node = leading()
        node.change(Change(VOTER, "n4"), transition=transition, unchecked=True)
        assert node.raft.configuration.outgoing == THREE
        assert node.raft.configuration.auto_leave is leaves


def test_explicit_joint_configuration_is_left_on_request() -> None:
    node = leading()
    node.change(Change(VOTER, "n4"), transition=Transition.EXPLICIT, unchecked=True)
    assert node.change()[0] == "BUSY"  # The joint configuration is not committed yet.
    commit(node, "n2", "n4")
    node.advance(5 * HEARTBEAT)
    assert node.raft.configuration.is_joint
    assert node.change(Change(LEARNER, "n5"))[0] == "CHANGE_REFUSED"
    assert node.change() == Accepted(3, 2)
    assert node.raft.configuration == Configuration(FOUR)


def test_leader_does_not_leave_a_joint_configuration_during_a_leadership_transfer() -> None:
    node = leading(options=Options(transfer_timeout=5 * HEARTBEAT))
    node.change(Change(VOTER, "n4"), transition=Transition.IMPLICIT, unchecked=True)
    node.settle()
    assert node.transfer("n2")[0] == "n2"
    commit(node, "n2", "n4")
    assert (node.raft.commit_index, node.raft.configuration.is_joint) == (2, True)
    node.advance(6 * HEARTBEAT)
    assert node.raft.configuration == Configuration(FOUR)


# -- after a leader change -------------------------------------------------------------------------


@pytest.mark.parametrize("durable_first", [True, False])
def test_a_new_leader_leaves_a_joint_configuration_once_its_no_op_is_committed(durable_first: bool) -> None:
    joint = Configuration(("n1", "n4", "n5"), outgoing=THREE, auto_leave=True, retired=("n2", "n3"))
    node = SingleNode(term=1, log=[configured(1, 1, joint)], commit_index=1)
    node.become_candidate()
    node.durable()
    for peer in ("n2", "n4"):
        assert node.raft.role is Role.CANDIDATE
        node.receive(peer, RequestVoteResponse(2, True, ""))
    assert node.raft.role is Role.LEADER
    if durable_first:
        node.settle()
    node.acknowledge("n4", 2)
    assert node.raft.configuration.is_joint  # Only the new voters have a majority so far.
    node.acknowledge("n2", 2)
    node.settle()
    assert node.raft.commit_index == 2
    assert node.raft.configuration == Configuration(("n1", "n4", "n5"), retired=("n2", "n3"))
    assert node.raft.log.last_index == 3  # Exactly one entry leaves the joint configuration.
    node.advance(3 * HEARTBEAT)
    assert node.raft.log.last_index == 3


def test_new_leader_stays_joint_until_its_no_op_is_committed() -> None:
    joint = Configuration(("n1", "n4"), outgoing=("n1", "n2"), auto_leave=True)
    node = SingleNode(term=1, log=[configured(1, 1, joint)], commit_index=1)
    node.become_leader()
    node.advance(3 * HEARTBEAT)
    assert (node.raft.configuration.is_joint, node.raft.log.last_index) == (True, 2)


def test_votes_are_counted_in_both_halves_of_a_joint_configuration() -> None:
    joint = Configuration(("n1", "n4", "n5"), outgoing=THREE, auto_leave=True)
    node = SingleNode(configuration=joint, term=1)
    node.become_candidate()
    node.durable()
    for peer in ("n4", "n5"):
        node.receive(peer, RequestVoteResponse(2, True, ""))
    assert node.raft.role is Role.CANDIDATE
    node.receive("n3", RequestVoteResponse(2, True, ""))
    assert node.raft.role is Role.LEADER
    again = SingleNode(configuration=joint, term=1)
    again.become_candidate()
    again.durable()
    for peer in ("n2", "n3"):
        again.receive(peer, RequestVoteResponse(2, False, "log-behind"))
    assert again.raft.role is Role.FOLLOWER  # Losing either majority loses the election.


def test_vote_is_granted_to_a_non_member() -> None:
    """The candidate's configuration decides which votes count, not the voter's."""
    node = SingleNode(term=1)
    node.receive("n9", RequestVote(2, 0, 0, False))
    assert node.durable() == [RequestVoteResponse(2, True, "")]


def test_peers_include_old_voters_new_voters_and_learners() -> None:
    joint = Configuration(("n1", "n4"), outgoing=THREE, learners=("n5",))
    node = SingleNode(configuration=joint, term=1)
    assert node.raft.voting_peers == ["n2", "n3", "n4"]
    assert ("n1", *node.raft.peers) == FIVE


def test_committing_an_earlier_entry_does_not_end_a_joint_configuration() -> None:
    world = Cluster(FOUR)
    world.elect("n1")
    earlier = world.propose("n1", b"x").first_index
    world.run_until(lambda: world.raft("n2").log.last_index == earlier, within=SECOND, what="n2 has the entry")
    world.change("n1", Change(REMOVE, "n4"), transition=Transition.IMPLICIT, unchecked=True)
    leader = world.raft("n1")
    world.run_until(lambda: leader.commit_index >= earlier, within=SECOND, what="the entry is committed")
    assert (leader.commit_index, leader.configuration.is_joint) == (earlier, True)
