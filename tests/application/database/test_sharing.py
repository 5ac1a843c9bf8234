"""Which roles can use a ledger that a migration has created with another role."""

import asyncio
from contextlib import suppress

import pytest

from fencepost import ResourceUnavailable
from fencepost.application.database.schema import forgetting
from fencepost.application.migrations import statements
from fencepost.outbox.resource import FenceMode

from ...servers.postgres import login_role
from .support import DRIVERS, NEW, OLD, apply, as_kind, using

on_postgres = using("postgres:psycopg")
MAY_CREATE = "GRANT CREATE ON DATABASE postgres TO "


@pytest.fixture
def roles(bank):
    """The logins ``blue`` and ``green`` are members of ``web``."""
    for name in ("migrator", "other", "web", "blue", "green"):
        bank.stack.enter_context(login_role(bank.server, name, "IN ROLE web" if name in ("blue", "green") else ""))
    bank.query(f"{MAY_CREATE} migrator; GRANT CREATE ON SCHEMA public TO migrator; GRANT ALL ON payments TO PUBLIC")
    bank.stack.callback(bank.query, "REVOKE CREATE ON DATABASE postgres FROM PUBLIC")


def migrate(bank, role="migrator"):
    bank.query(";".join([f"SET ROLE {role}", *statements("postgresql", None)]))


async def log_in(bank, role):
    bank.url = bank.server.url.replace("owner@", f"{role}@")
    await bank.connected(bank.driver)


async def served(bank, *logins):
    """The logins that can execute a command, when each tries it in turn."""
    for name, login in zip("abc", logins, strict=False):
        await log_in(bank, login)
        with suppress(ResourceUnavailable):
            await apply(await bank.resource(), name)
    return [logins["abc".index(name)] for name in bank.payments()]


@using(*(each for each in DRIVERS if each.startswith("postgres")))
async def test_first_role_that_may_create_a_ledger_gets_it_with_every_driver(bank, roles):
    bank.query(f"{MAY_CREATE} web")
    migrate(bank)
    assert await served(bank, "web") == ["web"]


@on_postgres
@pytest.mark.parametrize("migrator", ["migrator", "owner"])
@pytest.mark.parametrize(
    ("before", "after", "logins", "expected"),
    [
        ("", MAY_CREATE + "web", "other web", "web"),
        (MAY_CREATE + "web, other", "", "blue other green", "blue green"),
        (MAY_CREATE + "PUBLIC", "", "blue other green", "blue"),
        (MAY_CREATE + "web", "", "owner web", "owner"),
        (f"{MAY_CREATE} other; CREATE SCHEMA fencepost AUTHORIZATION web", "", "other web", "web"),
        ("CREATE SCHEMA fencepost; GRANT CREATE ON SCHEMA fencepost TO web", "", "web", ""),
    ],
)
async def test_only_roles_that_could_have_had_the_ledger_get_it(bank, roles, migrator, before, after, logins, expected):
    bank.query(f"{before}; SELECT 1")
    migrate(bank, migrator)
    bank.query(f"{after}; SELECT 1")
    assert await served(bank, *logins.split()) == expected.split()


@on_postgres
async def test_ledger_that_was_emptied_is_not_given_to_a_second_role(bank, roles):
    bank.query(f"{MAY_CREATE} web, other")
    migrate(bank)
    await served(bank, "web")
    bank.query(";".join([*forgetting("postgresql", "'one'").values(), "TRUNCATE payments, fencepost.claims"]))
    assert await served(bank, "other") == []


@on_postgres
async def test_function_of_another_owner_is_not_called(bank, roles):
    bank.query(f"{MAY_CREATE} web, other")
    bank.query("""SET ROLE other; CREATE SCHEMA own; GRANT USAGE ON SCHEMA own TO web;
        CREATE FUNCTION own.fencepost_share_ledger() RETURNS void LANGUAGE plpgsql AS 'BEGIN RAISE ''called''; END'""")
    migrate(bank)
    assert await served(bank, "web") == ["web"]


@on_postgres
async def test_processes_that_start_together_all_get_the_ledger(bank, roles):
    bank.query(f"{MAY_CREATE} web")
    migrate(bank)
    await log_in(bank, "web")
    await asyncio.gather(*(bank.resource(token=None) for _ in range(6)))


@on_postgres
async def test_sql_resource_gets_the_ledger_with_its_ordered_lanes_and_guards(bank, roles):
    bank.query(f"{MAY_CREATE} web")
    migrate(bank)
    await log_in(bank, "web")
    resource = await apply(await as_kind(bank, dedupe="ordered-lane"), "a")
    await resource.set_mode(OLD, "n1", FenceMode.OBSERVE, 0)
    await apply(resource, "b", NEW)
    assert bank.query("SELECT tgrelid::regclass::text FROM pg_trigger WHERE tgfoid = 'fencepost.guard'::regproc") == [
        ("payments",)
    ]
