"""What the ledgers of handlers, workers and the SQL kinds answer about commands that have succeeded."""

import asyncio
import threading

import pytest

from fencepost import ResourceUnavailable, StaleLeader
from fencepost.application.worker.calls import CallHandler
from fencepost.base.token import FencingToken
from fencepost.outbox.capabilities import Success
from fencepost.outbox.resource import AttemptStatus
from fencepost.resources.sqlite.tables import FIND_MISSING

from ...servers.postgres import login_role, read_only
from ...waiting import eventually_async
from .support import (
    DRIVERS,
    NEW,
    OLD,
    alter,
    apply,
    as_kind,
    attempt,
    holder,
    in_node,
    outcome_of,
    pay,
    through_worker,
    using,
)

RESTORED = FencingToken(2, 1)


everywhere = pytest.mark.parametrize("place", [in_node, through_worker, as_kind])
both = using("sqlite:sqlite3", "postgres:session+psycopg")


async def found(resource, names):
    assert resource._has_ledger
    return " ".join(await resource._look_up_successes([Success(name, "l", 1, ord(name)) for name in names]))


@using(*DRIVERS)
async def test_every_driver_finds_the_missing_records(bank):
    resource = await apply(await in_node(bank), "aé")
    assert await found(resource, 'é%a"?') == "applied not-applied applied not-applied not-applied"
    assert (await found(resource, "a"), await found(resource, "")) == ("applied", "")


@both
@everywhere
@pytest.mark.parametrize(
    ("change", "answers"),
    [
        ("UPDATE fencepost_fence SET term = 1", "applied not-applied"),
        ("DELETE FROM fencepost_fence", "applied not-applied"),
        ("UPDATE fencepost_fence SET term = 3", "applied unknown"),
        ("UPDATE fencepost_fence SET cluster = 'another'", "unknown unknown"),
        ("UPDATE fencepost_operations SET resource = 'another'", "not-applied not-applied"),
        ("UPDATE fencepost_operations SET result = ''", "unknown not-applied"),
    ],
)
async def test_a_missing_record_counts_as_lost_only_if_nothing_else_explains_it(bank, place, change, answers):
    resource = await apply(await place(bank), "ab", NEW)
    alter(bank, "DELETE FROM fencepost_operations WHERE operation_id = 'b'", change)
    assert await found(resource, "ab") == answers


async def test_sqlite_uses_the_index_even_with_the_statistics_of_a_small_ledger(bank):
    await apply(await in_node(bank), "a")
    bank.query("ANALYZE")
    plan = bank.query("EXPLAIN QUERY PLAN " + FIND_MISSING.replace("?", "'[]'"))
    assert [step.split()[0] for *_, step in plan if "fencepost_operations" in step] == ["SEARCH", "SEARCH"]


@both
async def test_a_record_that_rules_attempts_out_is_no_success(bank):
    resource = await apply(await in_node(bank), "")
    await resource._rule_out(OLD, holder(OLD), attempt("a"))
    assert await found(resource, "a") == "not-applied"


@both
@pytest.mark.parametrize("place", [in_node, through_worker])
@pytest.mark.parametrize("ledger", ["older", "empty", "dropped"])
async def test_handlers_go_on_after_their_ledger_has_gone_back(bank, place, ledger):
    resource = await apply(await place(bank), "a", NEW)
    alter(bank, *(f"DELETE FROM {each}" for each in ("payments", "fencepost_operations", "fencepost_lanes")))
    alter(bank, "UPDATE fencepost_fence SET term = 1" if ledger == "older" else "DELETE FROM fencepost_fence")
    if ledger == "dropped":
        bank.query("DROP SCHEMA fencepost CASCADE" if bank.url else "DROP TABLE fencepost_operations")
    assert await found(resource, "a") == "not-applied"
    await asyncio.gather(outcome_of(resource, attempt("a"), NEW), return_exceptions=True)
    assert (await outcome_of(resource, attempt("a"), NEW)).status is AttemptStatus.SUCCEEDED
    assert (await found(resource, "a"), bank.payments()) == ("applied", ["a"])


