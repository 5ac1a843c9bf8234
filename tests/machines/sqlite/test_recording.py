"""What a proposal writes on the leader is what its replay writes, or the proposal is refused."""

import array
import enum
import random
import sqlite3
import uuid
from collections import defaultdict, namedtuple
from contextlib import suppress

import pytest

from fencepost import ApplyContext, ProposalRejected
from fencepost.machines.sqlite.connection import SEEN
from fencepost.machines.sqlite.recording import NotReplayed, decode_script

from .support import CONTEXT, batch, column, opened

SCHEMA = """CREATE TABLE t (k INTEGER PRIMARY KEY, v, at DEFAULT CURRENT_TIMESTAMP); CREATE TABLE audit (k);
    CREATE TRIGGER noted AFTER INSERT ON t BEGIN INSERT INTO audit VALUES (new.k); END;
    CREATE VIRTUAL TABLE words USING fts5(text); INSERT INTO t (k, v) VALUES (5, 'old')"""
ADD = "INSERT INTO t (k, v) VALUES (?, ?)"


class Size(enum.IntEnum):
    LARGE = 3


class Colour(enum.StrEnum):
    RED = "red"


class Token:
    def __conform__(self, protocol):
        return uuid.uuid4().hex


def everything(db):
    tables = db.execute(
        "SELECT name, sql FROM sqlite_master WHERE type = 'table' AND name NOT GLOB '_fence*'"
    ).fetchall()
    wanted = [(name, sql) for name, sql in tables if not name.startswith("words_")]
    return {name: (sql, repr(db.execute(f"SELECT rowid, * FROM {name}").fetchall())) for name, sql in wanted}


def record(machine, command, bytes_max=1 << 20):
    """The script, and the rows that the command has left before the rollback."""
    with machine._recording(bytes_max) as take:
        rows = machine.apply(CONTEXT, lambda db: (command(db), everything(db))[1])
        return take(), rows


def replayed(machine, script):
    machine._replay(CONTEXT, script)
    machine.commit(1, b"bookmark", 1)
    with machine.view() as db:
        return everything(db)


def failing(db, call, *arguments):
    with pytest.raises((sqlite3.Error, OverflowError, UnicodeError, KeyError)):
        call(*arguments)
    db.execute(ADD, (99, "afterwards"))


def rows_that_write(db):
    for key in (1, 2):
        db.execute("INSERT INTO audit SELECT -count(*) FROM t")
        yield key, random.random()


def rows_that_end_badly():
    yield 1, "kept"
    raise KeyError


def savepoints(db):
    db.execute(ADD, (1, "kept"))
    outer = db.savepoint("outer")
    db.execute(ADD, (2, "undone"))
    db.release(db.savepoint("inner"))
    db.roll_back(outer)
    db.execute(ADD, (2, "again"))


def changed_buffer(db):
    db.execute(ADD, (1, buffer := bytearray(b"first")))
    buffer[:] = b"later"


def schema_while_reading(db):
    db.execute(ADD, (1, "a"))
    for (key,) in db.execute("SELECT k FROM t"):
        db.execute(f"CREATE TABLE part_{key} (v)")
        db.execute(f"INSERT INTO part_{key} VALUES (1)")
        db.execute(f"UPDATE part_{key} SET v = 2")


