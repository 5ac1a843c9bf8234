"""``on_connect``: functions, aggregates and collations of the application."""

import sqlite3
from contextlib import suppress

import pytest

from fencepost import ConfigurationError, ProposalRejected
from fencepost.machines.applying.builds import build_of
from fencepost.machines.machine_codecs import codecs_of

from .support import CONTEXT, batch, column, make, numbers, opened, slices

SCHEMA = """CREATE TABLE t (k TEXT COLLATE "rück wärts" PRIMARY KEY, v CHECK (half(v) < 5000), w AS (half(v)) STORED)
    WITHOUT ROWID;
CREATE INDEX halves ON t (half(v));"""


class Product:
    def __init__(self):
        self.total = 1

    def step(self, value):
        self.total *= value

    def inverse(self, value):
        self.total //= value

    def value(self):
        return self.total

    finalize = value


def backwards(first, second):
    if "?" in (first, second):
        raise LookupError("no place")
    return (first < second) - (first > second)


def half(value):
    if value == 13:
        raise ProposalRejected("unlucky")
    return value // 2


def prepare(db):
    db.create_function("half", 1, half)
    db.create_aggregate("product", 1, Product)
    db.create_window_function("moving", 1, Product)
    db.create_collation("rück wärts", backwards)


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path / "a.db", SCHEMA, on_connect=prepare) as machine:
        batch(machine, "INSERT INTO t VALUES ('a', 4), ('b', 6)")
        yield machine


def test_commands_queries_and_copies_have_the_functions(machine, tmp_path):
    moving = "SELECT moving(v) OVER (ORDER BY k ROWS 1 PRECEDING) FROM t"
    assert batch(machine, "SELECT product(w) FROM t", moving) == [[(6,)], [(6,), (24,)]]
    assert column(machine, "SELECT k || half(v) FROM t ORDER BY k") == ["b3", "a2"]
    with opened(tmp_path / "b.db", SCHEMA, on_connect=prepare) as other, machine.snapshot() as chunks:
        other.restore(chunks, 1, b"bookmark")
        batch(other, "DELETE FROM t WHERE half(v) = 2")
        assert column(other, "SELECT * FROM pragma_integrity_check") == ["ok"]


def test_scan_follows_a_key_with_the_applications_collation(machine):
    batch(machine, f"{numbers(3000)} INSERT INTO t SELECT 'k' || i, 2 * i FROM n")
    before = slices(machine)
    batch(machine, "UPDATE t SET v = 8 WHERE k = 'a'")
    assert [one == other for one, other in zip(before, slices(machine), strict=True)] == [True, True, True, False]


@pytest.mark.parametrize(
    ("sql", "message"),
    [
        ("INSERT INTO t VALUES ('c', 2), ('d', 'x')", r"half\(\) raised TypeError"),
        ("INSERT INTO t VALUES ('c', 2), ('d', 13)", "unlucky"),
        ("INSERT INTO t SELECT 'c', product(NULL) FROM t", r"product\(\) raised TypeError"),
        ("INSERT INTO t VALUES ('c', 2), ('?', 2)", "the collation rück wärts raised LookupError: no place"),
    ],
)
def test_exception_in_a_function_costs_only_its_command(machine, sql, message):
    machine.apply(CONTEXT, "INSERT INTO t VALUES ('before', 2)")
    with pytest.raises(ProposalRejected, match=message):
        machine.apply(CONTEXT, sql)
    batch(machine, "INSERT INTO t VALUES ('z', 2)")
    assert column(machine, "SELECT k FROM t ORDER BY k") == ["z", "before", "b", "a"]


def test_failure_of_a_collation_cannot_be_caught_and_ends_with_its_query(machine):
    def careless(db):
        with suppress(sqlite3.Error):
            db.execute("INSERT INTO t VALUES ('?', 2)")

    with pytest.raises(ProposalRejected, match="no place"):
        machine.apply(CONTEXT, careless)
    with pytest.raises(sqlite3.DataError, match="no place"):
        column(machine, "SELECT k FROM t WHERE k > '?'")
    assert sorted(column(machine)) == ["a", "b"]


@pytest.mark.parametrize(
    ("hook", "message"),
    [
        (lambda db: 1 / 0, "ZeroDivisionError"),
        (lambda db: db.execute("PRAGMA foreign_keys = OFF"), "db.execute in on_connect is not allowed"),
        (lambda db: db.set_authorizer(None), "db.set_authorizer in on_connect"),
        (lambda db: setattr(db, "row_factory", sqlite3.Row), "db.row_factory in on_connect"),
        (lambda db: db.create_function("DateTime", 1, str), r"replacing DateTime\(\)"),
        (lambda db: db.create_function("random", 0, int), r"replacing random\(\)"),
        (lambda db: db.create_aggregate("group_concat", 2, Product), r"replacing group_concat\(\)"),
        (lambda db: db.create_collation("BINARY", backwards), "replacing the collation"),
        (lambda db: db.load_extension("./missing"), "missing|built without"),
    ],
)
def test_hook_that_fails_or_would_undo_a_guard_is_named(tmp_path, hook, message):
    with pytest.raises(ConfigurationError, match=f"on_connect failed .*({message})"):
        make(tmp_path / "a.db", on_connect=hook).open()
    with opened(tmp_path / "a.db"):
        pass


@pytest.mark.skipif(not hasattr(sqlite3.Connection, "load_extension"), reason="this Python cannot load extensions")
def test_hook_leaves_no_way_to_change_the_connection_later(tmp_path):
    kept = []
    with opened(tmp_path / "a.db", on_connect=lambda db: (kept.append(db), db.enable_load_extension(True))) as machine:
        with pytest.raises(ProposalRejected, match="not authorized"):
            machine.apply(CONTEXT, "SELECT load_extension('./missing')")
        with pytest.raises(sqlite3.NotSupportedError, match="keeping the connection"):
            kept[-1].create_function("late", 0, int)


def test_hook_counts_in_the_build(tmp_path):
    machines = [make(tmp_path / "a.db", on_connect=hook) for hook in (None, prepare, lambda db: None, prepare)]
    assert len({build_of(machine, codecs_of(machine)[1]) for machine in machines}) == 3
