"""The hash of the rows that a command writes."""

import sqlite3
import tracemalloc
from contextlib import suppress

import pytest

from fencepost import ApplyContext, ProposalRejected
from fencepost.machines.sqlite.written import COLUMNS_PER_CALL, VALUE_LENGTH_MAX

from .support import CONTEXT, DIFFERENT_VALUES, EVERY_KIND, FILLING, SCHEMA, WIDE, batch, opened, script, under, written

TABLES = f"""{SCHEMA} INSERT INTO t VALUES (1, 'a'), (2, 'b');
CREATE TABLE u (k INTEGER PRIMARY KEY, v);
CREATE TABLE child (k REFERENCES t ON DELETE CASCADE); INSERT INTO child VALUES (2);"""


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path / "db", TABLES) as machine:
        yield machine


def tried(machine, command):
    """The command's hash. The whole batch is undone afterwards."""
    try:
        return written(machine, command)
    finally:
        sqlite3.Connection.rollback(machine._database.writer)


def store(value):
    return lambda db: db.execute("REPLACE INTO u VALUES (1, ?)", (value,))


def caught(*commands):
    def run(db):
        for command in commands:
            with suppress(sqlite3.Error):
                command(db) if callable(command) else db.execute(command)

    return run


PINNED = [
    10897575745291889043,
    12577035444550715383,
    10112408710383088169,
    9659002462344030578,
    1043201163181231100,
    7889662479895428154,
    10681171245231488636,
    14355511144177752644,
    14080026921537977703,
]


def test_hashes_never_change(tmp_path):
    with opened(tmp_path / "db", EVERY_KIND) as machine:
        with machine._recording(1 << 20):
            assert [written(machine, command) for command in FILLING] == PINNED
        assert [(machine.apply(under(3), command), machine._written())[1] for command in FILLING] == PINNED
        machine._database.writer.discard()
        # From version 4 of the rules, a table that every node creates in the command counts without its name.
        assert [written(machine, command) for command in FILLING] == [*PINNED[:-1], 10684841582065184115]


def test_every_value_and_storage_class_has_its_own_hash(machine):
    commands = [store(value) for value in (*DIFFERENT_VALUES, -0.0)]
    commands += [f"REPLACE INTO u VALUES (1, CAST(x'{text}' AS TEXT))" for text in ("ff", "fe")]
    assert len({written(machine, command) for command in commands}) == len(commands)


def test_different_changes_have_different_hashes(machine):
    commands = [
        "SELECT 1",
        *(f"INSERT INTO {table} VALUES (3, 'a'), (4, 'b')" for table in "tu"),
        "INSERT INTO t VALUES (3, 'b'), (4, 'a')",
        "INSERT INTO t VALUES (3, 'a')",
        "REPLACE INTO t VALUES (3, 'a'), (3, 'a')",
        *(f"INSERT INTO child (rowid, k) VALUES ({rowid}, 1)" for rowid in (7, 8)),
        *(f"UPDATE t SET v = round({price} * 1.5, 2)" for price in (1, 1.01)),
        "DELETE FROM child",
        "DELETE FROM t WHERE k = 1",
        "DELETE FROM t",
    ]
    assert len({tried(machine, command) for command in commands}) == len(commands)


