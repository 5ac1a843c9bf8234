"""``snapshot inspect`` and ``machine export`` on the database inside a backup."""

import json
import sqlite3
import tarfile
from contextlib import nullcontext

import pytest

from fencepost.machines.sqlite.transfer import backups
from fencepost.machines.sqlite.transfer.integrity import DAMAGE_LISTED_MAX

from ...project.tree import ROOT
from ..running import error_of, run
from .support import (
    HOOK,
    NUMBERS,
    OWN,
    SHOP,
    backup_of,
    cli,
    cluster_of,
    database,
    dry_run,
    files_in,
    found,
    held_open,
    patch,
    select,
)

ROWS = f"{NUMBERS} INSERT INTO t SELECT 'v' || i FROM n;"
COMPUTED = f"CREATE TABLE t (a); {ROWS} CREATE INDEX i ON t (upper(a));"


@pytest.fixture(params=["in memory", "in a file"])
def inspect(request, monkeypatch, tmp_path):
    if request.param == "in a file":
        monkeypatch.setattr(backups, "IN_MEMORY_BYTES_MAX", 0)
    return lambda file, *more: run(
        "snapshot", "inspect", str(backup_of(file)), "-o", "json", *more, TMPDIR=str(tmp_path)
    )


def unchecked(result) -> str:
    report = json.loads(result.stdout)
    assert (result.exit_code, report["verified"]) == (0, True)
    return "\n".join(report["database"]["unchecked"])


def overwrite(path, offset: int, data: bytes) -> None:
    with path.open("rb+") as file:
        file.seek(offset)
        file.write(data)


@pytest.mark.parametrize(
    "spoil",
    [
        lambda file: patch(file, b"tea", b"sea"),
        lambda file: patch(file, b"CREATE TABLE notes", b"CREATE TABLX notes"),
        lambda file: patch(file, b"CREATE TABLE notes", b"CREATE TABL\xff notes"),
        lambda file: overwrite(file, 2 * 4096, bytes(4096)),
        lambda file: overwrite(file, 0, bytes(4096)),
        lambda file: overwrite(file, 0, b"X"),
        lambda file: overwrite(file, 0, bytes(100)),
        lambda file: patch(file, b"CREATE TABLE _fencepost", b"CREATE TABL\xff _fencepost"),
        lambda file: file.write_bytes(file.read_bytes()[:-4096]),
    ],
    ids=["index", "schema", "schema not UTF-8", "page", "first page", "header", "whole header", "own table", "end"],
)
def test_a_damaged_database_is_neither_verified_nor_exported(tmp_path, inspect, spoil):
    file = database(tmp_path / "a.db", f"PRAGMA journal_mode = WAL; {SHOP} {OWN}")
    assert unchecked(inspect(file)) == ""
    spoil(file)
    result = inspect(file)
    assert (result.exit_code, result.stdout, error_of(result)["code"]) == (8, "", "SNAPSHOT_DAMAGED")
    cli("machine", "export", tmp_path / "out.db", "--backup", backup_of(file), exits=8)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.db", "a.snapshot"]


@pytest.mark.parametrize(
    "script",
    [
        "CREATE TABLE t (a CHECK (a > 0)); PRAGMA ignore_check_constraints = ON; INSERT INTO t VALUES (0);",
        "CREATE TABLE t (a); CREATE VIRTUAL TABLE f USING fts5(a, content = 't'); INSERT INTO f VALUES ('x y');"
        "INSERT INTO t VALUES ('z'); INSERT INTO f (f, rowid, a) VALUES ('delete', 1, 'x z');",
        "CREATE VIRTUAL TABLE f USING fts4(a); INSERT INTO f VALUES ('x'); UPDATE f_content SET c0a = 'y';",
        "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('x'); UPDATE f_content SET c0 = 'y';",
        "CREATE TABLE t (a REFERENCES nothing_here); INSERT INTO t VALUES (1);",
    ],
    ids=["check", "external content", "fts4", "fts5", "foreign key"],
)
def test_what_an_application_can_cause_is_no_damage(tmp_path, inspect, script):
    unchecked(inspect(file := database(tmp_path / "a.db", script + OWN)))
    cli("machine", "export", tmp_path / "out.db", "--backup", backup_of(file))


