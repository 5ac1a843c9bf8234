"""Timeouts, outages, concurrent transactions, and definitions that cannot work."""

import asyncio
import os
import signal
import sqlite3
import threading
from contextlib import closing, contextmanager, nullcontext, suppress

import asyncpg
import pytest

from fencepost import ConfigurationError, EffectContext, Outbox, Permanent, ResourceUnavailable, StaleLeader
from fencepost.base.errors import Outcome
from fencepost.outbox.resource import AttemptStatus, FenceMode, QueryStatus
from fencepost.outbox.state.codec import OMITTED_RESULT
from fencepost.resources.common.ledger.audit import check_ledger
from fencepost.resources.postgres.adapter import PostgresResource
from fencepost.resources.postgres.effect import PostgresEffect
from fencepost.resources.postgres.tables import LOCK_FIRST_FENCE, SCHEMA_LOCK
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect

from ...resources.adapters import make_adapter
from ...servers.postgres import login_role, pgbouncer
from ...servers.relay import relay_to
from ...waiting import eventually_async
from .support import NEW, OLD, attempt, execute, outcome_of, pay, using

on_postgres = using("postgres:session+asyncpg")


class Gate:
    """Holds async handlers after their write, until it is opened."""

    def __init__(self):
        self.held, self.opened = [], asyncio.Event()

    def script(self, context, payload, connection):
        result = yield from pay(context, payload, connection)
        self.held.append(context.operation_id)
        yield self.opened.wait()
        return result

    async def holding(self, resource, *commands):
        tasks = [asyncio.create_task(outcome_of(resource, each)) for each in commands]
        await eventually_async(lambda: len(self.held) == len(commands), what="the handlers")
        return tasks


async def lock_waits(bank):
    await eventually_async(lambda: bank.query("SELECT 1 FROM pg_locks WHERE NOT granted"), what="a wait for a lock")


@on_postgres
async def test_handlers_run_side_by_side_and_a_claim_excludes_them_without_waiting(bank):
    gate = Gate()
    tasks = await gate.holding(await bank.resource(gate.script), attempt("a", 1), attempt("b", 2, lane="l"))
    new = await bank.resource(token=NEW)
    await outcome_of(new, attempt("c", 3), NEW)
    gate.opened.set()
    assert [type(each) for each in await asyncio.gather(*tasks, return_exceptions=True)] == [StaleLeader] * 2
    assert bank.payments() == ["c"]
    assert check_ledger(bank.ledger()) == []


@using("postgres:psycopg")
async def test_a_claim_waits_for_a_transaction_between_its_last_check_and_its_commit(bank):
    """A deferred trigger holds the transaction there. If the claim passed, a lower token would commit after it."""
    old, new = await bank.resource(), await bank.resource(token=None)
    gate = await asyncpg.connect(bank.url)
    bank.stack.push_async_callback(gate.close)
    await gate.execute("""SELECT pg_advisory_lock(1);
        CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
            AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON payments INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION hold()""")
    committing = asyncio.create_task(outcome_of(old, attempt("a")))
    await lock_waits(bank)
    claim = asyncio.create_task(new.claim(NEW, "n2"))
    await eventually_async(lambda: claim.done() or len(bank.query("SELECT 1 FROM pg_locks WHERE NOT granted")) == 2)
    overtook = claim.done()
    await gate.close()
    outcome, _ = await asyncio.gather(committing, claim)
    assert (overtook, outcome.status, check_ledger(bank.ledger())) == (False, AttemptStatus.SUCCEEDED, [])


@on_postgres
@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
async def test_of_two_attempts_at_once_one_is_applied_at_any_isolation_level(bank, level):
    await bank.connected(bank.driver, isolation_level=level)
    gate = Gate()
    first, second = await bank.resource(gate.script), await bank.resource()
    tasks = await gate.holding(first, attempt("a"))
    tasks += [
        asyncio.create_task(each) for each in (outcome_of(second, attempt("a", number=2)), second.query(attempt("a")))
    ]
    await lock_waits(bank)
    gate.opened.set()
    one, two, found = await asyncio.gather(*tasks)
    assert (one.result, two.result, two.replayed) == (b'{"attempt":1}', b'{"attempt":1}', True)
    assert (found.found, bank.payments()) == (QueryStatus.APPLIED, ["a"])


