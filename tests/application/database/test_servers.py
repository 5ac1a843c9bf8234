"""Which PostgreSQL server answers, after its address has moved, its packets have vanished or it was restarted."""

import asyncio
import threading
from contextlib import closing, contextmanager, nullcontext

import pytest

from fencepost import ResourceUnavailable
from fencepost.application.database import ledger, watch
from fencepost.application.worker.calls import CallHandler
from fencepost.base.errors import Outcome
from fencepost.outbox.capabilities import Success
from fencepost.outbox.resource import AttemptStatus, AttemptWithMetadata
from fencepost.resources.postgres.server import is_server
from fencepost.resources.postgres.tables import READ_SERVER
from fencepost.sources.handler_rows import rows_on

from ...servers.address import address_of
from ...servers.postgres import SecondServer, pgbouncer
from ...servers.program import shared
from ...waiting import eventually_async
from .support import (
    DRIVERS,
    OLD,
    Bank,
    apply,
    as_kind,
    attempt,
    in_node,
    outcome_of,
    pay,
    through_worker,
    using,
)

SUCCEEDED = AttemptStatus.SUCCEEDED
POOLS = ["django", "session", "session+asyncpg", "asyncpg-pool", "psycopg", "psycopg2", "async-psycopg"]

every_driver = using(*(each for each in DRIVERS if each.startswith("postgres")))
every_pool = using(*(f"postgres:{each}" for each in POOLS))
everywhere = pytest.mark.parametrize("place", [in_node, through_worker, as_kind])


def name_of(bank):
    return bank.query(READ_SERVER)[0][0]


def on(server, name, index=1, **fields):
    return AttemptWithMetadata.of(attempt(name, index, **fields), {}, server=server)


def command(resource, server, name):
    return on(server, name, payload=b"{}" if resource.kind == "postgres" else b"1")


class Failover:
    """The bank is reached through an address, and with a pool. ``new`` is a copy that lacks all payments."""

    async def begin(self, bank, config):
        self.bank, server = bank, shared(SecondServer, config)
        server.empty()
        self.new = await Bank(None, server, bank.stack).connected("psycopg")
        await self.new.resource(cluster="cluster")
        self.old_name, self.new_name = name_of(bank), name_of(self.new)
        self.address = await bank.stack.enter_async_context(address_of(bank.server.port))
        bank.url = bank.url.replace(str(bank.server.port), str(self.address.port))
        await with_pool(bank)
        bank.stack.push_async_callback(self.address.close)  # A pool would wait for its dead connections to close.
        return self

    def move(self, *, silently=False):
        self.address.target = self.new.server.port
        if silently:
            self.address.silent.add(self.bank.server.port)


async def with_pool(bank):
    from psycopg2.pool import ThreadedConnectionPool
    from psycopg_pool import AsyncConnectionPool, ConnectionPool

    await bank.connected(bank.driver)
    if bank.driver == "django":
        from django.db import connections

        connections.settings["bank"]["CONN_MAX_AGE"] = 600
    elif bank.driver == "psycopg2":
        pool = await asyncio.to_thread(ThreadedConnectionPool, 3, 3, bank.url)
        bank.stack.callback(pool.closeall)
        bank.connect = pool.getconn
    elif bank.driver == "psycopg":
        pool = bank.stack.enter_context(ConnectionPool(bank.url, min_size=3, open=False))
        await asyncio.to_thread(pool.wait)
        bank.connect = pool.connection
    elif bank.driver == "async-psycopg":
        pool = await bank.stack.enter_async_context(AsyncConnectionPool(bank.url, min_size=3, open=False))
        await pool.wait()
        bank.connect = pool.connection


@pytest.fixture
async def failover(bank, pytestconfig, monkeypatch):
    monkeypatch.setattr(watch, "OVERDUE_S", 0.1)
    return await Failover().begin(bank, pytestconfig)


async def succeeds_on(resource, server, name):
    """Do as a leader does. Each connection that a pool still has to the old server may cost one round."""
    for _ in range(10):
        try:
            await resource.claim(OLD, "n1")
            outcome = await outcome_of(resource, command(resource, server, name))
        except ResourceUnavailable:
            continue
        if outcome.status is not AttemptStatus.NOT_ATTEMPTED:
            return outcome.status is SUCCEEDED
    return False


