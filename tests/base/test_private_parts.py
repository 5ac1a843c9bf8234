"""A program does not start on a library that has lost a private part. Each test runs a changed copy of the library."""

import os
import re
import shutil
import sys
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path

import pytest

from fencepost.testing.cluster.local import free_peer_addresses

from ..processes import run_process

pytestmark = pytest.mark.slow

SESSION = "fencepost.with_session(lambda session: None)"
DATABASE = "fencepost.Outbox().database('shop', connect=lambda: None)"
DJANGO = "fencepost.with_django(lambda connection: None)"
START = "fencepost.Node.single('data', outbox=fencepost.Outbox(), address='{address}', http=False).start().stop()"
REDIS = """
import asyncio, ssl
from fencepost.resources.redis.connection import pool_of
class Tls:
    configured = True
    async def context(self): return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
asyncio.run(pool_of('rediss://{address}', Tls()))
"""
ALEMBIC = """
import sqlalchemy
from alembic.autogenerate import produce_migrations
from alembic.runtime.migration import MigrationContext
fencepost.add_tables(metadata := sqlalchemy.MetaData())
produce_migrations(MigrationContext.configure(sqlalchemy.create_engine('sqlite://').connect()), metadata)
"""
FLUSH = "_generate_actions execute execute_aggregate sort_key isdelete mappers dependencies"
USES = [
    ("sqlalchemy.orm.unitofwork", FLUSH, SESSION),
    ("sqlalchemy.orm.session", "_connections", DATABASE),
    ("psycopg.connection", "lock", DATABASE),
    ("django.db.backends.base.base", "_rollback", DJANGO),
    ("django.db.backends.sqlite3.base", "_start_transaction_under_autocommit convert_query", DJANGO),
    ("gunicorn.arbiter", "pid", START),
    ("gunicorn.app.base", "cfg", START),
    ("hypercorn.run", "config", START),
    ("uvicorn.main", "config", START),
    ("redis.asyncio.connection", "_connection_arguments", REDIS),
    ("alembic.autogenerate.api", "run_name_filters table_key_to_table", ALEMBIC),
]


def copy_of(module: str, folder: Path) -> Path:
    """Link the whole library into the folder, from which :func:`run` imports it. Returns the module's own copy."""
    library, *rest = module.split(".")
    shutil.copytree(Path(find_spec(library).origin).parent, folder / library, copy_function=os.symlink)
    path = folder.joinpath(library, *rest).with_suffix(".py")
    text = path.read_text()
    path.unlink()
    path.write_text(text)
    return path


def run(folder: Path, program: str) -> str:
    """The message and the remedy of the program's ConfigurationError, or nothing if it ends well."""
    lines = "".join(f"    {line}\n" for line in program.format(address=free_peer_addresses(["n1"])["n1"]).splitlines())
    guarded = f"import fencepost\ntry:\n{lines}except fencepost.ConfigurationError as e: print(e.message, e.next_step)"
    done = run_process([sys.executable, "-B", "-c", guarded], cwd=folder)
    return done.stdout


@pytest.mark.parametrize(
    ("module", "name", "program"),
    [pytest.param(module, name, use, id=f"{module}-{name}") for module, names, use in USES for name in names.split()],
)
def test_a_renamed_part_stops_the_start(tmp_path, module, name, program):
    path, library = copy_of(module, tmp_path), module.partition(".")[0]
    # Import statements stay as they are, because the other modules keep their names.
    path.write_text(re.sub(rf"(?<!from {library}\.)(?<!from \.)\b{name}\b", "renamed", path.read_text()))
    said = run(tmp_path, f"import {module}\n{program}")
    assert re.match(rf"{library} {version(library)} lacks (\w+\.)?{name} in .* install the version of {library}", said)


@pytest.mark.parametrize(
    ("removal", "program"),
    [
        ("import psycopg.errors; del psycopg.errors.error_from_result", DATABASE),
        ("from sqlalchemy.orm import UOWTransaction; del UOWTransaction._generate_actions", SESSION),
    ],
)
def test_a_deleted_part_stops_the_start(tmp_path, removal, program):
    assert f"{removal.rpartition('.')[2]} in " in run(tmp_path, f"{removal}\n{program}")


@pytest.mark.parametrize("left_behind", ["", "from .moved import *"])
def test_a_server_whose_frames_have_moved_stops_the_start(tmp_path, left_behind):
    path = copy_of("gunicorn.arbiter", tmp_path)
    path.rename(path.with_name("moved.py"))
    if left_behind:
        path.write_text(left_behind)
    assert "gunicorn.arbiter, so the node could run in the server's parent" in run(
        tmp_path, f"import gunicorn\n{START}"
    )


def test_the_installed_libraries_have_every_part(tmp_path):
    imports = [f"import {module}" for module, _, _ in USES]
    assert "lacks" not in run(tmp_path, "\n".join([*imports, *dict.fromkeys(use for _, _, use in USES)]))


def test_the_checks_import_no_library_that_the_program_does_not_use(tmp_path):
    unused = "'sqlalchemy.orm', 'psycopg', 'gunicorn', 'hypercorn', 'uvicorn'"
    run(tmp_path, f"import sys, sqlalchemy\n{DATABASE}\n{START}\nassert not sys.modules.keys() & [{unused}]")