@on_postgres
async def test_the_ledger_makes_no_conflict_between_serializable_handlers(bank):
    await bank.connected(bank.driver, isolation_level="SERIALIZABLE")
    gate = Gate()
    commands = [attempt(each, index, lane=each) for index, each in enumerate("abcd", 1)]
    resource = await bank.resource(gate.script)
    tasks = await gate.holding(resource, *commands)
    gate.opened.set()
    assert [(each.status, each.error) for each in await asyncio.gather(*tasks)] == [(AttemptStatus.SUCCEEDED, "")] * 4
    assert check_ledger(bank.ledger()) == []


@on_postgres
async def test_a_worker_joins_the_current_term_without_the_locks_for_installing_and_claiming(bank):
    """All of a worker's attempts do this at once after an error, and would then time out behind one another."""
    await bank.resource()
    other = await asyncpg.connect(bank.url)
    bank.stack.push_async_callback(other.close)
    await other.execute(f"BEGIN; SELECT pg_advisory_xact_lock({SCHEMA_LOCK})")
    await other.execute(LOCK_FIRST_FENCE, "db")
    outcome = await outcome_of(await bank.resource(), attempt("a"))
    assert (outcome.status, bank.payments()) == (AttemptStatus.SUCCEEDED, ["a"])


@using("postgres:psycopg")
async def test_the_server_ends_the_transaction_of_a_frozen_handler(bank):
    frozen, thaw = threading.Event(), threading.Event()
    bank.stack.callback(thaw.set)

    def script(*arguments):
        yield from pay(*arguments)
        frozen.set()
        thaw.wait()

    old = await bank.resource(script, timeout_s=0.5)
    while not frozen.is_set():
        await outcome_of(old, attempt("a"))
    outcome = await outcome_of(await bank.resource(token=NEW), attempt("a", number=2), NEW)
    assert (outcome.result, bank.payments()) == (b'{"attempt":2}', ["a"])


@using("sqlite:session", "sqlite:session+aiosqlite", "postgres:asyncpg-pool")
async def test_a_handler_that_has_timed_out_never_commits(bank):
    thaw, started = threading.Event(), []
    bank.stack.callback(thaw.set)

    def script(context, payload, connection):
        result = yield from pay(context, payload, connection)
        if context.attempt == 1:
            started.append(True)
            yield asyncio.Event().wait() if bank.awaits else thaw.wait()
        return result

    resource = await bank.resource(script, timeout_s=0.2)
    while not started:
        outcome = await outcome_of(resource, attempt("a"))
    assert (outcome.status, outcome.error) == (AttemptStatus.RETRY, "no answer within 0.2 s")
    thaw.set()
    while (outcome := await outcome_of(resource, attempt("a", number=2))).status is not AttemptStatus.SUCCEEDED:
        pass
    assert (outcome.result, bank.payments()) == (b'{"attempt":2}', ["a"])


@using("postgres:psycopg2", "postgres:asyncpg")
async def test_a_handler_that_rolls_back_with_sql_and_then_times_out_is_not_called_again(bank):
    thaw = threading.Event()
    bank.stack.callback(thaw.set)

    def script(context, payload, connection):
        yield execute(connection, "ROLLBACK")
        yield from pay(context, payload, connection)
        yield asyncio.Event().wait() if bank.awaits else thaw.wait()

    resource = await bank.resource(script, timeout_s=0.3)
    while not bank.payments():
        await outcome_of(resource, attempt("a"))
    thaw.set()
    await eventually_async(lambda: bank.ledger().operations, what="the unfinished record")
    while (outcome := await outcome_of(resource, attempt("a", number=2))).status is AttemptStatus.NOT_ATTEMPTED:
        pass
    assert (outcome.status, bank.payments()) == (AttemptStatus.DOUBT, ["a"])


