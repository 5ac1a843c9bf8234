"""PostgreSQL as it is deployed: triggers, policies, migrations, unlogged tables and a pooler."""

import asyncpg
import pytest

from fencepost.base.errors import ResourceUnavailable

from ...servers.postgres import pgbouncer, postgres, postgres_server
from ...servers.relay import relay_to
from ..server_subjects import PostgresSubject
from ..sql_databases import pg
from ..subjects import attempt, token

__all__ = ["pg", "postgres", "postgres_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

PUT = "INSERT INTO t VALUES (:v) RETURNING v"


@pytest.mark.parametrize(
    ("action", "state"),
    [
        ("RAISE 'no'", "failed"),
        ("RAISE undefined_object", "failed"),
        ("RAISE internal_error", "failed"),
        ("RAISE deadlock_detected", "retry"),
        pytest.param("PERFORM pg_sleep(60)", "retry", marks=pytest.mark.endure),
    ],
)
def test_a_deferred_trigger_affects_only_its_command(pg, action, state):
    pg.sql(f"""CREATE TABLE t (v int);
        CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN IF NEW.v < 0 THEN {action}; END IF; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER f AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION f()""")
    pg.effect(PUT, statement_timeout_ns=2 * 10**9)
    assert pg.states(1, -1, 2) == f"succeeded {state} succeeded"
    assert pg.sql("SELECT v FROM t") == [(1,), (2,)]


def test_a_row_security_violation_fails_the_command_and_a_missing_grant_makes_it_wait(pg, postgres):
    pg.sql("""CREATE ROLE tenant LOGIN; GRANT CREATE ON DATABASE postgres TO tenant;
        GRANT USAGE ON SCHEMA public TO tenant;
        CREATE TABLE t (v int); ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (v > 0)""")
    pg.effect(PUT, url=postgres.url.replace("owner", "tenant"), schema="")
    assert pg.states(1) == "not_attempted"
    pg.sql("GRANT ALL ON t TO tenant")
    assert pg.states(-1, 1) == "failed succeeded"


def test_a_time_zone_set_by_the_schema_applies_to_effects(pg):
    pg.effect("SELECT :v::timestamptz AS v", schema="SET TIME ZONE 'Asia/Tokyo'")
    assert pg.send('"2027-05-01 10:00"')[0].result == b'{"v":"2027-05-01 10:00:00+09"}'


@pytest.mark.parametrize(
    ("call", "bad", "good"),
    [
        ("to_tsquery('simple', :v)", '"a & & b"', '"a"'),
        ("to_tsvector(:v::text::regconfig, 'a')", '"klingon"', '"simple"'),
        ("jsonb_path_query('1', :v::text::jsonpath)", '"$x"', '"$"'),
    ],
)
def test_a_syntax_error_in_a_value_fails_its_command(pg, call, bad, good):
    pg.effect(f"SELECT {call}")
    assert pg.states(bad, good) == "failed succeeded"


def test_a_direct_connection_reuses_prepared_statements_until_one_goes_missing(pg):
    resource = pg.effect("SELECT count(*) > 0 AS named FROM pg_prepared_statements")
    assert pg.send(1)[0].result == b'{"named":true}'
    pg.run(resource._connection._session.execute("DEALLOCATE ALL"))
    with pytest.raises(ResourceUnavailable, match="26000"):
        pg.send(1)
    assert pg.send(1)[0].result == b'{"named":false}'


@pytest.mark.parametrize(
    ("before", "after", "value", "returned"),
    [
        ("int", "bigint", 3000000000, "3000000000"),
        ("int", "real", 7, "7.0"),
        ("real", "float8", 0.1, "0.1"),
        ("numeric(9, 2)", "numeric(9, 3)", 1.005, '"1.005"'),
    ],
)
def test_effects_keep_working_after_a_schema_migration(pg, before, after, value, returned):
    table = '"Shop"."Größen"'
    pg.sql(f'CREATE SCHEMA "Shop"; CREATE TABLE {table} (v {before})')
    pg.effect(f"INSERT INTO {table} VALUES (:v) RETURNING *")
    assert pg.states(0, 0) == "succeeded succeeded"
    pg.sql(f"ALTER TABLE {table} ALTER v TYPE {after}")
    assert [each.result.decode() for each in pg.send(value, value)] == [f'{{"v":{returned}}}'] * 2
    pg.sql(f"ALTER TABLE {table} ADD w int")
    assert pg.send(value)[0].result.decode() == f'{{"v":{returned},"w":null}}'
    assert pg.sql(f"SELECT v::text FROM {table} WHERE v > 0") == [(str(value),)] * 3


def test_effects_keep_working_after_a_sql_function_is_replaced(pg):
    function = "DROP FUNCTION IF EXISTS f; CREATE FUNCTION f({}) RETURNS text LANGUAGE sql AS 'SELECT $1::text'"
    pg.effect("SELECT f(:v)", schema=function.format("int"))
    pg.sql(function.format("real"))
    assert pg.send(7)[0].result == b'{"f":"7"}'


def test_an_unlogged_table_lowers_the_guarantee_until_it_is_logged(pg):
    resource = pg.effect(
        PUT, schema="CREATE UNLOGGED TABLE t (v int); CREATE UNLOGGED TABLE unrelated ()", allow_keyed=True
    )
    assert resource.guarantee == "keyed"
    assert resource.guarantee_reason == "it writes to UNLOGGED tables, which a crash or failover empties: t"
    pg.sql("ALTER TABLE t SET LOGGED")
    assert (pg.states(1), resource.guarantee) == ("succeeded", "fenced")


def test_an_unlogged_table_behind_a_function_is_found_when_it_is_written(pg):
    pg.sql("""CREATE UNLOGGED TABLE t (v int);
        CREATE FUNCTION f(int) RETURNS void LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES ($1); END'""")
    resource = pg.effect("SELECT f(:v)")
    for _ in range(2):
        with pytest.raises(ResourceUnavailable, match="not safe to use: it writes to UNLOGGED tables"):
            pg.send(1)
    assert pg.sql("SELECT * FROM t") == []
    pg.sql("ALTER TABLE t SET LOGGED")
    assert (pg.states(1), resource.guarantee) == ("succeeded", "fenced")


@pytest.mark.parametrize("reset", ["DISCARD ALL", "SELECT 1"])
def test_no_session_state_is_needed_or_left_behind_a_pooler(pg, postgres, reset):
    async def session_state(url):
        other = await asyncpg.connect(url, statement_cache_size=0)
        async with other.transaction():
            rows = await other.fetch("""SELECT name, setting FROM pg_settings WHERE name <> 'application_name'
                UNION SELECT name, statement FROM pg_prepared_statements""")
        await other.close()
        return {name: value for name, value in rows if not name.startswith("plpgsql.")}

    pg.sql("CREATE TABLE t (v int[] CHECK (v[1] > 0), bound text)")
    with pgbouncer(postgres, reset) as url:
        before = pg.run(session_state(url))
        resource = pg.effect(
            "INSERT INTO t VALUES (:v, current_setting('idle_in_transaction_session_timeout'))", url=url
        )
        for _ in range(2):
            assert pg.states([1], [0], [2]) == "succeeded failed succeeded"
            assert pg.run(resource.fence()).holder == "n1"
            assert pg.run(session_state(url)) == before
    assert pg.sql("SELECT bound FROM t") == [("2s",)] * 4


async def test_a_batch_never_leaves_the_server_waiting_in_the_middle_of_a_request(postgres):
    """No server timeout applies after a protocol Flush message. A leader frozen then would keep the fence locked."""
    async with relay_to(postgres.port) as relay:
        resource = PostgresSubject(postgres).node(url=postgres.url.replace(str(postgres.port), str(relay.port)))
        await resource.execute(token(1), "n1", [attempt("a"), attempt("b")])
        relay.cut_at(b"S\0H\0\0\0\4", delivered=False)
        await resource.execute(token(1), "n1", [attempt("c"), attempt("d")])
        await resource.close()
        assert relay.cuts == 0
