"""Text that a database would misread where it needs a number or a time fails its command, and stays text elsewhere."""

import json
import re

import pytest

from ..servers.postgres import postgres, postgres_server
from .sql_databases import db, lite, pg
from .subjects import attempt_of

__all__ = ["db", "lite", "pg", "postgres", "postgres_server"]

PUT = "INSERT INTO t VALUES (:operation_id, :v)"
NOT_NUMBERS = ["nan", " NaN ", "-INF", "+Infinity"]
NOT_TIMES = ["now", " Today ", "tomorrow 10:00", "yesterday", "epoch", "-infinity"]
TYPES = "CREATE DOMAIN price AS numeric(9, 2); CREATE TYPE item AS (name text, amount numeric);"


def refused(database, *values):
    """Whether each value fails its command with advice, and a dry run gives the same reason."""
    outcomes = database.send(*map(json.dumps, values))
    attempts = [attempt_of({"v": each}) for each in values]
    tried = database.run(database._resources[-1]._try_binding("credit", attempts))
    assert tried.misfits == [each.error for each in outcomes]
    return all(each.status.name == "FAILED" and re.search("plain number|in digits", each.error) for each in outcomes)


@pytest.mark.parametrize(
    "amount", [":v", "(:v)", "round(:v, 2)", "CAST(:v AS numeric)", "CAST(NULLIF(trim(:v), '') AS numeric)"]
)
def test_a_balance_stays_a_number(db, amount):
    schema = "CREATE TABLE t (balance numeric CHECK (balance >= 0)); INSERT INTO t VALUES (100)"
    db.effect(f"UPDATE t SET balance = balance + {amount}", schema=schema)
    assert refused(db, *NOT_NUMBERS)
    assert db.states('"-5000"', '" -12.50"') == "failed succeeded"
    assert db.sql("SELECT balance FROM t") == [(87.5,)]


def test_a_text_column_takes_any_word(db):
    db.effect("INSERT INTO t VALUES (:v, CAST(length(:v) AS numeric))", schema="CREATE TABLE t (v text, n numeric)")
    db.send(*map(json.dumps, NOT_NUMBERS + NOT_TIMES))
    assert [each for (each,) in db.sql("SELECT v FROM t")] == NOT_NUMBERS + NOT_TIMES


def test_the_sql_can_give_a_word_its_meaning(db):
    db.effect(
        "INSERT INTO t VALUES (CAST(NULLIF(NULLIF(:v, ''), 'nan') AS numeric))", schema="CREATE TABLE t (v numeric)"
    )
    assert db.states('"nan"', '""', '"NaN"') == "succeeded succeeded failed"
    assert db.sql("SELECT v FROM t") == [(None,), (None,)]


@pytest.mark.parametrize(
    "expression",
    [
        "CASE WHEN :v='' THEN NULL ELSE :v+0 END",
        "CASE WHEN trim(:v) <> '' THEN :v + 0 END",
        "CASE WHEN :v IN ('n/a', '') THEN NULL ELSE :v + 0 END",
        "CASE :v WHEN '' THEN NULL ELSE :v + 0 END",
    ],
)
def test_sqlite_takes_a_word_that_the_parameter_is_compared_with(lite, expression):
    lite.effect(f"INSERT INTO t VALUES ({expression}, :v, 'nan')", schema="CREATE TABLE t (v INT, a TEXT, b TEXT)")
    assert lite.states('""', '"7"', '"nan"') == "succeeded succeeded failed"
    assert lite.sql("SELECT v FROM t") == [(None,), (7,)]


@pytest.mark.slow
@pytest.mark.servers
@pytest.mark.parametrize(
    ("expression", "good", "bad"),
    [
        *((f":v::{kind}", "1.5", NOT_NUMBERS) for kind in ("price", "float8", "text::real", "text::price")),
        ("replace(:v, ',', '.')::double precision", "1,5", NOT_NUMBERS),
        ("CAST(:v::text AS numeric(9, 2))", "1.5", NOT_NUMBERS),
        (":v::numeric", "1e3", ["0x10", "1_000"]),
        (":v::price[]", ["1"], [["1", "nan"]]),
        (":v::text[]::numeric[]", ["1"], [["1", "nan"]]),
        (":v::text::numeric[]", "{1}", ["{1,NaN}"]),
        (":v::numrange", "[1,Infinity)", ["[1,nan)", ["1", "nan"]]),
        (":v::text::public.item", "(nan,1)", ["(a,nan)"]),
        (":v::text::point", "(1,2)", ["(1,nan)"]),
        *((f":v::{kind}", "2027-01-31", NOT_TIMES) for kind in ("date", "timestamp", "timestamptz", "text::date")),
        (":v::time", "10:00", ["now", "allballs"]),
        (":v::tstzrange", "[2027-01-31,infinity)", ["[now,)"]),
        ("CASE WHEN :v = 'infinity' THEN 'infinity' ELSE :v::date END", "infinity", ["now"]),
        ("CASE WHEN :v = '' THEN NULL ELSE :v END::numeric", "", NOT_NUMBERS),
        ("CASE WHEN(:v <> '')THEN(CASE WHEN true THEN :v END)END::numeric", "1.5", NOT_NUMBERS),
        ("CASE WHEN :v LIKE 'n%' THEN 1 ELSE 2 END::numeric", "nan", []),
        ("(SELECT 1 WHERE :v = 'a')::numeric", "nan", []),
    ],
)
def test_postgres_reads_no_word_as_a_number_or_a_time(pg, expression, good, bad):
    pg.effect(f"SELECT ({expression})::text AS v", schema=TYPES)
    assert pg.states(json.dumps(good)) == "succeeded"
    assert not bad or refused(pg, *bad)


