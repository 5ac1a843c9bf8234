"""A pass ends while tables grow faster than it reads, and still reads every row that they had before."""

import itertools
import random
import sqlite3

import pytest

from fencepost.machines.sqlite import scan

from .support import CONTEXT, batch, opened

pytestmark = pytest.mark.slow

OLD_ROWS, SLICES_MAX = 12, 400
LONG = "k" * scan.KEY_BYTES_MAX
KEYED = "CREATE TABLE events (a {}, b, v, PRIMARY KEY ({})) WITHOUT ROWID"
PLAIN = "CREATE TABLE events (a INTEGER PRIMARY KEY, b, v)"
TABLES = {
    "number": (KEYED.format("", "a"), lambda n: (n, 0)),
    "float": (KEYED.format("REAL", "a"), lambda n: (n / 7, 0)),
    "blob": (KEYED.format("", "a"), lambda n: (n.to_bytes(4), 0)),
    "descending": (KEYED.format("", "a DESC"), lambda n: (-n, 0)),
    "without case": (KEYED.format("COLLATE NOCASE", "a"), lambda n: (f"{'aA'[n % 2]}{n:06}", 0)),
    "own collation": (KEYED.format("COLLATE backwards", "a"), lambda n: (f"{999_999 - n}", 0)),
    "keys beyond a cursor": (KEYED.format("", "a"), lambda n: (f"{LONG}{n:06}", 0)),
    "one stream": (KEYED.format("", "a, b"), lambda n: ("s", n)),
    "every stream": (KEYED.format("", "a, b"), lambda n: (f"s{n % 3}", n)),
    "streams in both directions": (KEYED.format("", "a DESC, b"), lambda n: (n % 2, n)),
    "before other prefixes": (KEYED.format("TEXT", "a"), lambda n: (f"{'ez'[n < OLD_ROWS and n % 2]}:{n:06}", 0)),
    "before a high rowid": (PLAIN, lambda n: (n + 2**40 * (n < OLD_ROWS and n % 2), 0)),
    "no key at all": ("CREATE TABLE events (rowid, _rowid_, v, oid AS (1))", lambda n: (n, 0)),
}


def on_connect(db):
    db.create_collation("backwards", lambda one, other: (one < other) - (one > other))


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(scan, "SLICE_ROWS", 2)


def insert(keys):
    return lambda db: db.executemany("INSERT INTO events VALUES (?, ?, ?)", [(*key, n) for n, key in keys])


def growing_pass(machine, grow):
    """The cursors of a pass, with their hashes. ``grow`` runs after each slice."""
    found, cursor = [], ("", b"")
    while cursor is not None:
        assert len(found) < SLICES_MAX
        value, following = machine._scan(*cursor)
        found.append((cursor, value))
        grow()
        cursor = following
    return found


@pytest.mark.parametrize("name", TABLES)
def test_a_pass_ends_and_notices_a_change_of_any_old_row(tmp_path, name):
    schema, key = TABLES[name]

    def hashes(*changes):
        numbers = itertools.count()

        def grow(count=9):
            machine.apply(CONTEXT, insert([(n, key(n)) for n in itertools.islice(numbers, count)]))

        try:
            grow(OLD_ROWS)
            for change in changes:
                machine.apply(CONTEXT, change)
            return growing_pass(machine, grow)
        finally:
            sqlite3.Connection.rollback(machine._database.writer)

    with opened(tmp_path / "db", f"{schema}; CREATE TABLE later (v)", on_connect=on_connect) as machine:
        usual = hashes()
        assert usual[-1][0][0] == "later"
        assert hashes() == usual
        for row in range(OLD_ROWS):
            assert hashes(f"UPDATE events SET v = -1 WHERE v = {row}") != usual, row


@pytest.mark.parametrize("module", ["fts5(a, b, v)", "fts4(a, b, v)", "rtree(a, b, v)"])
def test_a_pass_leaves_a_virtual_table_that_grows(tmp_path, module):
    numbers = itertools.count(1)

    def grow():
        batch(machine, insert([(n, (n, 0)) for n in itertools.islice(numbers, 9)]))

    with opened(tmp_path / "db", f"CREATE VIRTUAL TABLE events USING {module}; CREATE TABLE later (v)") as machine:
        grow()
        assert growing_pass(machine, grow)[-1][0][0] == "later"


@pytest.mark.parametrize("seed", range(5))
def test_no_old_row_is_skipped_wherever_rows_come_and_go(tmp_path, monkeypatch, seed):
    chance, numbers, read = random.Random(seed), itertools.count(), set()
    select = scan._Rows._select

    def watching(rows, what, position, limit, around="{}"):
        if "group_concat" in around:
            read.update(v for (v,) in select(rows, "v", position, limit))
        return select(rows, what, position, limit, around)

    def value(n):
        return chance.choice(
            [n, chance.randrange(4) << 30 | n, n + 0.5, f"{chance.choice('aAb')}:{n:05}", b"x%05d" % n]
        )

    def grow(count=3):
        keys = [(n, (chance.choice([1, "s", value(n)]), value(n))) for n in itertools.islice(numbers, count)]
        batch(machine, insert(keys), f"DELETE FROM events WHERE v = {chance.randrange(60)}")

    monkeypatch.setattr(scan._Rows, "_select", watching)
    schema = KEYED.format(chance.choice(["", "COLLATE NOCASE"]), chance.choice(["a, b", "a DESC, b", "b, a DESC"]))
    with opened(tmp_path / "db", schema) as machine:
        for _ in range(2):  # The second pass must not go by the ends that the first has noted.
            grow(40)
            read.clear()
            with machine.view() as db:
                old = {v for (v,) in db.execute("SELECT v FROM events")}
            growing_pass(machine, lambda: grow(1))
            with machine.view() as db:
                assert old & {v for (v,) in db.execute("SELECT v FROM events")} <= read
