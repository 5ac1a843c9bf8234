"""What a command or a query may do with its connection."""

import gc
import sqlite3
import sys
import weakref
from contextlib import suppress

import pytest

from fencepost.base.errors import ProposalRejected, StorageError, StorageFull
from fencepost.machines.sqlite.connection import CHECKED_CHARACTERS_MAX
from fencepost.machines.sqlite.writer import VARIABLES_MAX

from .support import CONTEXT, SCHEMA, add, batch, column, execute, opened, script, under

TABLES = f"""{SCHEMA}
CREATE TABLE child (k REFERENCES t ON DELETE CASCADE);
CREATE TABLE counted (k INTEGER PRIMARY KEY AUTOINCREMENT, v NOT NULL);
CREATE TABLE named (k PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE defaults (a DEFAULT (random()), b DEFAULT (datetime('now')), c DEFAULT CURRENT_TIMESTAMP);
CREATE TABLE days (day);
CREATE INDEX by_day ON days (date(day));
CREATE TABLE fires (k);
CREATE TRIGGER fire AFTER INSERT ON fires BEGIN SELECT ';'; INSERT INTO days VALUES (randomblob(2)); END;
CREATE VIRTUAL TABLE texts USING fts5(body);
CREATE VIRTUAL TABLE boxes USING rtree(k, low, high);
"""
LARGEST = 2**63 - 1


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with opened(tmp_path_factory.mktemp("sqlite") / "odd ?#%.db", TABLES) as machine:
        yield machine


@pytest.fixture
def machine(shared):
    batch(shared, "DELETE FROM t")
    return shared


def bound(sql, *values):
    return lambda db: db.execute(sql, values).fetchall()


def reject(db):
    raise ProposalRejected("no funds")


REJECTED = [
    (reject, "no funds"),
    (lambda db: reject(db.executescript("ALTER TABLE t RENAME TO u; DROP TABLE counted; CREATE TABLE x (k)")), "funds"),
    ("INSERT OR FAIL INTO t VALUES (9, 0), (1, 0)", "UNIQUE"),
    ("INSERT INTO child VALUES (77)", "FOREIGN KEY"),
    ("INSERT INTO t VALUES ('text', 0)", "mismatch"),
    (bound("SELECT ?", 2**64), "too large"),
    (bound("SELECT ?", "\ud800"), "surrogates"),
    (bound("SELECT ?", {}), "not supported"),
    (bound("SELECT json(?)", "{"), "malformed JSON"),
    (bound("SELECT abs(column1) FROM (VALUES (1), (2), (?))", -(2**63)), "overflow"),
    (bound("SELECT * FROM texts(?)", "a AND"), "syntax"),
    (f"SELECT ?{VARIABLES_MAX}, ?", "too many"),
    ("SELECT zeroblob(3e9)", "too big"),
    ("SELECT CAST(x'ff' AS TEXT)", "UTF-8"),
    (add(LARGEST), "rowid"),
    (f"UPDATE t SET k = {LARGEST} WHERE k = 1", "rowid"),
    (f"INSERT OR IGNORE INTO counted VALUES ({LARGEST}, NULL)", "rowid"),
    (lambda db: reject(db.executescript(f"{add(8)}; COMMIT; BEGIN; {add(9)}; SAVEPOINT command")), "funds"),
    (lambda db: setattr(db, "isolation_level", "DEFERRED"), "transactions"),
    (lambda db: setattr(db, "autocommit", False), "transactions"),
    ("EXPLAIN COMMIT", "transactions"),
    (lambda db: setattr(db, "row_factory", sqlite3.Row), "on a cursor"),
    (lambda db: db.create_function("f", 0, int), "later proposals"),
    (lambda db: db.executemany("INSERT INTO t (v) VALUES (?) RETURNING k", [(1,), (2,)]), "execute for each row"),
    (lambda db: db.total_changes, "rowcount"),
    ("INSERT OR /**/ rollback INTO t VALUES (1, 0)", "use ABORT"),
    ("CREATE TABLE x (k UNIQUE ON CONFLICT ROLLBACK)", "use ABORT"),
    ("PRAGMA foreign_keys = OFF", "PRAGMA"),
    ("ATTACH ':memory:' AS other", "ATTACH"),
    ("CREATE TEMP TABLE x (k)", "temporary"),
    ("CREATE TABLE temp.x (k)", "temporary"),
    ("CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END", "temporary"),
    ("DROP TABLE t", "rows of child"),
    ("DELETE FROM _fencepost_bookmarks", "own"),
    ("SELECT count(*) FROM _FENCEPOST_bookmarks", "own"),
    ("ALTER TABLE _fencepost_versions RENAME TO x", "own"),
    ("CREATE TRIGGER x AFTER INSERT ON _fencepost_bookmarks BEGIN SELECT 1; END", "own"),
    ("SELECT * FROM pragma_page_count", "differs"),
    ("SELECT * FROM pragma_data_version", "differs"),
    ("SELECT * FROM sqlite_schema", "differs"),
    ("EXPLAIN SELECT 1", "differs"),
    ("SELECT last_insert_rowid()", "RETURNING"),
    ("SELECT changes()", "RETURNING"),
    ("INSERT INTO defaults (b) VALUES (0)", "random"),
    ("INSERT INTO fires VALUES (0)", "randomblob"),
    ("INSERT INTO days VALUES ('now')", "in an index"),
    ("SELECT time('12:00', 'localtime')", "time zones"),
]


