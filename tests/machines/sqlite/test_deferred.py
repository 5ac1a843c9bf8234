"""Deferred foreign keys hold at the end of each proposal, as they do at a COMMIT of plain SQLite."""

import random
import sqlite3
from contextlib import closing, suppress

import pytest

from fencepost import ProposalRejected
from fencepost.machines.sqlite.connection import SEEN

from .support import CONTEXT, batch, column, numbers, opened, script, smuggle, steps_of, under

LATER = "DEFERRABLE INITIALLY DEFERRED"
SHOP = f"""CREATE TABLE customers (id INTEGER PRIMARY KEY, name UNIQUE);
CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INT REFERENCES customers {LATER}, note);
CREATE INDEX by_customer ON orders (customer);
INSERT INTO orders VALUES (1, 1, NULL); INSERT INTO customers VALUES (1, 'Ada');"""
ORPHAN = "INSERT INTO orders (id, customer) VALUES (2, 7);"


@pytest.fixture
def machine(tmp_path):
    with opened(tmp_path / "a.db", SHOP) as machine:
        yield machine


def outcome(machine, sql):
    try:
        machine.apply(CONTEXT, script(sql))
    except ProposalRejected as error:
        return error.message
    return "applied"


def test_violation_rejects_its_proposal_alone_and_names_the_key(machine):
    assert outcome(machine, "INSERT INTO orders VALUES (2, 2, NULL); INSERT INTO customers VALUES (2, '')") == "applied"
    assert outcome(machine, "INSERT INTO orders VALUES (3, 7, NULL)") == (
        "FOREIGN KEY constraint failed: orders (customer) REFERENCES customers; "
        "rows without a parent: (rowid = 3, customer = 7)"
    )
    assert "(rowid = 1, customer = 1)" in outcome(machine, "DELETE FROM customers WHERE id = 1")
    assert "(rowid = 1, customer = 1)" in outcome(machine, "REPLACE INTO customers VALUES (5, 'Ada')")
    batch(machine, "INSERT INTO customers VALUES (7, 'late')")
    assert column(machine, "SELECT id FROM orders") == [1, 2]


@pytest.mark.parametrize(
    ("keys", "deferred"),
    [
        (f"a REFERENCES p {LATER}, b REFERENCES p", "a"),
        (f"a REFERENCES p NOT {LATER}, b REFERENCES p NOT NULL {LATER}", "b"),
        (f"a DEFAULT '{LATER}' REFERENCES p DEFERRABLE, b, FOREIGN KEY (b) REFERENCES P (K) {LATER.lower()}", "b"),
    ],
)
def test_message_names_the_key_that_is_deferred(tmp_path, keys, deferred):
    with opened(tmp_path / "a.db", f"CREATE TABLE p (k PRIMARY KEY); CREATE TABLE c ({keys})") as machine:
        for name in "ab":
            sql = f"INSERT INTO p VALUES (1); INSERT INTO c VALUES (1, 1); UPDATE c SET {name} = x'ff'"
            assert (f"c ({name}) REFERENCES" in outcome(machine, sql)) is (name == deferred)


@pytest.mark.parametrize("orphans", [1, 2, 70])
def test_old_orphans_neither_fail_a_commit_nor_hide_a_new_one(machine, orphans):
    smuggle(machine, f"INSERT INTO orders {numbers(orphans)} SELECT 100 + i, 9, NULL FROM n")
    smuggle(machine, "INSERT INTO orders VALUES (50, 8, NULL)")
    assert "customer = 7" in outcome(machine, f"{ORPHAN} DELETE FROM orders WHERE id = 50")
    assert outcome(machine, "UPDATE orders SET note = 'seen'") == "applied"
    # The new parent takes SQLite's counter below zero.
    assert outcome(machine, "INSERT INTO orders VALUES (2, 9, NULL); INSERT INTO customers VALUES (9, '')") == "applied"
    assert "FOREIGN KEY" in outcome(machine, "REPLACE INTO customers VALUES (5, 'Ada')")
    batch(machine)
    assert column(machine, "SELECT rowid FROM pragma_foreign_key_check") == [50]


