"""Leadership transfer (thesis section 3.10)."""

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.configuration import Change, ChangeKind, Configuration
from fencepost.raft.core.entry import EntryKind
from fencepost.raft.core.events import Accepted, Propose, Refused, Role, TransferBegun, TransferEnded
from fencepost.raft.core.messages import Message, PreVote, RequestVote, RequestVoteResponse, TimeoutNow

from .cluster import Cluster
from .settling import QUICK, TIMEOUT
from .single_node import FIVE, THREE, SingleNode, entries


def leader(configuration: Configuration | None = None, *, match: int = 1) -> SingleNode:
    """Return n1 as leader of term 2, with its no-op at index 1 committed. Every peer has acknowledged ``match``."""
    node = SingleNode(configuration=configuration or Configuration(THREE), term=1)
    node.become_leader()
    for peer in node.raft.peers:
        node.acknowledge(peer, match)
    node.take()
    return node


def told(node: SingleNode, to: str) -> int:
    """Return the number of TimeoutNow messages sent to ``to`` since the last call."""
    found = [send for send in node.visible if send.to == to and isinstance(send.message, TimeoutNow)]
    node.visible = [send for send in node.visible if send.to != to]
    return len(found)


# -- the leader -----------------------------------------------------------------------------------------


def test_up_to_date_target_gets_timeout_now_at_once() -> None:
    node = leader()
    assert node.transfer("n2") == TransferBegun("n2", node.now + SECOND)
    assert node.take("n2") == [TimeoutNow(2)]


@pytest.mark.requirement(72)
def test_lagging_target_catches_up_while_proposals_are_refused() -> None:
    node = leader()
    node.propose(b"x")
    node.transfer("n2")
    assert told(node, "n2") == 0
    refused = node.propose(b"y")
    assert refused == Refused("BUSY", "n1", "leadership is being handed over to n2")
    assert node.raft.is_busy
    # The leader's internal proposals are accepted until TimeoutNow is sent, and refused after that.
    internal = Propose(node.now, 0, [(int(EntryKind.OUTBOX), b"outcome")], internal=True)
    assert isinstance(node.step(internal).proposed, Accepted)
    node.acknowledge("n2", 2)
    assert told(node, "n2") == 0
    node.acknowledge("n2", 3)
    assert told(node, "n2") == 1
    assert isinstance(node.step(internal).proposed, Refused)
    assert node.raft.log.last_index == 3


def test_timeout_now_is_repeated_every_heartbeat() -> None:
    node = leader()
    node.transfer("n2")
    node.take()
    node.acknowledge("n2", 1)
    assert told(node, "n2") == 0
    for _ in range(3):
        node.advance(100 * MILLISECOND)
        node.acknowledge("n2", 1)
        assert told(node, "n2") == 1


def test_default_target_is_the_most_up_to_date_voter() -> None:
    node = leader(Configuration(("n1", "n2", "n3"), learners=("n4",)))
    node.propose(b"x")
    node.acknowledge("n2", 1)
    node.acknowledge("n3", 2)
    node.acknowledge("n4", 2)
    assert node.transfer()[0] == "n3"
    # An outgoing voter is never the default target, but it can be named explicitly.
    joint = leader(Configuration(("n1", "n3"), outgoing=THREE))
    assert joint.transfer()[0] == "n3"
    assert leader(Configuration(("n1", "n3"), outgoing=THREE)).transfer("n2")[0] == "n2"


def test_repeated_transfer_is_idempotent_and_another_target_is_refused() -> None:
    node = leader()
    node.propose(b"x")
    begun = node.transfer("n2")
    node.now += SECOND // 2
    assert node.transfer("n2") == begun
    assert node.transfer("n3") == Refused("TRANSFER_REFUSED", "n1", "leadership is being handed over to n2")


@pytest.mark.parametrize(
    ("target", "why"),
    [
        ("n1", "n1 leads already"),
        ("n4", "n4 is not a voter"),
        ("n9", "n9 is not a voter"),
        ("n3", "n3 has not responded recently"),
    ],
)
def test_targets_that_cannot_take_over_are_refused(target: str, why: str) -> None:
    node = leader(Configuration(THREE, learners=("n4",)))
    node.now += SECOND // 2
    node.acknowledge("n2", 1)
    node.now += SECOND // 2
    assert node.transfer(target) == Refused("TRANSFER_REFUSED", "n1", why)
    assert isinstance(node.propose(b"x"), Accepted)