WRITES = {
    "chance": lambda db: db.execute(ADD, [1, uuid.uuid4().bytes]),
    "a set": lambda db: db.executemany("INSERT INTO t (v) VALUES (?)", {(uuid.uuid4().hex,) for _ in range(9)}),
    "odd numbers": lambda db: db.executemany(
        ADD, enumerate([-0.0, 1.0, float("inf"), float("nan"), -(2**63), True], 6)
    ),
    "subclasses": lambda db: db.executemany(ADD, [(Size.LARGE, Colour.RED), namedtuple("Row", "k v")(1, "\0é")]),
    "text of a subclass": lambda db: db.execute(type("Sql", (str,), {})(ADD), (1, 1)),
    "buffers": lambda db: db.executemany(ADD, [(1, memoryview(b"abc")), (2, array.array("h", [1, 2]))]),
    "a buffer that changes": changed_buffer,
    "an adapter with chance": lambda db: db.execute(ADD, (1, Token())),
    "names": lambda db: db.execute("INSERT INTO t (k, v) VALUES (:k, :v)", {"k": 1, "v": Token(), "unused": object()}),
    "names on demand": lambda db: db.execute("UPDATE t SET v = :any", defaultdict(random.random)),
    "no values": lambda db: db.execute("UPDATE t SET v = datetime('now')", {}),
    "a script": lambda db: db.executescript("CREATE TABLE u AS SELECT * FROM t; ALTER TABLE t ADD w; DELETE FROM t"),
    "unread RETURNING": lambda db: db.execute("INSERT INTO t (v) VALUES (1), (2), (3) RETURNING k").fetchone(),
    "unread RETURNING of no text": lambda db: db.execute("UPDATE t SET v = 1 RETURNING CAST(x'ff' AS TEXT)"),
    "WITH": lambda db: db.execute("WITH old AS (SELECT 5) update t SET v = 'new' WHERE k IN old"),
    "WITH and DELETE": lambda db: db.execute("WITH old AS (SELECT 5) delete FROM t WHERE k IN old"),
    "WITH and INSERT": lambda db: db.execute("WITH one AS (SELECT 1) INSERT INTO t (k) SELECT * FROM one"),
    "full text": lambda db: db.execute("INSERT INTO words VALUES (?)", [uuid.uuid4().hex]),
    "savepoints": savepoints,
    "rows that write": lambda db: db.executemany(ADD, rows_that_write(db)),
    "a schema that changes while rows are read": schema_while_reading,
    "a caught FAIL": lambda db: failing(db, db.execute, "INSERT OR FAIL INTO t (k) VALUES (4), (5), (6)"),
    "a caught conflict among many": lambda db: failing(db, db.executemany, ADD, [(4, 0), (5, 0), (6, 0)]),
    "a caught error of the rows": lambda db: failing(db, db.executemany, ADD, rows_that_end_badly()),
    "a caught mismatch": lambda db: failing(db, db.execute, "INSERT INTO t (k) VALUES (1), ('text')"),
    "a caught refusal": lambda db: failing(db, db.execute, "UPDATE t SET v = random()"),
    "a caught missing name": lambda db: failing(db, db.execute, "UPDATE t SET v = :v", {}),
    "a caught unsupported value": lambda db: failing(db, db.execute, ADD, (1, {"a": 1})),
    "a caught unsupported list": lambda db: failing(db, db.execute, ADD, iter((1, 2))),
    "a caught huge number": lambda db: failing(db, db.executemany, ADD, [(1, 1), (2, 2**63), (3, 2**70)]),
    "a caught closed cursor": lambda db: failing(db, (cursor := db.cursor(), cursor.close())[0].execute, ADD, (1, 1)),
    "a caught surrogate": lambda db: failing(db, db.execute, ADD, (1, "\ud800")),
}


@pytest.mark.parametrize("name", WRITES)
def test_a_replay_leaves_the_rows_that_the_proposal_had_left(name, tmp_path):
    with opened(tmp_path / "db", SCHEMA) as machine:
        with machine.view() as db:
            before = everything(db)
        script, rows = record(machine, WRITES[name])
        assert record(machine, lambda db: None)[1] == before != rows
        assert replayed(machine, script) == rows


def test_a_script_has_no_queries_and_each_text_once(tmp_path):
    def command(db):
        for key in (1, 2):
            db.execute("WITH x AS (SELECT 'update') SELECT * FROM t, x").fetchall()
            db.execute(ADD, (key, b"v"))

    with opened(tmp_path / "db", SCHEMA) as machine:
        script = decode_script(record(machine, command)[0])
    assert script.statements == [(ADD, [1, b"v"], False), (0, [2, b"v"], False)]


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (lambda db: db.execute("UPDATE t SET v = ticket()"), "other rows"),
        (lambda db: db.execute("INSERT INTO t (k) VALUES (ticket() + 3)"), "fails that has worked.*UNIQUE"),
        (lambda db: failing(db, db.execute, "INSERT INTO t (k) VALUES (ticket() + 4)"), "works that has failed"),
    ],
)
def test_a_replay_that_differs_changes_nothing(command, cause, tmp_path):
    tickets = iter(range(1, 9))

    def hook(db):
        db.create_function("ticket", 0, lambda: next(tickets))

    with opened(tmp_path / "db", SCHEMA, on_connect=hook) as machine:
        script, _ = record(machine, command)
        with pytest.raises(NotReplayed, match=cause):
            machine._replay(CONTEXT, script)
        machine.commit(1, b"bookmark", 1)
        assert column(machine, "SELECT k || v FROM t") == ["5old"]


@pytest.mark.parametrize("earlier", ["never", "in the trial", "in a replay", "on every node"])
@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO words VALUES ('lost')",
        "WITH one AS (SELECT 1) DELETE FROM words",
        "INSERT INTO boxes VALUES (NULL, 1, 2)",
        "INSERT INTO t (v) VALUES (1)",
        "UPDATE sqlite_sequence SET seq = seq + 1",
        "CREATE INDEX IF NOT EXISTS by_v ON t (v)",
    ],
)
def test_a_write_that_would_not_be_recorded_is_refused_even_if_it_is_cached(sql, earlier, tmp_path):
    def command(db):
        if earlier == "in the trial":
            db.execute(sql)
        sqlite3.Cursor(db).execute(sql)

    more = "CREATE VIRTUAL TABLE boxes USING rtree(k, low, high); CREATE TABLE c (k INTEGER PRIMARY KEY AUTOINCREMENT)"
    with opened(tmp_path / "db", f"{SCHEMA}; {more}") as machine:
        for _ in range(2):
            if earlier == "in a replay":
                replayed(machine, record(machine, lambda db: db.execute(sql))[0])
            if earlier == "on every node":
                batch(machine, command)
        with pytest.raises(ProposalRejected, match="only db's cursors are recorded"):
            record(machine, command)


