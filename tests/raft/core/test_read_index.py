"""Linearizable reads: confirmed by a quorum, forwarded by a follower, or served from a lease (thesis section 6.4)."""

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.configuration import Change, ChangeKind, Configuration
from fencepost.raft.core.events import Accepted, ReadReady, ReadRefused, Role
from fencepost.raft.core.messages import (
    AppendEntries,
    Message,
    PreVote,
    ReadIndex,
    ReadIndexResponse,
    RequestVote,
    RequestVoteResponse,
)
from fencepost.raft.core.options import Options

from .cluster import Cluster
from .single_node import FIVE, THREE, SingleNode, entries

LEASES = Options(lease_reads=True, clock_drift_ppm=100_000)
"""With 10 % clock drift, the lease lasts 0.9 seconds."""
TIMEOUT = 150 * MILLISECOND
QUICK = Options(
    election_timeout=TIMEOUT, heartbeat_interval=40 * MILLISECOND, stall_bound=TIMEOUT, transfer_timeout=TIMEOUT
)


def leader(*, voters: tuple[str, ...] = THREE, options: Options | None = None) -> SingleNode:
    """Return n1 as leader of term 2. Its no-op at index 1 is committed."""
    node = SingleNode(voters=voters, term=1, options=options)
    node.become_leader()
    for peer in node.raft.peers:
        node.acknowledge(peer, 1)
    node.now += MILLISECOND
    node.take()
    return node


def asked(node: SingleNode, to: str) -> list[int]:
    """Return the timestamps of the appends sent to ``to`` since the last call."""
    found = [send.message.sent_at for send in node.visible if send.to == to and isinstance(send.message, AppendEntries)]
    node.visible = [send for send in node.visible if send.to != to]
    return found


def refused(*request_ids: int, leader: str = "") -> list[ReadRefused]:
    return [ReadRefused(request_id, "NOT_LEADER", leader) for request_id in request_ids]


# -- through a quorum -----------------------------------------------------------------------------------


def test_read_waits_for_a_heartbeat_round_started_after_it() -> None:
    node = leader()
    before = node.now
    assert node.read(7) == []
    (at,) = asked(node, "n2")
    assert at > before
    node.acknowledge("n2", 1, sent_at=before)  # This responds to a message sent before the read.
    assert node.reads == []
    node.acknowledge("n2", 1, sent_at=at)
    assert node.reads == [ReadReady(7, 1)]


def test_read_index_is_the_commit_index_at_the_start_of_the_read() -> None:
    node = leader()
    node.read(7)
    (at,) = asked(node, "n2")
    node.propose(b"x")
    node.settle()
    node.acknowledge("n3", 2, sent_at=at - 1)
    assert (node.raft.commit_index, node.reads) == (2, [])
    node.acknowledge("n2", 1, sent_at=at)
    assert node.reads == [ReadReady(7, 1)]


def test_reads_are_batched_into_heartbeat_rounds() -> None:
    node = leader()
    node.read(1, 2)
    (first,) = asked(node, "n2")
    node.read(3)
    node.read(4)
    assert asked(node, "n2") == []
    node.acknowledge("n2", 1, sent_at=first)
    assert node.reads == [ReadReady(1, 1), ReadReady(2, 1)]
    (second,) = asked(node, "n2")
    node.acknowledge("n2", 1, sent_at=second)
    assert node.reads[2:] == [ReadReady(3, 1), ReadReady(4, 1)]
    assert asked(node, "n2") == []


def test_next_heartbeat_replaces_a_lost_read_round() -> None:
    node = leader()
    node.read(1)
    asked(node, "n2")
    node.advance(300 * MILLISECOND)
    node.acknowledge("n2", 1, sent_at=asked(node, "n2")[-1])
    assert node.reads == [ReadReady(1, 1)]


def test_read_needs_both_majorities_and_ignores_learners() -> None:
    joint = Configuration(("n1", "n4", "n5"), outgoing=THREE, learners=("n6",))
    node = SingleNode(configuration=joint, term=1)
    node.become_leader()
    for peer in ("n2", "n4"):
        node.acknowledge(peer, 1)
    node.take()
    node.now += 1
    node.read(1)
    assert sorted({send.to for send in node.visible}) == ["n2", "n3", "n4", "n5"]
    node.now = node.raft.now
    for peer in ("n6", "n4", "n5"):
        node.acknowledge(peer, 1)
    assert node.reads == []
    node.acknowledge("n3", 1)
    assert node.reads == [ReadReady(1, 1)]


