"""``OutboxRunner`` and ``flush`` under Django's own test runner."""

import os
import sys
from contextlib import ExitStack

import pytest

from fencepost.testing.cluster.local import free_peer_addresses

from ...processes import run_process
from ...servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures

pytestmark = pytest.mark.slow

SETTINGS = """import dj_database_url
INSTALLED_APPS = ["fencepost.django", "django.contrib.contenttypes", "django.contrib.auth"]
DATABASES = {{"default": dj_database_url.config(test_options={test!r})}}
"""
TESTS = """
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.test import TransactionTestCase
from fencepost import EffectContext, Outbox
from fencepost.testing import OutboxRunner

outbox = Outbox()
outbox.source("app", url_env="DATABASE_URL")
outbox.database("db", connect=lambda: connection)

@outbox.effect(resource="db")
def found(context: EffectContext, name: str, db: object) -> None:
    Group.objects.create(name=name)

@transaction.atomic
def enqueue(name):
    found.enqueue(connection, name, id=name)

class Tests(TransactionTestCase):
    serialized_rollback = True

    def test_1(self):
        enqueue("left over")

    def test_2(self):
        enqueue("before")
        with OutboxRunner(outbox) as runner:
            enqueue("within")
            runner.drain()
        self.assertEqual(sorted(group.name for group in Group.objects.all()), ["before", "within"])

    test_3 = test_2
"""
ROWS = """from django.db import connection
(cursor := connection.cursor()).execute("SELECT operation_id FROM fencepost_outbox")
print(cursor.fetchall())
"""
NODE = """from django.contrib.auth.models import Group
from django.db import connection
from fencepost import Node
import tests, time

def has_rows(condition, cursor=connection.cursor()):
    cursor.execute("SELECT 1 FROM fencepost_outbox WHERE " + condition)
    return bool(cursor.fetchall())

with Node.single({directory!r}, outbox=tests.outbox, address={address!r}, http=False):
    tests.enqueue("first")
    while not ({until}):
        time.sleep(0.02)
print("refused" if has_rows("error LIKE 'OPERATION_ID_REUSED%'") else "taken")
"""
CURSOR = """from django.core.management import call_command
from django.db import connection
cursor, fence = connection.cursor(), "fencepost_fence" if connection.vendor == "sqlite" else "fencepost.fence"
"""
ANOTHER_CLUSTER = CURSOR + """cursor.execute(f"INSERT INTO {fence} VALUES ('its', 'other', 1, 1, 'n1')")"""
ANOTHER_TENANT = CURSOR + """cursor.execute("CREATE SCHEMA tenant CREATE TABLE fencepost_source (cluster text)")"""
FLUSH = """
call_command("flush", interactive=False)
cursor.execute(f"SELECT resource FROM {fence}")
print(cursor.fetchall())
"""
SYNCDB = """from django.core.management import call_command
from django.db import connection
for command in ("migrate", "flush --no-input", "migrate auth --run-syncdb", "migrate --run-syncdb"):
    call_command(*command.split(), verbosity=0)
    print("fencepost_outbox" in connection.introspection.table_names())
"""
OWN_FLUSH = """from {base} import Command as Base
class Command(Base):
    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument("--say")
    def handle(self, **options):
        print(options["say"])
        options["interactive"] = False
        {body}
"""
OWN_OPTION = """from django.core.management import call_command
call_command("flush", say="the project's own")
"""
IN_A_FILE_AND_ON_A_SERVER = ["file", pytest.param("postgres", marks=pytest.mark.endure)]


@pytest.fixture
def manage(tmp_path, request, kind):
    url = request.getfixturevalue("postgres").url if kind == "postgres" else "sqlite:///app.db"
    (tmp_path / "settings.py").write_text(SETTINGS.format(test={"NAME": "other.db"} if kind == "file" else {}))
    (tmp_path / "tests.py").write_text(TESTS)
    environment = {**os.environ, "DATABASE_URL": url, "DJANGO_SETTINGS_MODULE": "settings"}

    def manage(*words, answer=""):
        command = [sys.executable, "-m", "django", *words]
        return run_process(command, cwd=tmp_path, env=environment, input=answer).stdout

    manage("migrate")
    return manage


