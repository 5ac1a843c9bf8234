"""With ``reuse_ids_after``, a ledger executes an id again although it has the record of an earlier use."""

import asyncio
import math
import shutil
import sqlite3
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

from fencepost import Client, Command, NotFound, Wait
from fencepost.base.token import FencingToken
from fencepost.base.units import SECOND
from fencepost.outbox.dispatch.calls.spans import execute_with_spans
from fencepost.outbox.resource import AttemptStatus, AttemptWithMetadata, QueryStatus, Reuse
from fencepost.resources.common.ledger.audit import check_ledger
from fencepost.resources.common.outcomes import succeeded

from ...cli.running import run
from ...in_process import configured, running
from ...waiting import eventually_async
from .support import OLD, as_kind, attempt, execute, holder, in_node, outcome_of, pay, through_worker, using

pytestmark = pytest.mark.slow

RESTORED = FencingToken(2, 2)
databases = using("sqlite:sqlite3", "postgres:psycopg", "postgres:session+asyncpg")
ledgers = pytest.mark.parametrize("make", [as_kind, in_node, through_worker])


def use(resource, index, *, submitted=0, incarnation=1, since=None, **fields):
    """An attempt at the position ``index``, of a command that was submitted at that index unless it has moved."""
    payload = b"{}" if resource.kind in ("sqlite", "postgres") else b"1"
    reuse = Reuse(incarnation if since is None else since, incarnation, submitted or index)
    return AttemptWithMetadata.of(attempt("nightly", index, payload=payload, **fields), {}, reuse=reuse)


async def runs(resource, command, token=OLD):
    outcome = await outcome_of(resource, command, token)
    assert outcome.status is AttemptStatus.SUCCEEDED, outcome
    return not outcome.replayed


@databases
@ledgers
@pytest.mark.parametrize("lane", ["", "l"])
async def test_each_use_runs_once(bank, make, lane):
    resource = await make(bank)
    await resource.claim(OLD, holder(OLD))
    for index in (10, 20):
        assert await runs(resource, use(resource, index, lane=lane))
    third = use(resource, 30, lane=lane)
    assert (await resource.query(third)).found is QueryStatus.NOT_APPLIED
    assert await runs(resource, third)
    assert (await resource.query(third)).found is QueryStatus.APPLIED
    retried, redriven = third._replace(number=2), use(resource, 40, submitted=30, number=3, lane=lane)
    late, without_the_setting = use(resource, 20, lane=lane), attempt("nightly", 50, lane=lane, payload=third.payload)
    assert [await runs(resource, each) for each in (retried, redriven, late, without_the_setting)] == [False] * 4
    assert bank.payments() == ["nightly"] * 3
    assert not check_ledger(bank.ledger())


@databases
@ledgers
async def test_record_from_before_a_restore_counts_until_the_leader_says_otherwise(bank, make):
    resource = await make(bank)
    await resource.claim(OLD, holder(OLD))
    assert await runs(resource, use(resource, 10))
    await resource.claim(RESTORED, holder(RESTORED))
    assert not await runs(resource, use(resource, 20, incarnation=2), RESTORED)
    assert await runs(resource, use(resource, 5, incarnation=2, since=0), RESTORED)
    assert not await runs(resource, use(resource, 5, incarnation=2, since=0, number=2), RESTORED)
    assert bank.payments() == ["nightly"] * 2


@databases
@pytest.mark.parametrize(("rolls_back", "status"), [(False, AttemptStatus.RETRY), (True, AttemptStatus.DOUBT)])
async def test_failing_handler_is_not_given_the_result_of_the_earlier_use(bank, rolls_back, status):
    def script(context, payload, connection):
        if bank.payments():
            if not rolls_back:
                raise KeyError
            with suppress(sqlite3.IntegrityError):
                yield execute(
                    connection, "ROLLBACK" if bank.url else "INSERT OR ROLLBACK INTO accounts VALUES (1), (1)"
                )
        else:
            yield from pay(context, payload, connection)

    resource = await bank.resource(script)
    assert await runs(resource, use(resource, 10))
    assert (await outcome_of(resource, use(resource, 20))).status is status


async def test_traced_attempt_keeps_what_its_ledger_must_know():
    class Target:
        name = "db"

        async def execute(self, token, holder, attempts):
            got.extend((each._server, each._redoes, each._reuse) for each in attempts)
            return [succeeded(b"1")]

    got, marks = [], ("primary", "7:a", Reuse(1, 1, 7))
    traced = AttemptWithMetadata.of(attempt("a"), {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}, math.inf, *marks)
    await execute_with_spans(Target(), OLD, "n1", [traced])
    assert got == [marks]


@asynccontextmanager
async def node_on(bank, folder):
    target = f'kind = "postgres"\nurl = "{bank.url}"' if bank.url else f'kind = "sqlite"\npath = "{bank.path}"'
    effect = 'effects.pay.sql = "INSERT INTO payments (id) VALUES (:operation_id)"'
    file = configured(folder, f'[outbox]\nreuse_ids_after = "0s"\n[resources.db]\n{target}\n{effect}\n')
    file = replace(file, outbox=replace(file.outbox, retention_ns=SECOND))
    async with running(file) as node, Client([endpoint := str(file.node.client)]) as client:
        yield node, client, endpoint


async def nightly(client):
    """Submit the command once the cluster has forgotten its last use, and return whether it was replayed."""

    async def is_forgotten():
        try:
            return not await client.get("nightly")
        except NotFound:
            return True

    await eventually_async(is_forgotten)
    answer = await client.submit(Command("nightly", "db", "pay", "", b"{}"), wait=Wait.DONE)
    assert answer.state == "succeeded"
    return answer.replayed


@using("sqlite:sqlite3", "postgres:psycopg")
async def test_node_runs_a_recurring_id_and_calls_it_replayed_just_after_a_restore(bank, tmp_path):
    async with node_on(bank, tmp_path) as (node, client, _):
        await client.backup(tmp_path / "backup")
        assert [await nightly(client) for _ in range(2)] == [False, False]
        data = node.configuration.node.data_dir
    assert bank.payments() == ["nightly"] * 2
    shutil.rmtree(data)
    assert run("snapshot", "restore", str(tmp_path / "backup"), str(data)).exit_code == 0
    async with node_on(bank, tmp_path) as (_, client, endpoint):
        await client.release_cluster()
        submit = ("submit", "db", "pay", "{}", "--id", "nightly", "-o", "json", "--endpoints", endpoint)
        assert '"replayed":true' in (await asyncio.to_thread(run, *submit)).stdout.replace(" ", "")
        assert await nightly(client)
    assert bank.payments() == ["nightly"] * 2
