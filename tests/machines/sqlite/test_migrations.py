"""A migration runs alone, can have foreign keys off, and is then refused only for the violations that it adds."""

import sqlite3
from contextlib import suppress

import pytest

from fencepost import ApplyContext, Outbox, ProposalRejected, SqliteMachine
from fencepost.base import errors
from fencepost.machines.applying import program
from fencepost.testing import Cluster, check_state_machine

from ..disk.support import pass_time, simulated
from .support import CONTEXT, batch, column, make, migrate, numbers, opened, smuggle, steps_of

SHOP = """CREATE TABLE customers (id INTEGER PRIMARY KEY);
CREATE TABLE orders (name PRIMARY KEY, customer INT REFERENCES customers ON DELETE CASCADE, up REFERENCES orders) {};
CREATE TABLE notes (text);
INSERT INTO customers VALUES (1), (2); INSERT INTO orders VALUES ('a', 1, NULL), ('b', 2, 'a');"""
OLD = "INSERT INTO orders VALUES ('old', 9, NULL)"
KEYS_OFF = "PRAGMA foreign_keys = OFF"
CASCADING = "DELETE FROM customers WHERE id = 2"
ADD_CUSTOMER = "INSERT INTO customers VALUES (3)"


def rebuild(columns, select="*", name="orders"):
    return f"""CREATE TABLE new ({columns}); INSERT INTO new SELECT {select} FROM orders ORDER BY name DESC;
        DROP TABLE orders; ALTER TABLE new RENAME TO {name};"""


def rebuild_customers(condition):
    return f"""CREATE TABLE new (id INTEGER PRIMARY KEY); INSERT INTO new SELECT * FROM customers WHERE {condition};
        DROP TABLE customers; ALTER TABLE new RENAME TO customers;"""


def migrate_on_leader(machine):
    context = ApplyContext(1, 1, CONTEXT.time_ns, 2)
    with machine._recording(1 << 20, migration=2) as take:
        machine.migrate(context)
        script = take()
    machine._replay_migration(context, script)
    batch(machine)


either_mode = pytest.mark.parametrize("migrate", [migrate, migrate_on_leader], ids=["all", "leader"])


def check_that_keys_are_on(machine):
    assert batch(machine, "CREATE TABLE p (k PRIMARY KEY)", "CREATE TABLE c (k REFERENCES p)")
    with pytest.raises(ProposalRejected, match="FOREIGN KEY"):
        machine.apply(CONTEXT, "INSERT INTO c VALUES (1)")


@pytest.mark.parametrize("options", ["", "WITHOUT ROWID"])
@pytest.mark.parametrize(
    "migration",
    [
        rebuild_customers(1),
        rebuild("name PRIMARY KEY, up REFERENCES orders, customer REFERENCES customers", "name, up, customer"),
        rebuild("name, customer TEXT REFERENCES Customers (ID), up"),
        rebuild("name, buyer REAL REFERENCES customers, up", name="sales"),
        "ALTER TABLE orders RENAME TO sales; ALTER TABLE customers RENAME TO buyers",
        "ALTER TABLE orders RENAME customer TO buyer",
        "UPDATE orders SET customer = customer, name = name || '!', up = NULL",
        f"{KEYS_OFF}; DELETE FROM customers; INSERT INTO customers VALUES (1), (2)",
    ],
    ids=range(8),
)
@either_mode
def test_old_orphan_stays(tmp_path, migration, options, migrate):
    with opened(tmp_path / "a.db", SHOP.format(options), migrations=[migration]) as machine:
        smuggle(machine, OLD)
        migrate(machine)
        [table] = column(machine, 'SELECT "table" FROM pragma_foreign_key_check')
        assert column(machine, f"SELECT count(*) FROM {table}") == [3]
        check_that_keys_are_on(machine)


