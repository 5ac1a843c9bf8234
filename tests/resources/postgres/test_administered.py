"""A database that somebody else administers: roles, search paths, publications and switchovers."""

from contextlib import contextmanager

import psycopg
import pytest
from structlog.testing import capture_logs

from fencepost.base.errors import ConfigurationError, Outcome, ResourceUnavailable
from fencepost.outbox.resource import FenceMode
from fencepost.resources.postgres.tables import TABLES, Dedupe

from ...servers.postgres import PostgresServer, login_role, pgbouncer, postgres, postgres_server, read_only
from ...servers.program import running
from ..sql_databases import pg
from ..subjects import token

__all__ = ["pg", "postgres", "postgres_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]
endure = pytest.mark.endure

PUT = "INSERT INTO t VALUES (:v)"
SCHEMA = "CREATE TABLE IF NOT EXISTS t (v int)"


@pytest.fixture
def namesake(postgres):
    """The URL of a role whose default search_path starts with the ledger's schema."""
    with login_role(postgres, "fencepost", "SUPERUSER") as url:
        yield url


@pytest.mark.parametrize("table", ["t", pytest.param("operations", marks=endure)])
def test_a_role_named_fencepost_writes_to_the_applications_table(pg, namesake, table):
    for _ in range(2):
        pg.effect(
            f"INSERT INTO {table} VALUES (:v)", url=namesake, schema=f"CREATE TABLE IF NOT EXISTS {table} (v int)"
        )
        assert pg.states(1) == "succeeded"
    assert pg.sql(f"SELECT v FROM public.{table}") == [(1,), (1,)]
    assert sorted(pg.sql("SELECT tablename FROM pg_tables WHERE schemaname = 'fencepost'")) == sorted(zip(TABLES))


@endure
@pytest.mark.parametrize(
    ("query", "schema"), [("?search_path=FencePost,public", ""), ("", 'SET search_path = "fencepost", public')]
)
def test_an_explicit_search_path_does_not_expose_the_ledger(pg, postgres, query, schema):
    pg.sql("CREATE TABLE claims AS SELECT 1 AS v")
    pg.effect("DELETE FROM claims", url=postgres.url + query, schema=schema)
    assert pg.states(1) == "succeeded"
    assert pg.sql("SELECT (SELECT count(*) FROM public.claims), count(*) FROM fencepost.claims") == [(0, 1)]


@endure
def test_the_schema_setting_cannot_create_tables_in_the_ledgers_schema(pg):
    with pytest.raises(ConfigurationError, match="search_path"):
        pg.effect(PUT, schema=f"SET search_path = fencepost; {SCHEMA}")
    assert pg.sql("SELECT to_regclass('fencepost.t')") == [(None,)]


@endure
def test_a_table_that_an_earlier_version_misplaced_stays_in_use_and_is_reported(pg, namesake):
    pg.sql("CREATE SCHEMA fencepost; CREATE TABLE fencepost.t AS SELECT 1 AS v")
    with capture_logs() as logs:
        pg.effect(PUT, url=namesake, schema=SCHEMA)
    assert [each["rows_are_in"] for each in logs if each["event"] == "tables_in_ledger_schema"] == ["fencepost.t"]
    assert pg.states(2) == "succeeded"
    assert pg.sql("SELECT v, to_regclass('public.t') FROM fencepost.t") == [(1, None), (2, None)]


@endure
def test_commands_wait_while_a_misplaced_table_hides_the_applications_table(pg, namesake):
    pg.sql(f"{SCHEMA}; CREATE SCHEMA fencepost; CREATE TABLE fencepost.t AS SELECT 1 AS v")
    with pytest.raises(ConfigurationError, match=r"its rows are in fencepost\.t, .* could also mean public\.t"):
        pg.effect(PUT, url=namesake, schema=SCHEMA)
    pg.sql("INSERT INTO public.t TABLE fencepost.t; DROP TABLE fencepost.t")
    assert pg.states(2) == "succeeded"
    assert pg.sql("SELECT v FROM public.t") == [(1,), (2,)]


@endure
def test_an_application_table_with_a_ledger_tables_name_is_reported(pg):
    pg.sql("CREATE SCHEMA fencepost; CREATE TABLE fencepost.claims (v int)")
    with pytest.raises(ResourceUnavailable, match='"claims" already exists') as caught:
        pg.effect(PUT)
    assert "reserved for the ledger" in caught.value.next_step


@endure
@pytest.mark.parametrize("dedupe", Dedupe)
def test_a_role_that_owns_the_ledgers_schema_needs_no_other_privilege(pg, postgres, dedupe):
    with login_role(postgres, "writer") as url:
        pg.sql(f"{SCHEMA}; GRANT INSERT ON t TO writer; CREATE SCHEMA fencepost AUTHORIZATION writer")
        pg.effect(PUT, url=url, schema="", dedupe=dedupe.value)
        assert pg.states(1) == "succeeded"


@contextmanager
def everything_published(pg):
    pg.sql("CREATE PUBLICATION changes FOR ALL TABLES")
    try:
        yield
    finally:
        pg.sql("DROP PUBLICATION changes")


def as_of_version_0_2(pg):
    pg.sql(
        "ALTER TABLE fencepost.unfenced REPLICA IDENTITY DEFAULT; ALTER TABLE fencepost.format REPLICA IDENTITY DEFAULT"
    )


@pytest.mark.parametrize("upgraded", [False, pytest.param(True, marks=endure)])
def test_every_table_of_the_ledger_works_in_a_logical_replication_publication(pg, upgraded):
    resource = pg.effect(PUT, schema=SCHEMA)
    if upgraded:
        as_of_version_0_2(pg)
        resource = pg.effect(PUT, schema=SCHEMA)
    with everything_published(pg):
        pg.run(resource.set_mode(token(1), "n1", FenceMode.OBSERVE, 0))
        pg.sql("INSERT INTO t VALUES (1)")
        pg.run(resource.claim(token(2), "n1"))
        assert pg.sql("SELECT statements FROM fencepost.writers") == [(1,)]
        pg.sql("".join(f"DELETE FROM fencepost.{table} WHERE false;" for table in TABLES))


@endure
def test_an_open_transaction_does_not_keep_an_upgraded_node_from_working(pg, postgres):
    pg.effect(PUT, schema=SCHEMA)
    as_of_version_0_2(pg)
    with psycopg.connect(postgres.url) as other, capture_logs() as logs:
        other.execute("TABLE fencepost.unfenced")
        pg.effect(PUT, schema=SCHEMA)
        assert pg.states(1) == "succeeded"
    assert [each["next_step"] for each in logs] == ["ALTER TABLE fencepost.unfenced REPLICA IDENTITY FULL"]


@endure
def test_a_command_waits_while_its_table_lacks_a_replica_identity(pg):
    pg.effect("DELETE FROM t", schema=SCHEMA)
    with everything_published(pg):
        assert pg.states(1) == "not_attempted"
        pg.sql("ALTER TABLE t REPLICA IDENTITY FULL")
        assert pg.states(1) == "succeeded"


def refusal(pg):
    with pytest.raises(ResourceUnavailable, match=r"read.only") as caught:
        pg.send(2)
    assert caught.value.outcome is Outcome.RETRY
    return caught.value.message


@endure
@pytest.mark.parametrize("role", ["", "ROLE owner"], ids=["writable role", "read-only role"])
@pytest.mark.parametrize(
    ("target", "scope"), [("SYSTEM", "server"), ("DATABASE postgres", "database"), ("ROLE ALL", "database")]
)
def test_commands_wait_while_the_server_or_database_is_read_only(pg, postgres, role, target, scope):
    with read_only(postgres, role):
        resource = pg.effect(PUT, schema=SCHEMA)
        assert pg.states(1) == "succeeded"
        with read_only(postgres, target):
            if scope == "database":  # ALTER DATABASE ... SET affects only new sessions.
                pg.run(resource.close())
            refusal(pg)
            assert refusal(pg).endswith(f"default_transaction_read_only is on for the {scope}")
        assert pg.states(3) == "succeeded"
    assert pg.sql("SELECT v FROM t") == [(1,), (3,)]


@endure
def test_a_read_only_server_is_noticed_behind_a_pooler(pg, postgres):
    with pgbouncer(postgres, "DISCARD ALL") as url:
        pg.effect(PUT, schema=SCHEMA, url=url)
        with read_only(postgres, "SYSTEM"):
            refusal(pg)


@endure
def test_a_read_only_role_that_cannot_see_the_servers_setting_is_warned(pg, postgres):
    with login_role(postgres, "writer") as url, read_only(postgres, "ROLE writer"):
        pg.sql("CREATE SCHEMA fencepost AUTHORIZATION writer")
        with capture_logs() as logs:
            pg.effect("SELECT 1", url=url, schema="")
        assert [each["event"] for each in logs] == ["read_only_role"]
        with pytest.raises(ResourceUnavailable, match="is on for the role"):
            pg.effect("SELECT 1", url=f"{url}?target_session_attrs=read-write", schema="")


@endure
def test_after_a_switchover_commands_go_to_the_writable_host(pg, postgres):
    with running(PostgresServer) as new:
        pg.effect(PUT, schema=SCHEMA, url=new.url.replace("@", f"@127.0.0.1:{postgres.port},"))
        with read_only(postgres, "SYSTEM"):
            refusal(pg)
            pg.run(pg._resources[-1].claim(token(1), "n1"))
            assert pg.states(2) == "succeeded"
        assert (pg.sql("TABLE t"), new.query("TABLE t")) == ([], [(2,)])