@pytest.mark.parametrize("place", [in_node, as_kind])
async def test_sqlite_has_no_server(bank, place):
    assert await (await place(bank))._find_server("left") == ""


@every_driver
async def test_every_driver_names_the_server_and_applies_an_attempt_only_there(bank):
    calls = []
    resource = await bank.resource(lambda *arguments: calls.append(1) or pay(*arguments))
    for lane in ("", "l"):
        with pytest.raises(ResourceUnavailable, match="but server another was checked") as raised:
            await outcome_of(resource, on("another", "a", lane=lane))
        assert (raised.value.outcome, calls, bank.ledger().operations) == (Outcome.RETRY, [], [])
    assert (await outcome_of(resource, on(await resource._find_server(), "b"))).status is SUCCEEDED
    bank.query("DROP SCHEMA fencepost CASCADE")
    assert await resource._find_server() == name_of(bank)
    assert not bank.query("SELECT to_regnamespace('fencepost')")[0][0]


@using("postgres:psycopg2")
async def test_the_condition_of_the_scripts_holds_only_for_the_name_of_the_server(bank):
    started, number = name_of(bank).split("/")
    others = [f"{started}/{number}1", f"{started}/{number[1:]}", f"1{started[1:]}/{number}", "it's/1", ""]
    with closing(bank.connect()) as connection, connection.cursor() as cursor:
        cursor.execute("SET TimeZone = 'Asia/Tokyo'; SET DateStyle = 'German, DMY'; SET search_path = ''")
        cursor.execute(f"SELECT {', '.join(map(is_server, (name_of(bank), *others)))}")
        assert list(cursor.fetchone()) == [True] + [False] * len(others)


@using("postgres:psycopg2")
@everywhere
@pytest.mark.parametrize("pooler", [False, True])
async def test_a_restarted_server_is_another_one_for_attempts_queries_and_lookups(bank, place, pooler):
    if pooler:
        bank.url = bank.stack.enter_context(pgbouncer(bank.server, "DISCARD ALL"))
    resource = await apply(await place(await bank.connected(bank.driver)), "a")
    before, successes = await resource._find_server(), [Success("a", "l", 1, ord("a"))]
    assert await resource._look_up_successes(successes, before) == ["applied"]
    bank.server.restart()
    after = name_of(bank)
    assert await succeeds_on(resource, after, "b")
    assert before != after == await resource._find_server()
    late = command(resource, before, "c")
    for ask in (
        lambda: outcome_of(resource, late),
        lambda: resource.query(late),
        lambda: resource._look_up_successes(successes, before),
    ):
        with pytest.raises(ResourceUnavailable, match=f"from server {after}, but server {before} was") as raised:
            await ask()
        assert raised.value.outcome is Outcome.RETRY
    assert bank.payments() == ["a", "b"]


@using("postgres:psycopg2")
@everywhere
async def test_a_server_that_keeps_answering_is_named_although_it_was_left(bank, place):
    resource = await apply(await place(bank), "")
    assert await resource._find_server(name_of(bank)) == name_of(bank) == await resource._find_server()
    assert await succeeds_on(resource, name_of(bank), "a")


@every_pool
@pytest.mark.parametrize("silently", [False, True])
async def test_a_pool_gets_off_the_server_that_was_left(bank, failover, silently):
    resource = await apply(await in_node(bank), "a")
    failover.move(silently=silently)
    assert await resource._find_server(failover.old_name) == failover.new_name
    assert await succeeds_on(resource, failover.new_name, "b")
    assert (bank.payments(), failover.new.payments()) == (["a"], ["b"])


@using("postgres:asyncpg")
@pytest.mark.parametrize("silently", [False, True])
async def test_the_kind_postgres_gets_off_it_too_even_during_a_batch(bank, failover, silently):
    resource = await apply(await as_kind(bank), "a")
    assert await resource._find_server() == failover.old_name
    failover.move(silently=silently)
    batch = asyncio.gather(outcome_of(resource, command(resource, failover.old_name, "x")), return_exceptions=True)
    await asyncio.wait([batch], timeout=0 if silently else None)
    assert await resource._find_server(failover.old_name) == failover.new_name
    assert batch.done()
    await resource.claim(OLD, "n1")
    assert (await outcome_of(resource, command(resource, failover.new_name, "b"))).status is SUCCEEDED
    assert failover.new.payments() == ["b"]


