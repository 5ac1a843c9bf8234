"""The two scripts of an attempt on PostgreSQL."""

import sys
from contextlib import contextmanager, suppress

import pytest

from fencepost import DuplicateGeneration, Permanent, ResourceUnavailable, StaleLeader, WrongCluster
from fencepost.application.database.attempt import CONFLICTS_MAX
from fencepost.application.database.scripts import sqlstate
from fencepost.outbox.resource import AttemptStatus
from fencepost.resources.postgres.connection import PostgresBounds

from ...processes import run_process_async
from ...servers.relay import relay_to
from .support import DRIVERS, attempt, execute, outcome_of, pay, using

every_driver = using(*(each for each in DRIVERS if each.startswith("postgres")))


@every_driver
@pytest.mark.parametrize("lane", ["", "l"])
async def test_the_ledger_adds_one_round_trip_before_the_handler_and_one_after(bank, lane):
    relay = await bank.stack.enter_async_context(relay_to(bank.server.port))
    bank.url = bank.url.replace(str(bank.server.port), str(relay.port))
    resource = await (await bank.connected(bank.driver)).resource()
    relay.requests = []
    assert (await outcome_of(resource, attempt("a", lane=lane))).status is AttemptStatus.SUCCEEDED
    words = (b"payments", b"fencepost", b"_timeout")
    assert [b"payments" in each for each in relay.requests if any(map(each.__contains__, words))] == [
        False,
        True,
        False,
    ]


@every_driver
async def test_any_text_reaches_the_ledger_unchanged(bank):
    def script(context, *_):
        yield
        return context.lane

    resource, texts = (
        await bank.resource(script),
        ["o'clock; --", "a\\", "%s ? $1 {}", ":name", 'ü "😀"', "end\n", "a "],
    )
    for text in texts:
        first, second = [await outcome_of(resource, attempt(text, lane=text)) for _ in range(2)]
        assert (first.status, second) == (AttemptStatus.SUCCEEDED, first._replace(replayed=True))
    assert [(each.operation_id, each.lane) for each in bank.ledger().operations] == [(each, each) for each in texts]


@using("postgres:psycopg")
@pytest.mark.parametrize("during", [False, True])
@pytest.mark.parametrize(
    ("change", "error"),
    [
        ("term = 2", StaleLeader),
        ("incarnation = 2", StaleLeader),
        ("holder = 'twin'", DuplicateGeneration),
        ("cluster = 'two'", WrongCluster),
        ("term = 0", ResourceUnavailable),
        ("resource = 'other'", ResourceUnavailable),
    ],
)
async def test_both_scripts_compare_every_part_of_the_fence(bank, change, error, during):
    calls = []

    def script(*arguments):
        calls.append(bank.query(f"UPDATE fencepost.fence SET {change}"))
        yield from pay(*arguments)

    resource = await bank.resource(script)
    if not during:
        bank.query(f"UPDATE fencepost.fence SET {change}")
    with pytest.raises(error):
        await outcome_of(resource, attempt("a"))
    assert (len(calls), bank.payments()) == (during, [])


@using("postgres:psycopg")
async def test_a_connection_in_pipeline_mode_gets_single_statements(bank):
    @contextmanager
    def lend(connect=bank.connect):
        with connect() as connection, connection.pipeline():
            yield connection

    bank.connect = lend
    resource = await bank.resource()
    assert [(await outcome_of(resource, attempt("a", lane="l"))).replayed for _ in range(2)] == [False, True]
    assert bank.payments() == ["a"]


@every_driver
@pytest.mark.parametrize("condition", ["serialization_failure", "deadlock_detected"])
async def test_a_conflict_is_repeated_at_once_and_then_waits(bank, condition):
    calls = []

    def script(context, payload, connection):
        calls.append((yield from pay(context, payload, connection)))
        if len(calls) <= CONFLICTS_MAX + 2:
            yield execute(connection, f"DO 'BEGIN RAISE {condition}; END'")

    resource = await bank.resource(script)
    outcome = await outcome_of(resource, attempt("a"))
    assert (outcome.status, len(calls)) == (AttemptStatus.NOT_ATTEMPTED, CONFLICTS_MAX + 1)
    assert condition in outcome.error
    assert ((await outcome_of(resource, attempt("a"))).status, bank.payments()) == (AttemptStatus.SUCCEEDED, ["a"])


