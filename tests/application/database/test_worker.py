"""A database behind a `service` resource."""

import asyncio

import pytest

from fencepost import Command, CommandInvalid, ResourceUnavailable, StaleLeader, Wait, WrongCluster
from fencepost.api.commands import CancelCommand
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.resource import AttemptStatus, QueryStatus

from ...waiting import eventually_async
from ..worker.processes import SECRET, WorkerProcess
from ..worker.serving import outbox_of, service
from .support import NEW, OLD, attempt, outcome_of, through_worker, using


@using("sqlite:sqlite3", "postgres:session+asyncpg")
async def test_fence_and_ledger_are_kept_when_the_handlers_move_from_a_node_to_workers(bank):
    node = await bank.resource(cluster="cluster")
    first = attempt("a", 1, payload=b" 1\n")
    await outcome_of(node, first)
    leader = await through_worker(bank, batch_limit=8)
    await leader.claim(NEW, "n2")
    outcomes = await leader.execute(NEW, "n2", [first._replace(number=2), attempt("b", 2), attempt("c", 3)])
    assert {(each.status, each.result) for each in outcomes} == {(AttemptStatus.SUCCEEDED, b'{"attempt":1}')}
    assert sorted(bank.payments()) == ["a", "b", "c"]
    with pytest.raises(StaleLeader):
        await outcome_of(node, attempt("d", 4))
    assert leader.absence_is_final
    assert [(await leader.query(each)).found for each in (first, attempt("d", 4))] == [
        QueryStatus.APPLIED,
        QueryStatus.NOT_APPLIED,
    ]
    assert await leader.forget(NEW, "n2", 2, 1) is True
    assert sorted(each.operation_id for each in bank.ledger().operations) == ["b", "c"]
    await node.claim(NEW._replace(term=3), "n3")
    assert await leader.fence() == ((1, 3), "n3")
    with pytest.raises(StaleLeader):
        await outcome_of(leader, attempt("e", 5), NEW)


async def test_a_leader_that_sends_no_digest_and_a_worker_without_a_claim_use_the_same_ledger(bank):
    await outcome_of(await bank.resource(cluster="cluster"), attempt("a"))
    leader = await through_worker(bank)  # It has not asked for a description, so it knows of no ledger.
    assert (await outcome_of(leader, attempt("a", number=2), NEW)).result == b'{"attempt":1}'
    assert (bank.payments(), bank.ledger().fences[0].token) == (["a"], NEW)


async def test_the_ledger_of_another_cluster_is_released_through_a_worker(bank):
    await bank.resource(token=NEW, cluster="deleted")
    leader = await through_worker(bank)
    with pytest.raises(WrongCluster, match="fencepost resource release db"):
        await leader.claim(OLD, "n1")
    assert await leader.foreign_fence() == ("db", "deleted", NEW, "n2")
    assert await leader.release(OLD, "n1", "deleted")
    await leader.claim(OLD, "n1")


async def test_workers_without_a_ledger_are_not_asked_about_one():
    async with service(outbox_of(lambda *_: None, "fenced"), "fenced") as leader:
        await leader.claim(OLD, "n1")
        assert (await leader.fence(), await leader.forget(OLD, "n1", 9, 9)) == ((OLD, "n1"), False)
        assert not await leader._rule_out(OLD, "n1", attempt("a"))
        with pytest.raises(CommandInvalid, match="no ledger"):
            await leader.foreign_fence()


async def test_commands_wait_while_a_worker_cannot_reach_its_database(bank):
    leader = await through_worker(bank)
    await leader.claim(OLD, "n1")
    path, bank.path = bank.path, bank.path / "missing"
    outcome = await outcome_of(leader, attempt("a"))
    assert outcome.status is AttemptStatus.NOT_ATTEMPTED
    assert "unable to open database file; check the database" in outcome.error
    with pytest.raises(ResourceUnavailable, match="unable to open database file; check the database"):
        await leader.claim(OLD, "n1")
    with pytest.raises(ResourceUnavailable, match="unable to open"):  # The leader repeats only a query that fails.
        await leader.query(attempt("a"))
    with pytest.raises(ResourceUnavailable, match="unable to open"):
        await leader._rule_out(OLD, "n1", attempt("a"))
    bank.path = path
    assert (await outcome_of(leader, attempt("a"))).status is AttemptStatus.SUCCEEDED


async def test_a_call_that_arrives_after_it_was_ruled_out_applies_nothing(bank):
    leader, slow = await through_worker(bank), await through_worker(bank)
    await leader.claim(OLD, "n1")
    assert await leader._rule_out(OLD, "n1", attempt("a"))
    assert ((await outcome_of(slow, attempt("a"))).status, bank.payments()) == (AttemptStatus.NOT_ATTEMPTED, [])


DYING = """
import os, sqlite3, fencepost

outbox = fencepost.Outbox()
outbox.database("db", connect=lambda: sqlite3.connect("bank.db"))

@outbox.around
def die_after_the_commit(context):
    yield
    os._exit(1)

@outbox.effect(resource="db", payload=list)
def pay(context, death, connection):
    connection.execute("INSERT INTO payments (id) VALUES ('a')")
    if context.attempt > 1:
        raise fencepost.Permanent("declined")
    if "before the commit" in death:
        os._exit(1)
"""
SERVICE = """
[resources.db]
kind = "service"
url = "{}"
secret_file = "../secret"
guarantee = "fenced"
max_attempts = {}
backoff_max = "200ms"
effects.pay = {{}}
"""


@pytest.mark.endure
@pytest.mark.parametrize(
    ("death", "attempts", "cancel", "state"),
    [
        ("before the commit", 1, False, "dead"),
        ("before the commit", 9, False, "failed"),
        ("before the commit", 9, True, "cancelled"),
        ("after the commit", 9, True, "succeeded"),
    ],
)
async def test_the_ledger_settles_a_command_whose_worker_died(bank, tmp_path, death, attempts, cancel, state):
    (tmp_path / "effects.py").write_text(DYING)
    (tmp_path / "secret").write_text(SECRET)
    worker = WorkerProcess(tmp_path)
    definitions = SERVICE.format(worker.url, attempts)
    async with worker, LocalCluster(tmp_path / "cluster", nodes=["n1"], definitions=definitions) as cluster:
        cluster.start()
        await cluster.ready()
        async with cluster.client(timeout_s=60) as client:

            async def is_settled():
                return (await client.get("a")).state == state

            await client.submit(Command("a", "db", "pay", payload=[death]), wait=Wait.COMMITTED)
            await asyncio.to_thread(worker.process.wait, 60)
            if cancel:
                await client.ask(CancelCommand("a"))
            await worker.start()
            await eventually_async(is_settled, within_s=30, what=state)
    assert bank.payments() == ["a"] * (state == "succeeded")
