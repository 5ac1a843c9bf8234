"""What a node measures about itself, and the recent events that it keeps."""

from typing import Any

import pytest

from fencepost.outbox.dispatch.policy import RetryPolicy
from fencepost.outbox.handlers import Permanent, Retryable
from fencepost.outbox.requests import Wait
from fencepost.outbox.resource import Attempt, Guarantee
from fencepost.outbox.service.events import RECENT_EVENTS_KEPT
from fencepost.outbox.state.command_state import CommandState

from ...world import ELECTION_S, ONE, ResourceSpec, SimNode, World


def happened(node: SimNode) -> list[tuple[str, Any]]:
    """The node's recent events, each as its name and its subject."""
    return [
        (row["event"], row.get("leader") or row.get("target") or row["resource"] or row.get("reason"))
        for row in node.events.since(0)
    ]


# -- leadership -------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.requirement(42, 95, 96)
def test_leadership_duration_and_lease_margin_are_measured() -> None:
    with World(seed=1) as world:
        leader = world.active_leader()
        assert leader.measures.leading_s < ELECTION_S
        world.advance(30)
        measures = leader.measures
        assert measures.leading_s == pytest.approx(30, abs=ELECTION_S)
        # Every heartbeat renews the lease, and the round trip takes two milliseconds.
        options = leader.raft.options
        assert measures.least_lease_left_ns is not None
        lost_ns = options.election_timeout - measures.least_lease_left_ns
        assert options.heartbeat_interval <= lost_ns < options.heartbeat_interval * 1.1
        assert sum(measures.leaderships.counts) == 0
        world.isolate(leader.name)
        world.until(lambda: not leader.leads)
        assert (measures.leading_s, sum(measures.leaderships.counts)) == (0, 1)
        assert measures.leaderships.sum_s == pytest.approx(30 + ELECTION_S, abs=ELECTION_S)
        assert measures.least_lease_left_ns <= options.heartbeat_interval, "it had run out"
        assert leader.raft.lease_left(leader.loop.now()) is None


@pytest.mark.requirement(97, 98)
def test_campaigns_and_refused_votes_are_counted() -> None:
    with World(seed=2) as world:
        leader = world.active_leader()
        away = next(node for node in world.up() if node is not leader)
        world.isolate(away.name)
        world.advance(4 * ELECTION_S)
        assert away.measures.campaigns >= 1
        assert away.raft.votes_refused == {}, "nobody has heard it"
        # The node can exchange votes with the other follower again, but gets no heartbeats from the leader.
        world.heal()
        world.network.cut(leader.name, away.name)
        world.advance(3 * ELECTION_S)
        assert away.raft.votes_refused.get("leader-alive", 0) >= 1
        assert away.measures.elections_begun == 0, "a pre-vote spends no term"
        assert leader.raft.votes_refused == {}
        world.heal()


@pytest.mark.requirement(98)
def test_vote_refused_for_a_stale_log_counts_once_per_voter() -> None:
    with World(seed=2) as world:
        leader = world.active_leader()
        behind, other = (node for node in world.up() if node is not leader)
        world.isolate(behind.name)
        world.done(leader, "a", "b")
        world.crash(leader.name)
        world.advance(1.1 * ELECTION_S)  # Until then, the reason would be that the leader is alive.
        world.heal()
        world.campaign(behind.name)
        assert world.active_leader() is other
        assert behind.raft.votes_refused == {"log-behind": 1}
        assert other.raft.votes_refused == {}


@pytest.mark.requirement(99, 101)
def test_unapplied_entries_at_election_are_measured() -> None:
    with World(seed=4) as world:
        leader = world.active_leader()
        assert leader.measures.unapplied_at_election == 0
        heir, other = (node for node in world.up() if node is not leader)
        # The followers receive the entries, and the leader crashes before they learn of the commit.
        leader.resource.hold_before = True
        world.submit(leader, *[f"a{number}" for number in range(20)], wait=Wait.COMMITTED)
        world.until(lambda: heir.raft.log.last_index == leader.raft.log.last_index > heir.applier.last_applied + 10)
        world.crash(leader.name)
        after = world.active_leader(other_than=leader.name)
        assert 10 < after.measures.unapplied_at_election <= 21
        assert after.measures.leader_changes == 2
        assert other.measures.leader_changes == 2


# -- commands ---------------------------------------------------------------------------------------


def refuse(attempt: Attempt) -> bytes:
    if attempt.operation_id.startswith("retry"):
        raise Retryable("503")
    if attempt.operation_id.startswith("bad"):
        raise Permanent("no such account")
    return b"{}"