REBUILD = """CREATE TABLE new (id INTEGER PRIMARY KEY, name); INSERT INTO new SELECT * FROM customers;
DROP TABLE customers; ALTER TABLE new RENAME TO customers;"""


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        (REBUILD, "applied"),
        (f"{ORPHAN} REINDEX", "customer = 7"),
        (f"{ORPHAN} REINDEX; INSERT INTO customers VALUES (7, '')", "applied"),
        (f"{ORPHAN} {REBUILD} INSERT INTO customers VALUES (7, '')", "applied"),
        (f"{ORPHAN} {REBUILD}", "customer = 7"),
        (f"REPLACE INTO customers VALUES (5, 'Ada'); {REBUILD}", "customer = 1"),
        (f"{ORPHAN} ALTER TABLE orders RENAME TO sales", "sales (customer)"),
        (f"{ORPHAN} ALTER TABLE orders RENAME customer TO buyer", "orders (buyer)"),
        (f"{ORPHAN} DROP TABLE orders", "applied"),
        (f"{ORPHAN} ALTER TABLE orders DROP note", "customer = 7"),
        (f"{ORPHAN} DROP INDEX by_customer; ALTER TABLE orders DROP customer", "applied"),
        (f"CREATE TABLE x (k REFERENCES orders {LATER}); INSERT INTO x VALUES (7)", "x (k) REFERENCES orders"),
        (f"ALTER TABLE customers ADD best REFERENCES orders {LATER}; UPDATE customers SET best = 7", "best = 7"),
    ],
)
def test_proposal_may_change_the_schema(machine, sql, expected):
    assert expected in outcome(machine, sql)
    batch(machine)
    assert column(machine, "SELECT * FROM pragma_foreign_key_check") == []


def test_tables_that_swap_their_names_keep_their_checks(tmp_path):
    child = f"(k PRIMARY KEY REFERENCES p {LATER}) WITHOUT ROWID"
    with opened(tmp_path / "a.db", f"CREATE TABLE p (k PRIMARY KEY); CREATE TABLE c {child}") as machine:
        smuggle(machine, "INSERT INTO c VALUES (9)")
        batch(machine, script(f"ALTER TABLE c RENAME TO b; CREATE TABLE c {child}"))
        for name in "bc":
            message = outcome(machine, f"INSERT INTO {name} VALUES (7)")
            assert message.endswith(f"{name} (k) REFERENCES p; rows without a parent: (k = 7)")


def test_first_deferred_key_may_come_with_a_proposal_and_return_with_a_rollback(tmp_path):
    with opened(tmp_path / "a.db") as machine:
        batch(machine, f"CREATE TABLE c (k REFERENCES t {LATER})")
        machine.apply(CONTEXT, "DROP TABLE c")
        machine._database.writer.discard()
        assert "c (k) REFERENCES t" in outcome(machine, "INSERT INTO c VALUES (1)")


@pytest.mark.parametrize("rules", [0, 1, 2])
def test_keys_of_the_schema_are_deferred_under_earlier_rules_too(machine, rules):
    machine.apply(under(rules), script(f"{ORPHAN} INSERT INTO customers VALUES (7, '')"))
    with pytest.raises(ProposalRejected, match="customer = 7"):
        machine.apply(under(rules), "DELETE FROM customers WHERE id = 7")
    batch(machine)


def test_cost_does_not_grow_with_the_tables(machine):
    def work():
        for sql, expected in [
            ("INSERT INTO orders VALUES (2, 2, NULL); INSERT INTO customers VALUES (2, 'B')", "applied"),
            ("INSERT INTO orders VALUES (3, 3, NULL)", "FOREIGN KEY"),
            ("DELETE FROM customers WHERE id = 2", "FOREIGN KEY"),
            ("DELETE FROM customers WHERE id = 2; DELETE FROM orders WHERE id = 2", "applied"),
        ]:
            assert expected in outcome(machine, sql)

    work()
    small = steps_of(machine, work)
    filling = f"INSERT INTO orders {numbers(2000)} SELECT 9 + i, 9 + i, NULL FROM n"
    machine.apply(CONTEXT, script(f"{filling}; INSERT INTO customers SELECT id, id FROM orders WHERE id > 9"))
    assert steps_of(machine, work) < small + 100


def test_schema_without_deferred_keys_runs_no_further_statement(tmp_path):
    with opened(tmp_path / "a.db", "CREATE TABLE p (k PRIMARY KEY); CREATE TABLE c (k REFERENCES p)") as machine:
        machine.apply(CONTEXT, "INSERT INTO p VALUES (1)")
        machine._database.writer.set_trace_callback((seen := []).append)
        machine.apply(CONTEXT, "INSERT INTO c VALUES (1)")
        assert set(seen) == {"SAVEPOINT command", f"{SEEN}INSERT INTO c VALUES (1)", "RELEASE command"}


# -- beside plain SQLite ----------------------------------------------------------------------------