@pytest.mark.parametrize(("command", "message"), REJECTED)
def test_only_the_rejected_command_is_rolled_back(machine, command, message):
    machine.apply(CONTEXT, add(1))
    for _ in range(2):  # The second time, the statement may come from a cache.
        with pytest.raises(ProposalRejected, match=message):
            machine.apply(CONTEXT, lambda db: (db.execute(add(2)), execute(db, CONTEXT, command)))
    assert column(machine) == []
    batch(machine, add(3))
    assert column(machine) == [1, 3]


@pytest.mark.parametrize(
    "sql",
    ["SELECT newer_function()", "SELEC 1", "SELECT * FROM missing", "SELECT ?", "CREATE VIRTUAL TABLE x USING newer"],
)
def test_fault_of_the_program_is_not_a_rejection(machine, sql):
    with pytest.raises(sqlite3.Error):
        machine.apply(CONTEXT, sql)


def test_current_time_is_the_entrys(machine):
    later = "SELECT c, date(CURRENT_TIMESTAMP, '+1 day'), CURRENT_TIME FROM defaults"
    _, found = batch(machine, "INSERT INTO defaults (a, b) VALUES ('OR ROLLBACK', 'now')", later)
    assert found == [("2001-09-09 01:46:40", "2001-09-10", "01:46:40")]


def test_virtual_tables_and_changes_of_the_schema_work(machine):
    script = """INSERT INTO texts VALUES ('a b'); INSERT INTO boxes VALUES (1, 2, 3); CREATE TABLE a (k, x);
        ALTER TABLE a ADD v CHECK (v > 0); ALTER TABLE a RENAME k TO j; ALTER TABLE a RENAME TO b; CREATE TABLE a (k);
        SELECT * FROM pragma_table_info('b'), json_each('[1]'); DROP TABLE a; DROP TABLE boxes; REINDEX -- end"""
    batch(machine, lambda db: db.executescript(script))
    assert column(machine, "SELECT body FROM texts('b')") == ["a b"]
    with pytest.raises(ProposalRejected, match="rowid"):
        machine.apply(CONTEXT, f"INSERT INTO b (rowid) VALUES ({LARGEST})")