def test_single_voter_answers_a_read_at_once() -> None:
    node = leader(voters=("n1",))
    assert node.raft.commit_index == 1
    assert node.read(1, 2) == [ReadReady(1, 1), ReadReady(2, 1)]


def test_reads_are_refused_without_a_leader_or_after_a_step_down() -> None:
    node = SingleNode(term=1)
    assert node.read(1, 2) == refused(1, 2)
    node = leader()
    node.read(3)
    node.step_down()
    assert node.reads == refused(3)
    node.now += 1
    node.storage_failed()
    assert node.read(4) == refused(4)


# -- new, isolated and deposed leaders -------------------------------------------------------------


@pytest.mark.scenario("S29")
@pytest.mark.requirement(33)
def test_read_waits_for_the_no_op_of_the_new_leaders_term() -> None:
    """The cluster has committed index 9, but the new leader's commit index is 7."""
    node = SingleNode(term=2, log=entries(*[1] * 9), commit_index=7)
    node.become_leader()
    node.read(1)
    at = node.visible[-1].message
    assert isinstance(at, AppendEntries)
    node.acknowledge("n2", 0, sent_at=at.sent_at)  # A quorum confirms the leader, but lacks the no-op.
    assert node.reads == []
    node.acknowledge("n3", 10, sent_at=1)
    assert node.raft.commit_index == 10
    assert node.reads == [ReadReady(1, 10)]


@pytest.mark.scenario("S29")
def test_no_lease_before_the_no_op_is_committed() -> None:
    node = SingleNode(term=2, log=entries(*[1] * 9), commit_index=7, options=LEASES)
    node.become_leader()
    node.acknowledge("n2", 0)
    assert node.read(1, lease=True) == []
    node.now = node.raft.now
    node.acknowledge("n2", 10)
    assert node.reads == [ReadReady(1, 10)]
    assert node.read(2, lease=True) == [ReadReady(2, 10)]


@pytest.mark.scenario("S30")
def test_cut_off_leader_answers_no_read() -> None:
    world = Cluster(FIVE, seed=1, options=QUICK)
    world.elect("n1")
    world.run_for(TIMEOUT)
    world.partition(("n1", "n2"), ("n3", "n4", "n5"))
    world.read("n1")
    world.read("n2")
    world.run_until(lambda: world.leader() in ("n3", "n4", "n5"), within=10 * TIMEOUT, what="the majority elects")
    leader = world.leader()
    assert leader is not None
    outcome = world.propose(leader, b"x=2")
    assert isinstance(outcome, Accepted)
    world.run_until(lambda: world.raft(leader).commit_index >= outcome.first_index, within=TIMEOUT, what="x is 2")
    world.read("n1")
    world.run_for(10 * TIMEOUT)
    assert (world.reads_ready, world.reads_refused) == (0, 3)
    world.read(leader)
    world.run_for(TIMEOUT)
    assert world.reads_ready == 1


@pytest.mark.scenario("S44")
@pytest.mark.parametrize("how", ["higher term", "step down", "no quorum", "own disk stalls", "storage fails"])
def test_losing_leadership_ends_all_pending_requests(how: str) -> None:
    """Five proposals, two reads, a forwarded read, a transfer and a membership change are pending."""
    node = leader(voters=FIVE)
    node.change(Change(ChangeKind.ADD_LEARNER, "n6"))
    node.propose(*[b"x"] * 5)
    node.read(1)
    node.read(2)
    node.receive("n3", ReadIndex(2, 99))
    node.transfer("n2")
    node.take()
    match how:
        case "higher term":
            node.receive("n4", RequestVoteResponse(3, False, ""))
            node.settle()
        case "step down":
            node.step_down()
        case "no quorum" | "own disk stalls":
            if how == "no quorum":
                node.settle()
            node.advance(2 * SECOND)
        case "storage fails":
            node.storage_failed()
    assert node.raft.role is not Role.LEADER
    assert node.reads == refused(1, 2)
    assert (list(node.raft.pending_reads), node.raft.transfer, node.raft.departing) == ([], None, {})
    answers = [send.message for send in node.visible if send.to == "n3" and isinstance(send.message, ReadIndexResponse)]
    if how != "storage fails":
        assert answers == [ReadIndexResponse(node.raft.current_term, 99, 0)]
    # The proposals and the change stay in the log, where a later leader commits or overwrites them.
    assert node.raft.log.last_index == 7


