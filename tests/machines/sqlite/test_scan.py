"""The hashes of all rows, a slice at a time."""

import sqlite3
import tracemalloc

import pytest

from fencepost import ApplyContext
from fencepost.base.errors import StorageCorrupt
from fencepost.machines.sqlite import inspector, scan
from fencepost.machines.sqlite.scan import KEY_BYTES_MAX, SLICE_BYTES, SLICE_ROWS, SLICE_VALUES

from .support import (
    CONTEXT,
    DIFFERENT_VALUES,
    EVERY_KIND,
    FILLING,
    SCHEMA,
    WIDE,
    add,
    batch,
    numbers,
    opened,
    script,
    slices,
    written,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path / "db") as machine:
        yield machine


def after(machine, command):
    """A pass that sees the command. The whole batch is undone afterwards."""
    machine.apply(CONTEXT, command)
    try:
        return tuple(slices(machine))
    finally:
        sqlite3.Connection.rollback(machine._database.writer)


def count(machine, table):
    return sum(name == table for (name, _), _ in slices(machine))


SCANNED = [
    ("", "", 15896924279368199849),
    ("", "00", 12692831812270544917),
    ("boxes_rowid", "00", 1516971604226853240),
    ("copied", "00", 14613193018469407467),
    ("keyed", "00", 7978061161963800801),
    ("keyed", "93ce8ea06d229292c3c4016192c20600", 4233140079057890656),
    ("keyed", "93ce8ea06d229292c3c4016192c2cb3fe000000000000000", 11311237375984685280),
    ('odd "name" {}', "00", 14632790492920872352),
    ("plain", "00", 8189772808116308678),
    ("renamed", "00", 3723029255762549076),
    ("sqlite_sequence", "00", 3998448678275138688),
    ("texts_content", "00", 7825388413590698088),
]


def test_hashes_and_cursors_never_change(tmp_path):
    with opened(tmp_path / "db", EVERY_KIND) as machine:
        batch(machine, *FILLING, f"INSERT INTO keyed VALUES ('a', 0.5, zeroblob({SLICE_BYTES}))")
        machine.apply(CONTEXT, lambda db: db.executemany('INSERT INTO "" (oid) VALUES (?)', zip(DIFFERENT_VALUES)))
        assert [(name, cursor.hex(), value) for (name, cursor), value in slices(machine)] == SCANNED


def test_every_value_storage_class_and_rowid_has_its_own_hash(machine):
    batch(machine, "CREATE TABLE x (a, b)")
    commands = [lambda db, v=value: db.execute("INSERT INTO x (a) VALUES (?)", (v,)) for value in DIFFERENT_VALUES]
    commands += [f"INSERT INTO x (a) VALUES (CAST(x'{text}' AS TEXT))" for text in ("ff", "fe")]
    commands += ["INSERT INTO x (rowid) VALUES (2)", "INSERT INTO x (b) VALUES (1)", "SELECT 1"]
    assert len({after(machine, command) for command in commands}) == len(commands)


def test_first_slice_covers_the_schema(machine, tmp_path):
    changes = [
        "SELECT 1",
        *(f"ALTER TABLE t {change}" for change in ("ADD w", "RENAME v TO w", "RENAME TO u")),
        *(f"CREATE {index} ON t ({name})" for index in ("INDEX i", "INDEX j", "UNIQUE INDEX i") for name in "kv"),
        "CREATE VIEW x AS SELECT * FROM missing",
        "CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END",
        "CREATE VIRTUAL TABLE x USING fts5(a)",
    ]
    hashes = {after(machine, change)[0] for change in changes}
    with opened(tmp_path / "other", migrations=["SELECT 1"]) as other:
        other.migrate(ApplyContext(1, 1, 0, version=2))
        assert len(hashes | {slices(other)[0]}) == len(changes) + 1