@pytest.mark.parametrize(
    ("sql", "rowid"),
    [
        ('insert into main."t" (v) VALUES (0)', 6),
        ("INSERT OR IGNORE INTO t VALUES (5, 0)", None),
        ("INSERT INTO t VALUES (5, 0) ON CONFLICT (k) DO UPDATE SET v = 1", None),
        ("INSERT INTO named VALUES (1)", None),
        ("UPDATE t SET v = 2", None),
        ("INSERT INTO t VALUES (7, 0) ON CONFLICT (k) DO UPDATE SET v = 1", 7),
        ("INSERT INTO t VALUES (7, 0), (5, 0) ON CONFLICT (k) DO UPDATE SET v = 1", 7),
        ("INSERT INTO t (v) VALUES (0) RETURNING v", 6),
        ("INSERT INTO named VALUES (2) ON CONFLICT DO UPDATE SET k = k", None),
        ("WITH n AS (SELECT 0) INSERT INTO t (v) SELECT * FROM n", 6),
        ("WITH n AS (SELECT 0) REPLACE INTO t SELECT 5, * FROM n", 5),
        ("WITH n AS (SELECT 0) INSERT INTO t (v) SELECT * FROM n WHERE 0", None),
        ("WITH n AS (SELECT 0) UPDATE t SET v = 2", None),
    ],
)
def test_lastrowid_never_comes_from_an_earlier_statement(machine, sql, rowid):
    assert batch(machine, add(5), lambda db: db.execute(sql).lastrowid)[1] == rowid


def test_lastrowid_does_not_depend_on_whether_the_command_before_has_inserted(machine):
    def upserts(*keys):
        sql = "INSERT INTO t VALUES (?, 0) ON CONFLICT (k) DO UPDATE SET v = 1"
        return lambda db: [db.execute(sql, (key,)).lastrowid for key in keys]

    results = batch(machine, upserts(5), upserts(5), upserts(5), upserts(6, 6), upserts(5, 7), upserts(7))
    assert results == [[5], [None], [None], [6, None], [None, 7], [None]]


@pytest.mark.parametrize("rules", [0, 1])
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("INSERT INTO defaults (a) VALUES (0)", "pass CURRENT_TIMESTAMP"),
        ("INSERT INTO days VALUES ('now')", "pass CURRENT_TIMESTAMP"),
        ("SELECT strftime('%s')", "pass CURRENT_TIMESTAMP"),
        *[(bound("SELECT julianday(?)", now), "pass CURRENT_TIMESTAMP") for now in ("NOW", b"now", "now\0x", "subsec")],
        (script("DROP TABLE t; DROP TABLE child"), "rows of child"),
    ],
)
def test_entry_under_earlier_rules_is_still_rejected(machine, rules, command, message):
    with pytest.raises(ProposalRejected, match=message):
        machine.apply(under(rules), command)


def test_entry_under_earlier_rules_gains_no_rowid_and_no_function(machine):
    def upsert(db):
        return db.execute("INSERT INTO t (v) VALUES (0) ON CONFLICT (k) DO UPDATE SET v = 1").lastrowid

    assert [machine.apply(under(rules), upsert) for rules in (2, 1, 2)] == [1, None, 3]
    matches = "SELECT 'ab' REGEXP 'b$'"
    assert machine.apply(under(2), matches) == [(1,)]
    with pytest.raises(sqlite3.OperationalError, match="no such function"):
        machine.apply(under(1), matches)


def test_kept_cursor_or_connection_holds_nothing(machine):
    [cursor] = batch(machine, lambda db: db.execute("INSERT INTO t VALUES (1, 0), (2, 0) RETURNING k"))
    with machine.view() as db:
        unread = db.execute("SELECT * FROM t")
    batch(machine, add(3))
    assert column(machine) == [1, 2, 3]
    for kept in (cursor, unread):
        with pytest.raises(sqlite3.NotSupportedError, match="keeping"):
            kept.connection.execute("SELECT 1")


@pytest.mark.parametrize(
    "sql", [add(7), "PRAGMA user_version = 7", "CREATE TEMP TABLE t (k)", "DROP TABLE days", "SELECT json('{')"]
)
def test_view_is_read_only_and_stays_fixed_after_an_error(machine, sql):
    with machine.view() as db:
        batch(machine, add(1))
        with pytest.raises(sqlite3.Error, match=r"not allowed|JSON"):
            db.execute(sql)
        assert db.execute("SELECT k, random(), date('now') FROM t").fetchall() == []