ROWS = [(3, "c"), (4, "d")]
BOTH = "INSERT INTO t VALUES (3, 'c'), (4, 'd')"


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (BOTH, script("insert into t (v, k) select 'd', 4; insert or ignore into t values (1, 0), ('3', 'c')")),
        (BOTH, lambda db: db.executemany("INSERT INTO t VALUES (?, ?)", ROWS)),
        (BOTH, lambda db: db.execute(f"{BOTH} RETURNING k")),
        (BOTH, caught("INSERT INTO t VALUES (3, 'c')", "INSERT INTO t VALUES (8, 0), (1, 0)", BOTH[:20] + "(4, 'd')")),
        (BOTH, caught(lambda db: db.executemany("INSERT INTO t VALUES (?, ?)", [*ROWS, (1, 0)]))),
        (BOTH, caught(BOTH, "INSERT INTO child VALUES (1), (77)", "ALTER TABLE t DROP k")),
        (BOTH, caught("ALTER TABLE t DROP k", "ALTER TABLE t ADD v", BOTH)),
        ("UPDATE t SET v = 0 WHERE k = 1", "REPLACE INTO t VALUES (1, 0)"),
        ("UPDATE t SET v = 0 WHERE k = 1", "INSERT INTO t VALUES (1, 5) ON CONFLICT (k) DO UPDATE SET v = 0"),
        ("DELETE FROM t", script("DELETE FROM child; DELETE FROM t WHERE k = 2; DELETE FROM t WHERE k = 1")),
        ("CREATE TABLE x AS SELECT v FROM t", script("CREATE TABLE x (v); INSERT INTO x SELECT v FROM t")),
    ],
)
def test_wording_and_order_do_not_count(machine, one, other):
    assert tried(machine, one) == tried(machine, other) != 0


def test_command_that_keeps_no_rows_has_no_hash(machine, tmp_path):
    assert written(machine, store(1))
    assert written(machine, "UPDATE t SET v = 1 WHERE k = 9") == 0
    with pytest.raises(ProposalRejected):
        machine.apply(CONTEXT, script(f"{BOTH}; {BOTH}"))
    assert machine._written() == 0
    with opened(tmp_path / "other", TABLES, compare=False) as other:
        assert written(other, script(f"{BOTH}; CREATE TABLE x AS SELECT 1; ALTER TABLE t ADD w; DELETE FROM t")) == 0


def test_migration_has_the_hash_of_its_rows(machine, tmp_path):
    with opened(tmp_path / "other", TABLES, migrations=[BOTH]) as other:
        other.migrate(ApplyContext(1, 1, 0, version=2))
        assert other._written() == written(machine, BOTH)


def while_reading(sql):
    def run(db):
        rows = db.execute("SELECT k FROM t UNION ALL SELECT k FROM child")
        first = rows.fetchone()
        db.executescript(sql)
        assert [first, *rows] == [(1,), (2,), (2,)]

    return run


def undone(command):
    def run(db):
        command(db)
        raise ProposalRejected("no")

    return run


@pytest.mark.parametrize(
    ("change", "table"),
    [
        (script("ALTER TABLE u ADD w DEFAULT 5"), "u"),
        (script("ALTER TABLE U ADD w; ; ALTER TABLE main.[u] DROP COLUMN v"), "u"),
        (script("ALTER TABLE u RENAME v TO w"), "u"),
        (script("ALTER TABLE u RENAME TO x"), "x"),
        (script("DROP TABLE u; CREATE TABLE u (k PRIMARY KEY, a, b) WITHOUT ROWID"), "u"),
        (script("CREATE VIRTUAL TABLE x USING fts5(a); ALTER TABLE u RENAME TO x_log"), "x_log"),
        (undone(script("ALTER TABLE u DROP v; ALTER TABLE u RENAME TO x; CREATE TABLE u (k)")), "u"),
        (undone(script("DROP TABLE u")), "u"),
        (while_reading("ALTER TABLE u ADD w; ALTER TABLE u RENAME TO x"), "x"),
        (while_reading("CREATE TABLE x (k PRIMARY KEY) WITHOUT ROWID"), "x"),
        (undone(while_reading("ALTER TABLE u ADD w")), "u"),
    ],
)
def test_reopening_after_a_change_of_the_schema_makes_no_difference(machine, change, table):
    insert = f"INSERT INTO {table} (k) VALUES (1)"
    with suppress(ProposalRejected):
        machine.apply(CONTEXT, change)
    batch(machine)
    before = tried(machine, insert)
    machine.close()
    machine.open()
    assert tried(machine, insert) == before != 0


def test_restored_state_is_still_hashed(machine):
    before = tried(machine, BOTH)
    with machine.snapshot() as chunks:
        copy = list(chunks)
    machine.restore(copy, 1, b"bookmark")
    assert tried(machine, BOTH) == before