async def test_an_around_hook_sees_the_handlers_exception_and_its_own_counts_as_one(bank):
    seen, outbox = [], Outbox()

    @outbox.around
    def hook(context):
        if context.attempt == 2:
            raise Permanent("no tenant")
        try:
            yield
        except KeyError as error:
            seen.append(error)
            raise

    resource = await bank.resource(lambda *_: (yield {}["bug"]), outbox=outbox)
    statuses = [(await outcome_of(resource, attempt("a", number=number))).status for number in (1, 2)]
    assert (statuses, len(seen)) == ([AttemptStatus.RETRY, AttemptStatus.FAILED], 1)


@using("postgres:asyncpg")
async def test_an_attempt_times_out_although_the_server_does_not_answer_its_rollback(bank):
    stopped = []

    def script(context, payload, connection):
        stopped.append(connection.get_server_pid())
        os.kill(stopped[0], signal.SIGSTOP)
        yield from pay(context, payload, connection)

    resource = await bank.resource(script, timeout_s=0.3)
    try:
        async with asyncio.timeout(30):
            while not stopped:
                outcome = await outcome_of(resource, attempt("a"))
    finally:
        os.kill(stopped[0], signal.SIGCONT)
    assert outcome.status is AttemptStatus.RETRY
    assert (await resource.query(attempt("a"))).found is QueryStatus.NOT_APPLIED


@using("postgres:psycopg", "postgres:session+asyncpg")
@pytest.mark.parametrize("delivered", [True, False])
async def test_the_ledger_settles_a_commit_whose_answer_is_lost(bank, delivered):
    relay = await bank.stack.enter_async_context(relay_to(bank.server.port))
    bank.url = bank.url.replace(str(bank.server.port), str(relay.port))
    await bank.connected(bank.driver)

    def script(*arguments):
        yield from pay(*arguments)
        relay.cut_at(b"COMMIT", delivered=delivered)

    outcome = await outcome_of(await bank.resource(script), attempt("a"))
    assert relay.cuts == 1
    assert (outcome.status, bank.payments()) == (
        (AttemptStatus.SUCCEEDED, ["a"]) if delivered else (AttemptStatus.RETRY, [])
    )


@pytest.mark.parametrize("at_commit", [False, True])
async def test_an_outage_spends_no_attempt_unless_the_commit_is_unconfirmed(bank, at_commit):
    def script(context, payload, connection):
        bank.path /= "missing"
        yield execute(connection, "INSERT INTO payments VALUES ('a', 'nobody')" if at_commit else "fails")

    resource = await bank.resource(script)
    if at_commit:
        assert (await outcome_of(resource, attempt("a"))).status is AttemptStatus.UNKNOWN
    with pytest.raises(ResourceUnavailable, match="unable to open") as raised:
        await outcome_of(resource, attempt("a"))
    assert raised.value.outcome is Outcome.RETRY


async def test_a_locked_file_is_an_outage(bank):
    bank.connect = lambda: sqlite3.connect(bank.path, timeout=0)
    resource = await bank.resource()
    assert resource.concurrency == 1
    with closing(sqlite3.connect(bank.path)) as application:
        application.execute("BEGIN IMMEDIATE")
        with pytest.raises(ResourceUnavailable, match="locked"):
            await outcome_of(resource, attempt("a"))
    assert (await outcome_of(resource, attempt("a"))).status is AttemptStatus.SUCCEEDED


async def test_a_failed_commit_is_noticed_although_the_lender_of_the_connection_suppresses_it(bank):
    @contextmanager
    def lend(connect=bank.connect):
        with suppress(Exception), closing(connect()) as connection:
            yield connection

    bank.connect = lend
    resource = await bank.resource(lambda _, __, db: (yield execute(db, "INSERT INTO payments VALUES ('a', 'nobody')")))
    outcome = await outcome_of(resource, attempt("a"))
    assert (outcome.status, outcome.error) == (AttemptStatus.RETRY, "IntegrityError: FOREIGN KEY constraint failed")


@using("sqlite:sqlite3", "postgres:psycopg")
async def test_only_sqlite_takes_its_handlers_one_at_a_time(bank):
    assert ((await bank.resource()).concurrency == 1) == (bank.server is None)