def test_finished_commands_and_operator_decisions_count_once_on_every_node() -> None:
    policy = RetryPolicy(max_attempts=2, backoff_ns=10_000_000, backoff_max_ns=10_000_000)
    with World(ResourceSpec(effects={"credit": refuse}, policy=policy), seed=5) as world:
        leader = world.active_leader()
        world.submit(leader, "good", "bad", "retry-1", "retry-2", wait=Wait.DONE)
        world.until(lambda: leader.record("retry-1").state is CommandState.DEAD)
        world.until(lambda: leader.record("retry-2").state is CommandState.DEAD)
        world.reply(leader, "command.discard", id="retry-1")
        world.reply(leader, "command.redrive", id="retry-2")
        world.until(lambda: leader.record("retry-2").state is CommandState.DEAD)
        world.settle()
        for node in world.up():
            assert {state.value: count for state, count in node.command_counts.ended["ledger"].items()} == {
                "succeeded": 1,
                "failed": 2,  # This count includes the discarded dead letter.
                "dead": 3,  # "retry-2" became a dead letter twice.
            }
            assert node.command_counts.decisions == {("ledger", "discard"): 1, ("ledger", "redrive"): 1}


def test_doubt_and_its_resolution_are_counted() -> None:
    with World(ResourceSpec(guarantee=Guarantee.NAKED), seed=6) as world:
        leader = world.active_leader()
        leader.resource.hold_after = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        world.crash(leader.name)
        leader = world.active_leader(other_than=leader.name)
        world.until(lambda: leader.record("a").state is CommandState.IN_DOUBT)
        word: dict[str, Any] = {"as": "done", "note": "seen"}
        world.reply(leader, "command.resolve", id="a", **word)
        assert leader.command_counts.ended == {"ledger": {CommandState.IN_DOUBT: 1, CommandState.SUCCEEDED: 1}}
        assert leader.command_counts.decisions == {("ledger", "resolve"): 1}


def test_dispatch_and_outcome_applied_together_count_as_one_finished_command() -> None:
    """The outcome is proposed while the dispatch waits for its commit: both are applied at once."""
    with World(seed=7) as world:
        leader = world.active_leader()
        followers = [node.name for node in world.up() if node is not leader]
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.record("a").state is CommandState.COMMITTED)
        world.cut([(name, leader.name) for name in followers])
        world.until(lambda: world.specs[0].store.effects)
        world.heal()
        world.settle()
        assert all(node.command_counts.ended == {"ledger": {CommandState.SUCCEEDED: 1}} for node in world.up())


# -- events -------------------------------------------------------------------------------------


def test_events_record_leader_changes_stale_token_refusals_and_membership_changes() -> None:
    with World(seed=8) as world:
        leader = world.active_leader()
        leader.resource.hold_before = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        # The leader is cut off. Its call arrives after the successor has claimed the fence.
        world.isolate(leader.name)
        successor = world.active_leader(other_than=leader.name)
        leader.resource.hold_before = False
        leader.resource.release()
        world.heal()
        world.until(lambda: ("stale-refused", "ledger") in happened(leader), what="the refusal")
        world.until(lambda: ("follows", successor.name) in happened(leader))
        names = [event for event, _ in happened(leader)]
        assert names.index("leads") < names.index("stopped-leading") < names.index("follows")
        assert ("leads", "elected") in happened(successor)
        world.reply(successor, "member.add", node="n4", address="n4:1", learner=True)
        row = successor.events.since(0)[-1]
        assert (row["event"], row["learners"]) == ("members", ["n4"])
        body = world.reply(successor, "events", after_number=row["number"] - 1)
        assert body["happened"] == [row]
        assert body["elections"][-1]["node"] == successor.name


def test_events_record_a_transfer_and_its_failure() -> None:
    with World(seed=9) as world:
        leader = world.active_leader()
        target = next(node for node in world.up() if node is not leader)
        world.pause(target.name)
        world.call(leader, "cluster.transfer_leader", target=target.name)
        world.until(lambda: ("keeps-leading", target.name) in happened(leader), within_s=20)
        assert ("hands-over", target.name) in happened(leader)
        world.resume(target.name)


def test_oldest_events_are_dropped() -> None:
    with World(seed=10, voters=ONE) as world:
        node = world.active_leader()
        for number in range(RECENT_EVENTS_KEPT + 5):
            node.effects.stale_refusals["ledger"] = number + 1
            node.events.before_turn_ends(0)
        found = node.events.since(0)
        assert len(found) == RECENT_EVENTS_KEPT
        assert [row["number"] for row in found] == list(range(found[0]["number"], found[-1]["number"] + 1))