@using("postgres:psycopg")
@pytest.mark.parametrize("after_conflict", [False, True])
async def test_a_connection_that_is_refused_only_once_costs_no_attempt(bank, after_conflict):
    refusals = []

    def connect(connect=bank.connect):
        if refusals:
            raise refusals.pop()
        return connect()

    def script(context, payload, connection):
        refusals.append(OSError("too many clients"))
        yield execute(connection, "DO 'BEGIN RAISE serialization_failure; END'")

    bank.connect = connect
    resource = await bank.resource(script)
    if not after_conflict:
        refusals.append(OSError("too many clients"))
    outcome = await outcome_of(resource, attempt("a"))
    assert (outcome.status, outcome.error) == (AttemptStatus.NOT_ATTEMPTED, "OSError: too many clients")


@using("postgres:session")
@pytest.mark.parametrize("why", ["it is permanent", "it is in the commit", "the transaction was open"])
async def test_a_conflict_is_not_repeated_at_once_if(bank, why):
    calls = []

    def conflict(session):
        execute(session, "DO 'BEGIN RAISE serialization_failure; END'")

    def script(context, payload, session):
        yield calls.append(payload)
        if why == "it is in the commit":
            return pytest.importorskip("sqlalchemy").event.listen(session, "before_commit", conflict)
        try:
            return conflict(session)
        except Exception as error:
            raise (Permanent if why == "it is permanent" else KeyError)("lost") from error

    if why == "the transaction was open":
        bank.connect = bank.connect.begin
    status = (await outcome_of(await bank.resource(script), attempt("a"))).status
    assert (status, calls) == (AttemptStatus.FAILED if why == "it is permanent" else AttemptStatus.NOT_ATTEMPTED, [1])


@using("postgres:session", "postgres:session+psycopg", "postgres:session+asyncpg", "postgres:django")
async def test_kept_connections_are_replaced_after_the_server_has_ended_them(bank):
    """The scripts bypass the framework, which must still learn that its connection is broken."""
    if bank.driver == "django":
        pytest.importorskip("django.db").connections.settings["bank"]["CONN_MAX_AGE"] = 600
    resource = await bank.resource()
    await outcome_of(resource, attempt("a"))
    others = "pid <> pg_backend_pid() AND backend_type = 'client backend'"
    bank.query(f"SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE {others}")
    with suppress(ResourceUnavailable):
        assert (await outcome_of(resource, attempt("b"))).status is AttemptStatus.NOT_ATTEMPTED
    assert (await outcome_of(resource, attempt("b", number=2))).status is AttemptStatus.SUCCEEDED


@using("postgres:session+psycopg", "postgres:session", "postgres:session+asyncpg")
@pytest.mark.parametrize(("level", "limit"), [(None, "0"), ("SERIALIZABLE", "7s")])
async def test_a_transaction_keeps_the_applications_settings_but_is_bounded_and_durable(bank, level, limit):
    bank.query(f"""CREATE TABLE seen (name text, setting text);
        CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO seen SELECT name, setting FROM pg_settings; RETURN NULL; END';
        CREATE CONSTRAINT TRIGGER see AFTER INSERT ON payments INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION see();
        ALTER ROLE owner SET synchronous_commit = off; ALTER ROLE owner SET statement_timeout = '{limit}'""")
    bank.stack.callback(bank.query, "ALTER ROLE owner RESET ALL")
    await bank.connected(bank.driver, isolation_level=level)
    await outcome_of(await bank.resource(timeout_s=1e7), attempt("a"))
    assert dict(bank.query("SELECT * FROM seen")).items() >= {
        ("transaction_isolation", "serializable" if level else "read committed"),
        ("statement_timeout", "7000" if level else str(2**31 - 1)),
        ("synchronous_commit", "on"),
        ("idle_in_transaction_session_timeout", f"{PostgresBounds().idle_ns / 1e6:.0f}"),
        ("lock_timeout", f"{PostgresBounds().lock_ns / 1e6:.0f}"),
    }


@using("postgres:psycopg")
async def test_a_script_that_waits_lets_other_greenlets_run(bank):
    program = f"""if True:
        from gevent import monkey, spawn
        monkey.patch_all()
        import psycopg
        from fencepost.resources.python.call import run_blocking
        from fencepost.application.database.sending import send

        holder, waiter = (psycopg.connect({bank.url!r}) for _ in range(2))
        holder.execute("SELECT pg_advisory_xact_lock(1)")
        spawn(holder.commit)
        assert run_blocking(send(waiter, "SET lock_timeout = '20s'; SELECT pg_advisory_xact_lock(1)"))
    """
    await run_process_async([sys.executable, "-c", program])


def test_the_sqlstate_is_found_in_the_form_of_pg8000_and_a_circle_of_causes_ends():
    wrapper, circle = RuntimeError(), KeyError({})
    wrapper.__cause__, circle.__cause__ = Exception({"S": "ERROR", "C": "40001"}), circle
    assert (sqlstate(wrapper), sqlstate(circle)) == ("40001", "")
