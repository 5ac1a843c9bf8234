"""The pragmas that change results are the program's."""

import sqlite3
from contextlib import closing, nullcontext, suppress

import pytest

from fencepost import ApplyContext, ProposalRejected, SqliteMachine
from fencepost.base.errors import ConfigurationError
from fencepost.machines.sqlite.pragmas import DEFAULTS
from fencepost.machines.sqlite.statements import fingerprint
from fencepost.testing import Cluster

from ..disk.support import pass_time, simulated
from .support import CONTEXT, SCHEMA, batch, column, make, migrate, opened, script

SHOP = """CREATE TABLE customers (id INTEGER PRIMARY KEY autoincrement, name CHECK (name != ''));
CREATE TABLE orders (customer REFERENCES customers ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED);
CREATE TABLE gone (name);
CREATE TRIGGER note AFTER DELETE ON customers BEGIN INSERT INTO gone VALUES (old.name); END;
INSERT INTO customers VALUES (1, 'Ada'); INSERT INTO orders VALUES (1);"""
REPLACE = "REPLACE INTO customers VALUES (1, 'Ada L.')"
ORPHAN = "INSERT INTO orders VALUES (7)"
EFFECTS = {
    "foreign_keys": (f"{REPLACE}; {ORPHAN}; DROP TABLE customers", "SELECT * FROM orders"),
    "recursive_triggers": (REPLACE, "SELECT * FROM gone"),
    "case_sensitive_like": (
        "INSERT INTO gone SELECT name LIKE 'a%' FROM customers",
        "SELECT name || ('a' LIKE 'A') FROM gone",
    ),
    "legacy_alter_table": (
        "CREATE VIEW v AS SELECT * FROM gone; ALTER TABLE gone RENAME TO lost",
        "SELECT sql FROM sqlite_master WHERE name = 'v'",
    ),
    "ignore_check_constraints": ("UPDATE customers SET name = ''", "SELECT name FROM customers"),
}
OFF = {"foreign_keys": False}


def on_plain_sqlite(pragmas, change, query):
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript("".join(f"PRAGMA {name} = {value:d};" for name, value in pragmas.items()) + SHOP)
        with suppress(sqlite3.IntegrityError), db:
            db.executescript(f"BEGIN; {change}")
        return [row[0] for row in db.execute(query)]


def copy(machine, path, **options):
    with opened(path, SHOP, **options) as other, machine.snapshot() as chunks:
        other.restore(chunks, 1, b"bookmark")


@pytest.mark.parametrize("name", DEFAULTS)
def test_each_has_its_effect_after_a_copy_a_rewrite_and_a_restart(tmp_path, name):
    (change, query), found = EFFECTS[name], []
    for value in (False, True):
        with opened(tmp_path / f"first-{value}", SHOP, pragmas={name: value}) as machine:
            batch(machine)
            copy(machine, path := tmp_path / f"{value}", pragmas={name: value})
        with opened(path, SHOP, pragmas={name: value}) as machine:
            machine._rewrite(2, lambda: False, nullcontext)
            with suppress(ProposalRejected):
                batch(machine, script(change))
            found.append(column(machine, query))
        assert found[-1] == on_plain_sqlite({**DEFAULTS, name: value}, change, query)
    assert found[0] != found[1]


def test_sequences_are_guarded_when_like_minds_case(tmp_path):
    with opened(tmp_path / "a.db", SHOP, pragmas={"case_sensitive_like": True}) as machine:
        batch(machine, f"UPDATE sqlite_sequence SET seq = {2**63 - 1}")
        with pytest.raises(sqlite3.DatabaseError, match="AUTOINCREMENT"):
            machine.apply(CONTEXT, "INSERT INTO customers (name) VALUES ('Bob')")


@pytest.mark.parametrize("pragmas", [None, {}, DEFAULTS, {"FOREIGN_KEYS": " On ", "recursive_triggers": 0}])
def test_defaults_leave_the_file_as_earlier_releases_make_it(tmp_path, pragmas):
    with opened(tmp_path / "a.db", pragmas=pragmas) as machine:
        assert column(machine, "SELECT fingerprint FROM _fencepost_versions") == [fingerprint(SCHEMA)]
        assert column(machine, "SELECT name FROM sqlite_master") == ["_fencepost_bookmarks", "_fencepost_versions", "t"]


