"""``OutboxRunner`` and ``flush`` under Django's own test runner."""

import os
import subprocess
import sys

import pytest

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


@pytest.mark.parametrize("kind", ["memory", "file", pytest.param("postgres", marks=pytest.mark.endure)])
def test_each_test_runs_its_own_commands_and_none_of_the_development_database(tmp_path, request, kind):
    url = request.getfixturevalue("postgres").url if kind == "postgres" else "sqlite:///app.db"
    (tmp_path / "settings.py").write_text(SETTINGS.format(test={"NAME": "other.db"} if kind == "file" else {}))
    (tmp_path / "tests.py").write_text(TESTS)
    environment = {**os.environ, "DATABASE_URL": url, "DJANGO_SETTINGS_MODULE": "settings"}

    def manage(*words, answer=""):
        command = [sys.executable, "-m", "django", *words]
        return subprocess.check_output(command, cwd=tmp_path, env=environment, input=answer, text=True)

    manage("migrate")
    manage("shell", "-c", "import tests; tests.enqueue('of development')")
    assert "Found 3 test" in manage("test", "--noinput")
    manage("flush", answer="no")
    assert "[('of development',)]" in manage("shell", "-c", ROWS)