TABLES = "abc"
SHAPES = [
    ("k INTEGER PRIMARY KEY, u UNIQUE, r INT", "", "(r) REFERENCES {}"),
    ("k TEXT COLLATE NOCASE PRIMARY KEY, u UNIQUE, r TEXT", "", "(r) REFERENCES {} (k)"),
    ("k INT PRIMARY KEY, u INT UNIQUE, r INT", "WITHOUT ROWID", "(r) REFERENCES {} (u)"),
    ("k INT, u INT, r INT, PRIMARY KEY (u, k), UNIQUE (k)", "WITHOUT ROWID", "(r, k) REFERENCES {}"),
    ("k INTEGER PRIMARY KEY, u UNIQUE, r INT, g INT AS (r + 1)", "", "(g) REFERENCES {}"),
]
STATEMENTS = [
    *["INSERT OR IGNORE INTO {t} (k, u, r) VALUES ({0}, {1}, {2})"] * 4,
    "REPLACE INTO {t} (k, u, r) VALUES ({0}, {1}, {2})",
    "INSERT OR FAIL INTO {t} (k, u, r) VALUES ({0}, {1}, {2}), ({1}, {2}, {0})",
    "INSERT INTO {t} (k, u) VALUES ({0}, {1}) ON CONFLICT (k) DO UPDATE SET r = {2}",
    "UPDATE {t} SET r = {1} WHERE k = {0}",
    "UPDATE {t} SET r = NULL",
    "UPDATE OR REPLACE {t} SET u = {1} WHERE k = {0}",
    "UPDATE OR REPLACE {t} SET k = {1} WHERE k = {0}",
    "DELETE FROM {t} WHERE k = {0}",
    "DELETE FROM {t} WHERE r = {0}",
]


def drawn(seed):
    """A schema, and proposals that are lists of statements."""
    draw = random.Random(seed)
    columns, options, key = SHAPES[seed % len(SHAPES)]
    actions = ["", "", "ON DELETE CASCADE"] + ["ON DELETE SET NULL", "ON UPDATE CASCADE"] * key.startswith("(r)")
    schema = "".join(
        f"CREATE TABLE {name} ({columns}, FOREIGN KEY {key.format(draw.choice(parents))} "
        f"{'' if name == 'c' else f'{draw.choice(actions)} {LATER}'}) {options};"
        for name, parents in zip(TABLES, ("abc", "abc", "ab"), strict=True)
    )
    values = ["'x'", "'X'", "'y'", "'z'"] if "TEXT" in columns else [1, 2, 3, "'2'"]

    def statement():
        return draw.choice(STATEMENTS).format(*draw.choices(values, k=3), t=draw.choice(TABLES))

    return schema, [[statement() for _ in range(draw.randint(1, 4))] for _ in range(120)]


def run(db, statements):
    for sql in statements:
        with suppress(sqlite3.IntegrityError):
            db.execute(sql)


def contents(db):
    return [db.execute(f"SELECT * FROM {name} ORDER BY k, u, r").fetchall() for name in TABLES]


def is_applied(machine, statements):
    with suppress(ProposalRejected):
        machine.apply(CONTEXT, lambda db: run(db, statements))
        return True
    return False


@pytest.mark.parametrize("seed", range(10))
def test_proposals_end_as_in_plain_sqlite(tmp_path, seed):
    """It is asked for its violations, because its COMMIT miscounts those of a table that refers to itself."""
    (schema, proposals), ends, verdicts = drawn(seed), random.Random(seed), set()
    with opened(tmp_path / "a.db", schema) as machine, closing(sqlite3.connect(":memory:")) as plain:
        plain.executescript(f"PRAGMA foreign_keys = ON; PRAGMA recursive_triggers = OFF; {schema} BEGIN")
        for statements in proposals:
            run(plain, ["SAVEPOINT s", *statements])
            holds = all(row[0] == "c" for row in plain.execute("PRAGMA foreign_key_check").fetchall())
            plain.execute("RELEASE s" if holds else "ROLLBACK TO s")
            assert is_applied(machine, statements) is holds, statements
            assert machine.apply(CONTEXT, contents) == contents(plain)
            verdicts.add(holds)
            if ends.random() < 0.2:
                batch(machine)
        batch(machine)
    assert verdicts == {False, True}


@pytest.mark.parametrize("seed", range(5))
def test_beside_old_orphans_batches_make_no_difference(tmp_path, seed):
    schema, proposals = drawn(seed)
    orphans = ";".join(f"INSERT INTO {name} (k, u, r) VALUES (5, 5, 2), (6, 6, 2), (7, 7, 'y')" for name in "ab")
    with opened(tmp_path / "a.db", schema) as each, opened(tmp_path / "b.db", schema) as together:
        smuggle(each, orphans)
        smuggle(together, orphans)
        verdicts = set()
        for statements in proposals:
            verdicts.add(verdict := is_applied(each, statements))
            assert is_applied(together, statements) is verdict
            batch(each)
        assert batch(together, contents) == batch(each, contents)
    assert verdicts == {False, True}