def test_spellings_mean_the_same(tmp_path):
    def made(value):
        return make(tmp_path / "a.db", pragmas={"foreign_keys": value})._fingerprint(1)

    assert {made(each) for each in (True, 1, "1", "ON", "on", "yes", "True")} == {fingerprint(SCHEMA)}
    # It is stored, so it must never change.
    off = fingerprint(f"PRAGMA _fencepost_state_foreign_keys = 0; {SCHEMA}")
    assert {made(each) for each in (False, 0, "0", "OFF", "off", "No", "false")} == {off}


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"pragmas": {"journal_mode": "WAL"}}, "journal_mode cannot be stated"),
        ({"pragmas": {"foreign_keys": None}}, "foreign_keys is None"),
        ({"pragmas": {"foreign_keys": "of"}}, "foreign_keys is 'of'"),
        ({"pragmas": {"foreign_keys": 0, "Foreign_Keys": 1}}, "both on and off"),
        ({"pragmas": "foreign_keys=OFF"}, "pragmas is 'foreign_keys=OFF'"),
        ({"migrations": [{"foreign_key": 0}]}, "foreign_key cannot be stated"),
        ({"migrations": [{"case_sensitive_like": 1}]}, "cannot change case_sensitive_like"),
        ({"migrations": OFF}, "migrations is a dict"),
    ],
)
def test_mistake_is_refused_at_once(tmp_path, options, message):
    with pytest.raises(ConfigurationError, match=message):
        make(tmp_path / "a.db", **options)


def test_other_values_are_noticed_in_a_file_a_copy_and_a_digest(tmp_path):
    message = r'has pragmas=\{\}, and the state was made with pragmas=\{"foreign_keys": False\}'
    with opened(tmp_path / "a.db", SHOP, pragmas=OFF) as machine, opened(tmp_path / "b.db", SHOP) as other:
        batch(machine)
        assert machine.state_digest() != other.state_digest()
        with pytest.raises(ConfigurationError, match=message):
            copy(machine, tmp_path / "c.db")
    with pytest.raises(ConfigurationError, match=message):
        make(tmp_path / "a.db", SHOP).open()


def test_migration_changes_them_from_its_version_on(tmp_path):
    migrations = [{"foreign_keys": "off"}, f"{ORPHAN}; PRAGMA foreign_keys = ON", {"foreign_keys": "on"}]
    with opened(tmp_path / "a.db", SHOP, migrations=migrations) as machine:
        with machine._recording(10_000, migration=2):
            machine.migrate(ApplyContext(1, 1, 0, 2))
        with pytest.raises(ProposalRejected, match="FOREIGN KEY"):
            machine.apply(CONTEXT, ORPHAN)
        migrate(machine, 2)
        batch(machine, ORPHAN)
        migrate(machine, 3)
    with opened(tmp_path / "a.db", SHOP, migrations=migrations) as machine:
        batch(machine, REPLACE, ORPHAN)
        migrate(machine, 4)
        with pytest.raises(ProposalRejected, match=r"\(rowid = 5, customer = 7\)$"):
            machine.apply(CONTEXT, ORPHAN)
    with pytest.raises(ConfigurationError, match="migration to version 2"):
        make(tmp_path / "a.db", SHOP, migrations=[{"recursive_triggers": 1}, *migrations[1:]]).open()


# -- on nodes ---------------------------------------------------------------------------------------


def execute(db, context, sql: str) -> None:
    db.execute(sql)


def orders(db):
    return db.execute("SELECT count(*) FROM orders").fetchone()[0]


@pytest.mark.slow
@pytest.mark.parametrize("apply_on", ["all", "leader"])
@pytest.mark.parametrize("is_new", [False, True])
@simulated
async def test_cluster_turns_its_keys_off_in_a_release(apply_on, is_new):
    release = [OFF] * is_new

    def machine(path):
        return SqliteMachine(path, schema=SHOP, apply=execute, migrations=release, apply_on=apply_on)

    async with Cluster(3, machine=machine) as cluster:
        if not is_new:
            with pytest.raises(ProposalRejected, match="FOREIGN KEY"):
                await cluster.nodes["n1"].propose(ORPHAN)
            release.append(OFF)
            for name in cluster.names:
                await cluster.restart(name)
            await pass_time(5)
        await cluster.nodes["n1"].propose(REPLACE)
        await cluster.nodes["n2"].propose(ORPHAN)
        assert [await node.read(orders) for node in cluster.nodes.values()] == [2, 2, 2]


@pytest.mark.slow
@pytest.mark.parametrize("apply_on", ["all", "leader"])
@simulated
async def test_new_member_with_other_values_stops_and_says_why(apply_on):
    pragmas = dict(OFF)

    def machine(path):
        return SqliteMachine(path, schema=SHOP, apply=execute, pragmas=pragmas, apply_on=apply_on)

    async with Cluster(3, machine=machine) as cluster:
        await cluster.nodes["n1"].propose("INSERT INTO gone VALUES ('Bob')")
        pragmas.clear()
        await cluster.nodes["n1"].add_member("n4", await cluster.start_new("n4"), learner=True)
        with pytest.raises(ConfigurationError, match="the state was made with pragmas"):
            await cluster.nodes["n4"].stopped()
        await cluster.stop("n4")