def test_tables_in_which_sqlite_keeps_an_index_are_left_out(machine):
    machine.apply(CONTEXT, script("CREATE TABLE x_content (a); CREATE VIRTUAL TABLE x USING fts5(a, content='')"))
    machine.apply(CONTEXT, "CREATE VIRTUAL TABLE y USING rtree(k, low, high)")
    inserts = "INSERT INTO x VALUES ('a'); INSERT INTO x_content VALUES (1); INSERT INTO y VALUES (1, 2, 3)"
    assert written(machine, script(inserts)) == 0


@pytest.mark.slow
def test_every_column_of_a_wide_table_counts(machine):
    machine.apply(CONTEXT, f"CREATE TABLE x ({WIDE}, last)")
    columns = ["c0", f"c{COLUMNS_PER_CALL - 2}", f"c{COLUMNS_PER_CALL - 1}", "last"]
    assert len({written(machine, f"REPLACE INTO x (rowid, {name}) VALUES (1, 1)") for name in columns}) == 4


def test_long_value_counts_by_its_length_and_is_not_copied(machine):
    def hash_of(size, last):
        return written(machine, f"REPLACE INTO u VALUES (1, CAST(zeroblob({size - 1}) || '{last}' AS BLOB))")

    assert hash_of(VALUE_LENGTH_MAX, "a") != hash_of(VALUE_LENGTH_MAX, "b")
    tracemalloc.start()
    try:
        assert hash_of(VALUE_LENGTH_MAX + 1, "a") != hash_of(VALUE_LENGTH_MAX + 2, "a")
        assert tracemalloc.get_traced_memory()[1] < VALUE_LENGTH_MAX // 4
    finally:
        tracemalloc.stop()


def test_program_sees_nothing_of_the_hashing(tmp_path):
    def observe(db, sql):
        try:
            cursor = db.execute(sql)
            return cursor.fetchall(), cursor.rowcount, cursor.lastrowid
        except sqlite3.Error as error:
            return repr(error)

    statements = [
        *(f"INSERT OR {rule} INTO t VALUES (NULL, 0), (2, 0), (NULL, 1)" for rule in ("IGNORE", "FAIL", "REPLACE")),
        "UPDATE t SET v = CAST(x'ff' AS TEXT) RETURNING k",
        "INSERT INTO child VALUES (1), (3)",
        "DELETE FROM t WHERE k < 3",
        "DELETE FROM child",
        *(f"ALTER TABLE t {change}" for change in ("ADD _fencepost_w", "DROP v", "DROP k", "RENAME TO x")),
        "ALTER TABLE _fencepost_versions ADD w",
        "INSERT INTO x (k) VALUES (NULL)",
        "SELECT k FROM x",
        "SELECT name, sql FROM sqlite_master",
        "SELECT name FROM sqlite_temp_master",
    ]
    seen = []
    for compare in (False, True):
        with opened(tmp_path / str(compare), TABLES, compare=compare) as machine:
            seen.append(machine.apply(CONTEXT, lambda db: [observe(db, sql) for sql in statements]))
    assert seen[0] == seen[1]


def test_program_cannot_add_to_the_hash(machine):
    with pytest.raises(ProposalRejected, match="own"):
        machine.apply(CONTEXT, "SELECT _fencepost_add(1)")


@pytest.mark.parametrize("change", ["CREATE TABLE y AS SELECT k, a AS v FROM r", "ALTER TABLE u RENAME TO y"])
def test_hash_does_not_depend_on_an_rtree_that_the_batch_has_written(tmp_path, change):
    hashes = set()
    for commits in (False, True):
        with opened(tmp_path / str(commits), f"{TABLES} CREATE VIRTUAL TABLE r USING rtree(k, a, b)") as machine:
            machine.apply(CONTEXT, "INSERT INTO r VALUES (1, 1, 2)")
            if commits:
                batch(machine)
            sql = f"SELECT * FROM r; {change}; INSERT INTO y VALUES (1, 1); UPDATE y SET v = 2"
            hashes.add(written(machine, script(sql)))
    assert len(hashes) == 1
