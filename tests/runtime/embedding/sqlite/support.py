"""A machine whose commands are SQL or functions, driven without a node."""

from __future__ import annotations

from contextlib import closing, contextmanager

from fencepost import ApplyContext, SqliteMachine

SCHEMA = "CREATE TABLE t (k INTEGER PRIMARY KEY, v);"
CONTEXT = ApplyContext(1, 1, 10**18)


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
