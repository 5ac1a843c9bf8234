"""Version 4 of the tables, by the names that users' migrations and scripts hold."""

import os
import shlex
import sqlite3
import subprocess
import sys
import tempfile
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path

import fencepost

FP = shlex.split(os.environ.get("FP") or "fencepost")


def can_enqueue(file):
    with closing(sqlite3.connect(file, isolation_level="IMMEDIATE")) as db, db:
        fencepost.enqueue(db, "mail", "send", {}, id="first")


def plain_sql():
    node = '[node]\nid = "n1"\ndata_dir = "n1"\npeer = "127.0.0.1:26501"\nclient = "127.0.0.1:26601"\n'
    Path("n1.toml").write_text(f'cluster.id = "shop"\n{node}[sources.shop]\nkind = "postgres"\nurl_env = "SHOP"\n')
    words = [*FP, "source", "init", "shop", "--config", "n1.toml", "--sql", "--upgrade-from", "0.6"]
    assert b"REVOKE TRIGGER" in subprocess.check_output(words, timeout=180), "--upgrade-from 0.6"


def with_alembic():
    from alembic.migration import MigrationContext
    from alembic.operations import Operations
    from sqlalchemy import create_engine

    for version in (3, 4):
        with create_engine("sqlite:///alembic.db").begin() as connection:
            fencepost.add_tables(Operations(MigrationContext.configure(connection)), version=version)
    can_enqueue("alembic.db")


def with_django():
    import django
    from django.conf import settings
    from django.core.management import call_command

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}
    settings.configure(INSTALLED_APPS=["fencepost.django"], DATABASES={"default": database})
    django.setup()
    call_command("migrate", "fencepost", "0004_revoke_triggers", verbosity=0)
    can_enqueue("django.db")


bad = False
for part in (plain_sql, with_alembic, with_django):
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            if not part.__name__.startswith("with_") or find_spec(part.__name__.removeprefix("with_")):
                part()
        except Exception as error:
            bad = True
            print(f"{part.__name__.replace('_', ' ')}: {type(error).__name__}: {error}".splitlines()[0])
        os.chdir("..")
sys.exit(bad)
