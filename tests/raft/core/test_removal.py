"""How a removed node leaves the cluster, whether it leads or follows (thesis chapter 4)."""

from fencepost.base.units import SECOND
from fencepost.raft.core.configuration import (
    Change,
    Configuration,
)
from fencepost.raft.core.events import Accepted, Role
from fencepost.raft.core.messages import (
    PreVote,
    PreVoteResponse,
    RequestVoteResponse,
    TimeoutNow,
)
from fencepost.raft.core.options import Options

from .cluster import Cluster
from .membership_helpers import FOUR, HEARTBEAT, REMOVE, commit, configured, leading, sent
from .single_node import SingleNode


def test_removed_leader_leads_until_the_removal_commits_without_counting_itself() -> None:
    node = leading(Configuration(FOUR))
    assert isinstance(node.change(Change(REMOVE, "n1")), Accepted)
    assert node.raft.role is Role.LEADER
    assert isinstance(node.propose(b"x"), Accepted)
    node.settle()
    node.acknowledge("n2", 3)
    assert node.raft.commit_index == 1  # Of n2, n3 and n4, only one has the entry. n1's copy does not count.
    node.take()
    node.acknowledge("n3", 2)
    assert (node.raft.commit_index, node.raft.role) == (2, Role.FOLLOWER)
    # The leader announces the commit before it steps down.
    assert {message.leader_commit for message in sent(node, "n4")} == {2}
    assert node.propose(b"y")[:2] == ("NOT_LEADER", "")
    node.take()
    node.advance(20 * SECOND)
    assert node.take() == []  # The removed node no longer campaigns.


def test_removed_leader_transfers_to_the_most_up_to_date_voter() -> None:
    node = leading(Configuration(FOUR, learners=("n5",)))
    for peer in ("n2", "n3", "n4", "n5"):
        node.acknowledge(peer, 1)
    node.change(Change(REMOVE, "n1"))
    node.propose(b"x")
    node.settle()
    node.acknowledge("n5", 3)
    node.acknowledge("n3", 3)
    node.take()
    node.acknowledge("n2", 2)
    assert node.raft.role is Role.FOLLOWER
    last = [(send.to, send.message) for send in node.visible if isinstance(send.message, TimeoutNow)]
    assert last == [("n3", TimeoutNow(2))]
    # TimeoutNow is sent last, so every node learns of the commit first.
    assert node.visible[-1].message == TimeoutNow(2)


def test_removed_leader_keeps_the_target_of_a_running_transfer() -> None:
    node = leading(Configuration(FOUR))
    for peer in ("n2", "n3", "n4"):
        node.acknowledge(peer, 1)
    node.change(Change(REMOVE, "n1"))
    node.transfer("n2")
    node.settle()
    node.acknowledge("n4", 2)
    node.acknowledge("n2", 2)
    assert node.raft.role is Role.FOLLOWER
    assert {send.to for send in node.visible if isinstance(send.message, TimeoutNow)} == {"n2"}


