"""Databases as people bring them, and the commands that take them in and out."""

import asyncio
import json
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from pathlib import Path

from fencepost import ApplyContext, SqliteMachine
from fencepost.machines.sqlite.transfer.importing import first_contents, first_label
from fencepost.raft.core.configuration import Configuration
from fencepost.storage.backup.files import BackupLabel
from fencepost.storage.backup.paths import BackupWriter
from fencepost.testing import Cluster

from ...processes import started
from ..running import run

SHOP = """
    PRAGMA application_id = 77; PRAGMA user_version = -3;
    CREATE TABLE items (name TEXT UNIQUE, added DEFAULT (datetime('now')));
    CREATE TABLE notes (text);
    INSERT INTO items VALUES ('gone', 1), ('tea', 2), ('café', 3);
    INSERT INTO notes VALUES ('gone'), ('kept');
    DELETE FROM items WHERE name = 'gone'; DELETE FROM notes WHERE text = 'gone';
"""
NUMBERS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 150)"
HOOK = f"{__name__}:on_connect"


def on_connect(db):
    db.create_function("shout", 1, str.upper, deterministic=True)
    db.create_collation("backwards", lambda one, other: (one < other) - (one > other))


def database(path: Path, script: str = SHOP) -> Path:
    with closing(sqlite3.connect(path)) as db:
        on_connect(db)
        db.executescript(f"PRAGMA synchronous = OFF; PRAGMA secure_delete = OFF; {script}")
    return path


def select(path: Path, sql: str) -> list:
    with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as db:
        return db.execute(sql).fetchall()


def contents(path: Path) -> dict:
    """The schema, the header's fields, and all rows with their rowids."""
    tables = select(path, "SELECT name FROM sqlite_master WHERE type = 'table'")
    return {
        "schema": sorted(select(path, "SELECT type, name, sql FROM sqlite_master")),
        "header": select(path, "SELECT * FROM pragma_application_id, pragma_user_version, pragma_encoding"),
        **{name: select(path, f'SELECT _rowid_, * FROM "{name}" ORDER BY 1') for (name,) in tables},
    }


def files_in(folder: Path) -> dict:
    return {path.name: (path.read_bytes(), path.stat().st_mtime_ns) for path in folder.iterdir()}


@contextmanager
def held_open(path: Path, script: str):
    """Another process runs the script, and is killed at the end with its connection open."""
    program = "import sqlite3, sys; (db := sqlite3.connect(sys.argv[1])).executescript(sys.argv[2]); input('!')"
    arguments = [sys.executable, "-S", "-c", program, path, script]
    with started(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.read(1) == b"!"
        yield


def cli(*words, exits=0, **options) -> str:
    result = run(*map(str, words), **options)
    assert exits in (None, result.exit_code), result.output
    return result.output


async def cli_beside(*words, **options) -> str:
    """For a test whose loop runs the nodes."""
    return await asyncio.to_thread(cli, *words, **options)


def found(file: Path, directory: Path, *more, exits=0) -> str:
    return cli("machine", "import", file, directory, "--cluster-id", "test", "--node", "n1", *more, exits=exits)


def dry_run(file: Path, *more) -> dict:
    return json.loads(run("machine", "import", str(file), "--dry-run", "-o", "json", *more).stdout)


def execute(db, context: ApplyContext, sql: str) -> int:
    return db.execute(sql).rowcount


def cluster_of(schema: str, folder: Path, nodes: int = 1, settings=(), **options) -> Cluster:
    def machine(path):
        return SqliteMachine(path, schema=schema, apply=execute, **options)

    return Cluster(nodes, machine=machine, folder=folder, **dict(settings))


def import_node(cluster: Cluster, name: str, file: Path) -> str:
    nodes = ",".join(f"{each}={cluster.settings_of(each).peer}" for each in cluster.names)
    return cli(
        "machine", "import", file, cluster.folder / name, "--cluster-id", "test", "--node", name, "--nodes", nodes
    )


async def rows(node, sql: str, **options) -> list:
    return await node.read(lambda db: db.execute(sql).fetchall(), **options)


OWN = "PRAGMA application_id = 0x6670736d; CREATE TABLE _fencepost_bookmarks (log_index INTEGER PRIMARY KEY, bookmark);"


def backup_of(file: Path) -> Path:
    """A backup with right checksums around this file, whatever is in it."""
    path = file.with_suffix(".snapshot")
    with closing(BackupWriter(path, overwrite=True)) as writer:
        writer.begin(BackupLabel("test", 1, "n1", "0.6.0", 0, first_label(Configuration(("n1",)))))
        for chunk in first_contents(file):
            writer.append(chunk)
        writer.publish()
    return path


def patch(path: Path, old: bytes, new: bytes) -> None:
    """Replace the last occurrence, which is in the table or index that was created last."""
    before, is_there, after = path.read_bytes().rpartition(old)
    assert is_there
    path.write_bytes(before + new + after)