def test_only_the_state_counts(machine):
    machine.apply(CONTEXT, "CREATE VIRTUAL TABLE x USING fts5(a)")
    for word in "abc":
        batch(machine, f"INSERT INTO x VALUES ('{word}')")
    value = written(machine, add(1))
    before = slices(machine)
    assert machine._written() == value
    batch(machine, "INSERT INTO x (x) VALUES ('optimize')")
    machine.commit(2, b"another bookmark", 2)
    machine.close()
    machine.open()
    assert slices(machine) == before != list(after(machine, "UPDATE x SET a = 'd' WHERE a = 'a'"))


@pytest.mark.parametrize(
    ("definition", "key"),
    [
        ("(a INTEGER PRIMARY KEY, b, v)", "i - 9, 0"),
        ("(a PRIMARY KEY, b, v)", "-i, 0"),
        ("(a, b, v, rowid, _rowid_, oid)", "i, 0"),
        ("(a, b, v, PRIMARY KEY (a DESC, b)) WITHOUT ROWID", "i % 4, i * 0.1"),
        ("(a, b, v, PRIMARY KEY (a COLLATE NOCASE, b DESC)) WITHOUT ROWID", "char(65 + i % 3 + i % 2 * 32), i"),
        ("(a PRIMARY KEY, b, v) WITHOUT ROWID", "CAST(x'ff00' AS TEXT) || i, 0"),
        ("(a PRIMARY KEY, b, v) WITHOUT ROWID", "iif(i < 6, i, iif(i < 12, '' || i, CAST(i AS BLOB))), 0"),
        ("(a, b, v, PRIMARY KEY (a, b)) WITHOUT ROWID", "iif(i < 9, '', x''), i"),
        ("(a PRIMARY KEY, b, v) WITHOUT ROWID", f"(i + 10) || printf('%*s', (i % 9 > 0) * {KEY_BYTES_MAX}, ''), 0"),
    ],
)
def test_each_row_is_in_exactly_one_slice(machine, monkeypatch, definition, key):
    monkeypatch.setattr(scan, "SLICE_ROWS", 3)
    batch(machine, f"CREATE TABLE x {definition}", f"{numbers(20)} INSERT INTO x (a, b, v) SELECT {key}, i FROM n")
    before = set(slices(machine))
    assert len(before) >= 9
    assert max(len(cursor) for (_, cursor), _ in before) < KEY_BYTES_MAX + 32
    for row in range(1, 21):
        assert len(before - set(after(machine, f"UPDATE x SET v = 0 WHERE v = {row}"))) == 1