def test_removed_leader_is_replaced_before_the_election_timeout() -> None:
    world = Cluster(FOUR)
    world.elect("n1")
    world.change("n1", Change(REMOVE, "n1"))
    world.run_until(lambda: world.raft("n1").role is not Role.LEADER, within=SECOND, what="n1 steps down")
    world.run_until(lambda: world.leader() is not None, within=SECOND // 2, what="another leads")


def test_removed_leader_refuses_proposals_even_if_configured_not_to_step_down() -> None:
    node = leading(options=Options(step_down_on_removal=False))
    node.change(Change(REMOVE, "n1"))
    commit(node, "n2", "n3")
    assert (node.raft.commit_index, node.raft.role) == (2, Role.LEADER)
    assert node.propose(b"x") == ("NOT_LEADER", "", "this leader is no longer a voter")


def test_leader_stops_tracking_a_removed_member_once_that_member_knows_of_its_removal() -> None:
    node = leading(Configuration(FOUR))
    node.acknowledge("n4", 1)
    sent(node, "n4")
    node.change(Change(REMOVE, "n4"))
    (farewell,) = sent(node, "n4")
    assert [entry.index for entry in farewell.entries] == [2]
    node.acknowledge("n4", 2)
    assert "n4" in node.raft.progress  # n4 does not know yet that its removal is committed.
    commit(node, "n2", "n3")
    node.advance(HEARTBEAT)
    assert sent(node, "n4")[-1].leader_commit == 2
    node.acknowledge("n4", 2)
    assert (sorted(node.raft.progress), node.raft.departing) == (["n2", "n3"], {})


def test_leader_tracks_a_removed_member_until_it_responds() -> None:
    node = leading(Configuration(FOUR))
    node.acknowledge("n4", 1)
    node.change(Change(REMOVE, "n4"))
    commit(node, "n2", "n3")
    node.advance(HEARTBEAT)
    commit(node, "n2", "n3")
    assert node.raft.progress["n4"].commit_sent == 2
    assert "n4" in node.raft.departing
    node.acknowledge("n4", 2)
    assert "n4" not in node.raft.progress


def test_leader_eventually_stops_tracking_an_unreachable_removed_member() -> None:
    node = leading(Configuration(FOUR))
    node.change(Change(REMOVE, "n4"))
    commit(node, "n2", "n3")
    for _ in range(25):
        node.advance(HEARTBEAT)
        commit(node, "n2", "n3")
    assert "n4" not in node.raft.progress
    sent(node, "n4")
    node.advance(5 * HEARTBEAT)
    assert sent(node, "n4") == []


def test_a_member_is_not_forgotten_before_its_removal_is_committed() -> None:
    node = leading(Configuration(FOUR))
    node.change(Change(REMOVE, "n4"))
    node.settle()
    node.acknowledge("n4", 2)
    for _ in range(30):
        node.advance(HEARTBEAT)
        node.acknowledge("n2", 1)
    assert (node.raft.role, node.raft.commit_index) == (Role.LEADER, 1)
    assert "n4" in node.raft.progress


def test_removed_node_stops_campaigning_when_a_voter_reports_its_removal() -> None:
    voter = SingleNode(term=2, log=[configured(1, 2, Configuration(("n1", "n2"), retired=("n3",)))], commit_index=1)
    voter.append(2, (1, 2))
    assert voter.receive("n3", PreVote(3, 1, 2, 5)) == [PreVoteResponse(2, False, 5, "removed")]
    removed = SingleNode(term=2)
    removed.campaign()
    removed.receive("n2", PreVoteResponse(2, False, removed.raft.pre_vote_round, "removed"))
    assert (removed.raft.role, removed.raft.removed) == (Role.FOLLOWER, True)
    removed.take()
    removed.advance(20 * SECOND)
    assert removed.take() == []
    removed.append(2, (0, 0))  # An append from a leader shows that the node is still a member.
    assert not removed.raft.removed


def test_uncommitted_removal_is_not_reported_to_the_node() -> None:
    voter = SingleNode(term=2, log=[configured(1, 2, Configuration(("n1", "n2"), retired=("n3",)))])
    assert voter.receive("n3", PreVote(3, 1, 2, 5)) == [PreVoteResponse(2, True, 5, "")]


def test_learner_or_non_member_does_not_campaign() -> None:
    for configuration in (
        Configuration(("n2", "n3"), learners=("n1",)),
        Configuration(("n2", "n3")),
        Configuration(()),
    ):
        node = SingleNode(configuration=configuration, term=1)
        node.campaign()
        node.advance(20 * SECOND)
        assert (node.raft.role, node.take()) == (Role.FOLLOWER, [])


def test_node_with_uncommitted_removal_campaigns_without_counting_itself() -> None:
    """The removed node may have the longest log. Nodes that have not seen the removal may need it to elect a leader."""
    joint = Configuration(("n2", "n3"), outgoing=("n1", "n2"), auto_leave=True, retired=("n1",))
    after = Configuration(("n2", "n3"), retired=("n1",))
    log = [configured(1, 1, joint), configured(2, 1, after)]
    node = SingleNode(term=1, log=log, commit_index=1)
    node.campaign()
    assert [send.to for send in node.visible] == ["n2", "n3"]
    round_ = node.raft.pre_vote_round
    node.receive("n2", PreVoteResponse(1, True, round_, ""))
    assert node.raft.role is Role.PRE_CANDIDATE
    node.receive("n3", PreVoteResponse(1, True, round_, ""))
    node.settle()
    node.receive("n2", RequestVoteResponse(2, True, ""))
    assert node.raft.role is Role.CANDIDATE
    node.receive("n3", RequestVoteResponse(2, True, ""))
    assert node.raft.role is Role.LEADER
    node.settle()
    for peer in ("n2", "n3"):
        node.acknowledge(peer, 3)
    assert (node.raft.commit_index, node.raft.role) == (3, Role.FOLLOWER)
    node.take()
    node.advance(20 * SECOND)  # The removal is committed now, so the node stops campaigning.
    assert node.take() == []


def test_node_that_votes_in_an_uncommitted_configuration_still_campaigns() -> None:
    """n1's promotion and its later removal are both uncommitted. Other nodes may still count n1 as a voter."""
    middle = Configuration(("n1", "n2"))
    log = [configured(1, 1, middle), configured(2, 1, Configuration(("n2",), retired=("n1",)))]
    node = SingleNode(configuration=Configuration(("n2",), learners=("n1",)), term=1, log=log)
    assert not node.raft.is_voter
    node.campaign()
    assert node.raft.role is Role.PRE_CANDIDATE
