"""Alembic's revisions as migrations."""

import sqlite3
import sys
import textwrap
from contextlib import closing

import pytest
from alembic.config import Config
from sqlalchemy import MetaData

from fencepost import ApplyContext, ConfigurationError, SqliteMachine, alembic_upgrade
from fencepost.testing import Cluster, check_state_machine

from ...processes import run_process
from ...waiting import eventually_async
from .support import CONTEXT, batch, column, opened

pytestmark = pytest.mark.slow

TABLES = """CREATE TABLE users (id INTEGER PRIMARY KEY, name VARCHAR(9), mail TEXT, UNIQUE (name), UNIQUE (mail));
CREATE TABLE posts (id INTEGER PRIMARY KEY, user INTEGER REFERENCES users (id) ON DELETE CASCADE);
INSERT INTO users VALUES (1, 'ada', 'a'); INSERT INTO posts VALUES (1, 1);
"""
VERSIONS = "CREATE TABLE alembic_version (version_num VARCHAR(32) PRIMARY KEY);"
SCHEMA = f"{TABLES}{VERSIONS} INSERT INTO alembic_version VALUES ('first');"
NEXT = ApplyContext(2, 1, CONTEXT.time_ns, version=2)
ADD_AGE = "op.add_column('users', sa.Column('age', sa.Integer))"
WIDEN = "with op.batch_alter_table('users') as users:\n    users.alter_column('name', type_=sa.String(99))"


def add_user(name, connection="op.get_bind()"):
    return f"{connection}.execute(sa.text(\"INSERT INTO users (name) VALUES ('{name}')\"))"


@pytest.fixture
def write(tmp_path):
    """Writes a revision. The first one makes the table `base`."""
    folder = tmp_path / "100% alembic"
    (folder / "versions").mkdir(parents=True)
    (folder / "env.py").write_text("raise AssertionError('it would open a file of its own')")

    def write(*lines, revision="second", after="first"):
        head = f"import sqlalchemy as sa\nfrom alembic import context, op\n{revision=}\ndown_revision = {after!r}\n"
        body = textwrap.indent("\n".join(lines), "    ")
        (folder / "versions" / f"{revision}.py").write_text(f"{head}def upgrade():\n{body}\n")
        return folder

    write("op.create_table('base', sa.Column('id', sa.Integer))", revision="first", after=None)
    return write


@pytest.fixture
def migrated(tmp_path):
    """Records a migration, replays it, and returns the first column of each query."""

    def migrated(migration, *queries, schema=SCHEMA):
        with opened(tmp_path / "a.db", schema, migrations=[migration], apply_on="leader") as machine:
            with machine._recording(1 << 20, migration=2) as take:
                machine.migrate(NEXT)
                script = take()
            machine._replay_migration(NEXT, script)
            batch(machine)
            return [column(machine, query) for query in queries]

    return migrated


NAMES, REVISION = "SELECT name FROM users ORDER BY id", "SELECT * FROM alembic_version ORDER BY 1"
COLUMNS = "SELECT name FROM pragma_table_info('users')"
MADE = "SELECT name FROM sqlite_master WHERE name = 'base'"
WIDENED = """SELECT sql FROM sqlite_master WHERE name = 'users'
    UNION ALL SELECT * FROM alembic_version UNION ALL SELECT user FROM posts"""


def machine_of(folder):
    def add(db, context, name: str) -> None:
        db.execute("INSERT INTO users (name) VALUES (?)", [name])

    migrations = [alembic_upgrade(folder, "second")]
    return lambda path: SqliteMachine(path, schema=SCHEMA, apply=add, migrations=migrations, apply_on="leader")


async def test_batch_mode_gives_three_nodes_one_table_and_keeps_the_rows_that_refer_to_it(write):
    async with Cluster(3, machine=machine_of(write(WIDEN))) as cluster:
        nodes = cluster.nodes.values()
        await eventually_async(lambda: all(node.status.machine_version == 2 for node in nodes))
        await cluster.nodes["n1"].propose("bob")
        first, *others = [await node.read(lambda db: db.execute(WIDENED).fetchall()) for node in nodes]
        assert others == [first, first]
        assert "VARCHAR(99)" in first[0][0]
        assert first[1:] == [("second",), (1,)]


