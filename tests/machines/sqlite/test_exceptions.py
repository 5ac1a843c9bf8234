"""An exception costs only its command or migration, also if it looks like an error of the disk."""

import sqlite3
import sys
from contextlib import suppress
from datetime import UTC, datetime

import pytest

from fencepost import ApplyContext
from fencepost.base.errors import StorageFull

from .support import CONTEXT, SCHEMA, add, batch, column, execute, opened, script, slices

pytestmark = pytest.mark.slow

TABLES = f"""{SCHEMA}
CREATE TABLE notes (body); INSERT INTO notes VALUES ('hello world'), ('hello world');
CREATE VIRTUAL TABLE search USING fts5(body, content='notes');
CREATE TRIGGER forget AFTER DELETE ON notes BEGIN
    INSERT INTO search(search, rowid, body) VALUES ('delete', old.rowid, old.body);
END"""
"""Its full-text index has not been built."""
CHANGES = f"{add(2)}; ALTER TABLE t ADD w; CREATE TABLE x (k)"


def recurse(db):
    db.execute(add(4))
    recurse(db)


def swallow(db):
    with suppress(sqlite3.Error):
        db.execute("DELETE FROM notes")


def create_while_reading(db):
    for number, _ in enumerate(db.execute("SELECT 1 FROM notes UNION ALL SELECT 1 FROM t")):
        db.execute(f"CREATE TABLE x{number} (k)")


COUNTED = f"{TABLES}; CREATE TABLE counted (k INTEGER PRIMARY KEY AUTOINCREMENT, v UNIQUE)"
FAULTS = [
    (lambda db: {}[db.execute("INSERT INTO t (k) VALUES (5), (6) RETURNING k")], KeyError, "Cursor"),
    (lambda db: datetime.fromtimestamp(10**18, UTC), (OSError, ValueError, OverflowError), "large|range"),
    (recurse, RecursionError, "depth"),
    (lambda db: sys.exit("bad input"), RuntimeError, "SystemExit: bad input"),
    ("SELECT * FROM missing", sqlite3.OperationalError, "missing"),
    ("ALTER TABLE notes DROP body", sqlite3.OperationalError, "drop"),
    ("DELETE FROM notes", sqlite3.DatabaseError, "full-text index"),
    (swallow, sqlite3.DatabaseError, "full-text index"),
    (create_while_reading, sqlite3.DatabaseError, "fetch its rows first"),
]


def check_that_batch_goes_on(machine, fail):
    machine.apply(CONTEXT, add(1))
    before = slices(machine)
    fail()
    assert (machine._written(), slices(machine)) == (0, before)
    batch(machine, add(3), "INSERT INTO search(search) VALUES ('rebuild')", "DELETE FROM notes WHERE rowid = 1")
    assert column(machine) == [1, 3]
    assert column(machine, "SELECT rowid FROM search('hello')") == [2]


@pytest.mark.parametrize("migrates", [False, True])
@pytest.mark.parametrize(("fault", "kind", "message"), FAULTS)
def test_batch_goes_on_after_an_exception(tmp_path, fault, kind, message, migrates):
    def faulty(db, context=CONTEXT):
        script(f"{add(2)}; CREATE TABLE x (k); ALTER TABLE x ADD w")(db)
        execute(db, context, fault)

    def fail():
        with pytest.raises(kind, match=message):
            machine.migrate(ApplyContext(1, 1, 0, version=2)) if migrates else machine.apply(CONTEXT, faulty)

    with opened(tmp_path / "db", TABLES, migrations=[faulty]) as machine:
        check_that_batch_goes_on(machine, fail)


def test_batch_goes_on_after_a_migration_in_sql_fails(tmp_path):
    def fail():
        with pytest.raises(sqlite3.IntegrityError):
            machine.migrate(ApplyContext(1, 1, 0, version=2))

    with opened(tmp_path / "db", TABLES, migrations=[f"{CHANGES}; CREATE UNIQUE INDEX i ON notes (body)"]) as machine:
        check_that_batch_goes_on(machine, fail)


@pytest.mark.parametrize("rows", ["(1)", "(1), (1)"])
def test_a_sequence_that_is_used_up_is_no_full_disk(tmp_path, rows):
    def fail():
        with pytest.raises(sqlite3.DatabaseError, match="AUTOINCREMENT"):
            machine.apply(CONTEXT, script(f"INSERT OR IGNORE INTO counted (v) VALUES {rows};" * 2))

    with opened(tmp_path / "db", COUNTED) as machine:
        batch(machine, f"INSERT INTO counted VALUES ({2**63 - 2}, 1)")
        check_that_batch_goes_on(machine, fail)


@pytest.mark.parametrize(
    ("earlier", "rows"),
    [(f"UPDATE counted SET k = {2**63 - 2}", "(NULL, 1)"), ("SELECT 1", f"({2**63 - 2}, 1)")],
)
def test_a_sequence_that_one_statement_uses_up_is_no_full_disk(tmp_path, earlier, rows):
    def fail():
        with pytest.raises(sqlite3.DatabaseError, match="AUTOINCREMENT"):
            machine.apply(CONTEXT, f"INSERT OR IGNORE INTO counted VALUES {rows}, (NULL, 1), (NULL, 1)")

    with opened(tmp_path / "db", COUNTED) as machine:
        batch(machine, "INSERT INTO counted VALUES (1, 1)", earlier)
    with opened(tmp_path / "db", COUNTED) as machine:
        check_that_batch_goes_on(machine, fail)


def test_a_full_disk_is_not_taken_for_a_sequence_that_an_earlier_proposal_has_used_up(tmp_path):
    with opened(tmp_path / "db", COUNTED) as machine:
        with pytest.raises(sqlite3.DatabaseError, match="AUTOINCREMENT"):
            machine.apply(CONTEXT, f"INSERT OR IGNORE INTO counted VALUES ({2**63 - 2}, 1), (NULL, 1), (NULL, 1)")
        machine._database.writer.own("PRAGMA max_page_count = 1").fetchall()
        with pytest.raises(StorageFull):
            machine.apply(CONTEXT, "INSERT INTO counted (v) VALUES (zeroblob(100000))")