@using("sqlite:sqlite3", "sqlite:session")
async def test_a_full_disk_puts_no_command_in_doubt(bank):
    def script(context, payload, connection):
        yield execute(connection, "PRAGMA max_page_count = 100")
        yield execute(connection, "INSERT INTO payments (id) VALUES (zeroblob(1000000))")

    outcome = await outcome_of(await bank.resource(script), attempt("a"))
    assert (outcome.status, "disk is full" in outcome.error) == (AttemptStatus.RETRY, True)


@using("sqlite:sqlite3", "sqlite:session+aiosqlite")
@pytest.mark.parametrize("verb", ["commit", "rollback"])
async def test_the_error_says_that_a_handler_must_not_end_its_transaction(bank, verb):
    resource = await bank.resource(lambda _, __, connection: (yield getattr(connection, verb)()))
    assert "must not commit or roll back" in (await outcome_of(resource, attempt("a"))).error


@using("postgres:psycopg2", "postgres:asyncpg")
async def test_the_words_of_an_error_do_not_hide_what_a_handler_wrote_after_its_own_rollback(bank):
    def script(context, payload, connection):
        yield execute(connection, "ROLLBACK")
        yield from pay(context, payload, connection)
        raise RuntimeError("a handler must not commit or roll back")

    outcome = await outcome_of(await bank.resource(script), attempt("a"))
    assert (outcome.status, bank.payments()) == (AttemptStatus.DOUBT, ["a"])


async def test_a_result_that_cannot_be_stored_becomes_null(bank):
    def script(*arguments):
        yield from pay(*arguments)
        return object()

    resource = await bank.resource(script)
    assert [(await outcome_of(resource, attempt("a"))).result for _ in range(2)] == [OMITTED_RESULT, OMITTED_RESULT]
    assert bank.payments() == ["a"]


@using("sqlite:session+aiosqlite", "postgres:session")
async def test_objects_added_to_a_session_are_flushed_before_the_commit(bank):
    from sqlalchemy import Column, Text
    from sqlalchemy.orm import declarative_base

    class Account(declarative_base()):
        __tablename__ = "accounts"
        name = Column(Text, primary_key=True)

    def script(context, payload, session):
        yield session.add(Account(name="same"))
        yield from pay(context, payload, session)

    resource = await bank.resource(script)
    outcomes = [await outcome_of(resource, attempt(each)) for each in "ab"]
    assert [each.status for each in outcomes] == [AttemptStatus.SUCCEEDED, AttemptStatus.RETRY]
    assert (bank.query("SELECT * FROM accounts"), bank.payments()) == ([("same",)], ["a"])


@using("sqlite:sqlite3", "postgres:psycopg")
async def test_handlers_pass_the_guards_of_a_sql_resource_in_the_same_database(bank):
    resource = await bank.resource()
    sql = "INSERT INTO payments (id) VALUES (:operation_id)"
    if bank.url:
        other = make_adapter(PostgresResource, "sql", url=bank.url, effects={"pay": PostgresEffect(sql)})
    else:
        other = make_adapter(SqliteResource, "sql", path=bank.path, effects={"pay": SqliteEffect(sql)})
    bank.stack.push_async_callback(other.close)
    await other.open()
    await other.claim(OLD, "n1")
    await outcome_of(other, attempt("a"))
    for mode in (FenceMode.OBSERVE, FenceMode.ENFORCE):
        await other.set_mode(OLD, "n1", mode, 0)
    await outcome_of(resource, attempt("a"))
    assert bank.payments() == ["a", "a"]
    with pytest.raises(Exception, match="token"):
        bank.query("DELETE FROM payments")


@using("postgres:psycopg2")
async def test_nothing_outlives_a_transaction_behind_pgbouncer(bank):
    bank.url = bank.stack.enter_context(pgbouncer(bank.server, "DISCARD ALL"))
    resource = await (await bank.connected(bank.driver)).resource()
    assert [(await outcome_of(resource, attempt("a"))).replayed for _ in range(2)] == [False, True]