def test_voter_that_has_not_responded_in_this_term_is_refused_as_target() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    node.acknowledge("n2", 1)
    assert node.transfer("n3") == Refused("TRANSFER_REFUSED", "n1", "n3 has not responded recently")
    assert node.transfer()[0] == "n2"


def test_transfer_is_refused_by_a_single_voter_and_by_a_follower() -> None:
    node = leader(Configuration(("n1",)))
    assert node.transfer() == Refused("TRANSFER_REFUSED", "n1", "no other voter has responded recently")
    follower = SingleNode(term=1)
    follower.append(1, (0, 0), source="n3")
    assert follower.transfer("n3") == Refused("NOT_LEADER", "n3")


def test_leader_resumes_after_the_transfer_times_out() -> None:
    node = leader()
    node.propose(b"x")
    node.settle()
    node.transfer("n2")
    for _ in range(9):
        node.advance(100 * MILLISECOND)
        node.acknowledge("n3", 2)
    assert node.propose(b"y")[0] == "BUSY"
    node.advance(100 * MILLISECOND)
    assert node.transfers[1:] == [TransferEnded("n2", "n2 did not take over in time")]
    assert (node.raft.role, node.raft.is_busy) == (Role.LEADER, False)
    assert isinstance(node.propose(b"y"), Accepted)
    node.acknowledge("n2", 3)
    assert told(node, "n2") == 0


def test_node_being_removed_is_refused_as_target() -> None:
    node = leader(Configuration(FIVE))
    node.change(Change(ChangeKind.REMOVE, "n2"))
    assert node.transfer("n2") == Refused("TRANSFER_REFUSED", "n1", "n2 is not a voter")


def test_leadership_transfer_ends_when_the_term_changes() -> None:
    node = leader()
    node.transfer("n2")
    node.receive("n2", RequestVote(3, 1, 2, True))
    assert node.durable() == [RequestVoteResponse(3, True, "")]
    assert (node.raft.role, node.raft.transfer, node.raft.lease_forfeited) == (Role.FOLLOWER, None, False)
    assert not node.raft.is_busy


def test_no_lease_during_a_transfer() -> None:
    node = leader()
    assert node.raft.holds_lease(node.now)
    node.transfer("n2")
    assert not node.raft.holds_lease(node.now)


# -- the target -----------------------------------------------------------------------------------------


def target() -> SingleNode:
    node = SingleNode(term=2, log=entries(2))
    node.append(2, (1, 2), source="n2")
    node.take()
    return node


@pytest.mark.scenario("S08")
@pytest.mark.requirement(74)
def test_target_skips_pre_vote_and_marks_its_request_as_a_transfer() -> None:
    node = target()
    assert node.receive("n2", TimeoutNow(2)) == []
    assert node.raft.role is Role.CANDIDATE
    assert node.durable() == [RequestVote(3, 1, 2, True), RequestVote(3, 1, 2, True)]
    # A heartbeat from the old leader does not end the candidacy.
    node.append(2, (1, 2), source="n2")
    assert (node.raft.role, node.raft.current_term) == (Role.CANDIDATE, 3)
    # If the target does not win, its next campaign is an ordinary election.
    node.take()
    node.advance(2 * SECOND)
    (question, *_) = node.take()
    assert isinstance(question, PreVote)


def test_invalid_timeout_now_is_ignored() -> None:
    for source, message in (("n2", TimeoutNow(1)), ("n2", TimeoutNow(3)), ("n3", TimeoutNow(2))):
        node = target()
        node.receive(source, message)
        assert (node.raft.role, node.raft.current_term) == (Role.FOLLOWER, 2)
    node = target()
    node.campaign()
    node.receive("n2", TimeoutNow(2))  # n1 has already started its own pre-vote.
    assert node.raft.role is Role.PRE_CANDIDATE
    learner = SingleNode(configuration=Configuration(("n2", "n3"), learners=("n1",)), term=2)
    learner.append(2, (0, 0), source="n2")
    learner.receive("n2", TimeoutNow(2))
    assert learner.raft.role is Role.FOLLOWER


def test_target_with_a_stalled_disk_does_not_campaign() -> None:
    node = target()
    node.append(2, (1, 2), entries(2, start=2), source="n2")
    node.now += 2 * SECOND
    node.append(2, (2, 2), source="n2")
    node.receive("n2", TimeoutNow(2))
    assert node.raft.role is Role.FOLLOWER