@pytest.mark.parametrize(
    ("migration", "message"),
    [
        (
            rebuild_customers("id = 1"),
            "FOREIGN KEY constraint failed: orders (customer) REFERENCES customers; "
            "1 more row without a parent: (rowid = 2, customer = 2)",
        ),
        (f"{KEYS_OFF}; DELETE FROM customers", "a parent: (rowid = 1, customer = 1), (rowid = 2, customer = 2)"),
        ("DROP TABLE customers", "2 more rows"),
        ("UPDATE orders SET customer = 8 WHERE customer = 9", "customer = 8"),
        ("INSERT INTO orders VALUES ('twin', 9, NULL)", "1 more row"),
        (f"INSERT INTO orders {numbers(1500)} SELECT i, 1, -i FROM n", "(up) REFERENCES orders; 1,500 more rows"),
        (rebuild("name, customer REFERENCES customers, up REFERENCES customers"), "up = 'a'"),
        ("INSERT INTO notes VALUES (1); ALTER TABLE notes ADD k REFERENCES customers DEFAULT 9", "notes (k)"),
        ("PRAGMA legacy_alter_table = ON; ALTER TABLE customers RENAME TO buyers", "2 more rows"),
        ("UPDATE orders SET up = CAST(x'ff' AS TEXT)", "3 more rows"),
    ],
    ids=range(10),
)
@either_mode
def test_new_violation_is_named_and_undone(tmp_path, migration, message, migrate):
    with opened(tmp_path / "a.db", SHOP.format(""), migrations=[migration]) as machine:
        smuggle(machine, OLD)
        with pytest.raises(sqlite3.IntegrityError) as raised:
            migrate(machine)
        assert message in str(raised.value)
        assert len(str(raised.value)) < 250
        check_that_keys_are_on(machine)
        assert column(machine, "SELECT count(*) FROM orders, customers") == [6]


def test_statement_that_a_proposal_has_compiled_is_noticed(tmp_path):
    update = "UPDATE customers SET id = 5 WHERE id = ?"
    with opened(tmp_path / "a.db", SHOP.format(""), migrations=[lambda db, _: db.execute(update, [2])]) as machine:
        batch(machine, lambda db: db.execute(update, [7]))
        for _ in range(2):
            with pytest.raises(sqlite3.IntegrityError, match="customer = 2"):
                migrate(machine)


@pytest.mark.parametrize("rules", [2, 3])
@pytest.mark.parametrize("more", ["", "; INSERT INTO customers VALUES (2)"], ids=["deleted", "id used again"])
def test_default_mode_cascades_as_in_earlier_releases(tmp_path, rules, more):
    with opened(tmp_path / "a.db", SHOP.format(""), migrations=[CASCADING + more]) as machine:
        migrate(machine, rules=rules)
        assert column(machine, "SELECT name FROM orders") == ["a"]


@pytest.mark.parametrize(("is_about_sql", "runs"), [(True, 2), (False, 1)])
def test_default_mode_runs_it_again_only_after_an_error_of_sql_even_a_wrapped_one(tmp_path, is_about_sql, runs):
    seen = []

    def migration(db, context):
        seen.append(context.version)
        raise KeyError("wrapped") from (sqlite3.OperationalError() if is_about_sql else None)

    with opened(tmp_path / "a.db", SHOP.format(""), migrations=[migration]) as machine, pytest.raises(KeyError):
        migrate(machine)
    assert len(seen) == runs


def test_nothing_cascades_on_the_leader(tmp_path):
    with opened(tmp_path / "a.db", SHOP.format(""), migrations=["REPLACE INTO customers VALUES (2)"]) as machine:
        migrate_on_leader(machine)
        assert column(machine, "SELECT name FROM orders") == ["a", "b"]
    with (
        opened(tmp_path / "b.db", SHOP.format(""), migrations=[CASCADING]) as machine,
        pytest.raises(sqlite3.IntegrityError, match="customer = 2"),
    ):
        migrate_on_leader(machine)


def test_schema_has_its_keys_on_as_in_earlier_releases(tmp_path):
    with opened(tmp_path / "a.db", SHOP.format("") + "DELETE FROM customers WHERE id = 2") as machine:
        assert column(machine, "SELECT name FROM orders") == ["a"]


def test_tables_that_it_leaves_alone_are_not_read(tmp_path):
    migrations = ["ALTER TABLE orders ADD paid; CREATE TABLE x (k REFERENCES customers); INSERT INTO notes VALUES (1)"]
    steps = []
    for count in (1, 2000):
        with opened(tmp_path / f"{count}.db", SHOP.format(""), migrations=migrations) as machine:
            batch(machine, f"INSERT INTO orders {numbers(count)} SELECT i, 1, NULL FROM n")
            steps.append(steps_of(machine, lambda: migrate(machine)))
    assert steps[1] < steps[0] + 100


@pytest.mark.parametrize("key", ["a", "a, b"])
def test_key_without_a_unique_parent_is_checked_in_one_pass(tmp_path, key):
    schema = f"CREATE TABLE p (a, b); INSERT INTO p {numbers(500)} SELECT i, i FROM n"
    child = f"CREATE TABLE c (a, b, FOREIGN KEY ({key}) REFERENCES p ({key})); INSERT INTO c SELECT * FROM p"
    with opened(tmp_path / "a.db", schema, migrations=[child, "UPDATE p SET a = NULL WHERE a > 100"]) as machine:
        assert steps_of(machine, lambda: migrate(machine)) < 500 * 200
        with pytest.raises(sqlite3.IntegrityError, match="400 more rows"):
            migrate(machine, 3)


