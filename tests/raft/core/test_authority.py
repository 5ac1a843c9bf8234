"""A leader without quorum contact must stop acting as leader, whichever event comes next (thesis section 6.2)."""

from collections.abc import Callable

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.configuration import Change, ChangeKind, Configuration
from fencepost.raft.core.events import (
    Campaign,
    ChangeConfiguration,
    ChunkUnavailable,
    Durable,
    Event,
    Propose,
    Read,
    ReadReady,
    ReadRefused,
    Refused,
    Role,
    SnapshotNotTaken,
    Tick,
    TransferLeadership,
    Unreachable,
)
from fencepost.raft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshotResponse,
    Message,
    PreVote,
    PreVoteResponse,
    ReadIndex,
    RequestVote,
    RequestVoteResponse,
    TimeoutNow,
)
from fencepost.raft.core.options import Options
from fencepost.raft.core.progress import ProgressState

from .single_node import FIVE, THREE, SingleNode, entries, label


def leader(configuration: Configuration | None = None, options: Options | None = None) -> SingleNode:
    """Return n1 as leader of term 2. All peers have just responded, and the no-op at index 11 is committed."""
    node = SingleNode(
        configuration=configuration or Configuration(THREE),
        term=1,
        snapshot=label(10, 1, configuration),
        previous=(10, 1),
        options=options,
    )
    node.become_leader()
    for peer in node.raft.peers:
        node.acknowledge(peer, 11)
    node.take()
    return node


def cut_off(node: SingleNode) -> None:
    """Advance the clock by an election timeout without delivering a message or a tick."""
    node.now += node.raft.options.election_timeout


def renews(node: SingleNode) -> bool:
    return bool(node.chunks) or any(isinstance(message, AppendEntries) for message in node.take())


EVENTS: dict[str, Callable[[int], Event]] = {
    "tick": Tick,
    "proposal": lambda now: Propose(now, 0, [(3, b"x")]),
    "durable": lambda now: Durable(now, 2),
    "broken link": lambda now: Unreachable(now, "n2"),
    "read": lambda now: Read(now, [7]),
    "lease read": lambda now: Read(now, [7], lease=True),
    "change": lambda now: ChangeConfiguration(now, [Change(ChangeKind.ADD_LEARNER, "n4")]),
    "transfer": lambda now: TransferLeadership(now, "n2"),
    "campaign": Campaign,
    "chunk gone": lambda now: ChunkUnavailable(now, "n2"),
    "no snapshot": SnapshotNotTaken,
}


@pytest.mark.scenario("S30")
@pytest.mark.parametrize("event", EVENTS.values(), ids=EVENTS.keys())
def test_leader_without_quorum_steps_down_on_any_local_event(event: Callable[[int], Event]) -> None:
    node = leader()
    node.propose(b"x")
    node.take()
    cut_off(node)
    actions = node.step(event(node.now))
    assert node.raft.role is not Role.LEADER
    assert actions.role_changes[0].reason == "no contact with a quorum"
    assert not renews(node)
    assert (actions.proposed is not None) is isinstance(event(0), Propose | ChangeConfiguration)
    for answer in (actions.proposed, actions.transfer):
        assert answer is None or (isinstance(answer, Refused) and answer.code == "NOT_LEADER")
    assert all(isinstance(read, ReadRefused) for read in actions.reads)


MESSAGES: dict[str, Message] = {
    "old answer": AppendEntriesResponse(2, True, 12, 0, 0, 5),
    "old answer that commits": AppendEntriesResponse(2, True, 14, 0, 0, 5),
    "refusal": AppendEntriesResponse(2, False, 12, 11, 2, 5),
    "snapshot answer": InstallSnapshotResponse(2, 10, 4, False, 5),
    "installed": InstallSnapshotResponse(2, 10, 4, True, 5),
    "read of a follower": ReadIndex(2, 99),
    "pre-vote": PreVote(3, 99, 2, 1),
    "pre-vote answer": PreVoteResponse(2, True, 1, ""),
    "vote request": RequestVote(3, 99, 2, False),
    "vote answer": RequestVoteResponse(2, True, ""),
    "told to campaign": TimeoutNow(2),
}


@pytest.mark.scenario("S30")
@pytest.mark.parametrize("message", MESSAGES.values(), ids=MESSAGES.keys())
def test_leader_without_quorum_sends_no_appends_and_steps_down_on_tick(message: Message) -> None:
    node = leader(options=Options(append_bytes_max=1, in_flight_max=1))
    for data in (b"x", b"y", b"z"):
        node.propose(data)
    node.settle()
    if not isinstance(message, ReadIndex):  # Only the first pending read triggers heartbeats.
        node.read(7)
    node.take()
    cut_off(node)
    node.receive("n3", message)
    assert node.raft.role is Role.LEADER
    assert not renews(node)
    assert node.raft.deadline() <= node.now
    node.advance(0)
    assert node.raft.role is not Role.LEADER


