"""Dropping a table that others refer to."""

import sqlite3
from contextlib import suppress

import pytest

from fencepost import ProposalRejected

from .support import CONTEXT, batch, column, opened, script, smuggle

pytestmark = pytest.mark.slow

SCHEMA = """CREATE TABLE a (k INTEGER PRIMARY KEY, next REFERENCES b ON DELETE {0});
CREATE TABLE b (k INTEGER PRIMARY KEY, next REFERENCES C ON DELETE {0});
CREATE TABLE c (k INTEGER PRIMARY KEY, next REFERENCES a ON DELETE {0});
CREATE TABLE stays (k);
CREATE TRIGGER deleted BEFORE DELETE ON c BEGIN DELETE FROM stays; END;
CREATE TRIGGER updated BEFORE UPDATE ON c BEGIN DELETE FROM stays; END;
INSERT INTO a VALUES (1, NULL); INSERT INTO c VALUES (1, 1); INSERT INTO b VALUES (1, 1); UPDATE a SET next = 1;
INSERT INTO stays VALUES (1);"""
REBUILD = """CREATE TABLE new (k INTEGER PRIMARY KEY, next REFERENCES b); INSERT INTO new SELECT * FROM a WHERE {};
DROP TABLE a; ALTER TABLE new RENAME TO a"""
EVERYTHING = "SELECT count(*) FROM a JOIN b ON a.next = b.k JOIN c ON b.next = c.k AND c.next = a.k, stays"


@pytest.fixture(params=["CASCADE", "SET NULL", "RESTRICT", "NO ACTION"])
def machine(tmp_path, request):
    with opened(tmp_path / "a.db", SCHEMA.format(request.param)) as machine:
        yield machine


def test_cycle_is_dropped_and_nothing_else(machine):
    batch(machine, script("DROP TABLE A; INSERT INTO stays SELECT next FROM c; DROP TABLE b; DROP TABLE main.c"))
    assert column(machine, "SELECT name FROM sqlite_master WHERE name NOT GLOB '_fencepost*'") == ["stays"]
    assert column(machine, "SELECT k FROM stays") == [1, 1]


def test_table_is_rebuilt_under_its_children_and_keys_are_enforced_again(machine):
    batch(machine, script(REBUILD.format(1)))
    assert column(machine, EVERYTHING) == [1]
    with pytest.raises(ProposalRejected, match="FOREIGN KEY"):
        machine.apply(CONTEXT, "INSERT INTO c VALUES (2, 7)")
    batch(machine, "INSERT INTO c VALUES (2, 1)", "DELETE FROM c WHERE k = 2")
    assert column(machine, "SELECT k FROM c") == [1]


def test_table_that_stays_must_keep_what_it_refers_to(machine):
    def beside_a_reader(db):
        unread = db.execute("SELECT * FROM stays, (VALUES (1), (2))")
        with suppress(sqlite3.OperationalError):
            db.execute("DROP TABLE a")
        unread.close()
        db.execute("INSERT INTO b VALUES (2, 7)")

    for command, message in [
        ("DROP TABLE a", "dropping a .* the rows of c"),
        (script("DROP TABLE a; DROP TABLE c"), "the rows of b"),
        (script("DROP TABLE a; ALTER TABLE c RENAME TO d"), "the rows of d"),
        (script(REBUILD.format(0)), "the rows of c"),
        (beside_a_reader, "FOREIGN KEY"),
    ]:
        with pytest.raises(ProposalRejected, match=message):
            machine.apply(CONTEXT, command)
    batch(machine, "CREATE TABLE later (k)")
    assert column(machine, EVERYTHING) == [1]


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "RESTRICT"])
def test_rebuilding_a_table_that_refers_to_itself_fires_no_trigger(tmp_path, action):
    columns = f"(k INTEGER PRIMARY KEY, up REFERENCES tree ON DELETE {action})"
    schema = f"""CREATE TABLE tree {columns}; CREATE TABLE stays (k);
        CREATE TRIGGER deleted AFTER DELETE ON tree BEGIN DELETE FROM stays; END;
        CREATE TRIGGER updated AFTER UPDATE ON tree BEGIN DELETE FROM stays; END;
        INSERT INTO tree VALUES (1, NULL), (2, 1), (3, 2); INSERT INTO stays VALUES (1);"""
    copy = f"CREATE TABLE new {columns}; INSERT INTO new SELECT * FROM tree"
    with opened(tmp_path / "a.db", schema) as machine:
        batch(machine, script(f"{copy}; DROP TABLE tree; ALTER TABLE new RENAME TO tree"))
        assert column(machine, "SELECT up FROM tree, stays ORDER BY tree.k") == [None, 1, 2]
    with opened(tmp_path / "b.db", schema) as machine:
        batch(machine, "DROP TABLE tree")
        assert column(machine, "SELECT k FROM stays") == [1]


@pytest.mark.parametrize(
    ("options", "orphan"), [("", "9, 1, NULL"), ("WITHOUT ROWID", "1, 9, NULL"), ("WITHOUT ROWID", "1, 1, 9")]
)
def test_only_references_that_the_command_breaks_stop_a_rebuild(tmp_path, options, orphan):
    schema = f"""CREATE TABLE a (k INTEGER PRIMARY KEY, next); CREATE TABLE b (k INTEGER PRIMARY KEY);
        CREATE TABLE c (k PRIMARY KEY, a REFERENCES A, b REFERENCES B, lost REFERENCES missing) {options};
        INSERT INTO a VALUES (1, NULL); INSERT INTO b VALUES (1);"""
    with opened(tmp_path / "a.db", schema) as machine:
        smuggle(machine, f"INSERT INTO c VALUES (1, 1, 1, NULL), (2, {orphan})")
        batch(machine, script(REBUILD.format(1)))
        for ending, name in [("", "a"), ("; ALTER TABLE a RENAME TO z", "z")]:
            with pytest.raises(ProposalRejected, match=f"(?i)dropping {name} .* the rows of c"):
                machine.apply(CONTEXT, script(REBUILD.format(0) + ending))


def test_rebuild_can_give_a_key_the_unique_column_that_it_lacked(tmp_path):
    schema = "CREATE TABLE a (k, next); CREATE TABLE b (k PRIMARY KEY); CREATE TABLE c (a REFERENCES a (k))"
    with opened(tmp_path / "a.db", schema) as machine:
        batch(machine, script(REBUILD.format(1)), "INSERT INTO a VALUES (1, NULL)", "INSERT INTO c VALUES (1)")
        assert column(machine, "SELECT a FROM c") == [1]