@pytest.mark.parametrize(
    "script",
    [
        f"CREATE TABLE t (a); {ROWS} CREATE INDEX i ON t (shout(a));",
        f"CREATE TABLE t (a UNIQUE COLLATE backwards); {ROWS}",
        f"CREATE TABLE t (a COLLATE backwards PRIMARY KEY) WITHOUT ROWID; {ROWS} CREATE INDEX i ON t (length(a));",
        f"CREATE TABLE t (a, b TEXT AS (shout(a)) NOT NULL); {ROWS} CREATE INDEX i ON t (b);",
    ],
    ids=["function", "collation", "key", "column"],
)
def test_an_index_that_needs_the_program_is_named_and_hides_no_damage(tmp_path, inspect, script):
    file = database(tmp_path / "a.db", script + SHOP + OWN)
    assert "cannot be checked without the " in unchecked(inspect(file))
    assert unchecked(inspect(file, "--on-connect", HOOK)) == ""
    cli("machine", "export", tmp_path / "out.db", "--backup", backup_of(file), "--on-connect", HOOK)
    patch(file, b"tea", b"sea")
    assert inspect(file).exit_code == 8


def stale(path, script: str):
    """An index whose keys are not what this SQLite computes, in a file that another one has written."""
    patch(database(path, script), b"upper(a)", b"lower(a)")
    overwrite(path, 96, (3_031_001).to_bytes(4))
    return path


def test_other_keys_are_verified_only_if_another_sqlite_has_written_them(tmp_path, inspect):
    file = stale(tmp_path / "a.db", COMPUTED + OWN)
    assert "index i does not match its rows: SQLite 3.31.1 has built it" in unchecked(inspect(file))
    major, minor, least = sqlite3.sqlite_version_info
    overwrite(file, 96, (major * 1_000_000 + minor * 1000 + least).to_bytes(4))
    result = inspect(file)
    assert (result.exit_code, json.loads(result.stdout)["verified"]) == (0, False)
    assert "or it is damaged" in result.stderr


@pytest.mark.slow
async def test_other_keys_are_damage_if_the_cluster_has_this_sqlite(tmp_path, monkeypatch):
    async with cluster_of(COMPUTED, tmp_path) as cluster:
        await cluster.nodes["n1"].propose("DELETE FROM t WHERE 0")
        machine = cluster.machines["n1"]
        with machine.snapshot() as chunks:
            spoiled = b"".join(chunks).replace(b"upper(a)", b"lower(a)")
        monkeypatch.setattr(machine, "snapshot", lambda: nullcontext([spoiled]))
        await cluster.nodes["n1"].backup(saved := tmp_path / "saved")
    assert len(error_of(run("snapshot", "inspect", str(saved), "-o", "json"))["tried"]) == DAMAGE_LISTED_MAX


def test_an_import_and_an_export_rebuild_a_stale_index(tmp_path):
    file = stale(tmp_path / "a.db", COMPUTED)
    assert "index i" in dry_run(file)["findings"][0]["what"]
    found(file, tmp_path / "n1")
    assert b"V150" not in next(tmp_path.glob("n1/snapshots/*")).read_bytes()
    cli("machine", "export", tmp_path / "out.db", "--backup", backup_of(stale(tmp_path / "b.db", COMPUTED + OWN)))
    assert select(tmp_path / "out.db", "PRAGMA integrity_check") == [("ok",)]