@pytest.mark.scenario("S08")
def test_only_a_transfer_gets_votes_while_the_leader_is_alive() -> None:
    node = SingleNode(term=2, log=entries(2))
    node.append(2, (1, 2), source="n2")
    assert node.receive("n3", RequestVote(3, 1, 2, False)) == [RequestVoteResponse(2, False, "leader-alive")]
    assert node.receive("n3", RequestVote(3, 0, 0, True)) == []
    assert node.durable() == [RequestVoteResponse(3, False, "log-behind")]  # The log check still applies.
    node.receive("n3", RequestVote(4, 1, 2, True))
    assert node.durable() == [RequestVoteResponse(4, True, "")]


# -- whole clusters --------------------------------------------------------------------------------


def writing(world: Cluster, outcomes: list[Accepted | Refused]) -> None:
    """Start a client that writes to the current leader every few milliseconds."""

    def write() -> None:
        leader = world.leader()
        if leader is not None:
            outcomes.append(world.propose(leader, b"%d" % len(outcomes)))
        world.after(4 * MILLISECOND, write)

    write()


@pytest.mark.slow
@pytest.mark.scenario("S08")
@pytest.mark.requirement(72)
@pytest.mark.parametrize("seed", range(8))
def test_leadership_transfer_under_steady_writes_loses_no_write(seed: int) -> None:
    world = Cluster(seed=seed, options=QUICK)
    world.elect("n1")
    outcomes: list[Accepted | Refused] = []
    writing(world, outcomes)
    world.run_for(2 * TIMEOUT)
    assert isinstance(world.transfer("n1", "n2"), TransferBegun)
    world.run_until(lambda: world.leader() == "n2", within=2 * TIMEOUT, what="n2 leads")
    world.run_for(TIMEOUT)
    assert (world.leader(), world.raft("n2").current_term) == ("n2", 2)
    # No accepted write was lost, and every refusal was retryable.
    taken = [outcome for outcome in outcomes if isinstance(outcome, Accepted)]
    assert {outcome.code for outcome in outcomes if isinstance(outcome, Refused)} <= {"BUSY", "NOT_LEADER"}
    for outcome in taken[:-5]:
        assert world.ledger.committed[outcome.first_index - 1].term == outcome.term
    assert isinstance(outcomes[-1], Accepted)


@pytest.mark.scenario("S08")
@pytest.mark.requirement(76, 123)
def test_failed_transfer_blocks_writes_for_one_election_timeout() -> None:
    world = Cluster(seed=1, options=QUICK)
    world.elect("n1")
    outcomes: list[Accepted | Refused] = []
    writing(world, outcomes)
    world.run_for(2 * TIMEOUT)
    world.cut("n1", "n2")  # n2 hears nothing, and does not know that it is the target.
    assert isinstance(world.transfer("n1", "n2"), TransferBegun)
    begun = world.now
    outcomes.clear()
    world.run_until(
        lambda: bool(outcomes) and isinstance(outcomes[-1], Accepted),
        within=TIMEOUT + 10 * MILLISECOND,
        what="n1 serves on",
    )
    assert world.now >= begun + TIMEOUT
    assert {outcome.code for outcome in outcomes if isinstance(outcome, Refused)} == {"BUSY"}
    assert (world.leader(), world.raft("n1").current_term) == ("n1", 1)


@pytest.mark.scenario("S08")
def test_late_timeout_now_after_an_aborted_transfer_loses_nothing() -> None:
    """The target campaigns after the leader has resumed serving. The term ends, and no write is lost."""
    world = Cluster(seed=1, options=QUICK)
    world.elect("n1")
    world.run_for(TIMEOUT)
    late: list[Message] = []
    world.on_message = lambda source, to, message: late.append(message) if isinstance(message, TimeoutNow) else None
    world.cut("n1", "n2")
    world.transfer("n1", "n2")
    world.run_for(TIMEOUT + 5 * MILLISECOND)
    assert late
    world.heal()
    world.run_for(20 * MILLISECOND)
    outcome = world.propose("n1", b"x")
    assert isinstance(outcome, Accepted)
    world.run_for(20 * MILLISECOND)
    assert world.raft("n1").commit_index == outcome.first_index
    world.sim.node("n2").loop.receive("n1", late[0])
    world.run_until(lambda: world.leader() == "n2", within=TIMEOUT, what="n2 leads")
    world.run_for(5 * TIMEOUT)
    assert [len(world.sim.leaders), world.leader()] == [2, "n2"]
