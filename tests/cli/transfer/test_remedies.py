"""Databases that the import objects to, followed until a node serves them."""

import sqlite3
import sys
from contextlib import closing

import pytest

from fencepost import ProposalRejected

from ...processes import run_process
from .support import cli, cluster_of, contents, database, dry_run, found, rows

pytestmark = pytest.mark.slow

DJANGO = """
import sys, django
from django.conf import settings
from django.core.management import call_command

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}
apps = ["django.contrib.contenttypes", "django.contrib.auth"]
settings.configure(DATABASES={"default": database}, INSTALLED_APPS=apps)
django.setup()
call_command("migrate", verbosity=0)
from django.contrib.auth.models import Group, User

User.objects.create(username="INITIALLY DEFERRED").groups.add(Group.objects.create(name="staff"))
"""


@pytest.mark.parametrize("words", ["DEFERRABLE INITIALLY DEFERRED", "DEFERRABLE"], ids=["today", "from 0.7.0"])
async def test_deferred_keys_of_a_django_database_stay_with_either_schema(tmp_path, words):
    run_process([sys.executable, "-c", DJANGO, file := tmp_path / "a.db"])
    before, schema = file.read_bytes(), tmp_path / "schema.sql"
    text = dry_run(file)["schema"].replace("DEFERRABLE INITIALLY DEFERRED", words)
    if words == "DEFERRABLE":
        text = text.partition("INSERT INTO django_migrations")[0]
    schema.write_text(text)
    found(file, tmp_path / "n1", "--schema", schema)
    assert (file.read_bytes(), schema.read_text()) == (before, text)
    async with cluster_of(text, tmp_path) as cluster:
        node = cluster.nodes["n1"]
        with pytest.raises(ProposalRejected, match=r"auth_user_groups \(user_id\) REFERENCES auth_user"):
            await node.propose("INSERT INTO auth_user_groups (user_id, group_id) VALUES (7, 1)")
        await node.propose("INSERT INTO auth_group VALUES (2, 'guests')")
        await node.backup(tmp_path / "saved")
        await cluster.restart("n1")
        assert await rows(cluster.nodes["n1"], "SELECT user_id, group_id FROM auth_user_groups") == [(1, 1)]
    cli("machine", "export", tmp_path / "out.db", "--backup", tmp_path / "saved")
    assert contents(tmp_path / "out.db")["schema"] == contents(file)["schema"]


def test_schema_says_which_migrations_it_contains(tmp_path):
    run_process([sys.executable, "-c", DJANGO, file := tmp_path / "a.db"])
    database(file, "CREATE TABLE alembic_version (version_num); INSERT INTO alembic_version VALUES ('it''s')")
    database(new := tmp_path / "new.db", dry_run(file)["schema"])
    history = "SELECT app, name, version_num FROM django_migrations, alembic_version ORDER BY 1, 2"
    with closing(sqlite3.connect(file)) as original, closing(sqlite3.connect(new)) as made:
        assert ("auth", "0001_initial", "it's") in (found_there := made.execute(history).fetchall())
        assert found_there == original.execute(history).fetchall()
        assert made.execute("SELECT * FROM auth_user").fetchall() == []


@pytest.mark.parametrize("read", [lambda path: path.read_text(), lambda path: path.read_bytes().decode()])
async def test_schema_with_a_carriage_return_fits_however_it_is_read(tmp_path, read):
    file = database(tmp_path / "a.db", "CREATE TABLE t (a DEFAULT 'x\r\ny\rz')")
    found(file, tmp_path / "n1", "--schema", schema := tmp_path / "schema.sql")
    async with cluster_of(read(schema), tmp_path) as cluster:
        await cluster.nodes["n1"].propose("INSERT INTO t DEFAULT VALUES")
        assert await rows(cluster.nodes["n1"], "SELECT a FROM t") == [("x\r\ny\rz",)]


def test_regexp_needs_no_hook(tmp_path):
    script = """CREATE TABLE t (a CHECK (a LIKE 'a')); INSERT INTO t VALUES ('a');
        CREATE INDEX i ON t (a) WHERE a LIKE 'a';
        PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, 'LIKE', 'REGEXP')"""
    file = database(tmp_path / "a.db", script)
    assert dry_run(file)["findings"] == []
    found(file, tmp_path / "n1")


@pytest.mark.parametrize(
    ("script", "remedy", "followed"),
    [
        (
            "CREATE TABLE t (a UNIQUE ON CONFLICT ROLLBACK)",
            "copy its rows to a corrected table, drop it, and give that one its name",
            "CREATE TABLE n (a UNIQUE); INSERT INTO n SELECT * FROM t; DROP TABLE t; ALTER TABLE n RENAME TO t",
        ),
        (
            "CREATE TABLE t (a); CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT RAISE(ROLLBACK, ''); END",
            "drop it, and create a corrected one",
            "DROP TRIGGER x; CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT RAISE(ABORT, ''); END",
        ),
        ("CREATE TABLE _fencepost_t (a)", "give it another name", "ALTER TABLE _fencepost_t RENAME TO t"),
        (
            f"CREATE TABLE t (a); INSERT INTO t (rowid) VALUES ({2**63 - 1})",
            "renumber that row",
            "UPDATE t SET rowid = 1",
        ),
        (
            f"CREATE TABLE t (a INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO t VALUES ({2**63 - 1}); DELETE FROM t",
            "lower it in sqlite_sequence",
            "UPDATE sqlite_sequence SET seq = 1",
        ),
    ],
    ids=["table", "trigger", "name", "rowid", "sequence"],
)
def test_an_error_is_gone_once_its_remedy_is_followed(tmp_path, script, remedy, followed):
    (finding,) = dry_run(file := database(tmp_path / "a.db", script))["findings"]
    assert (finding["severity"], finding["what"][-len(remedy) :]) == ("error", remedy)
    assert dry_run(database(file, followed))["findings"] == []