def test_without_room_the_backup_passes_but_is_not_called_verified(tmp_path, monkeypatch):
    saved = backup_of(database(tmp_path / "a.db", SHOP + OWN)).read_bytes()
    monkeypatch.setattr(backups, "usual_folders", lambda: [tmp_path / "missing"])
    monkeypatch.setattr("shutil.disk_usage", lambda path: type("Usage", (), {"free": 100}))
    assert json.loads(run("snapshot", "inspect", "-", "-o", "json", input=saved).stdout)["verified"]
    monkeypatch.setattr(backups, "IN_MEMORY_BYTES_MAX", 0)
    result = run("snapshot", "inspect", "-", "-o", "json", input=saved)
    assert (result.exit_code, json.loads(result.stdout)["verified"]) == (0, False)
    assert "the database was not checked: there is no room" in result.stderr


@pytest.mark.parametrize("start", [b"SQLite format 3\0", b"another engine"])
def test_the_state_of_another_machine_on_disk_is_not_interpreted(tmp_path, inspect, start):
    (file := tmp_path / "a.db").write_bytes(start.ljust(4096, b"x"))
    report = json.loads(inspect(file).stdout)
    assert (report["verified"], report["database"]) == (True, None)
    assert "holds no database" in cli("machine", "export", tmp_path / "out.db", "--backup", backup_of(file), exits=7)


def test_an_export_has_no_trace_of_deleted_rows_or_of_our_tables(tmp_path):
    words = "CREATE VIRTUAL TABLE f USING fts5(a); INSERT INTO f VALUES ('kept'); INSERT INTO f VALUES ('zebra');"
    file = database(tmp_path / "a.db", f"{SHOP} {words} DELETE FROM f WHERE a = 'zebra'; {OWN}")
    cli("machine", "export", out := tmp_path / "out.db", "--backup", backup_of(file))
    for trace in (b"gone", b"zebra", b"_fencepost"):
        assert trace in file.read_bytes()
        assert trace not in out.read_bytes()
    assert select(out, "SELECT rowid FROM notes UNION ALL SELECT rowid FROM f('kept')") == [(2,), (1,)]
    assert select(out, "SELECT * FROM pragma_application_id, pragma_user_version") == [(0, 0)]


def test_an_export_replaces_nothing_by_surprise(tmp_path):
    saved = backup_of(live := database(tmp_path / "a.db", SHOP + OWN))
    other = database(tmp_path / "other.db")

    def refusal(out, *more, exits=6):
        before, output = files_in(tmp_path), cli("machine", "export", out, "--backup", saved, *more, exits=exits)
        assert files_in(tmp_path) == before
        return output

    assert "add --force" in refusal(other)
    assert "the file of a SqliteMachine" in refusal(live, "--force")
    assert "cannot be OUT" in refusal(saved, "--force", exits=2)
    assert "not a regular file" in refusal(tmp_path, "--force")
    with held_open(other, "PRAGMA journal_mode = WAL; DELETE FROM notes"):
        assert "is in use" in refusal(other, "--force")
    other.unlink()
    assert "has a -wal file" in refusal(other)


@pytest.mark.slow
def test_a_backup_of_release_0_6_0_is_checked_and_exported(tmp_path):
    with tarfile.open(ROOT / "tests/compat/releases/0.6.0/stored.tar.xz") as stored:
        (saved := tmp_path / "saved").write_bytes(stored.extractfile("stored/seats/log/saved.snapshot").read())
    assert unchecked(run("snapshot", "inspect", str(saved), "-o", "json")) == ""
    cli("machine", "export", out := tmp_path / "out.db", "--backup", saved)
    assert select(out, "SELECT count(*) FROM seats") > [(0,)]
    assert dry_run(out)["findings"] == []


def test_an_interrupted_check_is_no_pass(tmp_path, inspect, monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    def set_progress_handler(db, handler, steps):
        sqlite3.Connection.set_progress_handler(db, interrupt, 500)

    monkeypatch.setattr(backups.PlainDatabase, "set_progress_handler", set_progress_handler)
    assert inspect(database(tmp_path / "a.db", COMPUTED + OWN)).exit_code == 130
