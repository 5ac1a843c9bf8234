"""Two optimisations must not change any outcome: skipping the duplicate lookup, and merging several INSERTs
into one.
"""

import pytest

from fencepost.outbox.resource import AttemptStatus
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect

from ..servers.postgres import postgres, postgres_server
from .adapters import make_adapter
from .sql_databases import db, lite, pg
from .subjects import attempt_of, token

pytestmark = pytest.mark.slow

__all__ = ["db", "lite", "pg", "postgres", "postgres_server"]

INSERT = "INSERT INTO t (v) VALUES (:v)"


def test_a_repeat_that_claims_to_be_a_first_attempt_is_recognised(db):
    resource = db.effect(INSERT, schema="CREATE TABLE t (v integer)")

    def after_a_new_command(*attempts):
        assert db.states(0) == "succeeded"
        return db.run(resource.execute(token(1), "n1", attempts))

    plain, in_lane = attempt_of({"v": 1}, "a", 50), attempt_of({"v": 2}, "b", 51, lane="x")
    after_a_new_command(plain, in_lane)
    assert [each.replayed for each in after_a_new_command(attempt_of({"v": 3}, "c"), plain)] == [False, True]
    assert after_a_new_command(in_lane)[0].replayed
    assert after_a_new_command(plain._replace(effect="since removed"))[0].replayed
    for payload in ({"v": 9}, {}):
        (reused,) = after_a_new_command(attempt_of(payload, "a"))
        assert (reused.status, reused.error[:19]) == (AttemptStatus.FAILED, "OPERATION_ID_REUSED")
    assert db.sql("SELECT v FROM t WHERE v > 0 ORDER BY v") == [(1,), (2,), (3,)]


def test_a_successor_recognises_a_repeat_among_new_commands(db):
    resource = db.effect(INSERT, schema="CREATE TABLE t (v integer)")
    old, new = attempt_of({"v": 1}, "a", 50), attempt_of({"v": 2}, "b", 51)
    db.run(resource.execute(token(1), "n1", [old]))
    db.run(resource.claim(token(2), "n2"))
    assert [each.replayed for each in db.run(resource.execute(token(2), "n2", [old, new]))] == [True, False]
    assert db.sql("SELECT v FROM t ORDER BY v") == [(1,), (2,)]


def test_new_commands_need_one_insert_and_no_duplicate_lookup(lite):
    resource = lite.effect(INSERT, schema="CREATE TABLE t (v, id UNIQUE DEFAULT (random()))")
    lite.send(0)
    seen = []
    lite.run(resource._thread.call(lambda: resource._connection.open(create=False).set_trace_callback(seen.append)))
    assert {each.result for each in lite.send(*range(1, 65))} == {b'{"rows":1}'}
    assert sum(sql.startswith("INSERT INTO t ") for sql in seen) == 1
    assert not any(sql.startswith("SELECT operation_id") for sql in seen)
    assert lite.sql("SELECT v FROM t ORDER BY rowid") == [(number,) for number in range(65)]


def test_inserts_of_different_effects_keep_their_statements_and_order(lite):
    effects = {name: SqliteEffect(f"INSERT INTO t VALUES (:v, '{name}')") for name in "ab"}
    resource = make_adapter(
        SqliteResource,
        "ledger",
        path=lite.subject.path,
        effects=effects,
        cluster_id="c",
        schema="CREATE TABLE t (v, effect)",
    )
    lite.run(lite.open(resource).claim(token(1), "n1"))
    rows = list(enumerate("aabba", 1))
    attempts = [attempt_of({"v": index}, f"op{index}", index, effect=effect) for index, effect in rows]
    lite.run(resource.execute(token(1), "n1", attempts))
    assert lite.sql("SELECT * FROM t ORDER BY rowid") == rows


@pytest.mark.parametrize(
    ("change", "statuses", "rows"),
    [
        ({}, "SSS", [1, 2, 3]),
        ({"operation_id": "op1"}, "SFN", [1]),
        ({"index": 51}, "SFN", [1]),
        ({"effect": "unknown"}, "SNN", [1]),
        *[({"payload": payload}, "SFN", [1]) for payload in (b"{}", b'["v"]', b'"v"', b"null", b"{")],
    ],
)
def test_one_irregular_attempt_is_noticed_in_a_batch_of_new_ones(db, change, statuses, rows):
    resource = db.effect(INSERT, schema="CREATE TABLE t (v integer)")
    attempts = [attempt_of({"v": number}, f"op{number}", 50 + number, lane="x") for number in (1, 2, 3)]
    attempts[1] = attempts[1]._replace(**change)
    outcomes = db.run(resource.execute(token(1), "n1", attempts))
    assert "".join(each.status.name[0] for each in outcomes) == statuses
    (late,) = db.run(resource.execute(token(1), "n1", [attempt_of({"v": 9}, "late", 50 + rows[-1], lane="x")]))
    assert late.error.startswith("LANE_SUPERSEDED")
    assert db.sql("SELECT v FROM t ORDER BY v") == [(each,) for each in rows]


COUNTING = "CREATE TRIGGER c AFTER INSERT ON t BEGIN UPDATE t SET n = (SELECT count(*) FROM t) WHERE n IS NULL; END"


@pytest.mark.parametrize(
    ("table", "sql"),
    [
        ("(v REAL)", INSERT),
        ("(v TEXT)", INSERT),
        ("(v UNIQUE)", INSERT),
        ("(v UNIQUE ON CONFLICT IGNORE)", INSERT),
        ("(v UNIQUE ON CONFLICT REPLACE)", INSERT),
        ("(v UNIQUE ON CONFLICT ROLLBACK)", INSERT),
        (f"(v, n); {COUNTING}", INSERT),
        ("(v UNIQUE, parent DEFAULT 4 REFERENCES t (v), UNIQUE (v) ON CONFLICT REPLACE)", INSERT),
        ("(v, n)", "INSERT INTO t VALUES (:v, (SELECT count(*) FROM t))"),
        ("(v, n)", "INSERT INTO t VALUES (:v, :v)"),
        ("(v, n)", "INSERT INTO t VALUES (':v?', :v);"),
    ],
)
@pytest.mark.parametrize(
    "values",
    [(1, 2.5, '"3"', 4, 5, 5, 6, 7, 8), (1, 2.5, '"3"', 4, 5, 5, 6, 7, 2**53 + 1, 8), (4, -(2**53) - 1), (4, "[1]")],
)
def test_merged_inserts_have_the_same_outcomes_as_separate_ones(lite, table, sql, values):
    lite.effect(sql, schema=f"CREATE TABLE t {table}", foreign_keys="REFERENCES" in table)
    together = lite.send(*values), repr(lite.sql("SELECT * FROM t"))
    lite.sql("DELETE FROM t")
    lite.effect(f"/* not merged */ {sql}", foreign_keys="REFERENCES" in table)
    assert together == ([lite.send(value)[0] for value in values], repr(lite.sql("SELECT * FROM t")))