@using("postgres:psycopg")
async def test_a_role_that_may_not_create_tables_uses_the_existing_ledger(bank):
    as_owner = bank.connect
    with login_role(bank.server, "application") as url:
        bank.url = url
        as_application = bank.connect = bank.connect_with(bank.driver)
        with pytest.raises(ResourceUnavailable, match="permission denied") as raised:
            await bank.resource()
        assert "migration" in raised.value.next_step
        bank.connect = as_owner
        await bank.resource(token=None)
        bank.query(
            "GRANT USAGE ON SCHEMA fencepost TO application;"
            "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA fencepost, public TO application"
        )
        bank.connect = as_application
        assert (await outcome_of(await bank.resource(), attempt("a", lane="l"))).status is AttemptStatus.SUCCEEDED


@using("sqlite:session", "postgres:session+asyncpg")
async def test_an_engine_in_autocommit_is_refused(bank):
    await bank.connected(bank.driver, isolation_level="AUTOCOMMIT")
    with pytest.raises(ConfigurationError, match="commits every statement"):
        await bank.resource()


@using("sqlite:django", "postgres:django")
async def test_django_commits_although_its_autocommit_is_off(bank):
    from django.db import connections

    def script(context, payload, connection):
        yield from pay(context, payload, connection)
        if payload == 2:
            raise Permanent("declined")

    await bank.resource()
    connections.settings["bank"]["AUTOCOMMIT"] = False
    resource = await bank.resource(script)
    outcomes = [await outcome_of(resource, each) for each in (attempt("a"), attempt("b", payload=b"2"))]
    assert [each.status for each in outcomes] == [AttemptStatus.SUCCEEDED, AttemptStatus.FAILED]
    assert (bank.payments(), [each.operation_id for each in bank.ledger().operations]) == (["a"], ["a"])


@using("sqlite:session", "sqlite:session+aiosqlite")
async def test_an_engine_whose_sqlite3_is_in_autocommit_is_refused(bank):
    await bank.connected(bank.driver, connect_args={"autocommit": True})
    with pytest.raises(ConfigurationError, match="commits every statement"):
        await bank.resource()


async def test_a_lender_may_serve_both_blocking_and_async_code(bank):
    kept = bank.stack.enter_context(closing(sqlite3.connect(bank.path, check_same_thread=False)))
    bank.connect = lambda: nullcontext(kept)
    assert (await outcome_of(await bank.resource(), attempt("a"))).status is AttemptStatus.SUCCEEDED


@pytest.mark.parametrize("autocommit", [False, True])
async def test_a_lent_sqlite3_connection_keeps_its_kind_of_transactions(bank, autocommit):
    kept = bank.stack.enter_context(closing(sqlite3.connect(bank.path, autocommit=autocommit, check_same_thread=False)))
    bank.connect = lambda: nullcontext(kept)
    assert (await outcome_of(await bank.resource(), attempt("a"))).status is AttemptStatus.SUCCEEDED
    assert (bank.payments(), kept.in_transaction) == (["a"], not autocommit)


@using("postgres:psycopg2")
@pytest.mark.parametrize("factory", ["NamedTupleCursor", "RealDictCursor"])
async def test_a_connection_may_make_rows_from_the_names_of_their_columns(bank, factory):
    await bank.connected(bank.driver, cursor_factory=getattr(pytest.importorskip("psycopg2.extras"), factory))
    resource = await bank.resource()
    outcomes = [await outcome_of(resource, attempt("a", lane="l")) for _ in range(2)]
    assert [(each.error, each.replayed) for each in outcomes] == [("", False), ("", True)]
    assert "LANE_SUPERSEDED" in (await outcome_of(resource, attempt("b", lane="l"))).error


@pytest.mark.parametrize(
    ("connect", "awaits", "why"),
    [
        (lambda: sqlite3.connect(":memory:"), True, "its handlers are async, but connect is not"),
        (lambda: asyncio.sleep(0), False, "connect is async, but no handler is"),
        (lambda: None, False, "connect returned a builtins.NoneType"),
    ],
)
async def test_a_connect_that_does_not_fit_is_refused(bank, connect, awaits, why):
    bank.connect, bank.awaits = connect, awaits
    with pytest.raises(ConfigurationError, match=why):
        await bank.resource()