@using("postgres:asyncpg")
async def test_records_that_an_ordered_lane_has_dropped_are_not_lost(bank):
    resource = await apply(await as_kind(bank, dedupe="ordered-lane", lane_results=2), "abc")
    assert await found(resource, "abcd") == "unknown applied applied not-applied"
    # A restored cluster repeats "c" at a higher position, while the record keeps its old position until it is dropped.
    await apply(resource, "", RESTORED)
    assert (await outcome_of(resource, attempt("c", ord("x"), lane="l", payload=b"{}"), RESTORED)).replayed
    await apply(resource, "yz", RESTORED)
    assert await resource._look_up_successes([Success("c", "l", 2, ord("x"))]) == ["unknown"]


@using("postgres:asyncpg")
async def test_a_record_from_before_a_restore_may_be_dropped_at_a_lower_index(bank):
    resource = await apply(await as_kind(bank, dedupe="ordered-lane", lane_results=2), "z")
    assert await found(await apply(resource, "abc", RESTORED), "z") == "unknown"


@using("postgres:session+psycopg")
@everywhere
async def test_a_standby_gives_no_answer_and_dead_connections_are_replaced(bank, place):
    resource = await apply(await place(bank), "a")
    assert await found(resource, "a") == "applied"
    with bank.server.as_standby(), pytest.raises(ResourceUnavailable, match=r"read-only|standby"):
        await found(resource, "")
    assert await found(resource, "a") == "applied"


@using("postgres:asyncpg")
async def test_a_server_that_was_retired_under_an_open_connection_gives_no_answer(bank):
    resource = await apply(await as_kind(bank), "a")
    assert await found(resource, "a") == "applied"
    with read_only(bank.server, "SYSTEM"), pytest.raises(ResourceUnavailable, match="read-only"):
        await found(resource, "b")


@using("postgres:asyncpg")
async def test_a_role_that_may_open_only_one_connection_gets_an_answer(bank):
    await as_kind(bank)
    with login_role(bank.server, "limited", "CONNECTION LIMIT 1") as bank.url:
        bank.query("GRANT pg_read_all_data, pg_write_all_data TO limited")
        assert await found(await apply(await as_kind(bank), "a"), "ab") == "applied not-applied"


@using("postgres:psycopg")
async def test_the_lookup_does_not_wait_for_a_handler_while_a_slot_is_free(bank):
    started, released = threading.Event(), threading.Event()

    def hanging(*arguments):
        yield from pay(*arguments)
        started.set()
        released.wait()

    resource = await bank.resource(hanging)
    running = asyncio.create_task(outcome_of(resource, attempt("a")))
    try:
        await asyncio.to_thread(started.wait)
        assert await found(resource, "a") == "not-applied"
    finally:
        released.set()
        await running


@using("postgres:asyncpg")
async def test_the_lookup_does_not_wait_for_a_batch(bank):
    resource, other = await apply(await as_kind(bank), "a"), await bank.connect()
    await other.execute("BEGIN; LOCK payments")
    running = asyncio.create_task(apply(resource, "b"))
    await eventually_async(lambda: other.fetch("SELECT FROM pg_locks WHERE NOT granted"), what="a waiting batch")
    assert await found(resource, "a") == "applied"
    assert await other.fetch("SELECT FROM pg_locks WHERE NOT granted")
    await other.close()
    await running


async def test_a_worker_that_does_not_announce_the_lookup_never_gets_it(bank, monkeypatch):
    actions, reply_to = [], CallHandler._reply

    async def as_older_worker(self, call):
        actions.append(call.action)
        reply = await reply_to(self, call)
        reply.look_up = False
        return reply

    monkeypatch.setattr(CallHandler, "_reply", as_older_worker)
    leader = await apply(await through_worker(bank), "")
    assert (leader._has_ledger, await leader._look_up_successes([Success("a", "", 1, 1)])) == (False, ["unknown"])
    assert actions == ["describe", "claim"]


@both
@everywhere
@pytest.mark.parametrize("higher", [NEW, RESTORED])
async def test_a_refusal_carries_the_token_of_the_fence(bank, place, higher):
    resource = await apply(await place(bank), "")
    await apply(await place(bank), "", higher)
    for call in (outcome_of(resource, attempt("a")), resource.claim(OLD, holder(OLD))):
        with pytest.raises(StaleLeader) as refused:
            await call
        error = refused.value
        assert error.fence_token == higher
        assert ("restored copy" in error.message, "steps down" in error.next_step) == (higher != NEW, higher == NEW)