def test_it_may_use_harmless_pragmas_which_end_with_it(tmp_path):
    def migration(db, context):
        db.executescript("PRAGMA foreign_keys = OFF; PRAGMA main.defer_foreign_keys=1; pragma legacy_alter_table(on)")
        db.execute("ALTER TABLE customers RENAME TO old")
        db.execute("PRAGMA foreign_keys = ON")
        assert db.execute("PRAGMA foreign_keys").fetchall() == [(0,)]
        assert len(db.execute("PRAGMA foreign_key_check").fetchall()) == 2
        assert len(db.execute('PRAGMA table_info("old")').fetchall()) == 1
        db.executescript("CREATE TABLE customers (id INTEGER PRIMARY KEY); INSERT INTO customers SELECT * FROM old")
        for sql in ("PRAGMA user_version = 7", "PRAGMA writable_schema = ON", "EXPLAIN PRAGMA foreign_keys = ON"):
            with pytest.raises(sqlite3.NotSupportedError, match="PRAGMA"):
                db.execute(sql)

    with opened(tmp_path / "a.db", SHOP.format(""), migrations=[migration]) as machine:
        with pytest.raises(sqlite3.NotSupportedError, match=r"PRAGMA .* cluster upgrade"):
            migrate(machine, rules=2)
        migrate(machine)
        assert machine._database.writer.own("PRAGMA legacy_alter_table").fetchall() == [(0,)]
        with pytest.raises(ProposalRejected, match="PRAGMA"):
            machine.apply(CONTEXT, "PRAGMA foreign_keys = OFF")
        check_that_keys_are_on(machine)
    with pytest.raises(errors.ConfigurationError, match="version 2 cannot be used: PRAGMA"):
        make(tmp_path / "a.db", migrations=["PRAGMA journal_mode = OFF"])


def test_trial_leaves_the_keys_on_and_records_a_pragma_that_a_savepoint_has_not_undone(tmp_path):
    def migration(db, context):
        savepoint = db.savepoint("s")
        db.execute("PRAGMA legacy_alter_table = ON")
        db.roll_back(savepoint)
        db.executescript("ALTER TABLE customers RENAME TO old; CREATE TABLE customers AS SELECT * FROM old")
        db.executescript("DELETE FROM orders")

    with opened(tmp_path / "a.db", SHOP.format(""), migrations=[migration]) as machine:
        with machine._recording(10_000, migration=2) as take:
            machine.migrate(ApplyContext(1, 1, 0, 2))
            recorded = take()
        check_that_keys_are_on(machine)
        batch(machine)
        machine._replay_migration(ApplyContext(1, 1, 0, 2), recorded)
        batch(machine)
        assert "REFERENCES customers" in column(machine, "SELECT sql FROM sqlite_master WHERE name = 'orders'")[0]


# -- on nodes ---------------------------------------------------------------------------------------


def run_script(db, context, sql: str) -> None:
    db.executescript(sql)


def shop(path, migrations, apply_on="all"):
    return SqliteMachine(path, schema=SHOP.format(""), apply=run_script, migrations=migrations, apply_on=apply_on)


async def rows(node, sql):
    return await node.read(lambda db: db.execute(sql).fetchall())


@pytest.mark.slow
@pytest.mark.parametrize("apply_on", ["all", "leader"])
def test_check_runs_migrations_between_proposals(apply_on):
    migrations = [rebuild_customers(1), "DELETE FROM customers; INSERT INTO customers VALUES (1), (2)"]
    examples, earlier = ["INSERT INTO orders VALUES ('x', 7, NULL)", ADD_CUSTOMER], {1: [OLD], 2: [ADD_CUSTOMER]}
    check_state_machine(lambda path: shop(path, migrations, apply_on), examples, earlier=earlier, other_processes=False)


class Watched(SqliteMachine):
    """It notes what each batch holds."""

    batches: list[str]

    def _take_step(self, db, context, *more, **named):
        super()._take_step(db, context, *more, **named)
        self.batches[-1] += "M" * (context.version > 1)

    def apply(self, context, command: str) -> None:
        self.batches[-1] += "p"
        super().apply(context, command)

    def _replay(self, context, script):
        self.batches[-1] += "p"
        super()._replay(context, script)

    def commit(self, *arguments):
        self.batches.append("")
        super().commit(*arguments)


