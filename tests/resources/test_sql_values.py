"""A value reaches SQLite or PostgreSQL and comes back exactly, or its command fails and names it."""

import ctypes
import json
from decimal import Decimal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from structlog.testing import capture_logs

from ..servers.postgres import postgres, postgres_server
from ..strategies import exact, json_texts, number_texts, strings
from .sql_databases import db, lite, pg

__all__ = ["db", "lite", "pg", "postgres", "postgres_server"]

TYPES = """CREATE DOMAIN quantity AS int; CREATE DOMAIN document AS jsonb; CREATE DOMAIN price AS numeric(9, 2);
    CREATE TYPE item AS (n int, label text); CREATE TYPE mood AS ENUM ('good');
    CREATE TYPE booking AS (n int, seats int4range);"""
PUT = "INSERT INTO t VALUES (:v) RETURNING v"
TEXTS = strings.filter(lambda text: "\0" not in text)


@pytest.mark.slow
@pytest.mark.servers
@pytest.mark.parametrize(
    ("column", "good", "returned", "bad", "named"),
    [
        ("numeric", "98765432109876543.21", '"98765432109876543.21"', "true", "'v'"),
        ("numeric(12, 2)", '"1.500"', '"1.50"', "1.005", "1.005, and its column keeps 2"),
        ("numeric(12)", "100.0", '"100"', "0.05", "0.05"),
        ("price", "19.99", '"19.99"', "19.999", "19.999"),
        ("numeric(9, 2)[]", "[1.25]", '["1.25"]', "[1.255]", "'v[0]' is 1.255"),
        ("int[]", "[[1,2.0],[3,null]]", "[[1,2],[3,null]]", "[1.9,2.5]", "'v[0]' is 1.9"),
        ("quantity", "3", "3", "1.9", "1.9"),
        ("quantity[]", "[3]", "[3]", "[true]", "'v[0]' is true"),
        ("mood[]", '["good"]', '["good"]', '["bad"]', "bad"),
        ("document", '{"a":1.000000000000000001}', '{"a":1.000000000000000001}', "1e999", "1e999"),
        ("item", '{"n":1}', '{"n":1,"label":null}', '{"n":1.5}', "'v.n' is 1.5"),
        ("bigint", '"-7"', "-7", '"1.000"', "only digits"),
        ("bigint", '" +007 "', "7", '"1_000"', "only digits"),
        ("bigint", '"-9223372036854775808"', "-9223372036854775808", '"9223372036854775808"', "does not fit"),
        pytest.param("bigint", f'"{"0" * 5000}5"', "5", f'"1{"0" * 5000}"', "does not fit", id="long-text"),
        ("smallint", '"0"', "0", '"\\u0665"', "only digits"),
        ("quantity[]", '["3"]', "[3]", '[""]', "'v[0]' is \"\""),
        ("float8", '" -12.50"', "-12.5", '"12,50"', "a plain number"),
        ("float8", '"1e3"', "1000", '"1e999"', "would round"),
        ("real", '"0.1"', "0.1", '"16777217"', "would round"),
        ("boolean", '"TRUE"', "true", '"wahr"', "true or false"),
        ("boolean", '"no"', "false", "0", "type bool"),
        ("real", "0.1", "0.1", "16777217", "16777217"),
        ("float8", "0.10000000000000001", "0.1", "9007199254740993", "9007199254740993"),
        ("point", "[1,2.5]", "[1,2.5]", '"(1,2)"', "::text::point"),
        ("timestamp", '"2027-05-01T10:00:00Z"', '"2027-05-01 10:00:00"', '"2027-05-01T10:00:00+02:00"', "offset"),
        ("time", '"10:00 PM +00:00"', '"22:00:00"', '"10:00-00:30"', "offset"),
        ("date", '"2027-05-01T00:00:00Z"', '"2027-05-01"', '"2027-05-01 23:30"', "drop its time"),
        ("daterange", '"[2027-05-01,2027-05-04)"', '"[2027-05-01,2027-05-04)"', '"May"', "May"),
        ("tsrange", "[]", '"empty"', '"[2027-05-01 10:00 PST,)"', "offset"),
        ("int4range", "[1,5]", '"[1,6)"', "[1.5,5]", "1.5"),
        ("int8range", '"(-9000000000,)"', '"[-8999999999,)"', '"1-5"', "malformed"),
        ("int4range[]", '[[],[null,-3],"(,)"]', '["empty","(,-2)","(,)"]', '["[1,9000000000)"]', "'v'"),
        ("booking", '{"n":1,"seats":[2,4]}', '{"n":1,"seats":"[2,5)"}', '{"seats":[4,2]}', "lower bound"),
        ("jsonb[]", '["[1]","1","[a"]', '[[1],"1","[a"]', "7", "'v' is 7"),
        ("nummultirange", "[[1.5,2],[3]]", '"{[1.5,2],[3,)}"', "7", "'v' is 7"),
    ],
)
def test_a_postgres_column_stores_a_value_exactly_or_the_command_fails(pg, column, good, returned, bad, named):
    pg.effect(PUT, schema=f"{TYPES} CREATE TABLE t (v {column})")
    refused, written = pg.send(bad, good)
    assert written.error == ""
    assert exact(written.result) == {"v": exact(returned)}
    assert refused.status.name == "FAILED"
    assert named in refused.error
    assert pg.sql("SELECT count(*) FROM t") == [(1,)]


