"""SQLAlchemy, Alembic and Django create the same tables as ``fencepost source init``."""

import asyncio
import io
import re
import sys
from pathlib import Path

import psycopg
import pytest

from fencepost import ScopeToken, add_tables, enqueue
from fencepost.application.migrations import DROP_TABLES, statements
from fencepost.guards import guard
from fencepost.sources.postgres import ENDINGS_MIGRATION
from fencepost.sources.postgres_schema import SCHEMA as POSTGRES_SCHEMA
from fencepost.sources.sqlite import SCHEMA as SQLITE_SCHEMA
from fencepost.sources.table import STAMP_TYPES

from ..processes import run_process
from ..servers.postgres import login_role
from ..waiting import eventually_async
from .support import only_postgres

pytestmark = pytest.mark.slow

POSTGRES_OBJECTS = """SELECT indexdef FROM pg_indexes WHERE tablename ~ '^fencepost_'
    UNION ALL SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgname ~ '^fencepost_'
    UNION ALL SELECT concat_ws(' ', column_name, data_type, column_default) FROM information_schema.columns
        WHERE table_name ~ '^fencepost_'"""
ENV = """from alembic import context

context.configure(**context.config.attributes)
with context.begin_transaction():
    context.run_migrations()
"""
MANAGE = """import django.conf, django.core.management as management
django.conf.settings.configure(INSTALLED_APPS=["fencepost.django"], DATABASES={{"default": {database!r}}})
django.setup()
for command in {commands!r}:
    management.call_command(*command.split())
"""


def objects(shop):
    tables = "fencepost_outbox", "fencepost_source", "fencepost_kept", "fencepost_endings"
    sqlite = f"SELECT name, sql FROM sqlite_schema WHERE tbl_name IN {tables}"
    return sorted(shop.execute(POSTGRES_OBJECTS if shop.url else sqlite).fetchall())


@pytest.fixture
def initialised(shop):
    """What ``source init`` creates. The database is left empty."""
    created = objects(shop)
    for statement in DROP_TABLES:
        shop.execute(statement)
    return created


@pytest.fixture
def engine(shop):
    from sqlalchemy import NullPool, create_engine

    return create_engine(shop.url.replace("://", "+psycopg://") or f"sqlite:///{shop.path}", poolclass=NullPool)


@pytest.fixture
def metadata():
    from sqlalchemy import Column, Integer, MetaData, Table

    metadata = MetaData()
    Table("orders", metadata, Column("id", Integer, primary_key=True))
    add_tables(metadata)
    return metadata


async def test_processes_that_start_together_can_all_create_the_tables(shop, initialised):
    async def create():
        async with shop.table() as table:
            await table.create()

    await asyncio.gather(*(create() for _ in range(6)))
    assert objects(shop) == initialised


async def test_create_all_makes_a_working_source(shop, initialised, engine, metadata):
    metadata.create_all(engine)
    metadata.create_all(engine)
    assert objects(shop) == initialised
    with engine.begin() as connection:
        enqueue(connection, "cards", "charge", 1)
    async with shop.node():
        await eventually_async(lambda: shop.charged == [1])
    metadata.drop_all(engine)
    assert objects(shop) == []


def test_dropping_some_tables_keeps_the_commands(shop, initialised, engine, metadata):
    from sqlalchemy import Column, Integer, Table

    scratch = Table("scratch", metadata, Column("id", Integer))
    metadata.create_all(engine)
    with engine.begin() as connection:
        enqueue(connection, "cards", "charge", 1, id="a")
    metadata.drop_all(engine, tables=[scratch])
    assert shop.execute("SELECT operation_id FROM fencepost_outbox").fetchall() == [("a",)]


def as_in_0_5(shop):
    shop.execute("DROP TABLE fencepost_endings")
    if shop.url:
        shop.execute("""DROP FUNCTION IF EXISTS fencepost_outbox_advance, fencepost.operations_advance,
            fencepost.claims_advance, fencepost.refusals_advance CASCADE""")


def triggers(shop):
    return len(
        shop.execute("SELECT 1 FROM pg_trigger WHERE tgname = 'advance_sequence' AND tgenabled = 'R'").fetchall()
    )


def as_in_0_4(shop):
    as_in_0_5(shop)
    shop.execute("DROP TABLE fencepost_kept")
    for column in STAMP_TYPES:
        shop.execute(f"ALTER TABLE fencepost_source DROP COLUMN {column}")
    shop.insert(1)