@using("postgres:session")
@pytest.mark.parametrize("silently", [False, True])
async def test_a_worker_that_was_never_asked_gets_off_it_too(bank, failover, silently):
    stuck = await apply(await through_worker(bank), "a")
    failover.move(silently=silently)
    leader = await apply(await through_worker(await bank.connected(bank.driver)), "")
    assert await leader._find_server(failover.old_name) == failover.new_name
    leader._url = stuck._url  # The load balancer chooses the other worker.
    leader._client, stuck._client = stuck._client, leader._client
    assert await succeeds_on(leader, failover.new_name, "b")


@using("postgres:psycopg")
async def test_a_permanent_connection_to_the_new_server_survives_an_attempt_for_the_old_one(bank):
    kept = bank.stack.enter_context(closing(bank.connect()))
    bank.connect = lambda: nullcontext(kept)
    resource = await bank.resource()
    with pytest.raises(ResourceUnavailable, match="was checked"):
        await outcome_of(resource, on("another", "a"))
    assert (await outcome_of(resource, on(await resource._find_server("another"), "a"))).status is SUCCEEDED


@every_pool
@pytest.mark.parametrize("freed_by", ["the leader", "its timeout"])
async def test_a_handler_does_not_wait_on_a_dead_socket(bank, failover, freed_by):
    def script(context, payload, connection):
        if not blocked.is_set():
            failover.move(silently=True)
            blocked.set()
        yield from pay(context, payload, connection)

    blocked = threading.Event()
    resource = await bank.resource(script, cluster="cluster", timeout_s=600 if freed_by == "the leader" else 2)
    running = asyncio.create_task(outcome_of(resource, on(failover.old_name, "a")))
    await eventually_async(blocked.is_set, what="the handler")
    if freed_by == "the leader":
        await resource._find_server(failover.old_name)
        with pytest.raises(ResourceUnavailable, match="was checked") as raised:
            await running
        assert raised.value.outcome is Outcome.RETRY
    else:
        assert (await running).status is AttemptStatus.RETRY
    await eventually_async(lambda: not resource._runner.live.handlers(), what="the end of the call")
    assert await resource._find_server(failover.old_name) == failover.new_name
    assert await succeeds_on(resource, failover.new_name, "a")


@using("postgres:psycopg", "postgres:session+asyncpg")
async def test_only_the_first_dead_connection_costs_a_whole_timeout_once_another_server_has_answered(
    bank, failover, monkeypatch
):
    resource = await in_node(bank)
    failover.move(silently=True)
    with monkeypatch.context() as patch:
        patch.setattr(ledger, "CLAIM_TIMEOUT_S", 0.2)
        with pytest.raises(ResourceUnavailable, match="no answer"):
            await resource._find_server()
    assert await resource._find_server(failover.old_name) == failover.new_name


@using("postgres:psycopg")
@pytest.mark.parametrize("batch", [None, "a", "ab"])
async def test_another_server_cannot_say_whether_a_commit_took_place(bank, failover, batch):
    """The old server commits, but its answer is lost. The new one has no record of that."""

    class Losing(pytest.importorskip("psycopg").Connection):
        def transaction(self):
            return losing(super().transaction())

    @contextmanager
    def losing(transaction):
        with transaction:
            yield
        if bank.payments() and failover.address.target == bank.server.port:
            failover.move()
            raise OSError("the answer was lost")

    bank.connect = lambda: Losing.connect(bank.url)
    resource = await apply(await (through_worker(bank, batch_limit=2) if batch else in_node(bank)), "")
    with pytest.raises(ResourceUnavailable, match="a commit is unconfirmed") as raised:
        await resource.execute(OLD, "n1", [on(failover.old_name, each) for each in batch or "a"])
    assert raised.value.outcome is Outcome.UNKNOWN