@pytest.mark.slow
@pytest.mark.scenario("S44")
def test_repeated_step_downs_leak_no_reads() -> None:
    node = SingleNode(term=1)
    for number in range(1000):
        node.become_leader()
        node.read(number)
        node.step_down()
    assert len(node.reads) == 1000
    assert (len(node.raft.pending_reads), len(node.raft.forwarded_reads)) == (0, 0)


# -- through followers ----------------------------------------------------------------------------------


def follower() -> SingleNode:
    node = SingleNode(term=1)
    node.append(1, (0, 0), source="n2")
    node.take()
    return node


def question(node: SingleNode) -> ReadIndex:
    (send,) = node.visible
    assert (send.to, isinstance(send.message, ReadIndex)) == ("n2", True)
    node.visible.clear()
    assert isinstance(send.message, ReadIndex)
    return send.message


def test_follower_gets_its_read_index_from_the_leader() -> None:
    node = follower()
    assert node.read(7, 8, lease=True) == []
    batch = question(node).batch
    node.receive("n2", ReadIndexResponse(1, batch, 5))
    assert node.reads == [ReadReady(7, 5), ReadReady(8, 5)]
    node.receive("n2", ReadIndexResponse(1, batch, 9))  # A duplicate response.
    assert len(node.reads) == 2


def test_follower_refuses_a_read_that_the_leader_refused() -> None:
    node = follower()
    node.read(7)
    node.receive("n2", ReadIndexResponse(1, question(node).batch, 0))
    assert node.reads == refused(7)


def test_read_refusal_with_a_later_term_raises_the_term() -> None:
    node = follower()
    node.read(7)
    node.receive("n2", ReadIndexResponse(5, question(node).batch, 0))
    assert (node.reads, node.raft.current_term, node.raft.leader) == (refused(7), 5, "")


def test_reelected_leader_may_answer_a_read_from_its_earlier_term() -> None:
    """The answer is safe, because the leader confirmed its quorum after it received the read request."""
    node = follower()
    node.read(7)
    node.receive("n2", ReadIndexResponse(5, question(node).batch, 9))
    assert node.reads == [ReadReady(7, 9)]


def test_read_batch_ids_are_unique_across_restarts() -> None:
    node = follower()
    node.read(1)
    first = question(node).batch
    node.read(2)
    second = question(node).batch
    assert first != second
    node.receive("n2", ReadIndexResponse(1, second, 5))
    assert node.reads == [ReadReady(2, 5)]
    again = SingleNode(term=1)
    again.raft.between = lambda low, high: 12345 if low == 1 else low
    again.append(1, (0, 0), source="n2")
    again.take()
    again.read(1)
    assert question(again).batch == 12346  # Batch ids start at a random number after a restart.


@pytest.mark.parametrize(
    "how", ["another leader", "asked to campaign", "own timeout", "later term", "another read", "storage fails"]
)
def test_follower_refuses_pending_reads_when_it_loses_its_leader(how: str) -> None:
    node = follower()
    node.read(7)
    leader = ""
    match how:
        case "another leader":
            node.append(2, (0, 0), source="n3")
            leader = "n3"
        case "asked to campaign":
            node.campaign()
        case "own timeout":
            node.advance(3 * SECOND)
            leader = "n2"
        case "later term":
            node.receive("n3", RequestVoteResponse(3, False, ""))
        case "storage fails":
            node.storage_failed()
        case "another read":
            node.now += SECOND
            node.append(1, (0, 0), source="n2")
            node.read(8)
            leader = "n2"
    assert node.reads == refused(7, leader=leader)


def test_leader_answers_a_forwarded_read_once_a_quorum_has_confirmed() -> None:
    node = leader()
    node.receive("n3", ReadIndex(2, 99))
    (at,) = asked(node, "n2")
    assert [message for message in node.take("n3") if isinstance(message, ReadIndexResponse)] == []
    node.acknowledge("n2", 1, sent_at=at)
    assert node.take("n3") == [ReadIndexResponse(2, 99, 1)]
    assert node.reads == []


def test_read_index_is_refused_by_followers_and_for_non_members() -> None:
    node = follower()
    assert node.receive("n3", ReadIndex(1, 99)) == [ReadIndexResponse(1, 99, 0)]
    node = leader()
    assert node.receive("n9", ReadIndex(2, 99)) == [ReadIndexResponse(2, 99, 0)]
    assert node.receive("n3", ReadIndex(5, 99)) == []
    assert node.durable() == [ReadIndexResponse(5, 99, 0)]
    assert node.raft.role is Role.FOLLOWER