def assert_upgraded(shop):
    shop.execute(f"SELECT {', '.join(STAMP_TYPES)} FROM fencepost_source")
    shop.execute(f"SELECT 1 FROM fencepost_kept, fencepost_endings, fencepost{'.' if shop.url else '_'}operations")
    assert shop.errors() == [None]


@pytest.fixture
def alembic(engine, metadata, tmp_path):
    from alembic import command
    from alembic.config import Config

    config = Config(tmp_path / "alembic.ini", stdout=io.StringIO(), output_buffer=io.StringIO())
    command.init(config, str(tmp_path / "migrations"))
    (tmp_path / "migrations" / "env.py").write_text(ENV)

    def alembic(action, *arguments, **options):
        with engine.begin() as connection:
            config.attributes.update(connection=connection, target_metadata=metadata, include_schemas=True)
            if options.get("sql"):  # As in the env.py of Flask-Migrate, which sets no paramstyle.
                config.attributes.update(connection=None, url=engine.url)
                config.output_buffer = io.StringIO()
            action(config, *arguments, **options)
        return config.output_buffer.getvalue()

    return alembic


@pytest.mark.parametrize("earlier", [False, True])
def test_alembic_writes_its_migration_although_dev_has_created_the_tables(shop, alembic, metadata, tmp_path, earlier):
    from alembic import command

    shop.execute("CREATE TABLE orders (id integer NOT NULL PRIMARY KEY)")
    if earlier:
        migration = "import fencepost\nfrom alembic import op\nrevision, down_revision = 'a', None\n"
        (tmp_path / "migrations/versions/a.py").write_text(migration + "def upgrade(): fencepost.add_tables(op)")
        alembic(command.stamp, "head")
        alembic(command.check)  # An upgrade of fencepost alone must not fail a project's checks.
        add_tables(metadata, version=2)
    alembic(command.revision, autogenerate=True)
    as_in_0_4(shop)  # This stands for the database in production.
    alembic(command.upgrade, "head")
    alembic(command.check)
    alembic(command.downgrade, "-1")
    assert_upgraded(shop)


def test_alembic_is_quiet_about_the_tables_of_0_5_until_version_3_is_asked_for(shop, alembic, metadata, tmp_path):
    from alembic import command

    shop.execute("CREATE TABLE orders (id integer NOT NULL PRIMARY KEY)")
    migration = "import fencepost\nfrom alembic import op\nrevision, down_revision = 'a', None\n"
    (tmp_path / "migrations/versions/a.py").write_text(migration + "def upgrade(): fencepost.add_tables(op, version=2)")
    alembic(command.upgrade, "head")
    latest = objects(shop)
    as_in_0_5(shop)
    add_tables(metadata, version=2)
    alembic(command.check)
    add_tables(metadata, version=3)
    alembic(command.revision, autogenerate=True)
    alembic(command.upgrade, "head")
    alembic(command.check)
    assert objects(shop) == latest


@pytest.mark.parametrize("origin", ["sql", "create_all"])
def test_alembic_check_accepts_tables_of_any_origin_until_a_version_is_asked_for(
    shop, initialised, alembic, metadata, tmp_path, origin
):
    from alembic import command
    from alembic.util import AutogenerateDiffsDetected

    shop.execute("CREATE TABLE orders (id integer NOT NULL PRIMARY KEY)")
    upgrade = "fencepost.add_tables(models := sqlalchemy.MetaData()); models.create_all(op.get_bind())"
    if origin == "sql":
        printed = (POSTGRES_SCHEMA if shop.url else SQLITE_SCHEMA).split(";\n")[:-1]
        upgrade = f"for each in {printed}: op.execute(each)"
    migration = "import fencepost, sqlalchemy\nfrom alembic import op\nrevision, down_revision = 'a', None\n"
    (tmp_path / "migrations/versions/a.py").write_text(f"{migration}def upgrade():\n    {upgrade}")
    alembic(command.upgrade, "head")
    alembic(command.check)
    if origin == "sql":
        alembic(command.revision, autogenerate=True, rev_id="b")
        assert "add_tables" not in (tmp_path / "migrations/versions/b_.py").read_text()
        alembic(command.upgrade, "head")
    add_tables(metadata, version=2)
    with pytest.raises(AutogenerateDiffsDetected, match="add_tables"):
        alembic(command.check)