@pytest.mark.parametrize(
    ("columns", "value", "rows"),
    [("v", "1", SLICE_ROWS), ("v, a, b, c", "1", SLICE_VALUES // 5), ("v", f"zeroblob({SLICE_BYTES // 4})", 4)],
)
def test_slice_is_bounded(machine, columns, value, rows):
    batch(machine, f"CREATE TABLE x ({columns})", f"{numbers(rows - 1)} INSERT INTO x (v) SELECT {value} FROM n")
    assert count(machine, "x") == 1
    first, *_ = (found for found in after(machine, f"INSERT INTO x (v) VALUES ({value})") if found[0][0] == "x")
    batch(machine, f"INSERT INTO x (v) VALUES ({value}), ({value})")
    assert first in slices(machine)
    assert count(machine, "x") == 2


def test_slice_is_found_by_its_key(machine):
    batch(machine, f"{numbers(SLICE_ROWS + 5)} INSERT INTO t SELECT i, i FROM n")
    cursor, value = slices(machine)[-1]
    machine.apply(CONTEXT, f"DELETE FROM t WHERE k <= {SLICE_VALUES // 3}")
    assert machine._scan(*cursor) == (value, None)


@pytest.mark.parametrize("definition", ["(k, v)", "(k PRIMARY KEY, v) WITHOUT ROWID", "(k, g AS (1), v)"])
@pytest.mark.parametrize("size", [SLICE_BYTES + 1, 3 * SLICE_BYTES])
def test_large_row_is_a_slice_by_itself(machine, definition, size):
    large = f"printf('%*s', {size}, 'a')"
    batch(machine, f"CREATE TABLE x {definition}", f"INSERT INTO x VALUES (1, 0), (2, 0), (3, {large}), (4, 0)")
    before = set(slices(machine))
    assert count(machine, "x") == 3
    for change in (large.replace("'a'", "'b'"), f"CAST({large} AS BLOB)"):
        assert len(before - set(after(machine, f"UPDATE x SET v = {change} WHERE k = 3"))) == 1


def test_large_value_is_read_in_pieces(machine):
    batch(machine, add(1, 8 * SLICE_BYTES))
    tracemalloc.start()
    try:
        slices(machine)
        assert tracemalloc.get_traced_memory()[1] < 3 * SLICE_BYTES
    finally:
        tracemalloc.stop()
    batch(machine, add(2, 8 * SLICE_BYTES))  # The scan has put SQLite's limit for a length back.


def test_widest_table_is_covered(machine):
    batch(machine, f"CREATE TABLE x ({WIDE}, last)", "INSERT INTO x (last) VALUES (1), (2)")
    assert tuple(slices(machine)) != after(machine, "UPDATE x SET last = 3 WHERE last = 2")


REBUILT = f"CREATE TABLE a (k PRIMARY KEY) WITHOUT ROWID; {numbers(3 * SLICE_ROWS)} INSERT INTO a SELECT i FROM n"


@pytest.mark.parametrize("again", ["", REBUILT, "CREATE VIEW a AS SELECT 1"], ids=["dropped", "rebuilt", "view"])
def test_pass_goes_on_after_its_table_is_gone(machine, again):
    batch(machine, f"CREATE TABLE a AS {numbers(SLICE_ROWS + 1)} SELECT i FROM n")
    _, _, (cursor, _), (following, _) = slices(machine)
    machine.apply(CONTEXT, script(f"DROP TABLE a; {again}"))
    assert machine._scan(*cursor)[1] == following


def test_damage_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(inspector, "SCRUB_BYTES", 0)  # The checksums would find it first.
    path = tmp_path / "db"
    with opened(path, SCHEMA) as machine:
        batch(machine, *(add(key, 1000) for key in range(20)))
    path.write_bytes(path.read_bytes()[:-4096] + b"\xff" * 4096)
    with opened(path, SCHEMA) as machine, pytest.raises(StorageCorrupt):
        slices(machine)


@pytest.mark.parametrize(
    ("module", "name"),
    [("rtree(k, low, high)", "x_data"), ("fts5(a)", "x_stat"), ("fts5(a)", "x_node"), ("fts4(a)", "x_config")],
)
def test_a_table_is_compared_although_another_module_would_use_its_name(machine, module, name):
    batch(machine, f"CREATE VIRTUAL TABLE x USING {module}", f"CREATE TABLE {name} (v)")
    assert written(machine, f"INSERT INTO {name} VALUES (1)")
    assert tuple(slices(machine)) != after(machine, f"UPDATE {name} SET v = 2")


def test_a_pass_leaves_a_table_that_grows_faster_than_it_is_read(machine, monkeypatch):
    monkeypatch.setattr(scan, "SLICE_ROWS", 2)
    grow = "INSERT INTO events VALUES (1), (2), (3)"
    batch(machine, "CREATE TABLE events (v)", grow)
    for slices_of_events in (2, 5):  # Each pass reads all the rows that the table had when it got there.
        cursor = machine._scan("", b"")[1]
        for _ in range(slices_of_events):
            assert cursor[0] == "events"
            cursor = machine._scan(*cursor)[1]
            batch(machine, grow)
        assert cursor[0] == "t"


@pytest.mark.parametrize(
    "text",
    [
        "x\nUSING rtree(k, low, high)",
        'x USING\t"RTREE_I32"\n(k, low, high)',
        "x USING rtree(k, low, high -- Names are searched using fts5.\n)",
        "x USING fts4(a /* Not using fts5. */)",
        "x USING  fts3",
    ],
)
def test_the_wording_of_a_virtual_table_does_not_change_which_tables_are_the_programs(machine, text):
    batch(machine, f"CREATE VIRTUAL TABLE {text}", "CREATE TABLE x_data (v)")
    scanned = {name for (name,) in machine._database.writer.own(f"SELECT name FROM ({scan._TABLES})").fetchall()}
    assert scanned - {"t", "x_content", "x_rowid"} == {"x_data"}
