"""No role of PostgreSQL gains the rights of the role that has made fencepost's tables, or else health says so."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from fencepost import Command
from fencepost.application.migrations import DROP_TABLES, statements
from fencepost.resources.postgres.tables import REVOKE_TRIGGERS, SCHEMA_LOCK
from fencepost.sources import relay
from fencepost.sources.guards import scripts
from fencepost.sources.postgres import RIGHTS_MIGRATION, SCHEMA

from ..servers.postgres import login_role
from ..waiting import eventually, eventually_async
from .support import only_postgres

pytestmark = only_postgres

RIGHTS = """SELECT relname, has_table_privilege('web', oid, 'TRIGGER'), has_table_privilege('web', oid, 'INSERT')
    FROM pg_class WHERE relkind = 'r'
        AND (relname ~ '^fencepost_' OR relnamespace::regnamespace::text ~ '^fencepost')"""
NOTE = Command("one", "db", "note", payload=b"1")
TO_EVERY_TABLE = "GRANT ALL ON ALL TABLES IN SCHEMA public, fencepost TO {}"


@pytest.fixture
def urls(shop, postgres):
    """``web`` gets every right on each table that the database's owner creates."""
    with ExitStack() as stack:
        made = {name: stack.enter_context(login_role(postgres, name)) for name in ("web", "maker")}
        shop.execute("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO web")
        yield made


def with_trigger_right(shop):
    """The tables on which ``web`` can create a trigger. It must keep its other rights on all of them."""
    rows = shop.execute(RIGHTS).fetchall()
    assert all(may_insert for *_, may_insert in rows)
    return [table for table, may, _ in rows if may]


def as_database(url):
    def define(outbox):
        outbox.database("db", connect=lambda: psycopg.connect(url))
        outbox.effect("note", resource="db", payload=int)(lambda *_: None)

    return {"define": define}


def as_kind(url):
    return {
        "more": f'[resources.db]\nkind = "postgres"\nurl = "{url}"\n[resources.db.effects.note]\nsql = "SELECT 1"\n'
    }


@pytest.mark.parametrize(("maker", "tables"), [("migration", 13), ("printed", 4), ("init", 4), ("scopes", 2)])
async def test_new_tables_give_no_right_to_create_triggers(shop, urls, maker, tables):
    shop.execute(";".join(DROP_TABLES))
    if maker == "init":
        async with shop.table() as table:
            await table.create()
    else:
        migration = ";".join(statements("postgresql", lambda _: []))
        shop.execute({"migration": migration, "printed": SCHEMA, "scopes": scripts.POSTGRES}[maker])
    assert (len(shop.execute(RIGHTS).fetchall()), with_trigger_right(shop)) == (tables, [])


@pytest.mark.parametrize("resource", [as_database, as_kind])
@pytest.mark.parametrize("is_old", [False, True])
async def test_node_keeps_that_right_on_its_own_ledger_from_other_roles(shop, urls, resource, is_old):
    if is_old:
        shop.execute(";".join(statements("postgresql", None)))
        shop.execute("GRANT ALL ON ALL TABLES IN SCHEMA fencepost TO web")
    shop.execute("GRANT INSERT ON ALL TABLES IN SCHEMA public TO web")
    async with shop.node(**resource(shop.url)):
        await shop.client.submit(NOTE)
    assert (len(shop.execute(RIGHTS).fetchall()), with_trigger_right(shop)) == (13, [])


@pytest.mark.parametrize("tool", ["migration", "printed", "init"])
@pytest.mark.parametrize("grantee", ["web", "PUBLIC", "maker WITH GRANT OPTION"])
async def test_migration_takes_that_right_back(shop, urls, tool, grantee):
    shop.execute(";".join(statements("postgresql", None)))
    shop.execute(f"GRANT USAGE ON SCHEMA fencepost TO maker; {TO_EVERY_TABLE.format(grantee)}")
    if grantee.startswith("maker"):
        shop.execute(f"SET ROLE maker; {TO_EVERY_TABLE.format('web')}; RESET ROLE")
    with psycopg.connect(urls["web"]) as stranger:
        stranger.execute(RIGHTS_MIGRATION)
    assert len(with_trigger_right(shop)) == 13
    if tool == "init":
        async with shop.table() as table:
            await table.create()
    else:
        shop.execute(
            RIGHTS_MIGRATION if tool == "printed" else ";".join(statements("postgresql", lambda _: ["serial"]))
        )
    assert with_trigger_right(shop) == []


def test_migration_does_not_deadlock_with_a_node_that_connects(shop, urls):
    shop.execute(";".join(statements("postgresql", None)))
    shop.execute(TO_EVERY_TABLE.format("web"))
    node, warnings = shop.connect(), []
    node.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    with ThreadPoolExecutor(1) as thread:
        with node.transaction():
            node.execute(f"SELECT pg_advisory_xact_lock({SCHEMA_LOCK})")
            migration = thread.submit(shop.connect().execute, ";".join(statements("postgresql", lambda _: ["serial"])))
            waiting = "SELECT 1 FROM pg_locks WHERE NOT granted"
            eventually(lambda: shop.execute(waiting).fetchall(), within_s=30, what="a migration that waits")
            node.execute(REVOKE_TRIGGERS)
        migration.result()
    assert (warnings, with_trigger_right(shop)) == ([], [])


async def lent_rights(shop, *expected):
    """Wait for findings with these subjects and severities, and return them."""

    async def look():
        found = [each for each in (await shop.client.status()).findings if each.cause == "lent-rights"]
        return [found] if sorted((each.subject, each.severity) for each in found) == list(expected) else None

    return (await eventually_async(look, within_s=30, what=f"the findings {expected}"))[0]


@pytest.mark.parametrize("resource", [as_database, as_kind])
async def test_functions_that_were_not_handed_over_are_reported_until_the_remedy(shop, urls, monkeypatch, resource):
    monkeypatch.setattr(relay, "UNREAD_SEARCH_S", 0.03)
    shop.execute("CREATE SCHEMA fencepost AUTHORIZATION web; GRANT ALL ON SCHEMA fencepost TO maker")
    async with shop.node(**resource(urls["maker"])):
        await shop.client.submit(Command("before", "db", "note", payload=b"1"))
        first, _ = await lent_rights(shop, ("resource", "attention"), ("source", "attention"))
        assert first.message.startswith("web owns the schema fencepost, and can gain the rights of maker")
        _, sql, command = first.remedy.replace("; then run:", "run:").split("run:  ")
        assert command == "fencepost resource claim db"
        shop.execute(sql)
        await shop.client.call("resource.claim", {"name": "db"}, leader=True)
        await lent_rights(shop)
        assert (await shop.client.submit(NOTE)).state == "succeeded"


@pytest.mark.parametrize("grantee", ["web", "PUBLIC"])
async def test_right_to_create_triggers_is_a_notice_until_the_remedy(shop, urls, monkeypatch, grantee):
    monkeypatch.setattr(relay, "UNREAD_SEARCH_S", 0.03)
    shop.execute(f"{scripts.POSTGRES}; GRANT TRIGGER ON fencepost_scopes.calls TO {grantee}")
    async with shop.node():
        [found] = await lent_rights(shop, ("source", "notice"))
        shop.execute(found.remedy.partition("run:")[2])
        await lent_rights(shop)
