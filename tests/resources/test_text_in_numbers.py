"""The warning for a string that SQLite keeps in a numeric column."""

import pytest
from structlog.testing import capture_logs

from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect

from .adapters import make_adapter
from .sql_databases import lite
from .subjects import attempt_of, token

__all__ = ["lite"]

PUT = "INSERT INTO t VALUES (:operation_id, :v)"


@pytest.fixture
def warned():
    with capture_logs() as logs:
        yield lambda: [
            f"{each['table']}.{each['column']}" for each in logs if each["event"] == "text_in_numeric_column"
        ]


@pytest.mark.parametrize(
    ("kind", "text"), [("REAL", "$12.5"), ("integer", "1 200"), ("DECIMAL(9, 2)", "12,5"), ("BIGINT", "")]
)
def test_text_after_many_numbers_is_stored_and_reported_once(lite, warned, kind, text):
    lite.effect(PUT, schema=f"CREATE TABLE t (id TEXT, v {kind})")
    for _ in range(2):
        lite.send(1, '"12.5"', '" 1e2 "', "null")
    assert warned() == []
    for _ in range(2):
        assert [each.result for each in lite.send(1, f'"{text}"', f'"{text}"')] == [b'{"rows":1}'] * 3
    assert warned() == ["t.v"]
    assert lite.sql("SELECT v FROM t WHERE typeof(v) = 'text'") == [(text,)] * 4


@pytest.mark.parametrize("kind", ["TEXT", "", "DATETIME", "JSON", "POINT"])
def test_a_string_in_a_column_meant_for_text_causes_no_warning(lite, warned, kind):
    lite.effect("INSERT INTO t VALUES (1, :v)", schema=f"CREATE TABLE t (n INT, v {kind})")
    assert (lite.states('"12,5"'), warned()) == ("succeeded", [])


def test_an_update_is_reported_once_it_matches_a_row(lite, warned):
    lite.effect("UPDATE t SET v = :v RETURNING 7 AS n", schema="CREATE TABLE t (v REAL)")
    lite.send('"$1"')
    lite.sql("INSERT INTO t VALUES (0)")
    assert warned() == []
    assert (lite.send('"$1"')[0].result, warned()) == (b'{"n":7}', ["t.v"])


def test_each_column_is_reported_once_for_all_effects(lite, warned):
    effects = {
        "both": SqliteEffect("INSERT INTO t VALUES (:a, :b)"),
        "one": SqliteEffect("INSERT INTO t (a) VALUES (:a)"),
    }
    schema = "CREATE TABLE t (a REAL, b REAL)"
    resource = lite.open(make_adapter(SqliteResource, "ledger", path=lite.subject.path, effects=effects, schema=schema))
    lite.run(resource.claim(token(1), "n1"))
    sent = [("both", b'{"a":"$1","b":1}'), ("one", b'{"a":"$1"}'), ("both", b'{"a":1,"b":"1,5"}')]
    attempts = [attempt_of(payload, f"op{n}", n)._replace(effect=effect) for n, (effect, payload) in enumerate(sent, 1)]
    assert {each.status.name for each in lite.run(resource.execute(token(1), "n1", attempts))} == {"SUCCEEDED"}
    assert warned() == ["t.a", "t.b"]


def test_invalid_text_elsewhere_in_the_row_does_not_break_the_check_of_stored_values(lite, warned):
    schema = "CREATE TABLE t (v REAL, name TEXT); INSERT INTO t VALUES (0, CAST(x'e9' AS TEXT))"
    lite.effect("UPDATE t SET v = :v", schema=schema)
    assert (lite.states('"$1"'), warned()) == ("succeeded", ["t.v"])
    lite.effect("UPDATE t SET v = :v RETURNING name")
    assert lite.states('"$1"') == "failed"


def test_inserts_are_merged_again_once_the_column_that_receives_a_string_is_known(lite):
    resource = lite.effect(PUT, schema="CREATE TABLE t (id TEXT, v REAL)")
    lite.send('"$1"')
    seen = []
    lite.run(resource._thread.call(lambda: resource._connection.open(create=False).set_trace_callback(seen.append)))
    lite.send(*['"$1"'] * 16)
    assert sum(sql.startswith("INSERT INTO t ") for sql in seen) == 1


def test_a_string_in_a_numeric_column_of_a_strict_table_fails_the_command(lite, warned):
    lite.effect(PUT, schema="CREATE TABLE t (id TEXT, v REAL) STRICT")
    assert (lite.states('"12.5"', '"$12.5"'), warned()) == ("succeeded failed", [])
