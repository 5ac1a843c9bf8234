"""A machine whose commands are SQL or functions, driven without a node."""

import math
import sqlite3
from contextlib import closing, contextmanager

from fencepost import ApplyContext, SqliteMachine

SCHEMA = "CREATE TABLE t (k INTEGER PRIMARY KEY, v);"
CONTEXT = ApplyContext(1, 1, 10**18)


def under(rules):
    """The context of an entry for which the log has admitted that version of the rules."""
    context = ApplyContext(1, 1, CONTEXT.time_ns)
    vars(context)["rules"] = rules
    return context


def execute(db, context, command):
    return command(db) if callable(command) else db.execute(command).fetchall()


def make(path, schema=SCHEMA, **options):
    return SqliteMachine(path, schema=schema, apply=execute, **options)


@contextmanager
def opened(path, schema=SCHEMA, **options):
    with closing(make(path, schema, **options)) as machine:
        machine.open()
        yield machine


def batch(machine, *commands):
    results = [machine.apply(CONTEXT, command) for command in commands]
    machine.commit(1, b"bookmark", 1)
    return results


def column(machine, sql="SELECT k FROM t"):
    with machine.view() as db:
        return [row[0] for row in db.execute(sql)]


def add(key, size=1):
    return f"REPLACE INTO t VALUES ({key}, printf('%.*c', {size}, 'x'))"


def script(sql):
    return lambda db: db.executescript(sql)


def written(machine, command):
    machine.apply(CONTEXT, command)
    return machine._written()


def slices(machine):
    """Each cursor of a pass, with its hash."""
    found, cursor = [], ("", b"")
    while cursor is not None:
        value, following = machine._scan(*cursor)
        found.append((cursor, value))
        cursor = following
    return found


def numbers(count):
    """Begins a statement that can select ``i`` from ``n``."""
    return f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {count})"


DIFFERENT_VALUES = [
    *(None, 0, 1, -1, 2**63 - 1, -(2**63), "", "1", "n", "a", "A", "a ", "a\0b", "a\0c", "é", b"", b"1", b"a", b"\xff"),
    *(0.0, 1.0, 0.5, -0.5, 0.3, 0.1 + 0.2, 1e-5, 2.0**62, 2.0**63, 1e300, 5e-324, math.inf, -math.inf),
    *(math.nextafter(edge, to) for edge in (2.0**-72, 2.0**-10, 1e-5, 1e-30, 2.0**62) for to in (0, math.inf)),
    *(2.0**-72, 2.0**-10, 2.0**-11, math.nextafter(2.0**-11, 1), 2.0**-73, math.nextafter(2.0**-73, 1)),
]
WIDE = ", ".join(f"c{number}" for number in range(1999))
EVERY_KIND = """CREATE TABLE plain (a, b REAL, c TEXT, d INTEGER, e NUMERIC, f AS (d + 1) STORED, g AS (round(b, 2)));
CREATE TABLE "odd ""name"" {}" (_rowid_, "a b" PRIMARY KEY, _fencepost_c);
CREATE TABLE "" (_rowid_, rowid, oid);
CREATE TABLE keyed (a, b, c, PRIMARY KEY (a COLLATE NOCASE, b DESC)) WITHOUT ROWID;
CREATE TABLE counted (k INTEGER PRIMARY KEY AUTOINCREMENT, v REFERENCES counted ON DELETE CASCADE);
CREATE UNIQUE INDEX by_c ON plain (c, d + 1) WHERE d < 0;
CREATE VIEW seen AS SELECT a + 1 FROM plain;
CREATE TRIGGER fire AFTER DELETE ON keyed BEGIN INSERT INTO counted (v) VALUES (NULL); END;
CREATE VIRTUAL TABLE texts USING fts5(body);
CREATE VIRTUAL TABLE boxes USING rtree(k, low, high, +label);
"""
FILLING = [
    """INSERT INTO plain SELECT column1, column1, CAST(x'ff0061' AS TEXT), column1, column1
        FROM (VALUES (NULL), (1), (2.0), (-0.0), (0.1), ('7'), ('x'), (x'00'), (9007199254740993), (1e999))""",
    'INSERT INTO "odd ""name"" {}" VALUES (1, 2, 3)',
    'INSERT INTO "" VALUES (1, 2, 3)',
    "INSERT INTO keyed VALUES ('a', 1, 0.25), ('A', 2, x''), ('b', 1, '')",
    "UPDATE plain SET b = b / 3, a = zeroblob(3)",
    "DELETE FROM keyed WHERE a = 'b'",
    script("INSERT INTO texts VALUES ('a b'); INSERT INTO boxes VALUES (1, 2, 3.3, 'c'); DELETE FROM \"\""),
    script("ALTER TABLE keyed ADD d REAL DEFAULT 1; ALTER TABLE keyed DROP c; UPDATE keyed SET b = b + 5"),
    script("ALTER TABLE counted RENAME TO renamed; CREATE TABLE copied AS SELECT b, d + 1, 2.0 AS x FROM plain"),
]


def smuggle(machine, sql):
    """Write with foreign keys off. An imported file can have such rows."""
    writer = machine._database.writer
    for statement in ("PRAGMA foreign_keys = OFF", *sql.split(";"), "PRAGMA foreign_keys = ON"):
        writer.own(statement)
    writer._deferred.forget()


def migrate(machine, version=2, rules=None):
    """As a node does, in a batch of its own."""
    context = ApplyContext(1, 1, CONTEXT.time_ns, version)
    vars(context).update({} if rules is None else {"rules": rules})
    machine.migrate(context)
    batch(machine)


def steps_of(machine, work):
    """How many instructions SQLite runs on the writer."""
    steps, writer = [], machine._database.writer
    sqlite3.Connection.set_progress_handler(writer, lambda: steps.append(1), 1)
    try:
        work()
    finally:
        sqlite3.Connection.set_progress_handler(writer, None, 0)
    return len(steps)