@pytest.mark.parametrize(
    ("kind", "text"), [("REAL", "nan"), ("integer", "1 200"), ("DECIMAL(9, 2)", "12,5"), ("BIGINT", "")]
)
def test_sqlite_keeps_no_text_in_a_numeric_column(lite, kind, text):
    lite.effect(PUT, schema=f"CREATE TABLE t (id TEXT, v {kind})")
    for _ in range(2):
        assert lite.states(1, '"12.5"', '" 1e2 "', "null") == " ".join(["succeeded"] * 4)
        assert lite.states(1, f'"{text}"', f'"{text}"', 2) == "succeeded failed failed succeeded"
        assert refused(lite, text)
    assert lite.sql("SELECT v FROM t WHERE typeof(v) = 'text'") == []


@pytest.mark.parametrize("kind", ["TEXT", "", "DATETIME", "JSON", "POINT", "ENUM", "FINGERPRINT"])
def test_sqlite_takes_a_string_in_a_column_that_is_meant_for_text(lite, kind):
    lite.effect("INSERT INTO t VALUES (1, :v)", schema=f"CREATE TABLE t (n INT, v {kind})")
    assert lite.states('"12,5"') == "succeeded"


@pytest.mark.parametrize("expression", ["'a' || :v", "1 + length(:v)", "'-' || :v || '-'", "CAST(:v AS TEXT), *"])
def test_sqlite_takes_a_string_that_it_does_not_compute_with(lite, expression):
    lite.effect(f"SELECT {expression} FROM t", schema="CREATE TABLE t (n INT)")
    assert lite.states('"nan"') == "succeeded"


def test_sqlite_does_not_compute_with_a_number_that_overflows(lite):
    lite.effect("SELECT 1 + :v")
    assert refused(lite, "1e999")


def test_a_string_is_checked_until_it_has_reached_a_column(lite):
    upsert = "INSERT INTO t VALUES (1, 0) ON CONFLICT DO UPDATE SET v = :v"
    lite.effect(upsert, schema="CREATE TABLE t (id INTEGER PRIMARY KEY, v REAL)")
    assert lite.states('"$1"', '"$1"') == "succeeded failed"


def test_text_that_a_row_had_before_fails_no_command(lite):
    schema = "CREATE TABLE t (n REAL, name TEXT, note TEXT); INSERT INTO t VALUES ('$1', CAST(x'e9' AS TEXT), '')"
    lite.effect("UPDATE t SET note = :v", schema=schema)
    assert lite.states('"a"') == "succeeded"
    lite.effect("UPDATE t SET note = :v RETURNING name")
    assert lite.states('"a"') == "failed"


@pytest.mark.parametrize("start", ["", "WITH unused AS (SELECT 1) "])
def test_an_update_is_not_blamed_for_a_column_that_it_leaves_alone(lite, start):
    schema = "CREATE TABLE t (age INTEGER, n INTEGER, note TEXT); INSERT INTO t VALUES ('', 0, 'old')"
    lite.effect(f"{start}UPDATE t SET note = :v, N = n + 1", schema=schema)
    assert lite.states('""') == "succeeded"
    assert lite.sql("SELECT * FROM t") == [("", 1, "")]
    lite.effect(f"{start}UPDATE t SET N = NULLIF(:v, ''), note = 'new'")
    assert lite.states('""', '"nan"') == "succeeded failed"


def test_inserts_are_merged_once_the_columns_that_receive_strings_are_known(lite):
    resource = lite.effect(PUT, schema="CREATE TABLE t (id TEXT, v REAL)")
    lite.send(1)
    seen = []
    lite.run(resource._thread.call(lambda: resource._connection.open(create=False).set_trace_callback(seen.append)))
    lite.send(*[1] * 16)
    assert sum(sql.startswith("INSERT INTO t ") for sql in seen) == 1


def test_a_string_in_a_numeric_column_of_a_strict_table_fails_the_command(lite):
    lite.effect(PUT, schema="CREATE TABLE t (id TEXT, v REAL) STRICT")
    assert lite.states('"12.5"', '"$12.5"') == "succeeded failed"