def test_statements_leave_no_memory_behind(machine):
    before = sys.getallocatedblocks()
    for _ in range(5000):
        machine.apply(CONTEXT, "SELECT 1")
    assert sys.getallocatedblocks() - before < 2000


def test_checked_statements_are_bounded(machine):
    with machine.view() as db:
        db.execute("SELECT 1 --" + "x" * CHECKED_CHARACTERS_MAX)
        assert not db._checked


def test_full_disk_is_reported_even_if_apply_swallows_it(tmp_path):
    def careless(db):
        for command in (add(3, 10**6), add(4)):
            with suppress(Exception):
                db.execute(command)

    with opened(tmp_path / "db") as machine:
        batch(machine, add(1))
        machine._database.writer.own("PRAGMA max_page_count = 20").fetchall()
        with pytest.raises(StorageFull):
            batch(machine, add(2), careless)
        with pytest.raises(StorageFull):
            batch(machine)
    with opened(tmp_path / "db") as machine:
        batch(machine, add(3, 10**6))
        assert column(machine) == [1, 3]


@pytest.mark.parametrize("name", ["ABORT", "INTERNAL", "INTERRUPT", "MISUSE", "NOTFOUND", "SCHEMA", "IOERR", "NOMEM"])
def test_only_a_code_that_means_storage_stops_the_node(tmp_path, name):
    error = sqlite3.DatabaseError(name)
    error.sqlite_errorcode = getattr(sqlite3, f"SQLITE_{name}")

    def rows():
        yield (1,)
        raise error

    with opened(tmp_path / "db") as machine:
        with pytest.raises(StorageError if name in ("IOERR", "NOMEM") else sqlite3.DatabaseError):
            machine.apply(CONTEXT, lambda db: db.executemany("INSERT INTO t (k) VALUES (?)", rows()))
        if name not in ("IOERR", "NOMEM"):
            batch(machine, add(2))
            assert column(machine) == [2]


def test_any_error_with_which_sqlite_rolls_the_batch_back_ends_the_loan(tmp_path):
    def careless(db):
        for key in (2, 3):
            with suppress(Exception):
                db.execute(add(key))

    with opened(tmp_path / "db") as machine:
        writer = machine._database.writer
        writer.own("CREATE TEMP TRIGGER x AFTER INSERT ON t WHEN new.k = 2 BEGIN SELECT RAISE(ROLLBACK, ''); END")
        with pytest.raises(StorageError):
            batch(machine, add(1), careless)
        assert column(machine) == []


@pytest.mark.parametrize("table", ["temp.sqlite_master", "TEMP.sqlite_schema", "sqlite_temp_schema"])
def test_temporary_objects_cannot_be_counted_from_version_2_of_the_rules(machine, table):
    machine.apply(under(1), sql := f"SELECT count(*) FROM {table}")
    with pytest.raises(ProposalRejected, match="differs between nodes"):
        machine.apply(under(2), sql)


@pytest.mark.parametrize("sql", ["INSERT INTO counted VALUES (1, NULL)", "SELECT random()"])
def test_a_rejected_proposal_is_freed_without_the_garbage_collector(machine, sql):
    def proposal(db):
        db.execute(sql)

    reference = weakref.ref(proposal)
    gc.disable()
    try:
        with suppress(ProposalRejected):
            machine.apply(CONTEXT, proposal)
        del proposal
        assert reference() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("rules", [0, 1, 2])
def test_deferred_key_is_still_rejected_under_earlier_rules(machine, rules):
    with pytest.raises(ProposalRejected, match=r"INITIALLY DEFERRED is not allowed .* whole batch"):
        machine.apply(under(rules), "CREATE TABLE x (k REFERENCES t DEFERRABLE INITIALLY DEFERRED)")


def test_a_cursor_factory_fails_with_its_reason(machine):
    with pytest.raises(TypeError, match="wrap its cursor"):
        machine.apply(CONTEXT, lambda db: db.cursor(sqlite3.Cursor))
