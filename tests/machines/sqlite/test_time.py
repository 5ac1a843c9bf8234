"""``'now'`` is the entry's time, and is refused where SQLite refuses it."""

import sqlite3
from contextlib import closing, suppress

import pytest

from fencepost import ApplyContext, ProposalRejected, SqliteMachine
from fencepost.machines.applying import program
from fencepost.machines.sqlite.functions import Functions
from fencepost.testing import Cluster

from ..disk.support import pass_time, simulated
from .support import CONTEXT, SCHEMA, batch, column, numbers, opened, script, under

NOW = "2001-09-09 01:46:40"


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    with opened(tmp_path_factory.mktemp("time") / "a.db") as machine:
        yield machine


class Undo(Exception):
    pass


def tried(machine, function, context=CONTEXT):
    """The function's result. Its changes are undone."""

    def command(db):
        raise Undo(function(db))

    with pytest.raises(Undo) as undone:
        machine.apply(context, command)
    return undone.value.args[0]


@pytest.mark.parametrize(
    ("call", "value"),
    [
        ("datetime('now')", NOW),
        ("datetime()", NOW),
        ("date('NoW', '+1 day')", "2001-09-10"),
        ("time(CAST('now' AS BLOB))", "01:46:40"),
        ("strftime('%s')", "1000000000"),
        ("strftime('now', 'now', 'auto')", "now"),
        ("strftime()", None),
        ("datetime('now', 'unixepoch')", None),
        ("date('now ')", None),
        ("datetime('subsec')", f"{NOW}.000" if sqlite3.sqlite_version_info >= (3, 42) else None),
    ],
)
def test_now_is_the_entrys_time(machine, call, value):
    assert machine.apply(CONTEXT, f"SELECT {call}") == [(value,)]


def test_now_has_the_entrys_milliseconds_also_in_a_cached_statement(machine):
    sql = "SELECT strftime('%f', ?1), strftime('%f', ?1, '+1 day'), CURRENT_TIME"
    for ms in range(0, 60_000, 131):
        found = machine.apply(ApplyContext(1, 1, ms * 10**6 + 999_999), lambda db: db.execute(sql, ["now"]).fetchone())
        assert found == (f"{ms / 1000:06.3f}", f"{ms / 1000:06.3f}", f"00:00:{ms // 1000:02}")


def test_time_is_computed_once_for_a_statement(tmp_path, monkeypatch):
    calls, current = [], Functions._current
    monkeypatch.setattr(Functions, "_current", lambda *given: calls.append(1) or current(*given))
    with opened(tmp_path / "a.db") as machine:
        machine.apply(under(1), f"{numbers(100)} INSERT INTO t SELECT i, '2999' FROM n")
        batch(machine, "DELETE FROM t WHERE v < datetime(CURRENT_TIMESTAMP, '-1 day') OR v < date('now', '-1 day')")
    assert len(calls) == 2


DEFINITIONS = [
    "CREATE TABLE x (a, b); CREATE INDEX i ON x (date(a))",
    'CREATE TABLE x (a, b); CREATE UNIQUE INDEX "(" ON x (b DESC, "JulianDay" /* ( */ (a) COLLATE NOCASE DESC) -- end',
    "CREATE TABLE x (a, b); CREATE INDEX i ON x (b) WHERE date(a) >= '2000'",
    "CREATE TABLE x (a, b); CREATE INDEX i ON x (time(a)) WHERE b <> 'now' AND b IS NOT x'00'",
    "CREATE TABLE x (a, b); CREATE INDEX i ON x (date(substr(a, 1, 1) || 'ow'))",
    "CREATE TABLE x (a, b, desc DEFAULT ''); CREATE INDEX i ON x (desc DESC, date(a) || desc, desc)",
    "CREATE TABLE x (a CHECK (datetime(x.a) > '1.5'), b)",
    "CREATE TABLE x (a, b, CONSTRAINT c CHECK (CASE WHEN b = 'now' THEN strftime('%Y') ELSE 1 END))",
    "CREATE TABLE x (a, b, c DEFAULT (date('now')) CHECK (date(c) <= date(CURRENT_TIMESTAMP)))",
    "CREATE TABLE x (a, b, c AS (date(a)))",
    "CREATE TABLE x (a, b, c GENERATED ALWAYS AS (date(b)) STORED, PRIMARY KEY (a COLLATE NOCASE)) WITHOUT ROWID",
    "CREATE TABLE x (a, b, rowid, oid, _rowid_, CHECK (date(a) NOT NULL))",
    "CREATE TABLE y (c, b); CREATE INDEX i ON y (date(c)); ALTER TABLE y RENAME c TO a; ALTER TABLE y RENAME TO x",
    "CREATE TABLE x (a, b); ALTER TABLE x ADD c AS (date(a)); ALTER TABLE x ADD d AS (date(b)); ALTER TABLE x DROP c",
    "CREATE TABLE x (a, b); CREATE INDEX i ON x (date(a)); DROP INDEX i",
    "CREATE TABLE x (a CHECK (date(a) NOT NULL)); DROP TABLE x; CREATE TABLE x (a, b)",
    """CREATE TABLE x (a, b); CREATE TABLE y (c CHECK (date(c) NOT NULL)); CREATE VIEW v AS SELECT date('now') AS d;
        CREATE TRIGGER r AFTER INSERT ON x BEGIN INSERT INTO y SELECT d FROM v UNION ALL SELECT new.b; END""",
]
STATEMENTS = [
    "INSERT INTO x (a, b) VALUES ('2000-01-01', '2000-01-01')",
    "INSERT INTO x (a, b) VALUES (datetime('now'), date())",
    "INSERT INTO x (a, b) VALUES ('2000-01-02', '2000-01-02'), ('now', '2000-01-03')",
    "INSERT OR FAIL INTO x (a, b) VALUES ('2000-01-04', '2000-01-04'), ('2000-01-05', 'now')",
    "INSERT INTO x (a, b) VALUES ('NOW', 'now')",
    "UPDATE x SET a = 'now' WHERE a = '2000-01-01'",
    "CREATE TABLE z AS WITH c AS (SELECT date(a), CURRENT_DATE FROM x) SELECT * FROM c",
    "CREATE INDEX later ON x (date(b))",
    "ALTER TABLE x ADD e CHECK (date(a) NOT NULL)",
    "CREATE INDEX never ON x (a) WHERE a < current_timestamp",
    'CREATE INDEX never ON x ("current_date"())',
    "CREATE TABLE never (a, b AS (date(CURRENT_TIME)))",
    "ALTER TABLE x ADD f AS (CURRENT_DATE)",
    "REINDEX",
    "DELETE FROM x",
]