@pytest.mark.servers
@pytest.mark.parametrize(
    "expression", ["round(:v, 2)", "CAST(:v AS numeric(9, 2))", ":v::numeric(9, 2)", ":v / 2.0 + 0.503"]
)
def test_sql_may_round_explicitly(pg, expression):
    pg.effect(f"INSERT INTO t VALUES ({expression})", schema="CREATE TABLE t (v numeric(9, 2), n numeric(3) DEFAULT 7)")
    pg.send("1.005")
    assert pg.sql("SELECT v FROM t") == [(Decimal("1.01"),)]


@pytest.mark.servers
def test_whole_numbers_as_text_are_stored_by_a_batch_of_many_rows(pg):
    pg.effect("INSERT INTO t VALUES (:v)", schema="CREATE TABLE t (v bigint)")
    assert pg.states(*(f'"{number}"' for number in range(40))) == " ".join(["succeeded"] * 40)
    assert pg.sql("SELECT sum(v) FROM t") == [(780,)]


@pytest.mark.servers
def test_an_update_does_not_round(pg):
    schema = "CREATE TABLE t (id text, v numeric(9, 2)); INSERT INTO t VALUES ('op1', 0), ('op2', 0)"
    pg.effect("UPDATE t SET v = :v WHERE id = :operation_id", schema=schema)
    assert pg.states("1.005", "1.25") == "failed succeeded"


@pytest.mark.servers
def test_nanoseconds_are_rounded_with_a_warning(pg):
    pg.effect("SELECT :v::timestamptz AS v")
    with capture_logs() as logs:
        assert pg.send('"2027-05-01T10:00:00.123456789Z"')[0].result == b'{"v":"2027-05-01 10:00:00.123457+00"}'
    assert [log["parameter"] for log in logs] == ["v"]