def test_alembic_creates_the_tables_and_never_drops_one(shop, initialised, engine, alembic):
    from alembic import command
    from alembic.util import AutogenerateDiffsDetected

    with pytest.raises(AutogenerateDiffsDetected, match="fencepost_outbox"):
        alembic(command.check)
    alembic(command.revision, autogenerate=True)
    alembic(command.upgrade, "head")
    assert objects(shop) == initialised
    alembic(command.downgrade, "base")
    assert objects(shop) == []

    alembic(command.upgrade, "head")
    with engine.begin() as connection:
        guard(connection, ScopeToken(cluster="c", scope="s", incarnation=1, index=1))
    alembic(command.check)
    shop.execute("CREATE TABLE forgotten (id integer)")
    with pytest.raises(AutogenerateDiffsDetected, match="forgotten"):
        alembic(command.check)


def test_alembic_prints_sql_that_the_database_accepts(shop, initialised, alembic):
    from alembic import command

    execute = shop.execute if shop.url else shop.connection.executescript
    alembic(command.revision, autogenerate=True)
    shop.execute("DROP TABLE alembic_version")
    for _ in range(2):
        execute(alembic(command.upgrade, "head", sql=True))
        assert objects(shop) == initialised
        shop.execute(f"SELECT 1 FROM fencepost{'.' if shop.url else '_'}operations")
        execute(alembic(command.downgrade, "head:base", sql=True))
        assert objects(shop) == []
        shop.execute("DROP TABLE IF EXISTS alembic_version")


@pytest.mark.parametrize("columns", [None, lambda _: [], lambda _: ["id"]], ids=["printed", "new", "older"])
def test_statements_for_postgres_are_the_same_in_every_paramstyle(columns):
    assert "%" not in "".join(statements("postgresql", columns))


def manage(shop, *commands, **login):
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(shop.path)}
    if shop.url:
        options = {key: getattr(shop.connection.info, key) for key in ("host", "port", "user", "password")} | login
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": shop.connection.info.dbname, "OPTIONS": options}
    program = MANAGE.format(database=database, commands=commands)
    return run_process([sys.executable, "-c", program]).stdout


def test_django_migrates_the_tables(shop, initialised):
    commands = ["migrate", "migrate fencepost zero", "migrate", "migrate fencepost zero --fake", "migrate"]
    assert "CREATE TRIGGER" in manage(shop, *commands, "makemigrations --check", "sqlmigrate fencepost 0001")
    assert objects(shop) == initialised


def test_django_completes_the_tables_of_the_previous_release(shop):
    as_in_0_4(shop)
    manage(shop, "migrate fencepost 0001 --fake", "migrate")
    assert_upgraded(shop)


def test_django_flushes_before_and_after_it_adds_the_endings(shop):
    manage(shop, "migrate fencepost 0002")
    as_in_0_5(shop)
    shop.insert(1)
    manage(shop, "flush --no-input", "migrate")
    assert not shop.errors()
    shop.execute("INSERT INTO fencepost_endings VALUES (1, '')")
    manage(shop, "flush --no-input")
    assert not shop.execute("SELECT 1 FROM fencepost_endings").fetchall()


@only_postgres
@pytest.mark.parametrize(
    ("grant", "rows"),
    [
        ("ALL ON fencepost_source, fencepost_kept", 0),
        ("ALL ON fencepost_source", 0),
        ("SELECT, INSERT, UPDATE ON fencepost_source", 1),
    ],
)
def test_django_flushes_with_the_grants_of_older_releases(shop, postgres, grant, rows):
    shop.insert(1)
    with login_role(postgres, "web"):
        shop.execute(f"GRANT ALL ON fencepost_outbox TO web; GRANT {grant} TO web")
        manage(shop, "flush --no-input", user="web")
    assert len(shop.errors()) == rows


@only_postgres
@pytest.mark.parametrize("tool", ["init", "django", "printed"])
async def test_migration_from_0_5_copies_the_grants_and_adds_the_triggers(shop, postgres, tool):
    manage(shop, "migrate fencepost 0002")
    as_in_0_5(shop)
    with login_role(postgres, "web") as url:
        shop.execute("GRANT SELECT, INSERT, DELETE ON fencepost_outbox, fencepost_source, fencepost_kept TO web")
        if tool == "init":
            async with shop.table() as table:
                await table.create()
        elif tool == "django":
            manage(shop, "migrate")
        else:
            shop.execute(manage(shop, "sqlmigrate fencepost 0003"))
        shop.url = url
        async with shop.table() as table:
            assert ((await table.state()).can_keep_endings, triggers(shop)) == (True, 5)


