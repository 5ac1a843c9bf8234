"""The membership scenarios of tests/scenarios.md, run on simulated clusters."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from fencepost.base.units import MILLISECOND
from fencepost.raft.core.configuration import Change, ChangeKind, Configuration, encode_configuration
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.events import Accepted, Refused, Role, Transition
from fencepost.raft.core.messages import PreVoteResponse, RequestVote, RequestVoteResponse

from .cluster import Cluster
from .settling import QUICK, TIMEOUT, is_settled
from .single_node import FIVE, THREE, SingleNode, entries

VOTER, LEARNER, REMOVE = ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER, ChangeKind.REMOVE


def cluster(*names: str, seed: int = 1) -> Cluster:
    return Cluster(names or THREE, seed=seed, options=QUICK)


def commit(world: Cluster, leader: str, outcome: Accepted | Refused) -> int:
    """Wait until the leader has committed the accepted proposal, and return its index."""
    assert isinstance(outcome, Accepted), outcome
    index = outcome.first_index
    world.run_until(lambda: world.raft(leader).commit_index >= index, within=5 * TIMEOUT, what=f"{index} is committed")
    return index


def configured(index: int, term: int, configuration: Configuration) -> Entry:
    return Entry(index, term, EntryKind.CONFIGURATION, 0, encode_configuration(configuration))


# -- disruptive nodes ------------------------------------------------------------------------------


@pytest.mark.scenario("S02")
@pytest.mark.parametrize("change", [LEARNER, REMOVE])
def test_node_demoted_or_removed_while_away_does_not_depose_the_leader(change: ChangeKind) -> None:
    world = cluster()
    for _ in range(2):
        world.elect("n1")
        world.run_for(TIMEOUT)
        if world.raft("n1").current_term < 2:
            world.step_down("n1")
    world.isolate("n3")
    commit(world, "n1", world.change("n1", Change(change, "n3")))
    commit(world, "n1", world.propose("n1", b"x"))
    world.run_for(80 * TIMEOUT)  # n3 times out at least forty times.
    assert world.raft("n3").configuration == Configuration(THREE)  # n3 has not heard of the change.
    term = world.raft("n1").current_term
    world.heal()
    world.run_for(10 * TIMEOUT)
    assert world.leader() == "n1"
    assert max(world.raft(name).current_term for name in THREE) <= term + 1
    if change is LEARNER:
        assert world.raft("n3").configuration.learners == ("n3",)
        assert world.raft("n3").log.last_index == world.raft("n1").log.last_index
    else:
        assert world.raft("n3").removed
        spoken = []
        world.on_message = lambda source, to, message: spoken.append(message) if source == "n3" else None
        world.run_for(40 * TIMEOUT)
        assert spoken == []


@pytest.mark.scenario("S02")
def test_node_stops_sending_after_learning_of_its_removal() -> None:
    world = cluster()
    world.elect("n1")
    commit(world, "n1", world.change("n1", Change(REMOVE, "n3")))
    world.run_for(5 * TIMEOUT)
    assert world.raft("n3").committed_configuration() == Configuration(("n1", "n2"), retired=("n3",))
    assert world.raft("n1").departing == {}
    spoken = []
    world.on_message = lambda source, to, message: spoken.append(message) if source == "n3" else None
    world.run_for(40 * TIMEOUT)
    assert (spoken, world.leader()) == ([], "n1")


# -- concurrent changes in different terms ---------------------------------------------------------


@pytest.mark.scenario("S23")
def test_competing_membership_changes_of_two_leaders_do_not_both_commit() -> None:
    world = Cluster(("n1", "n2", "n3", "n4"), seed=3, options=QUICK)
    world.add("n5")
    world.elect("n1")
    world.run_for(TIMEOUT)
    for name in ("n2", "n3", "n4"):
        world.cut(name, "n1")
        world.cut("n1", name)
    assert isinstance(world.change("n1", Change(VOTER, "n5"), unchecked=True), Accepted)
    world.run_until(lambda: world.raft("n5").configuration.voters == FIVE, within=TIMEOUT, what="n5 has the change")
    # Another node is elected, and is asked for a change before its no-op is committed.
    world.run_until(lambda: world.leader() not in (None, "n1"), within=10 * TIMEOUT, what="another leads")
    second = world.leader()
    assert second is not None
    third, fourth = [name for name in ("n2", "n3", "n4") if name != second]
    refused = world.change(second, Change(REMOVE, "n1"))
    assert refused == Refused("BUSY", second, "the leader has not committed in its term yet")
    world.elect()
    world.run_for(TIMEOUT // 3)
    world.cut(second, fourth)
    commit(world, second, world.change(second, Change(REMOVE, "n1"), unchecked=True))
    # n1 campaigns in a partition with ``fourth`` and n5. ``fourth`` has the new leader's no-op, so it refuses its vote.
    world.partition(("n1", fourth, "n5"), (second, third))
    answers = []
    world.on_message = lambda source, to, message: (
        answers.append((source, message.granted))
        if isinstance(message, PreVoteResponse | RequestVoteResponse) and to == "n1"
        else None
    )
    world.run_for(2 * TIMEOUT)
    world.campaign("n1")
    world.run_for(20 * TIMEOUT)
    assert ("n5", True) in answers
    assert (fourth, True) not in answers
    assert world.leader() == second
    world.heal()
    world.run_for(10 * TIMEOUT)
    assert [world.raft(name).configuration.voters for name in ("n2", "n3", "n4")] == [("n2", "n3", "n4")] * 3


# -- joint configurations --------------------------------------------------------------------------

OLD, NEW = THREE, ("n1", "n4", "n5")


REPLACE = (Change(REMOVE, "n2"), Change(REMOVE, "n3"), Change(VOTER, "n4"), Change(VOTER, "n5"))


def replacing() -> Cluster:
    """Return a cluster whose leader was asked to change the voters from {1,2,3} to {1,4,5} and has sent nothing yet."""
    world = cluster(*OLD, seed=2)
    for name in ("n4", "n5"):
        world.add(name)
    world.elect("n1")
    for name in ("n4", "n5"):
        commit(world, "n1", world.change("n1", Change(LEARNER, name)))
    world.run_for(TIMEOUT)
    assert isinstance(world.change("n1", *REPLACE), Accepted)
    assert world.raft("n1").configuration.is_joint
    return world


def settle(world: Cluster, what: str) -> None:
    world.run_until(lambda: is_settled(world), within=15 * TIMEOUT, what=what)


def steps_of_a_replacement() -> int:
    world = replacing()
    first = world.steps
    settle(world, "the change is over")
    return world.steps - first


def kill(world: Cluster) -> None:
    leader = world.leader()
    assert leader is not None
    world.crash(leader)
    world.after(3 * TIMEOUT, lambda: world.start(leader))


def depose(world: Cluster) -> None:
    leader = world.leader()
    assert leader is not None
    world.step_down(leader)


def cut_off(world: Cluster) -> None:
    leader = world.leader()
    assert leader is not None
    world.isolate(leader)
    world.after(3 * TIMEOUT, world.heal)


@pytest.mark.scenario("S24")
@pytest.mark.parametrize(
    "trouble", [kill, *(pytest.param(each, marks=pytest.mark.endure) for each in (depose, cut_off))]
)
@pytest.mark.endure
def test_joint_change_completes_if_the_leader_fails_at_any_step(trouble: Callable[[Cluster], None]) -> None:
    """The property checkers verify that the joint entry needs both majorities and that changes never overlap."""
    steps = steps_of_a_replacement()
    assert steps > 20
    ends = []
    for step in range(steps):
        world = replacing()
        until = world.steps + step
        world.run_until(lambda: world.steps >= until, within=TIMEOUT, what=f"step {step}")  # noqa: B023
        trouble(world)
        world.run_for(4 * TIMEOUT)
        settle(world, f"no change is under way, from step {step}")
        leader = world.leader()
        assert leader is not None
        ends.append(world.raft(leader).configuration.voters)
        if ends[-1] == OLD:  # The change was lost with the leader, so the client retries.
            commit(world, leader, world.change(leader, *REPLACE, unchecked=True))
            settle(world, f"the second attempt, from step {step}")
        history = world.configurations()[2:]
        assert [configuration.is_joint for configuration in history] == [True, False]
        assert history[-1].voters == NEW
    # If the leader fails early, the change is lost. From some step on, the change always survives the failure.
    assert ends == sorted(ends)
    assert (OLD in ends) is (trouble is not depose)


@pytest.mark.scenario("S24")
def test_joint_entry_is_committed_by_both_majorities_only() -> None:
    for silent in (("n2", "n3"), ("n4", "n5")):
        world = replacing()
        index = world.raft("n1").log.last_index
        world.partition(tuple(name for name in FIVE if name not in silent), silent)
        world.run_for(TIMEOUT - 1)
        together = [name for name in FIVE if name not in silent]
        assert all(world.raft(name).log.last_index == index for name in together)
        assert all(world.raft(name).commit_index == index - 1 for name in together)
        world.run_for(20 * TIMEOUT)
        # These nodes cannot elect a leader either, because they lack one of the two majorities.
        assert world.leader() not in together


@pytest.mark.scenario("S24")
def test_leaving_a_joint_configuration_twice_is_refused() -> None:
    world = cluster()
    world.elect("n1")
    commit(world, "n1", world.change("n1", Change(REMOVE, "n3"), transition=Transition.EXPLICIT))
    first = world.change("n1")
    assert isinstance(first, Accepted)
    assert world.change("n1") == Refused("BUSY", "n1", "the change at index 3 is not committed yet")
    commit(world, "n1", first)
    refused = world.change("n1")
    assert refused == Refused("CHANGE_REFUSED", "n1", "there is no joint configuration to leave")
    world.run_for(5 * TIMEOUT)
    assert len(world.configurations()) == 2


# -- restarts --------------------------------------------------------------------------------------


@pytest.mark.scenario("S25")
def test_restart_keeps_an_uncommitted_configuration_until_it_is_overwritten() -> None:
    five = Configuration(FIVE)
    log = [*entries(1, 1), configured(3, 1, five)]
    node = SingleNode(term=1, log=log, commit_index=2)
    assert (node.raft.configuration, node.raft.configuration_index) == (five, 3)
    node.become_candidate()
    node.durable()
    assert [send.to for send in node.visible if isinstance(send.message, RequestVote)] == ["n2", "n3", "n4", "n5"]
    node.receive("n2", RequestVoteResponse(2, True, ""))
    assert node.raft.role is Role.CANDIDATE  # Two votes of five are not enough.
    node.append(3, (2, 1), entries(3, start=3))
    assert (node.raft.configuration, node.raft.configuration_index) == (Configuration(THREE), 0)
    node.settle()
    assert SingleNode(term=3, log=node.raft.log.slice(1, 3)).raft.configuration == Configuration(THREE)


@pytest.mark.scenario("S25")
def test_cluster_continues_after_a_restart_between_appending_and_committing_a_membership_change() -> None:
    world = cluster()
    world.add("n4")
    world.elect("n1")
    world.run_for(TIMEOUT)
    world.cut("n2", "n1")
    world.cut("n3", "n1")
    assert isinstance(world.change("n1", Change(VOTER, "n4"), unchecked=True), Accepted)
    world.run_for(20 * MILLISECOND)
    for name in world.nodes:
        world.crash(name)
    world.heal()
    for name in world.nodes:
        world.start(name)
    four = ("n1", "n2", "n3", "n4")
    assert [world.raft(name).configuration.voters for name in ("n1", "n2", "n3")] == [four] * 3
    world.elect()
    assert [configuration.voters for configuration in world.configurations()] == [four]


# -- promotions that a node has missed -------------------------------------------------------------


@pytest.mark.scenario("S26")
def test_promoted_node_votes_before_learning_of_its_promotion() -> None:
    """n4 and n5 were promoted, but n4 missed its promotion. After n1 and n2 die, n3, n4 and n5 form a quorum."""
    world = cluster()
    world.elect("n1")
    for name in ("n4", "n5"):
        world.add(name)
        commit(world, "n1", world.change("n1", Change(LEARNER, name)))
    world.run_for(TIMEOUT)
    commit(world, "n1", world.change("n1", Change(VOTER, "n5")))
    world.run_for(TIMEOUT)
    world.isolate("n4")
    commit(world, "n1", world.change("n1", Change(VOTER, "n4")))
    world.run_for(TIMEOUT // 2)
    world.crash("n1")
    world.crash("n2")
    world.heal()
    assert world.raft("n4").configuration.learners == ("n4",)
    assert world.raft("n3").configuration.voters == FIVE
    assert world.elect() in ("n3", "n5")
    world.run_for(TIMEOUT)
    assert world.raft("n4").configuration.voters == FIVE


# -- changes that would lose the quorum ------------------------------------------------------------


@pytest.mark.scenario("S28")
def test_node_that_never_starts_is_not_promoted() -> None:
    world = cluster()
    world.elect("n1")
    world.run_for(TIMEOUT)
    world.crash("n3")
    refused = world.change("n1", Change(VOTER, "n4"))
    assert refused == Refused("NOT_CAUGHT_UP", "n1", "n4 is not a learner: add it as one first")
    commit(world, "n1", world.change("n1", Change(LEARNER, "n4")))
    for number in range(5):
        commit(world, "n1", world.propose("n1", b"%d" % number))
    refused = world.change("n1", Change(VOTER, "n4"))
    assert refused == Refused("NOT_CAUGHT_UP", "n1", "n4 is behind by 7, last seen never")
    world.run_for(10 * TIMEOUT)
    assert world.leader() == "n1"


@pytest.mark.scenario("S28")
def test_learner_that_lags_is_promoted_once_it_has_caught_up() -> None:
    world = Cluster(THREE, seed=1, options=replace(QUICK, promotion_lag_max=3, append_bytes_max=1, in_flight_max=1))
    world.elect("n1")
    for number in range(20):
        commit(world, "n1", world.propose("n1", b"%d" % number))
    commit(world, "n1", world.change("n1", Change(LEARNER, "n4")))
    world.add("n4")
    world.run_until(lambda: world.raft("n4").log.last_index > 5, within=TIMEOUT, what="n4 has begun to catch up")
    refused = world.change("n1", Change(VOTER, "n4"))
    assert refused[0] == "NOT_CAUGHT_UP"
    assert isinstance(refused, Refused)
    assert refused.detail.endswith("at most 3 is allowed")
    world.run_for(5 * TIMEOUT)
    commit(world, "n1", world.change("n1", Change(VOTER, "n4")))
    assert world.raft("n4").log.last_index >= 22


@pytest.mark.scenario("S28")
def test_live_voter_is_not_removed_while_another_is_down() -> None:
    world = cluster()
    world.elect("n1")
    world.crash("n3")
    world.run_for(2 * TIMEOUT)
    refused = world.change("n1", Change(REMOVE, "n2"))
    assert refused[:2] == ("NOT_CAUGHT_UP", "n1")
    commit(world, "n1", world.change("n1", Change(REMOVE, "n3")))
    world.run_for(10 * TIMEOUT)
    assert (world.leader(), world.raft("n1").current_term) == ("n1", 1)
    # Removing the dead voter was allowed.
    assert world.raft("n1").configuration.voters == ("n1", "n2")


# -- removing the leader ---------------------------------------------------------------------------


def test_a_leader_that_removes_itself_hands_the_cluster_to_the_others() -> None:
    world = cluster()
    world.elect("n1")
    world.run_for(TIMEOUT)
    commit(world, "n1", world.change("n1", Change(REMOVE, "n1")))
    assert world.raft("n1").role is Role.FOLLOWER
    world.run_until(lambda: world.leader() in ("n2", "n3"), within=5 * TIMEOUT, what="another leads")
    world.run_for(10 * TIMEOUT)
    assert world.leader() in ("n2", "n3")
    assert world.raft("n1").role is Role.FOLLOWER


@pytest.mark.parametrize("change", [REMOVE, LEARNER])
def test_a_removed_leader_with_the_longest_log_is_elected_once_more(change: ChangeKind) -> None:
    """The cluster has two voters. The remaining voter has a shorter log, so it cannot get the removed leader's vote."""
    world = cluster("n1", "n2")
    world.elect("n1")
    world.run_for(TIMEOUT)
    world.cut("n1", "n2")
    assert isinstance(world.change("n1", Change(change, "n1")), Accepted)
    world.run_for(3 * TIMEOUT)
    assert world.leader() is None
    world.heal()
    world.run_until(lambda: world.leader() == "n2", within=20 * TIMEOUT, what="n2 leads alone")
    world.elect()
    assert world.raft("n2").committed_configuration().voters == ("n2",)