@pytest.mark.parametrize("sql", [PUT, "INSERT INTO t VALUES (:v); -- done"])
@pytest.mark.parametrize(
    ("column", "good", "stored", "bad"),
    [
        ("", "0.30000000000000004", 0.30000000000000004, "98765432109876543.21"),
        ("TEXT", '"98765432109876543.21"', "98765432109876543.21", "9223372036854775808"),
        ("DECIMAL(20, 2)", '"19.9900000000000000"', 19.99, '"98765432109876543.21"'),
        ("INTEGER", "9007199254740993", 9007199254740993, '"12345678901234567890123"'),
        ("REAL", "9007199254740992", 2.0**53, "9007199254740993"),
    ],
)
def test_a_sqlite_column_stores_a_value_exactly_or_the_command_fails(lite, sql, column, good, stored, bad):
    lite.effect(sql, schema=f"CREATE TABLE t (v {column})")
    refused, written = lite.send(bad, good)
    assert refused.status.name == "FAILED"
    assert f"'v' is {bad}" in refused.error
    assert json.loads(written.result) == ({"v": stored} if sql == PUT else {"rows": 1})
    assert lite.sql("SELECT v FROM t") == [(stored,)]


def test_an_infinite_result_is_not_returned_as_null(lite):
    lite.effect("SELECT -1e999 AS v, NULL AS w")
    assert lite.send(1)[0].result == b'{"v":"-Infinity","w":null}'


def test_an_undecodable_payload_fails_alone(db):
    db.effect(PUT, schema="CREATE TABLE t (v text)")
    assert (
        db.states("[" * 2000 + "]" * 2000, "[1e999]", '"\\ud800"', "9" * 5000, "{", "[]") == "failed " * 5 + "succeeded"
    )


@pytest.mark.servers
@pytest.mark.parametrize(
    ("column", "texts"),
    [
        ("jsonb", json_texts(TEXTS)),
        (
            "jsonb[]",
            st.lists(json_texts(TEXTS.filter(lambda text: text.strip()[:1] not in ("[", "{"))), max_size=3).map(
                lambda items: f"[{','.join(items)}]"
            ),
        ),
        ("text[]", st.lists(TEXTS | st.none(), max_size=3).map(json.dumps)),
        ("numeric", number_texts),
        ("float8", st.floats(allow_nan=False, allow_infinity=False).map(repr)),
    ],
)
@pytest.mark.endure
def test_values_come_back_from_postgres_unchanged(pg, column, texts):
    pg.effect(PUT, schema=f"CREATE TABLE t (v {column})")

    @settings(max_examples=40)
    @given(texts)
    def check(text):
        (outcome,) = pg.send(text)
        assert outcome.error == ""
        returned = exact(outcome.result)["v"]
        assert (Decimal(returned) if column == "numeric" else returned) == exact(text)

    check()


@pytest.mark.slow
def test_a_document_round_trips_through_a_text_column(db):
    db.effect(PUT, schema="CREATE TABLE t (v text)")

    @settings(max_examples=40)
    @given(json_texts())
    def check(text):
        assert exact(json.loads(db.send(f"[{text}]")[0].result)["v"]) == [exact(text)]

    check()


@pytest.mark.slow
def test_a_large_float_reaches_an_integer_column_with_its_own_digits_or_fails(db):
    db.effect(PUT, schema="CREATE TABLE t (v bigint)")
    large, round_ = db.send("3.77824324866015e+16", "1e18")
    assert large.status.name == "FAILED" or json.loads(large.result) == {"v": 37782432486601500}
    assert json.loads(round_.result) == {"v": 10**18}


@pytest.mark.parametrize("column", ["bigint", "real", "numeric(30, 2)", "text"])
@pytest.mark.endure
def test_a_number_keeps_its_digits_or_fails(db, column):
    db.effect(PUT, schema=f"CREATE TABLE t (v {column})")
    seen = set()

    @settings(max_examples=25)
    @given(number_texts)
    def check(text):
        sent = Decimal(text)
        digits = len("".join(map(str, sent.as_tuple().digits)).rstrip("0")) or 1
        for outcome in db.send(text, f'"{text}"'):
            seen.add(outcome.status.name)
            if outcome.result and Decimal(exact(outcome.result)["v"]) != sent:
                stored = json.loads(outcome.result)["v"]
                assert isinstance(stored, float)
                assert sent in {Decimal(f"{each:.{digits - 1}e}") for each in (stored, ctypes.c_float(stored).value)}

    check()
    assert seen == {"SUCCEEDED", "FAILED"}