# -- from the lease -------------------------------------------------------------------------------------


def test_lease_read_is_answered_without_a_round_trip_until_the_lease_expires() -> None:
    node = leader(options=LEASES)
    sent_at = node.now - MILLISECOND
    assert node.read(1, lease=True) == [ReadReady(1, 1)]
    assert node.take() == []
    node.now = sent_at + SECOND * 9 // 10 - 1
    assert node.read(2, lease=True) == [ReadReady(2, 1)]
    node.now += 1
    assert node.read(3, lease=True) == []
    assert asked(node, "n2") != []


def test_lease_is_used_only_if_requested_and_enabled() -> None:
    node = leader(options=LEASES)
    assert node.read(1) == []
    node = leader()
    assert node.read(1, lease=True) == []


def test_no_lease_read_after_sending_timeout_now() -> None:
    node = leader(options=LEASES)
    node.propose(b"x")  # TimeoutNow is not sent until n2 has caught up.
    node.transfer("n2")
    assert node.read(1, lease=True) == [ReadReady(1, 1)]
    node.acknowledge("n2", 2)
    assert node.raft.transfer is not None
    assert node.raft.transfer.told_at
    assert node.read(2, lease=True) == []
    node.settle()
    for _ in range(12):
        node.advance(100 * MILLISECOND)
        node.acknowledge("n3", 2)
    assert node.raft.transfer is None
    assert node.raft.role is Role.LEADER
    node.reads.clear()
    assert node.read(3, lease=True) == []  # n2 may still act on TimeoutNow later in this term.


def test_with_lease_reads_a_starting_node_withholds_its_vote_for_one_timeout() -> None:
    """Before the restart, the node may have promised a leader not to vote, and that promise is not stored."""
    node = SingleNode(term=1, options=LEASES)
    assert node.receive("n2", RequestVote(2, 9, 9, False)) == [RequestVoteResponse(1, False, "leader-alive")]
    node.now += SECOND
    node.receive("n2", RequestVote(2, 9, 9, False))
    assert node.durable() == [RequestVoteResponse(2, True, "")]
    node = SingleNode(term=1)
    node.receive("n2", RequestVote(2, 9, 9, False))
    assert node.durable() == [RequestVoteResponse(2, True, "")]


def test_with_lease_reads_a_requested_campaign_waits_for_the_lease_to_expire() -> None:
    """The leader's lease relies on this node not voting, even for itself."""
    node = SingleNode(term=1, options=LEASES)
    node.append(1, (0, 0), source="n2")
    node.now += SECOND - 1
    node.take()
    node.campaign()
    assert (node.raft.role, node.take()) == (Role.FOLLOWER, [])
    node.now += 1
    node.campaign()
    assert [type(message) for message in node.take()] == [PreVote, PreVote]


def test_requested_campaign_does_not_break_a_lease() -> None:
    """The link between the leader and the third node is cut. Both can still reach the second node."""
    options = Options(
        election_timeout=TIMEOUT,
        heartbeat_interval=40 * MILLISECOND,
        stall_bound=TIMEOUT,
        transfer_timeout=TIMEOUT,
        lease_reads=True,
    )
    for seed in range(5):
        world = Cluster(seed=seed, options=options)
        world.run_for(2 * TIMEOUT)
        world.elect("" if world.leader() else "n1")
        leader = world.leader()
        assert leader is not None
        second, third = [name for name in THREE if name != leader]
        world.cut(leader, third)
        world.cut(third, leader)
        world.run_for(2 * TIMEOUT)
        assert world.leader() == leader
        world.campaign(second)
        world.run_for(30 * MILLISECOND)
        if world.leader() not in (None, leader):
            world.propose(world.leader() or "", b"x")
            world.run_for(20 * MILLISECOND)
        world.read(leader, lease=True)
        world.run_for(3 * TIMEOUT)


def test_read_response_waits_until_the_new_term_is_durable() -> None:
    """A follower that learns a higher term from the request saves that term before responding."""
    node = SingleNode(term=1)
    node.receive("n2", ReadIndex(7, 1))
    assert node.visible == []
    messages: list[Message] = node.durable()
    assert messages == [ReadIndexResponse(7, 1, 0)]
