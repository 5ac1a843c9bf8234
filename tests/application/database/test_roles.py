"""Handlers and hooks that change the role or other settings of their PostgreSQL transaction."""

from contextlib import contextmanager

import pytest

from fencepost import Outbox, StaleLeader
from fencepost.outbox.resource import AttemptStatus

from ...servers.postgres import login_role
from .support import DRIVERS, OLD, attempt, elsewhere, execute, outcome_of, pay, using

every_driver = using(*(each for each in DRIVERS if each.startswith("postgres")))
SUCCEEDED = AttemptStatus.SUCCEEDED


@pytest.fixture(autouse=True)
def _tenant(bank):
    """A role that may only pay. A deferred trigger notes in ``seen`` who commits, and with which search path."""
    bank.stack.enter_context(login_role(bank.server, "tenant"))
    bank.query("""CREATE TABLE seen (role text, path text); GRANT INSERT ON payments, seen TO tenant;
        CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO public.seen VALUES (current_user, current_setting('search_path')); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER see AFTER INSERT ON payments INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION see()""")


def committers(bank):
    return [role for (role,) in bank.query("SELECT role FROM seen")]


def pay_and(*statements):
    """A handler that executes the statements for the command ``a``."""

    def script(context, payload, connection):
        yield from pay(context, payload, connection)
        for each in statements if context.operation_id == "a" else ():
            yield execute(connection, each)

    return script


@every_driver
async def test_role_and_path_of_a_handler_last_until_its_commit(bank):
    resource = await bank.resource(pay_and("SET LOCAL ROLE tenant", "SET LOCAL search_path = pg_temp"))
    outcomes = [await outcome_of(resource, attempt(name, ord(name), lane="l")) for name in "aab"]
    assert [(each.status, each.replayed) for each in outcomes] == [(SUCCEEDED, each) for each in (False, True, False)]
    assert bank.query("SELECT * FROM seen") == [("tenant", "pg_temp"), ("owner", '"$user", public')]


@using("postgres:psycopg")
@pytest.mark.parametrize(
    ("statement", "committer"),
    [
        ("SET LOCAL SESSION AUTHORIZATION tenant", "tenant"),
        ("RESET ALL; SET LOCAL ROLE tenant", "tenant"),
        ("SET LOCAL statement_timeout = '77s'", "owner"),
        ("SET LOCAL search_path = ''", "owner"),
    ],
)
async def test_other_settings_do_not_reach_the_ledger(bank, statement, committer):
    resource = await bank.resource(pay_and(statement))
    if "timeout" in statement or "path" in statement:
        bank.query("""CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                PERFORM FROM seen; ASSERT current_setting('statement_timeout') <> '77s'; RETURN NULL; END $$;
            CREATE TRIGGER audit AFTER UPDATE ON fencepost.operations FOR EACH ROW EXECUTE FUNCTION audit()""")
    assert ((await outcome_of(resource, attempt("a"))).status, committers(bank)) == (SUCCEEDED, [committer])


@using("postgres:psycopg")
async def test_policy_refuses_the_write_of_a_deferred_trigger(bank):
    bank.query("ALTER TABLE seen ENABLE ROW LEVEL SECURITY")
    outcome = await outcome_of(await bank.resource(pay_and("SET LOCAL ROLE tenant")), attempt("a"))
    assert (outcome.status, "row-level security" in outcome.error, bank.payments()) == (AttemptStatus.RETRY, True, [])


@using("postgres:psycopg")
async def test_handler_in_another_role_is_still_fenced(bank):
    def script(*arguments):
        yield from pay_and("SET LOCAL ROLE tenant")(*arguments)
        bank.query("UPDATE fencepost.fence SET term = 2")

    with pytest.raises(StaleLeader):
        await outcome_of(await bank.resource(script), attempt("a"))
    assert bank.payments() == []


@using("postgres:session", "postgres:session+asyncpg")
async def test_next_handler_on_the_connection_does_not_inherit_a_role(bank):
    await bank.connected(bank.driver, pool_size=1, max_overflow=0)
    resource = await bank.resource(pay_and("SET ROLE tenant"))
    assert [(await outcome_of(resource, attempt(name))).status for name in "ab"] == [SUCCEEDED] * 2
    assert committers(bank) == ["tenant", "owner"]


@using("postgres:psycopg")
@pytest.mark.parametrize(
    "statement", ["SET LOCAL ROLE tenant", "SET ROLE tenant", "SET LOCAL SESSION AUTHORIZATION tenant"]
)
async def test_ledger_and_connection_keep_the_role_that_the_application_has_set(bank, statement):
    @contextmanager
    def lend():
        yield connection

    rights = "SUPERUSER" if "SESSION" in statement else "NOINHERIT IN ROLE tenant, owner"
    url = bank.stack.enter_context(login_role(bank.server, "login", rights))
    connection = bank.stack.enter_context(pytest.importorskip("psycopg").connect(url, autocommit=True))
    connection.execute("SET ROLE owner")
    bank.connect = lend
    resource = await bank.resource(pay_and(statement))
    assert [(await outcome_of(resource, attempt(name))).status for name in "ab"] == [SUCCEEDED] * 2
    assert committers(bank) == ["tenant", "owner"]


@using("postgres:session")
@pytest.mark.parametrize("claims", ["in advance", "with its first attempt, as a second worker does"])
async def test_role_of_a_hook_applies_to_the_handler_and_not_to_the_ledger(bank, claims):
    from sqlalchemy.orm import scoped_session

    session = bank.connect = scoped_session(bank.connect)
    outbox = Outbox()

    @outbox.around
    @contextmanager
    def as_tenant(context):
        execute(session, "SET LOCAL ROLE tenant")
        yield

    resource = await bank.resource(outbox=outbox)
    await resource._rule_out(OLD, "n1", attempt("b"))  # The next attempt then takes the steps instead of the script.
    if claims != "in advance":
        resource._runner.ledger.claimed = None
    outcomes = [await outcome_of(resource, attempt(name, number=2)) for name in "aab"]
    assert ([each.status for each in outcomes], committers(bank)) == ([SUCCEEDED] * 3, ["tenant"] * 2)


@using("postgres:session")
async def test_handler_in_another_role_may_write_through_a_second_engine(bank):
    def script(context, payload, session):
        yield elsewhere(bank.engine, session, "INSERT INTO accounts VALUES ('ada')")
        yield from pay_and("SET LOCAL ROLE tenant")(context, payload, session)

    bank.connect_with(bank.driver)  # This makes a second engine.
    outcome = await outcome_of(await bank.resource(script), attempt("a"))
    assert (outcome.status, committers(bank)) == (SUCCEEDED, ["tenant"])