def outcomes(db):
    """Whether each statement works, and how many rows there are afterwards."""
    found = []
    for sql in STATEMENTS:
        works = False
        with suppress(sqlite3.Error):
            works = bool(db.execute(sql))
        found.append((sql, works, db.execute("SELECT count(*) FROM x").fetchall()))
    return found


@pytest.mark.parametrize("reopens", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("definition", DEFINITIONS)
def test_now_is_refused_exactly_where_sqlite_refuses_it(machine, tmp_path, definition, reopens):
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as plain:
        expected = outcomes(plain.executescript(definition).connection)
    if reopens:
        with opened(tmp_path / "a.db", definition, compare=False) as other:
            assert tried(other, outcomes) == expected
    else:
        assert tried(machine, lambda db: outcomes(db.executescript(definition).connection)) == expected


def test_index_from_earlier_rules_is_guarded_too(tmp_path):
    with opened(tmp_path / "a.db", f"{SCHEMA} INSERT INTO t VALUES (1, datetime('now'))") as machine:
        machine.apply(under(1), script("CREATE INDEX i ON t (date(v))"))
        with pytest.raises(ProposalRejected, match=r"date\(\) of 'now' in an index"):
            machine.apply(CONTEXT, "UPDATE t SET v = 'now'")
        assert column(machine, "SELECT v FROM t") == ["1970-01-01 00:00:00"]


@pytest.mark.parametrize("zone", ["localtime", "UTC"])
def test_time_zones_stay_refused(machine, zone):
    with pytest.raises(ProposalRejected, match="time zones"):
        machine.apply(CONTEXT, f"SELECT datetime('now', '{zone}')")


def stamp(db, context: ApplyContext, command: None) -> bool:
    [(ms,)] = db.execute("INSERT INTO t (v) VALUES (strftime('%s', 'now') * 1000) RETURNING v").fetchall()
    return 0 <= context.time_ns // 10**6 - ms < 1000


def stamping(path, migrations=()):
    return SqliteMachine(path, schema=SCHEMA, apply=stamp, migrations=migrations)


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("migrations", [(), ["INSERT INTO t (v) VALUES (date())"]])
@simulated
async def test_first_entries_of_a_cluster_have_now(nodes, migrations):
    async with Cluster(nodes, machine=lambda path: stamping(path, migrations)) as cluster:
        assert (await cluster.nodes["n1"].propose(None)).result is True
        rows = await cluster.nodes["n1"].read(lambda db: db.execute("SELECT * FROM t").fetchall())
        assert len(rows) == 1 + len(migrations)


@pytest.mark.slow
@simulated
async def test_node_that_rebuilds_its_file_rejects_what_earlier_rules_have_rejected(monkeypatch):
    paths = []
    monkeypatch.setattr(program, "RULES_VERSION", 1)
    async with Cluster(1, machine=lambda path: paths.append(path) or stamping(path)) as cluster:
        with pytest.raises(ProposalRejected, match="pass CURRENT_TIMESTAMP"):
            await cluster.nodes["n1"].propose(None)
        await cluster.stop("n1")
        monkeypatch.undo()
        for file in paths[0].parent.glob(f"{paths[0].name}*"):
            file.unlink()
        await cluster.start("n1")
        await pass_time(3)
        await cluster.nodes["n1"].propose(None)
        assert await cluster.nodes["n1"].read(lambda db: db.execute("SELECT k FROM t").fetchall()) == [(1,)]
