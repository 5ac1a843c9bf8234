"""A simulated cluster with clients and resources completes its work, and its nodes agree."""

import pytest

from fencepost.jepsen.sim.resource import ResourceSpec
from fencepost.jepsen.sim.users.jobs import Fate, Kind
from fencepost.jepsen.sim.users.load import Load, LoadSettings
from fencepost.jepsen.sim.world import World
from fencepost.outbox.requests import Answer, Wait
from fencepost.outbox.resource import Guarantee

from .observers import MILLISECOND, SECOND, CoreInvariants, running_world

RESOURCES = (
    ResourceSpec("ledger", batch_limit=4, concurrency=2),
    ResourceSpec("keyed", guarantee=Guarantee.KEYED),
    ResourceSpec("naked", guarantee=Guarantee.NAKED),
)


@pytest.mark.parametrize("nodes", [1, 3, 5])
@pytest.mark.endure
def test_commands_run_once_and_states_agree_under_load(nodes: int) -> None:
    with World(2, nodes, resources=RESOURCES, observers=[CoreInvariants()]) as world:
        world.start_all()
        load = Load(world, LoadSettings(clients=5, think_ns=200 * MILLISECOND))
        load.start()
        world.run_for(8 * SECOND)
        load.stop()
        world.run_until(lambda: load.at_rest and world.settled())
        assert len(load.jobs) > 40
        assert [job for job in load.jobs if not job.done] == []
        hashes = world.state_hashes()
        assert len(hashes) == nodes
        assert len(set(hashes.values())) == 1
        executed = [each for resource in world.resources.values() for each in resource.store.operations]
        commands = [job for job in load.jobs if job.kind is Kind.SUBMIT]
        assert sorted(each.operation_id for each in executed) == sorted(job.name for job in commands)
        assert {job.kind for job in load.jobs} == {Kind.SUBMIT, Kind.PROPOSE, Kind.READ}


def test_simulated_client_records_the_requests_and_answers_of_each_job() -> None:
    with running_world() as world:
        leader = world.elect().name
        other = next(name for name in world.names if name != leader)
        begun_ns = world.now_ns
        job = world.client("alice").submit("a", at=other, lane="l", payload=b"[1]", wait=Wait.COMMITTED)
        assert job.fate is Fate.OPEN
        world.run_until(lambda: job.done)
        first, last = job.tries[0], job.tries[-1]
        assert (first.node, first.boot) == (other, 1)
        assert isinstance(first.answer, Answer)
        assert first.answer.code == "NOT_LEADER"
        assert len(job.tries) == 2, "the leader's address came with the refusal"
        assert (last.node, last.answer) == (leader, job.final)
        assert begun_ns == job.begun_ns == first.sent_ns < first.answered_ns < last.sent_ns < last.answered_ns
        assert (job.client, job.ended_ns) == ("alice", last.answered_ns)


def test_client_retries_commands_but_not_proposals() -> None:
    with running_world() as world:
        leader = world.elect().name
        world.cut_clients(leader)
        command = world.client().submit("a", at=leader)
        proposal = world.client().propose("p", b"p", at=leader)
        world.run_for(5 * SECOND)
        world.mend_clients(leader)
        world.run_until(lambda: command.done)
        assert len(command.tries) > 1
        assert command.tries[0].answer is None
        assert proposal.fate is Fate.UNKNOWN
        assert len(proposal.tries) == 1


def test_resource_outage_delays_only_its_commands() -> None:
    with running_world(resources=RESOURCES[:2]) as world:
        ledger = world.resources["ledger"]
        ledger.go_down()
        away, there = world.client().submit("a", resource="ledger"), world.client().submit("b", resource="keyed")
        world.run_for(5 * SECOND)
        assert there.done
        assert not away.done
        ledger.come_up()
        world.run_until(lambda: away.done)


def test_retry_after_lost_response_is_deduplicated() -> None:
    for told in (True, False):
        with running_world() as world:
            ledger = world.resources["ledger"]
            ledger.lose_answers(1, told=told)
            job = world.client().submit("a")
            world.run_until(lambda: job.done)  # noqa: B023
            executes = [call for call in ledger.calls if call.kind == "execute"]
            outcomes = [attempt.outcome for call in executes for attempt in call.attempts]
            assert [outcome is not None and outcome.replayed for outcome in outcomes] == [False, True]
            assert len(ledger.store.operations) == 1
            assert (job.ended_ns - job.begun_ns > 5 * SECOND) is not told, (
                "a silent loss is noticed only by the timeout"
            )


def test_command_held_during_resource_restart_runs_once() -> None:
    with running_world() as world:
        ledger = world.resources["ledger"]
        ledger.hang()
        job = world.client().submit("a")
        world.run_for(SECOND)
        assert ledger.store.operations == []
        ledger.restart()
        world.run_until(lambda: job.done)
        assert len(ledger.store.operations) == 1


def test_resource_restore_undoes_later_commands() -> None:
    with running_world() as world:
        ledger = world.resources["ledger"]
        client = world.client()
        first = client.submit("a")
        world.run_until(lambda: first.done)
        backup = ledger.backup()
        second = client.submit("b")
        world.run_until(lambda: second.done)
        assert [each.operation_id for each in ledger.store.operations] == ["a", "b"]
        ledger.restore(backup)
        assert [each.operation_id for each in ledger.store.operations] == ["a"]
        third = client.submit("c")
        world.run_until(lambda: third.done)
        assert [each.operation_id for each in ledger.store.operations] == ["a", "c"]
        assert len(ledger.calls) > 3, "a restore does not erase the record of calls"


def test_leader_cut_off_from_resource_is_replaced() -> None:
    with running_world() as world:
        leader = world.elect()
        ledger = world.resources["ledger"]
        ledger.unreached[leader.name] = None
        job = world.client().submit("a")
        world.run_until(lambda: job.done, within_ns=120 * SECOND)
        assert world.elect().name != leader.name