@pytest.fixture
def run_node(manage):
    with ExitStack() as reserved:
        address = free_peer_addresses(["node"], reserved=reserved)["node"]

        def run(directory, until="Group.objects.exists() and not has_rows('true')"):
            return manage("shell", "-c", NODE.format(directory=directory, address=address, until=until))

        yield run


@pytest.mark.parametrize("kind", ["memory", *IN_A_FILE_AND_ON_A_SERVER])
def test_each_test_runs_its_own_commands_and_none_of_the_development_database(manage):
    manage("shell", "-c", "import tests; tests.enqueue('of development')")
    assert "Found 3 test" in manage("test", "--noinput")
    manage("flush", answer="no")
    assert "[('of development',)]" in manage("shell", "-c", ROWS)


def add_settings(folder, text):
    with (folder / "settings.py").open("a") as file:
        print(text, file=file)


@pytest.mark.parametrize("kind", ["memory", pytest.param("postgres", marks=pytest.mark.endure)])
@pytest.mark.parametrize(
    "setting", ['DATABASES["default"]["TEST"] = {"MIGRATE": False}', 'MIGRATION_MODULES = {"fencepost": None}']
)
def test_tests_without_migrations_have_the_tables(manage, tmp_path, setting):
    add_settings(tmp_path, setting)
    assert "Found 3 test" in manage("test", "--noinput")


@pytest.mark.parametrize("kind", ["file"])
def test_without_migrations_the_tables_are_created_only_if_those_of_models_are(manage, tmp_path):
    manage("migrate", "fencepost", "zero")
    add_settings(tmp_path, 'MIGRATION_MODULES = {"fencepost": None, "auth": None}')
    assert manage("shell", "-c", SYNCDB).split()[-4:] == ["False", "False", "False", "True"]


@pytest.mark.parametrize("kind", ["file"])
@pytest.mark.parametrize(
    ("base", "body", "is_flushed"),
    [
        ("django.core.management.commands.flush", "pass", False),
        ("django.core.management.commands.flush", "super().handle(**options)", True),
        ("django.core.management.commands.check", "pass", False),
        ("fencepost.django.management.commands.flush", "super().handle(**options)", True),
    ],
)
def test_flush_of_the_project_runs_and_decides(manage, tmp_path, base, body, is_flushed):
    (commands := tmp_path / "shop/management/commands").mkdir(parents=True)
    (commands / "flush.py").write_text(OWN_FLUSH.format(base=base, body=body))
    add_settings(tmp_path, 'INSTALLED_APPS += ["shop"]')
    printed = manage("shell", "-c", "import tests; tests.enqueue('waiting')\n" + OWN_OPTION + ROWS)
    assert (printed.count("the project's own"), "waiting" not in printed) == (1, is_flushed)


@pytest.mark.parametrize("kind", IN_A_FILE_AND_ON_A_SERVER)
def test_after_a_flush_an_id_is_new_to_a_new_directory_and_refused_by_the_old_one(manage, run_node):
    run_node("old")
    manage("flush", "--noinput")
    assert "refused" in run_node("old", until="not has_rows('error IS NULL')")
    manage("flush", "--noinput")
    assert "taken" in run_node("new")


@pytest.mark.parametrize("kind", IN_A_FILE_AND_ON_A_SERVER)
def test_flush_keeps_the_ledger_of_another_cluster(manage, run_node):
    run_node("data")
    assert "[('its',)]" in manage("shell", "-c", ANOTHER_CLUSTER + FLUSH)


@pytest.mark.endure
@pytest.mark.parametrize("kind", ["postgres"])
def test_flush_keeps_a_ledger_that_serves_the_schemas_of_several_tenants(manage, run_node):
    run_node("data")
    assert "[('db',)]" in manage("shell", "-c", ANOTHER_TENANT + FLUSH)