@only_postgres
def test_django_takes_back_the_right_to_create_triggers(shop, postgres):
    manage(shop, "migrate fencepost 0003")
    with login_role(postgres, "web"):
        shop.execute("GRANT ALL ON fencepost.unfenced, fencepost_outbox TO web")
        manage(shop, "migrate")
        granted = "SELECT DISTINCT privilege_type FROM information_schema.table_privileges WHERE grantee = 'web'"
        assert {each for (each,) in shop.execute(granted)} & {"INSERT", "TRIGGER"} == {"INSERT"}


@only_postgres
def test_migration_from_0_5_leaves_out_what_is_forbidden_or_busy(shop, postgres):
    as_in_0_5(shop)
    with login_role(postgres, "web") as url, psycopg.connect(url) as stranger:
        stranger.execute(ENDINGS_MIGRATION)
    with psycopg.connect(shop.url) as writer:
        enqueue(writer, "cards", "charge", 1)
        shop.execute(ENDINGS_MIGRATION)
    assert (shop.execute("TABLE fencepost_endings").fetchall(), triggers(shop)) == ([], 0)
    shop.execute(ENDINGS_MIGRATION)
    assert triggers(shop) == 2


@only_postgres
def test_endings_get_the_schema_and_row_security_of_the_kept_rows(shop):
    as_in_0_5(shop)
    shop.execute("ALTER TABLE fencepost_kept ENABLE ROW LEVEL SECURITY")
    with shop.connection.transaction(force_rollback=True):
        shop.execute(f"CREATE SCHEMA first; SET search_path = first, public; SET lock_timeout = 9; {ENDINGS_MIGRATION}")
        found = shop.execute("""SELECT relrowsecurity, current_setting('search_path'), current_setting('lock_timeout')
            FROM pg_class WHERE oid = 'public.fencepost_endings'::regclass""")
        assert found.fetchall() == [(True, "first, public", "9ms")]


@only_postgres
def test_role_that_may_create_no_schema_still_gets_the_tables_of_a_source(shop, initialised, postgres, metadata):
    from sqlalchemy import NullPool, create_engine

    with login_role(postgres, "migrator") as url:
        shop.execute("GRANT CREATE ON SCHEMA public TO migrator")
        shop.execute("DROP FUNCTION fencepost_outbox_notify, fencepost_outbox_advance")
        metadata.create_all(create_engine(url.replace("://", "+psycopg2://"), poolclass=NullPool))
        assert objects(shop) == initialised


@only_postgres
@pytest.mark.parametrize("tool", ["django", "sqlalchemy"])
async def test_grants_of_0_4_suffice_on_a_new_database(shop, initialised, postgres, engine, metadata, tool):
    manage(shop, "migrate") if tool == "django" else metadata.create_all(engine)

    def define(outbox):
        outbox.database("db", connect=lambda: psycopg.connect(url))
        outbox.effect("note", resource="db", payload=int)(lambda *_: None)

    with login_role(postgres, "web") as url:
        shop.execute("""GRANT CREATE ON DATABASE postgres TO web;
            GRANT SELECT, UPDATE, DELETE ON fencepost_outbox TO web;
            GRANT SELECT, INSERT, UPDATE ON fencepost_source TO web""")
        shop.insert(1, resource="db", effect="note")
        async with shop.node(keys=f'kind = "postgres"\nurl = "{url}"\n', define=define):
            await eventually_async(lambda: shop.execute("TABLE fencepost.operations").fetchall() and not shop.errors())


@only_postgres
@pytest.mark.parametrize("tool", ["django", "sqlalchemy"])
async def test_grants_of_the_manual_serve_each_login_of_a_group(shop, initialised, postgres, engine, metadata, tool):
    manage(shop, "migrate") if tool == "django" else metadata.create_all(engine)
    manual = (Path(__file__).parents[2] / "docs/sources.md").read_text()
    users = []

    def define(outbox):
        outbox.database("db", connect=lambda: psycopg.connect(url))
        outbox.effect("note", resource="db", payload=int)(lambda context, _, db: users.append(db.info.user))

    def is_done():
        counts = "SELECT count(*) FROM fencepost.operations UNION SELECT count(*) FROM fencepost_kept"
        return login in users and shop.execute(counts).fetchall() == [(len(users),)]

    with login_role(postgres, "web"):
        shop.execute("".join(re.findall(r"(?m)^GRANT .*", manual)))
        for login in ("blue", "green"):
            with login_role(postgres, login, "IN ROLE web") as url:
                with psycopg.connect(url) as connection:
                    enqueue(connection, "db", "note", 1)
                async with shop.node(keys=f'kind = "postgres"\nurl = "{url}"\nkeep_rows = "1h"\n', define=define):
                    await eventually_async(is_done)
    assert users == ["blue", "green"]