@pytest.mark.slow
@pytest.mark.parametrize("apply_on", ["all", "leader"])
@simulated
async def test_node_that_rebuilds_its_file_gives_each_migration_its_own_batch(apply_on):
    release, made = [], []

    def machine(path):
        made.append(Watched(path, schema=SHOP.format(""), apply=run_script, migrations=release, apply_on=apply_on))
        made[-1].batches = [""]
        return made[-1]

    async with Cluster(1, machine=machine) as cluster:
        for version in (2, 3, 4):
            for _ in range(2):
                await cluster.nodes["n1"].propose(f"INSERT INTO notes VALUES ({version})")
            with pytest.raises(ProposalRejected, match="FOREIGN KEY"):
                await cluster.nodes["n1"].propose(OLD)
            release.append("PRAGMA foreign_keys = OFF; DELETE FROM customers; INSERT INTO customers VALUES (1), (2)")
            await cluster.restart("n1")
            await pass_time(3)
        await cluster.nodes["n1"].propose(ADD_CUSTOMER)
        await cluster.stop("n1")
        for file in made[0]._path.parent.glob(f"{made[0]._path.name}*"):
            file.unlink()
        await cluster.start("n1")
        assert await rows(cluster.nodes["n1"], "SELECT count(*) FROM orders, notes") == [(12,)]
    assert [each for each in made[-1].batches if "M" in each] == ["M"] * 3
    assert any("pp" in each for each in made[-1].batches)


@pytest.mark.slow
@pytest.mark.parametrize("apply_on", ["all", "leader"])
@simulated
async def test_cluster_names_the_violation_and_goes_on(apply_on):
    release = []
    async with Cluster(3, machine=lambda path: shop(path, release, apply_on)) as cluster:
        await cluster.nodes["n1"].propose(ADD_CUSTOMER)
        release.append(rebuild_customers("id != 2"))
        await cluster.restart(*cluster.names)
        await pass_time(5)
        node = cluster.nodes[await cluster.leader()]
        assert node.status.machine_version == 1
        findings = {each.cause: each.message for each in node._started.server.health.findings()}
        assert "customer = 2" not in findings["migration-failed"]
        assert "(rowid = 2, customer = 2)" in node._started.server.verdicts.lookahead.record.failed_migration.error
        with pytest.raises(ProposalRejected, match="FOREIGN KEY"):
            await node.propose(OLD)


@pytest.mark.slow
@pytest.mark.parametrize("apply_on", ["all", "leader"])
@simulated
async def test_only_the_run_with_keys_off_counts_if_a_migration_needs_that(apply_on):
    outbox, sent, release = Outbox(), [], []
    outbox.handlers("mail", guarantee="keyed")

    @outbox.effect(resource="mail")
    async def mail(context, orders: int) -> None:
        sent.append(orders)

    def migration(db, context):
        db.executescript(f"INSERT INTO notes VALUES ('once'); {CASCADING}")
        mail.enqueue(context, len(db.execute("SELECT * FROM orders").fetchall()))
        db.executescript("UPDATE customers SET id = 7 WHERE id = 1; INSERT INTO customers VALUES (1), (2)")

    async with Cluster(3, outbox=outbox, machine=lambda path: shop(path, release, apply_on)) as cluster:
        await cluster.nodes["n1"].propose(ADD_CUSTOMER)
        release.append(migration)
        await cluster.restart(*cluster.names)
        await pass_time(5)
        for node in cluster.nodes.values():
            assert await rows(node, "SELECT name, text FROM orders, notes") == [("a", "once"), ("b", "once")]
    assert sent == [2]


@pytest.mark.slow
@simulated
async def test_migration_keeps_the_result_of_the_rules_that_its_entry_had(monkeypatch):
    def migration(db, context):
        with suppress(sqlite3.NotSupportedError):
            db.execute("CREATE TABLE later (k REFERENCES customers DEFERRABLE INITIALLY DEFERRED)")
        db.execute(CASCADING)

    paths, migrations = [], [migration]
    monkeypatch.setattr(program, "RULES_VERSION", 2)
    async with Cluster(1, machine=lambda path: paths.append(path) or shop(path, migrations)) as cluster:
        await cluster.nodes["n1"].propose(ADD_CUSTOMER)
        await cluster.stop("n1")
        monkeypatch.undo()
        for file in paths[0].parent.glob(f"{paths[0].name}*"):
            file.unlink()
        await cluster.start("n1")
        assert await rows(cluster.nodes["n1"], "SELECT name FROM orders") == [("a",)]
        assert await rows(cluster.nodes["n1"], "SELECT 1 FROM sqlite_master WHERE name = 'later'") == []