@using("postgres:psycopg")
async def test_a_workers_batch_is_refused_whole_or_keeps_the_outcomes_that_it_has(bank):
    leader = await apply(await through_worker(bank, batch_limit=2), "")
    with pytest.raises(ResourceUnavailable, match="was checked") as raised:
        await leader.execute(OLD, "n1", [on("another", "a"), on("another", "b")])
    assert raised.value.outcome is Outcome.RETRY
    outcomes = await leader.execute(OLD, "n1", [on(name_of(bank), "a"), on("another", "b")])
    assert [each.status for each in outcomes] == [SUCCEEDED, AttemptStatus.NOT_ATTEMPTED]
    with pytest.raises(ResourceUnavailable, match="was checked"):
        await outcome_of(leader, attempt("c"))


@using("postgres:psycopg")
async def test_an_older_worker_names_no_server(bank, monkeypatch):
    async def as_older_worker(self, call, reply_to=CallHandler._reply):
        call.find_server, call.left = False, ""
        return await reply_to(self, call)

    monkeypatch.setattr(CallHandler, "_reply", as_older_worker)
    assert await (await apply(await through_worker(bank), ""))._find_server("left") == ""


async def test_a_workers_transaction_learns_what_it_redoes_and_its_handler_does_not(bank):
    def script(context, payload, connection):
        yield
        return [dict(context.metadata), rows_on(connection)._attempt._redoes]

    leader = await apply(await through_worker(bank, script), "")
    redone = AttemptWithMetadata.of(attempt("a"), {"tenant": "t"}, redoes="7:a")
    assert (await outcome_of(leader, redone)).result == b'[{"tenant":"t"},"7:a"]'


@using("postgres:psycopg")
@pytest.mark.parametrize("before", ["a timeout", "a move", "a move before the start"])
async def test_sound_connection_that_queues_at_a_pooler_is_not_given_up(bank, monkeypatch, before):
    def script(context, payload, connection):
        if context.operation_id == "slow":
            timed_out.wait(30)
        yield from pay(context, payload, connection)

    monkeypatch.setattr(watch, "STALE_S", 0.05)
    timed_out, used = threading.Event(), name_of(bank)
    bank.url = bank.stack.enter_context(pgbouncer(bank.server, "DISCARD ALL"))
    await bank.connected("psycopg", prepare_threshold=None)
    kept, report = (bank.stack.enter_context(closing(bank.connect())) for _ in range(2))
    bank.connect = lambda: nullcontext(kept)
    resource = await bank.resource(script, timeout_s=2 if before == "a timeout" else 60)
    if before == "a timeout":
        assert (await outcome_of(resource, attempt("slow"))).status is not SUCCEEDED
        timed_out.set()
        await eventually_async(lambda: not resource._runner.live.handlers(), what="the end of the call")
    elif before == "a move":
        resource._runner.ledger.note_left(used)
        kept.execute("SELECT pg_sleep(0.05); COMMIT")
    else:
        resource._runner.ledger.note_left("earlier")
    report.execute("SELECT 1")  # Its transaction keeps the pooler's only connection.
    ending = asyncio.create_task(asyncio.to_thread(report.execute, "SELECT pg_sleep(0.4); COMMIT"))
    outcome, _ = await asyncio.gather(outcome_of(resource, on(used, "a")), ending)
    assert (outcome.status, kept.closed) == (SUCCEEDED, False)


@using("postgres:session")
async def test_a_handler_does_not_wait_for_the_ping_of_a_dead_connection(bank, pytestconfig, monkeypatch):
    failover = await Failover().begin(bank, pytestconfig)
    await bank.connected(bank.driver, pool_pre_ping=True)
    resource, pinged = await apply(await in_node(bank), "a"), []
    ping = bank.engine.dialect.do_ping
    monkeypatch.setattr(bank.engine.dialect, "do_ping", lambda connection: pinged.append(1) or ping(connection))
    failover.move(silently=True)
    running = asyncio.create_task(outcome_of(resource, on(failover.new_name, "b")))
    await eventually_async(lambda: pinged, what="the ping")
    assert await resource._find_server(failover.old_name) == failover.new_name
    await eventually_async(lambda: not resource._runner.live.handlers(), what="the end of the call")
    await asyncio.gather(running, return_exceptions=True)