def test_check_of_the_machine_accepts_batch_mode(write):
    check_state_machine(machine_of(write(WIDEN)), ["bob"], earlier={1: ["eve"]}, other_processes=False)


def test_revision_is_refused_if_every_node_would_run_it(write, tmp_path):
    refusal = pytest.raises(sqlite3.NotSupportedError, match='apply_on="leader"')
    with opened(tmp_path / "a.db", SCHEMA, migrations=[alembic_upgrade(write(ADD_AGE), "second")]) as machine, refusal:
        machine.migrate(NEXT)


@pytest.mark.parametrize(
    ("schema", "made"), [(SCHEMA, []), (TABLES + VERSIONS, []), (TABLES, []), ("", ["base"])], ids=range(4)
)
def test_upgrade_begins_at_the_recorded_revision_or_else_where_the_tables_suggest(write, migrated, schema, made):
    folder = write("op.create_table('new', sa.Column('id', sa.Integer))")
    found = migrated(alembic_upgrade(folder, "second"), REVISION, MADE, "SELECT * FROM new", schema=schema)
    assert found == [["second"], made, []]


def test_revisions_between_are_run_and_later_ones_are_not(write, migrated):
    write(add_user("bob"))
    write(add_user("eve"), revision="third", after="second")
    folder = write(add_user("max"), revision="fourth", after="third")
    assert migrated(alembic_upgrade(folder, "third"), NAMES, REVISION) == [["ada", "bob", "eve"], ["third"]]


def test_revision_that_the_file_has_already_is_not_run(write, migrated):
    assert migrated(alembic_upgrade(write(ADD_AGE), "first"), MADE, REVISION) == [[], ["first"]]


def test_merge_of_two_branches_follows_a_schema_without_rows(write, migrated):
    write(add_user("left"), revision="left")
    write(add_user("right"), revision="right")
    folder = write(add_user("both"), after=("left", "right"))
    assert migrated(alembic_upgrade(folder, "second"), NAMES, REVISION, schema=TABLES) == [["ada", "both"], ["second"]]


def test_config_and_options_reach_the_revision(write, migrated):
    folder = write(
        "assert context.config.get_main_option('colour') == 'green'", "op.create_index(None, 'posts', ['user'])"
    )
    config = Config()
    config.set_main_option("script_location", str(folder).replace("%", "%%"))
    config.set_main_option("colour", "green")
    metadata = MetaData(naming_convention={"ix": "by_%(column_0_name)s"})
    migration = alembic_upgrade(config, "second", version_table="history", target_metadata=metadata)
    queries = "SELECT * FROM history", "SELECT name FROM pragma_index_list('posts')"
    assert migrated(migration, *queries, schema=TABLES) == [["second"], ["by_user"]]


def test_connection_that_has_only_read_undoes_nothing(write, migrated):
    folder = write(
        "engine = op.get_bind().engine",
        "with engine.connect() as other:",
        "    assert other.scalar(sa.text('SELECT count(*) FROM users')) == 1",
        f"    {ADD_AGE}",
        f"    {add_user('bob')}",
        "assert sa.inspect(engine).get_columns('users')[-1]['name'] == 'age'",
    )
    found = migrated(alembic_upgrade(folder, "second"), NAMES, COLUMNS)
    assert found == [["ada", "bob"], ["id", "name", "mail", "age"]]


def test_transactions_of_a_revision_act_as_on_a_plain_file(write, migrated):
    folder = write(
        "engine = op.get_bind().engine",
        f"with engine.connect() as other: {add_user('never committed', 'other')}",
        f"with engine.begin() as other: {add_user('committed', 'other')}",
        "with engine.connect().execution_options(isolation_level='AUTOCOMMIT') as other:",
        f"    {add_user('at once', 'other')}",
        f"with op.get_bind().begin_nested(): {add_user('nested')}",
        f"with op.get_bind().begin_nested() as nested: {add_user('undone')}; nested.rollback()",
        f"with op.get_context().autocommit_block(): {add_user('in a block')}",
        add_user("last"),
    )
    names = ["ada", "committed", "at once", "nested", "in a block", "last"]
    assert migrated(alembic_upgrade(folder, "second"), NAMES, REVISION) == [names, ["second"]]