@pytest.mark.servers
@pytest.mark.parametrize(
    ("expression", "value", "returned"),
    [
        (":v::date", '"2026-01-05T10:00:00Z"', "2026-01-05"),
        ("CAST(:v AS real)", "0.123456789", 0.12345679),
        (":v::real[]", "[0.123456789]", [0.12345679]),
        (":v::timestamp", '"2026-01-05 10:00 Etc/UTC"', "2026-01-05 10:00:00"),
    ],
)
def test_a_cast_converts_as_written(pg, expression, value, returned):
    pg.effect(f"SELECT {expression} AS v")
    assert json.loads(pg.send(value)[0].result) == {"v": returned}


@pytest.mark.servers
def test_a_cast_without_a_scale_does_not_allow_rounding(pg):
    pg.effect("INSERT INTO t VALUES (CAST(:v AS numeric))", schema="CREATE TABLE t (v numeric(9, 2))")
    assert pg.states("1.005", "1.25") == "failed succeeded"


def test_sqlite_may_round_explicitly(lite):
    lite.effect("INSERT INTO t VALUES (round(:v))", schema="CREATE TABLE t (v INTEGER)")
    lite.send(19.99 * 100)
    assert lite.sql("SELECT v FROM t") == [(1999,)]


UPSERT = "INSERT INTO t (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET "
MERGE = "MERGE INTO t USING (SELECT {} AS v) s ON id = 1 WHEN MATCHED THEN UPDATE SET "


@pytest.mark.slow
@pytest.mark.servers
@pytest.mark.parametrize(
    ("sql", "other", "state"),
    [
        ("INSERT INTO t (v) VALUES (:v), (0), (:v)", "numeric", "failed"),
        (UPSERT + "v = :v", "numeric", "failed"),
        (MERGE.format(0) + "v = :v", "numeric", "failed"),
        (MERGE.format(":v::numeric") + "v = s.v", "int", "failed"),
        (UPSERT + "v = (:v::numeric) * 10", "int", "succeeded"),
        (MERGE.format(":v::numeric") + "v = round(s.v, 2)", "int", "succeeded"),
        (MERGE.format(":v::numeric") + "w = s.v WHEN NOT MATCHED THEN INSERT (v) VALUES (s.v)", "numeric", "succeeded"),
        (MERGE.format(0) + "w = :v WHEN NOT MATCHED THEN INSERT (v) VALUES (:v)", "numeric", "succeeded"),
        ("INSERT INTO t VALUES (1, :v) ON CONFLICT (id) DO UPDATE SET v = t.v + :v", "int", "failed"),
        ("INSERT INTO t VALUES (1, :v) ON CONFLICT (id) DO UPDATE SET w = :v", "numeric", "succeeded"),
        ("INSERT INTO t VALUES (1, :v) ON CONFLICT (id) DO UPDATE SET w = :v", "numeric(9, 3)", "succeeded"),
    ],
)
def test_unrequested_rounding_fails_the_command_also_in_upserts_and_merges(pg, sql, other, state):
    if "MERGE" in sql and int(pg.sql("SHOW server_version_num")[0][0]) < 150000:
        pytest.skip("MERGE needs PostgreSQL 15")
    pg.effect(sql, schema=f"CREATE TABLE t (id int UNIQUE, v numeric(9, 2), w {other}); INSERT INTO t VALUES (1)")
    assert pg.states("1.005", "1.250") == f"{state} succeeded"


def test_result_columns_with_the_same_name_keep_their_values(db):
    db.effect(f"{PUT}, 2 AS v, 3 AS v_1, 4 AS v", schema="CREATE TABLE t (v int)")
    for outcome in (*db.send(1), *db.send(1, 1, 1)):
        assert json.loads(outcome.result) == {"v_2": 1, "v_3": 2, "v_1": 3, "v": 4}
