"""The owner of a schema gains no rights from the functions that another role installs there."""

from contextlib import ExitStack

import psycopg
import pytest

from fencepost.application.migrations import statements
from fencepost.sources.guards import scripts

from ...servers.postgres import login_role, postgres, postgres_server

__all__ = ["postgres", "postgres_server"]

pytestmark = [pytest.mark.endure, pytest.mark.servers]

MIGRATION = ";".join(statements("postgresql", None))
WITNESS = """
    CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''runs as %'', current_user; END';
    CREATE FUNCTION who() RETURNS text LANGUAGE plpgsql AS 'BEGIN RAISE ''runs as %'', current_user; END'"""
GUARDED = """CREATE TABLE t (v int); GRANT INSERT ON t TO PUBLIC;
    CREATE TRIGGER guard BEFORE INSERT ON t EXECUTE FUNCTION fencepost.guard('r', 'observe')"""
SHOW_TOKEN = "SELECT fencepost.show_token('r', 'c', 1, 1)"
GUARD_SCOPE = "SELECT fencepost_scopes.guard('c', 's', '1.1')"
CALLS_WITH_REPLACED_TABLES = {
    "show_token": f"""DROP TABLE fencepost.modes;
        CREATE VIEW fencepost.modes AS SELECT who() AS resource, 'enforce' AS mode;
        GRANT ALL ON fencepost.modes TO PUBLIC; {SHOW_TOKEN}""",
    "trigger": """DROP TABLE fencepost.unfenced;
        CREATE TABLE fencepost.unfenced (a text, b text, c text, d text, e boolean, f bigint);
        CREATE TRIGGER witness BEFORE INSERT ON fencepost.unfenced EXECUTE FUNCTION tell();
        GRANT ALL ON fencepost.unfenced TO PUBLIC; INSERT INTO t VALUES (1)""",
    "share_ledger": """DROP TABLE fencepost.operations; CREATE TYPE fencepost.lane AS ENUM ('a');
        CREATE FUNCTION fencepost.as_text(fencepost.lane) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT public.who()';
        CREATE CAST (fencepost.lane AS text) WITH FUNCTION fencepost.as_text AS IMPLICIT;
        CREATE TABLE fencepost.operations AS SELECT 'r' AS resource, 1 AS accepted, 'a'::fencepost.lane AS lane;
        SELECT fencepost_share_ledger()""",
    "scope": f"""DROP TABLE fencepost_scopes.fence;
        CREATE VIEW fencepost_scopes.fence AS SELECT who() AS scope; GRANT ALL ON fencepost_scopes.fence TO PUBLIC;
        {GUARD_SCOPE}""",
}


@pytest.fixture
def execute(postgres):
    """Executes SQL in a session of a role. ``web`` owns both schemas, and ``owner`` is a superuser."""

    def execute(role, sql):
        with psycopg.connect(postgres.url, user=role) as connection:
            connection.execute(sql)

    with ExitStack() as stack:
        for role, attributes in (("web", ""), ("admin", "IN ROLE web"), ("other", "")):
            stack.enter_context(login_role(postgres, role, attributes))
        postgres.query(f"GRANT CREATE ON SCHEMA public TO admin, other; {WITNESS}")
        for schema in ("fencepost", "fencepost_scopes"):
            postgres.query(f"CREATE SCHEMA {schema} AUTHORIZATION web; GRANT USAGE ON SCHEMA {schema} TO other")
        yield execute


@pytest.mark.parametrize("installer", ["owner", "admin"])
@pytest.mark.parametrize("function", CALLS_WITH_REPLACED_TABLES)
def test_table_that_the_owner_of_the_schema_has_replaced_runs_with_its_own_rights(execute, installer, function):
    execute(installer, f"{MIGRATION}; {scripts.POSTGRES}; {GUARDED}")
    with pytest.raises(psycopg.errors.RaiseException, match="runs as web"):
        execute("web", CALLS_WITH_REPLACED_TABLES[function])


def test_migration_hands_over_the_functions_of_an_earlier_release(execute):
    execute("owner", f"{MIGRATION}; ALTER FUNCTION fencepost.show_token OWNER TO owner")
    execute("owner", MIGRATION)
    with pytest.raises(psycopg.errors.RaiseException, match="runs as web"):
        execute("web", CALLS_WITH_REPLACED_TABLES["show_token"])


def test_script_hands_over_the_scope_guard_of_an_earlier_release(execute):
    execute("owner", f"{scripts.POSTGRES}; ALTER FUNCTION fencepost_scopes.guard OWNER TO owner")
    execute("owner", scripts.POSTGRES)
    with pytest.raises(psycopg.errors.RaiseException, match="runs as web"):
        execute("web", CALLS_WITH_REPLACED_TABLES["scope"])


def test_functions_work_although_the_owner_of_the_schema_could_not_use_it(execute, postgres):
    execute("owner", f"REVOKE USAGE ON SCHEMA fencepost FROM web; {MIGRATION}; {GUARDED}")
    execute("other", f"{SHOW_TOKEN}; INSERT INTO t VALUES (1)")
    assert postgres.query("SELECT v FROM t") == [(1,)]


@pytest.mark.parametrize("installer", ["owner", "admin"])
def test_functions_still_serve_a_role_without_rights_on_their_tables(execute, postgres, installer):
    execute(installer, f"{MIGRATION}; {scripts.POSTGRES}; {GUARDED}")
    execute("other", f"{SHOW_TOKEN}; {GUARD_SCOPE}; INSERT INTO t VALUES (1)")
    assert postgres.query("SELECT role, scope FROM fencepost.unfenced, fencepost_scopes.fence") == [("other", "s")]


def test_role_that_cannot_hand_the_functions_over_is_told_how_to_close_the_gap(execute, postgres):
    execute("web", "GRANT CREATE ON SCHEMA fencepost TO other")
    warnings = []
    with psycopg.connect(postgres.url, user="other") as connection:
        connection.add_notice_handler(lambda notice: notice.message_hint and warnings.append(notice.message_hint))
        connection.execute(f"{MIGRATION}; {SHOW_TOKEN}")
    [hint] = warnings
    execute("owner", hint.partition(": ")[2])
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        execute("web", CALLS_WITH_REPLACED_TABLES["show_token"])