def test_revision_may_switch_foreign_keys_around_a_rebuild(write, migrated):
    folder = write("op.execute('PRAGMA foreign_keys=OFF')", WIDEN, "op.execute('pragma foreign_keys = on;')")
    assert migrated(alembic_upgrade(folder, "second"), "SELECT user FROM posts") == [[1]]


def test_revision_may_use_the_shortcuts_of_sqlite3(write, migrated):
    folder = write(
        "db = op.get_bind().connection",
        "db.executescript('CREATE TABLE copies (name)')",
        "db.executemany('INSERT INTO copies VALUES (?)', [row for row in db.execute('SELECT name FROM users')])",
    )
    assert migrated(alembic_upgrade(folder, "second"), "SELECT name FROM copies") == [["ada"]]


def test_exception_undoes_the_whole_revision_even_after_a_commit(write, tmp_path):
    folder = write(ADD_AGE, f"with op.get_context().autocommit_block(): {add_user('bob')}", "raise KeyError")
    with opened(tmp_path / "a.db", SCHEMA, migrations=[alembic_upgrade(folder, "second")]) as machine:
        for _ in range(2):  # A second attempt finds the lock free, and no column.
            with machine._recording(1 << 20, migration=2), pytest.raises(KeyError):
                machine.migrate(NEXT)
        assert (column(machine, NAMES), column(machine, REVISION)) == (["ada"], ["first"])


def test_revision_that_has_run_cannot_be_replaced_by_the_next(write, migrated, tmp_path):
    write(ADD_AGE)
    folder = write(add_user("bob"), revision="third", after="second")
    migrated(alembic_upgrade(folder, "second"))
    edited = SqliteMachine(tmp_path / "a.db", schema=SCHEMA, apply=print, migrations=[alembic_upgrade(folder, "third")])
    with closing(edited), pytest.raises(ConfigurationError, match="migration to version 2"):
        edited.open()


def test_revision_that_has_run_can_be_deleted(write, migrated, tmp_path):
    folder = write("assert op.get_bind().engine.url.drivername == 'sqlite'")
    migrated(alembic_upgrade(folder, "second"))
    next(folder.rglob("second*.py")).unlink()
    with pytest.raises(ConfigurationError) as raised:
        alembic_upgrade(folder, "second")
    assert "add removed=True" in raised.value.next_step
    steps = [alembic_upgrade(folder, "second", removed=True)]
    with opened(tmp_path / "a.db", SCHEMA, migrations=steps, apply_on="leader") as machine:
        assert column(machine, REVISION) == ["second"]


@pytest.mark.parametrize("revision", ["head", "heads", "base", "seco", "third", "+1", ""])
def test_only_a_whole_id_is_accepted(write, revision):
    with pytest.raises(ConfigurationError, match="revision"):
        alembic_upgrade(write(ADD_AGE), revision)


def test_migrations_of_one_folder_import_each_revision_once(write, tmp_path):
    folder, imports = write(ADD_AGE), tmp_path / "imports"
    with (folder / "versions" / "first.py").open("a") as file:
        file.write(f"with open({str(imports)!r}, 'a') as file:\n    file.write('x')\n")
    migrations = [alembic_upgrade(folder, "first"), alembic_upgrade(folder, "second")]
    assert (len(migrations), imports.read_text()) == (2, "x")


def test_missing_folder_is_named(tmp_path):
    with pytest.raises(ConfigurationError, match="nowhere"):
        alembic_upgrade(tmp_path / "nowhere", "first")


def test_alembic_is_needed_only_for_a_call():
    program = """import sys
sys.modules["alembic"] = None
from fencepost import alembic_upgrade, with_session
with_session(print)
alembic_upgrade("migrations", "first")"""
    done = run_process([sys.executable, "-c", program], exits=None)
    assert "ConfigurationError: Alembic is not installed" in done.stderr
