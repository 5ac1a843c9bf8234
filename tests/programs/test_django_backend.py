"""The database backend for Django, and the commands of ``manage.py`` beside it."""

import shutil

import pytest

from . import market

pytestmark = pytest.mark.slow

TESTS = """from django.contrib.auth.models import Group
from django.db import connection
from django.test import TestCase
from fencepost import with_django

class Tests(TestCase):
    def test_apply(self):
        with_django(lambda connection, name: Group.objects.create(name=name))(connection, "a")
        self.assertEqual(Group.objects.get().name, "a")
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    return market.releases(tmp_path_factory.mktemp("market"))[market.LATEST]


def test_orm_and_migrations_run_in_the_machine(project):
    shutil.copy(market.HERE / "cases.py", project)
    (project / "conftest.py").write_text("import django\ndjango.setup()\n")
    market.python(
        project, "-m", "pytest", "-q", "-W", "error", "-p", "no:schemathesis", "--asyncio-mode=auto", "cases.py"
    )


def test_commands_of_the_developer_work_without_a_database(project):
    (project / "shop/tests.py").write_text(TESTS)
    assert market.python(project, "manage.py", "makemigrations", "--check") == "No changes detected\n"
    assert "no issues" in market.python(project, "manage.py", "check", "--database", "default")
    assert "Ran 1 test" in market.python(project, "manage.py", "test", "shop")
    assert "django_migration" in market.python(project, "manage.py", "migrate", status=1)
    assert not (project / "db.sqlite3").exists()