def test_any_cursor_may_read_in_a_trial(tmp_path):
    with opened(tmp_path / "db", SCHEMA) as machine, machine._recording(1 << 20):
        assert machine.apply(CONTEXT, lambda db: sqlite3.Cursor(db).execute("SELECT k FROM t").fetchall()) == [(5,)]


@pytest.mark.parametrize(
    "end",
    [
        sqlite3.Connection.commit,
        lambda db: sqlite3.Cursor(db).executescript("SELECT 1"),
        lambda db: sqlite3.Cursor(db).execute("COMMIT"),
        lambda db: sqlite3.Cursor(db).execute("ROLLBACK"),
    ],
)
def test_a_call_that_bypasses_db_does_not_end_a_trial(end, tmp_path):
    with opened(tmp_path / "db", SCHEMA) as machine:
        for _ in range(2):
            batch(machine)
            with pytest.raises((sqlite3.DatabaseError, ProposalRejected)):
                record(machine, lambda db: (db.execute(ADD, (1, 1)), end(db)))
        assert column(machine) == [5]


@pytest.mark.parametrize("sql", ["CREATE TABLE u (a)", "DROP TABLE audit", "ALTER TABLE t ADD w"])
def test_a_query_cannot_change_the_schema_as_the_function_of_an_extension_would(sql, tmp_path):
    def hook(db):
        db.create_function("define", 0, lambda: machine._database.writer.own(SEEN + sql).rowcount)

    with (
        opened(tmp_path / "db", SCHEMA, on_connect=hook) as machine,
        pytest.raises(ProposalRejected, match="within a f"),
    ):
        record(machine, lambda db: db.execute("SELECT define()"))


def test_a_function_may_write_within_a_query_but_not_within_a_write(tmp_path):
    def hook(db):
        db.create_function("note", 0, lambda: machine._database.writer.execute("INSERT INTO audit VALUES (0)").rowcount)

    with opened(tmp_path / "db", SCHEMA, on_connect=hook) as machine:
        with pytest.raises(sqlite3.Error, match="would write twice") as raised, machine._recording(1 << 20):
            machine._database.writer.lend(CONTEXT, machine._database.writer.execute, ("UPDATE t SET v = note()",))
        assert isinstance(raised.value, sqlite3.DataError)
        script, rows = record(machine, lambda db: db.execute("SELECT note()").fetchall())
        assert replayed(machine, script) == rows


def test_too_many_values_end_the_proposal_at_once_even_if_it_catches_the_error(tmp_path):
    def endless(db):
        with suppress(sqlite3.Error):
            db.executemany("INSERT INTO t (v) VALUES (?)", iter(lambda: (bytes(1000),), None))

    def undone(db):
        for _ in range(3):
            savepoint = db.savepoint("try")
            db.execute(ADD, (1, bytes(4000)))
            db.roll_back(savepoint)

    with opened(tmp_path / "db", SCHEMA) as machine:
        with pytest.raises(ProposalRejected, match="more than 5000 bytes"):
            record(machine, endless, 5000)
        assert decode_script(record(machine, undone, 5000)[0]).statements == []


def test_literals_count_towards_the_limit_and_a_repeated_text_counts_once(tmp_path):
    ran = []

    def write(db, keys):
        for key in keys:
            ran.append(db.execute(f"REPLACE INTO t (k, v) VALUES ({key}, '{'x' * 1000}')"))

    with opened(tmp_path / "db", SCHEMA) as machine:
        with pytest.raises(ProposalRejected, match="more than 5000 bytes"):
            record(machine, lambda db: write(db, range(100)), 5000)
        assert len(ran) == 4
        assert len(record(machine, lambda db: write(db, [1] * 100), 5000)[0]) < 2000


def test_a_replayed_migration_has_the_leaders_fingerprint(tmp_path):
    context = ApplyContext(1, 1, 1, 2)
    with opened(tmp_path / "a", migrations=["CREATE TABLE u (a)"]) as leader:
        with leader._recording(1 << 20, migration=2) as take:
            leader.migrate(context)
            script = take()
        leader.migrate(context)
        leader.commit(1, b"bookmark", 1)
        with opened(tmp_path / "b", migrations=["CREATE TABLE other (a)"]) as follower:
            follower._replay_migration(context, script)
            follower.commit(1, b"bookmark", 1)
            assert column(follower, "SELECT count(*) FROM u") == [0]
            assert follower.state_digest() == leader.state_digest()