def test_a_definition_that_cannot_work_is_refused_where_it_is_made():
    def plain(context: EffectContext, payload: int, connection): ...
    async def awaiting(context: EffectContext, payload: int, connection): ...
    def short(context: EffectContext, payload: int): ...

    outbox = Outbox()
    with closing(sqlite3.connect(":memory:")) as connection, pytest.raises(ConfigurationError, match="a function"):
        outbox.database("db", connect=connection)
    outbox.database("db", connect=list)
    outbox.effect(resource="db")(plain)
    for why, define in {
        "and a connection": lambda: outbox.effect(resource="db")(short),
        "differ in being async": lambda: outbox.effect(resource="db")(awaiting),
        "has a query": lambda: outbox.effect("other", resource="db", query=short)(plain),
        "claims itself": lambda: outbox.claim(resource="db"),
    }.items():
        with pytest.raises(ConfigurationError, match=why):
            define()


@using("postgres:django")
async def test_connections_that_django_keeps_are_closed_when_their_threads_end(bank):
    """Otherwise Django could not drop its test database."""
    from django.db import connections

    used, connect = [], bank.connect
    bank.connect = lambda: used.append(connect()) or used[-1]
    connections.settings["bank"]["CONN_MAX_AGE"] = 600
    resource = await bank.resource()
    assert (await outcome_of(resource, attempt("a"))).status is AttemptStatus.SUCCEEDED
    assert all(each.connection for each in used)
    await resource.close()
    await eventually_async(lambda: not any(each.connection for each in used))


@using("postgres:django")
@pytest.mark.parametrize("awaits", [False, True])
async def test_no_handler_gets_a_django_connection_that_has_expired_since_the_last_call(bank, awaits):
    from asgiref.sync import sync_to_async
    from django.db import connections

    def query(context, payload):
        bank.connect().ensure_connection()
        used.append((bank.connect(), bank.connect().connection))

    async def query_async(context, payload):
        await sync_to_async(query)(context, payload)

    used, outbox = [], Outbox()
    connections.settings["bank"]["CONN_MAX_AGE"] = 600
    outbox.handlers("db", guarantee="keyed", concurrency=1)
    outbox.effect("pay", resource="db", payload=int)(query_async if awaits else query)
    resource = outbox._definition("db", "one").resource
    bank.stack.push_async_callback(resource.close)
    await resource.open()
    await resource.claim(OLD, "n1")
    for name in "ab":
        assert (await outcome_of(resource, attempt(name))).status is AttemptStatus.SUCCEEDED
        used[-1][0].close_at = 0
    assert [driver.closed for _, driver in used] == [True, awaits]


@using("postgres:asyncpg")
async def test_a_bar_does_not_hide_what_a_handler_wrote_after_its_own_rollback(bank):
    def script(context, payload, connection):
        yield execute(connection, "ROLLBACK")
        yield resource._rule_out(OLD, "n1", attempt("a"))
        yield from pay(context, payload, connection)

    resource = await bank.resource(script)
    assert [(await outcome_of(resource, attempt("a", number=each))).status for each in (1, 2)] == [
        AttemptStatus.DOUBT
    ] * 2
    assert bank.payments() == ["a"]


@using("sqlite:django", "postgres:django")
@pytest.mark.parametrize("how", ["set_rollback", "close"])
async def test_a_transaction_that_django_will_silently_roll_back_is_no_success(bank, how):
    def script(context, payload, connection):
        yield from pay(context, payload, connection)
        yield connection.close() if how == "close" else connection.set_rollback(True)

    assert (await outcome_of(await bank.resource(script), attempt("a"))).status is AttemptStatus.RETRY


@using("postgres:session")
@pytest.mark.parametrize("how", ["a failed flush", "close"])
async def test_the_ledger_stays_off_a_connection_that_the_session_has_given_up(bank, how):
    from sqlalchemy import Column, Text
    from sqlalchemy.orm import declarative_base

    class Missing(declarative_base()):
        __tablename__ = "nowhere"
        name = Column(Text, primary_key=True)

    def script(context, payload, session):
        yield session.connection().close() if how == "close" else session.add(Missing(name="a"))
        with suppress(Exception):
            session.flush()

    assert (await outcome_of(await bank.resource(script), attempt("a"))).status is AttemptStatus.RETRY