@pytest.mark.scenario("S30")
def test_joint_configuration_is_not_left_without_a_quorum() -> None:
    joint = Configuration(("n1", "n4", "n5"), outgoing=THREE, auto_leave=True)
    node = SingleNode(configuration=joint, term=1)
    node.become_leader()
    for peer in ("n2", "n4"):
        node.acknowledge(peer, 0)
    node.take()
    cut_off(node)
    for peer in ("n2", "n4"):  # Late responses to a no-op that was sent long ago.
        node.acknowledge(peer, 1, sent_at=5)
    assert (node.raft.commit_index, node.raft.configuration.is_joint) == (1, True)
    assert not renews(node)


def test_queued_response_restores_quorum_contact_before_the_tick() -> None:
    """The response sat in the socket while the process was paused. The leader handles it before its timer fires."""
    node = leader()
    cut_off(node)
    node.acknowledge("n2", 11, sent_at=node.now - MILLISECOND)
    node.tick()
    assert node.raft.role is Role.LEADER
    assert node.raft.quorum_contact == node.now - MILLISECOND


def test_quorum_contact_is_timed_from_when_the_request_was_sent() -> None:
    node = leader()
    node.now += SECOND // 2
    node.acknowledge("n2", 11, sent_at=node.now - SECOND // 4)
    node.now += SECOND * 3 // 4 - 1
    node.tick()
    assert node.raft.role is Role.LEADER
    node.now += 1
    node.tick()
    assert node.raft.role is Role.FOLLOWER


def test_future_or_outdated_timestamp_does_not_change_quorum_contact() -> None:
    node = leader()
    node.now += MILLISECOND
    node.acknowledge("n2", 11)
    contact = node.raft.quorum_contact
    node.acknowledge("n2", 11, sent_at=node.now + SECOND)
    node.acknowledge("n2", 11, sent_at=node.now - 1)
    assert node.raft.quorum_contact == contact == node.now


def test_learners_removed_and_unknown_nodes_do_not_count_for_quorum() -> None:
    node = leader(Configuration(("n1", "n2", "n3", "n5"), learners=("n4",)))
    node.change(Change(ChangeKind.REMOVE, "n5"))
    node.settle()
    for _ in range(12):
        node.advance(100 * MILLISECOND)
        for peer in ("n4", "n5", "n9"):
            node.acknowledge(peer, 11)
    assert node.raft.role is Role.FOLLOWER


def test_joint_leader_needs_contact_with_both_majorities() -> None:
    joint = Configuration(("n1", "n4", "n5"), outgoing=THREE)
    for silent in (("n2", "n3"), ("n4", "n5")):
        node = leader(joint)
        for _ in range(12):
            node.advance(100 * MILLISECOND)
            for peer in node.raft.peers:
                if peer not in silent:
                    node.acknowledge(peer, 11)
        assert node.raft.role is Role.FOLLOWER
    node = leader(joint)
    for _ in range(12):
        node.advance(100 * MILLISECOND)
        for peer in ("n2", "n5"):
            node.acknowledge(peer, 11)
    assert node.raft.role is Role.LEADER


def test_single_voter_keeps_leading_without_responses() -> None:
    node = leader(Configuration(("n1",), learners=("n2",)))
    node.advance(60 * SECOND)
    assert node.raft.role is Role.LEADER
    assert node.raft.holds_lease(node.now)


def test_without_check_quorum_leader_stays_and_accepts_higher_terms() -> None:
    node = leader(options=Options(check_quorum=False))
    node.advance(60 * SECOND)
    assert node.raft.role is Role.LEADER
    assert not node.raft.holds_lease(node.now)
    node.receive("n2", RequestVote(9, 99, 9, False))
    assert node.raft.current_term == 9


@pytest.mark.scenario("S49")
@pytest.mark.parametrize("own", [SECOND, 3 * SECOND])
@pytest.mark.parametrize("theirs", [SECOND // 2, SECOND, 4 * SECOND])
def test_shortest_election_timeout_limits_the_lease(own: int, theirs: int) -> None:
    """A follower withholds its vote for its own election timeout, which may differ from the leader's."""
    node = leader(options=Options(election_timeout=own, lease_reads=True, clock_drift_ppm=0))
    node.acknowledge("n2", 11, promise=theirs)
    asked_at = node.now
    node.now = asked_at + min(own, theirs) - 1
    assert node.raft.holds_lease(node.now)
    assert node.read(1, lease=True) == [ReadReady(1, 11)]
    node.now += 1
    assert not node.raft.holds_lease(node.now)
    assert node.read(2, lease=True) in ([], [ReadRefused(2, "NOT_LEADER", "")])


@pytest.mark.scenario("S49")
def test_follower_reports_how_long_it_withholds_its_vote() -> None:
    node = SingleNode(term=1, options=Options(election_timeout=3 * SECOND))
    assert [answer.promise for answer in node.append(1, (0, 0))] == [3 * SECOND]
    assert [answer.promise for answer in node.append(1, (9, 1))] == [3 * SECOND]
    node.now += 3 * SECOND - 1
    node.receive("n3", RequestVote(2, 99, 1, False))
    assert node.raft.current_term == 1
    node.now += 1
    node.receive("n3", RequestVote(2, 99, 1, False))
    assert node.raft.current_term == 2


def test_timer_fires_when_quorum_contact_expires() -> None:
    """The deadline may fall between two heartbeats and must not be rounded up to the next one."""
    node = leader()
    begun = node.now
    node.now += 30 * MILLISECOND
    node.acknowledge("n2", 11)
    node.advance(begun + SECOND - node.now)
    assert node.raft.deadline() == begun + SECOND + 30 * MILLISECOND
    node = leader()
    begun = node.now
    node.advance(20 * MILLISECOND)
    node.propose(b"x")
    for _ in range(2):
        node.advance(490 * MILLISECOND)
        node.acknowledge("n2", 11)
    assert node.raft.deadline() == begun + SECOND + 20 * MILLISECOND + 1


def test_new_leader_has_one_timeout_to_reach_a_quorum() -> None:
    node = SingleNode(voters=FIVE, term=1)
    node.become_leader()
    node.advance(SECOND - 1)
    assert node.raft.role is Role.LEADER
    node.advance(1)
    assert node.raft.role is Role.FOLLOWER


@pytest.mark.scenario("S46")
def test_suspended_leader_steps_down_on_any_event() -> None:
    for event in EVENTS.values():
        node = leader(options=Options(lease_reads=True))
        assert node.raft.holds_lease(node.now)
        node.now += 3600 * SECOND
        assert not node.raft.holds_lease(node.now)
        actions = node.step(event(node.now))
        assert not any(type(read) is not ReadRefused for read in actions.reads)
        assert node.raft.role is not Role.LEADER


@pytest.mark.scenario("S07")
def test_leader_with_stalled_disk_steps_down_despite_quorum() -> None:
    node = leader()
    node.propose(b"x")
    for _ in range(11):
        node.advance(100 * MILLISECOND)
        for peer in ("n2", "n3"):
            node.acknowledge(peer, 11)
    assert node.raft.role is Role.FOLLOWER


def test_leader_without_quorum_sends_no_snapshot_chunks() -> None:
    node = leader()
    node.raft.snapshot = label(10, 1, size_bytes=1 << 20)
    node.unreachable("n3")
    node.raft.progress["n3"].match_index = 0
    node.raft.progress["n3"].become_probe()
    node.acknowledge("n3", 0)
    assert node.raft.progress["n3"].state is ProgressState.SNAPSHOT
    sent_at = node.chunks[-1].message.sent_at
    node.chunks.clear()
    cut_off(node)
    node.receive("n3", InstallSnapshotResponse(2, 10, 4, False, sent_at))
    assert node.chunks == []


def test_follower_rejects_a_deposed_leader() -> None:
    node = SingleNode(term=3, log=entries(3))
    assert node.append(2, (1, 2), source="n2") == [AppendEntriesResponse(3, False, 1, 0, 0, 7, SECOND)]
    assert node.raft.leader == ""


def test_acknowledgement_past_the_end_of_the_log_is_ignored() -> None:
    node = leader()
    node.propose(b"x")
    node.settle()
    node.acknowledge("n2", 13)
    assert (node.raft.commit_index, node.raft.progress["n2"].match_index) == (11, 11)


def test_reported_staleness_is_the_time_since_the_node_last_heard_from_the_cluster() -> None:
    node = leader()
    node.now += 5 * MILLISECOND
    assert node.raft.stale_age(node.now) == 5 * MILLISECOND
    assert leader(Configuration(("n1",))).raft.stale_age(node.now) == 0
    follower = SingleNode(term=3, log=entries(3))
    assert follower.raft.stale_age(follower.now) is None
    follower.append(3, (1, 3), source="n2")
    follower.now += 7 * MILLISECOND
    assert follower.raft.stale_age(follower.now) == 7 * MILLISECOND


@pytest.mark.scenario("S29")
def test_staleness_is_unknown_while_follower_lacks_committed_entries() -> None:
    follower = SingleNode(term=3, log=entries(3))
    follower.append(3, (50, 3), commit=40)
    assert follower.raft.leader == "n2"
    assert follower.raft.stale_age(follower.now) is None


def test_a_node_whose_storage_has_failed_refuses_everything_at_once() -> None:
    node = leader()
    node.storage_failed()
    assert node.propose(b"x") == Refused("NOT_LEADER", "")
    assert node.change(Change(ChangeKind.ADD_LEARNER, "n4")) == Refused("NOT_LEADER", "")
    assert node.transfer("n2") == Refused("NOT_LEADER", "")
    assert node.read(1, 2) == [ReadRefused(1, "NOT_LEADER", ""), ReadRefused(2, "NOT_LEADER", "")]
    assert node.raft.stale_age(node.now) is None
    node.advance(60 * SECOND)
    assert (node.take(), node.raft.role) == ([], Role.FOLLOWER)


def test_granting_a_vote_ends_own_pre_vote() -> None:
    node = SingleNode(term=3)
    node.campaign()
    assert node.raft.role is Role.PRE_CANDIDATE
    node.receive("n2", RequestVote(3, 0, 0, False))
    assert (node.raft.role, node.raft.voted_for) == (Role.FOLLOWER, "n2")
