"""The file shrinks, in steps or by a rewrite, and no copy holds a deleted row."""

import random
import re
import shutil
import sqlite3
from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest

from fencepost.machines.engine import NotRewritten
from fencepost.machines.hosts.disk.bookmarks import StateDamaged
from fencepost.machines.hosts.disk.sharing import SharedUse
from fencepost.machines.sqlite import database, rewriting, space

from .support import CONTEXT, EVERY_KIND, FILLING, SCHEMA, add, batch, column, numbers, opened, script, slices

MIB = 1 << 20
CATALOGUE = "SELECT rowid, type, name, tbl_name, sql FROM sqlite_master"


@pytest.fixture
def path(tmp_path):
    return tmp_path / "state.db"


def fill(machine, mib):
    """Ten rows take a MiB."""
    batch(machine, f"{numbers(10 * mib)} INSERT INTO t SELECT i, printf('%.*c', {MIB // 10}, 'x') FROM n")


def tidy(machine, *, erases=False):
    while machine._tidy(erases=erases):
        pass


def rewrite(machine, ends=lambda: False, alone=nullcontext):
    machine._rewrite(7, ends, alone)


def copy_of(machine):
    with machine.snapshot() as chunks:
        return b"".join(chunks)


def checked_keys(data, path):
    path.write_bytes(data)
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return [row[0] for row in db.execute("SELECT k FROM t")]


def make_old(path, schema=SCHEMA, sql="", page_bytes=4096):
    """A file as release 0.6.0 leaves it, with an SQLite that does not erase by default."""
    with opened(path, schema) as machine:
        batch(machine)
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        settings = "journal_mode = DELETE", "auto_vacuum = NONE", "secure_delete = OFF", f"page_size = {page_bytes}"
        db.executescript(f"PRAGMA {'; PRAGMA '.join(settings)}; VACUUM; {sql}")


@pytest.mark.slow
def test_a_file_shrinks_in_steps_once_enough_is_free_and_needs_little_room(path):
    with opened(path) as machine:
        fill(machine, 12)
        batch(machine, "DELETE FROM t WHERE k <= 30")
        tidy(machine, erases=True)
        assert path.stat().st_size > 12 * MIB
        batch(machine, "DELETE FROM t WHERE k <= 80")
        wal, steps = path.with_name("state.db-wal"), 0
        while machine._tidy(erases=False):
            steps += 1
            assert steps == 1 or wal.stat().st_size < database.TIDY_WAL_BYTES + 3 * space.STEP_BYTES
        assert (steps >= 8, path.stat().st_size // MIB, wal.stat().st_size) == (True, 4, 0)
        assert checked_keys(copy_of(machine), path.with_name("copy")) == list(range(81, 121))


def test_a_small_share_of_free_pages_stays(path, monkeypatch):
    monkeypatch.setattr(space, "FREE_BYTES_MIN", 0)
    with opened(path) as machine:
        fill(machine, 2)
        batch(machine, "DELETE FROM t WHERE k = 1")
        assert not machine._tidy(erases=False)
        batch(machine, "DELETE FROM t WHERE k <= 3")
        assert machine._tidy(erases=False)


@pytest.mark.slow
def test_copies_and_views_keep_their_state_at_each_step(path):
    with opened(path) as machine:
        fill(machine, 8)
        batch(machine, "DELETE FROM t WHERE k <= 60")
        keys, goes_on = list(range(61, 81)), True
        while goes_on:
            with machine.view() as older:
                goes_on = machine._tidy(erases=False)
                with machine.snapshot() as chunks:
                    assert not machine._tidy(erases=True)
                    batch(machine, add(keys[-1] + 1, 9000))
                    assert checked_keys(b"".join(chunks), path.with_name("copy")) == keys
                assert older.execute("SELECT count(*), min(length(v)) >= 9000 FROM t").fetchone() == (len(keys), 1)
            keys.append(keys[-1] + 1)
            goes_on |= machine._tidy(erases=False)
        assert path.stat().st_size < 3 * MIB


@pytest.mark.parametrize("page_bytes", [None, *(pytest.param(size, marks=pytest.mark.slow) for size in (512, 65536))])
def test_no_copy_holds_a_deleted_row_although_rows_have_moved(path, page_bytes):
    schema, chance = "CREATE TABLE t (k TEXT UNIQUE, v)", random.Random(1)
    rows = [(f"<{chance.randrange(10**9):09}>", "x" * chance.randrange(300)) for _ in range(3000)]
    kept = sorted(key for key, _ in rows[::2])
    if page_bytes:
        make_old(path, schema, page_bytes=page_bytes)
    with opened(path, schema) as machine:
        scattered = [(int(key[1:-1]), key, value) for key, value in rows]
        batch(machine, lambda db: db.executemany("INSERT INTO t (rowid, k, v) VALUES (?, ?, ?)", scattered))
        batch(machine, lambda db: db.executemany("DELETE FROM t WHERE k = ?", [row[:1] for row in rows[1::2]]))
        data = copy_of(machine)
    assert sorted({each.decode() for each in re.findall(rb"<\d{9}>", data)}) == kept
    assert sorted(checked_keys(data, path.with_name("copy"))) == kept


def test_a_deleted_row_leaves_the_live_files_with_the_next_erasing(path):
    with opened(path) as machine:
        batch(machine, "INSERT INTO t VALUES (1, 'secret')")
        tidy(machine, erases=True)
        batch(machine, "INSERT INTO t VALUES (2, 'secret')")
        batch(machine, "DELETE FROM t")
        tidy(machine, erases=True)
        assert path.with_name("state.db-wal").stat().st_size == 0
    assert not [each for each in path.parent.iterdir() if b"secret" in each.read_bytes()]


def test_the_pointer_map_behind_the_lock_byte_is_known():
    assert [page for page in range(1048570, 1048790) if space._is_pointer_map(page, 205, 1024)] == [
        1048577,
        1048578,
        1048782,
    ]


def test_a_rewrite_changes_nothing_that_a_command_can_see(path):
    gaps = """CREATE TABLE bare (v); CREATE TABLE gone (v); INSERT INTO bare VALUES (1), (2), (3);
        DELETE FROM bare WHERE v = 2; DELETE FROM plain WHERE rowid % 2; DROP TABLE gone; DROP TABLE renamed"""
    looks = CATALOGUE, "SELECT rowid, * FROM bare", "SELECT rowid FROM plain", "SELECT * FROM sqlite_sequence"
    with opened(path, EVERY_KIND) as machine:
        batch(machine, *FILLING, script(gaps))
        before = batch(machine, *looks), slices(machine), machine.state_digest()
        rewrite(machine)
        assert (batch(machine, *looks), slices(machine), machine.state_digest()) == before
    with opened(path, EVERY_KIND) as machine:
        assert machine._file().rewritten_at == 7


@pytest.mark.slow
def test_an_old_file_loses_its_remains_and_then_shrinks_by_itself(path):
    make_old(path, sql="INSERT INTO t VALUES (1, printf('%.*c', 9000, 'x') || 'secret'); DELETE FROM t")
    with opened(path) as machine:
        assert b"secret" in copy_of(machine)
        rewrite(machine)
        assert b"secret" not in copy_of(machine)
        fill(machine, 5)
        batch(machine, "DELETE FROM t")
        tidy(machine)
        assert path.stat().st_size < MIB


@pytest.mark.slow
def test_commands_have_the_same_outcomes_in_both_kinds_of_file(path):
    def reading(sql):
        def command(db):
            cursor = db.execute("SELECT k, length(v) FROM t")
            return cursor.fetchone(), db.execute(sql).rowcount, cursor.fetchall()

        return command

    def outcome(machine, command):
        try:
            return machine.apply(CONTEXT, command), machine._written()
        except Exception as error:
            return repr(error)

    changes = (
        *("CREATE TABLE a (v UNIQUE)", "CREATE INDEX by_v ON t (v)", "CREATE VIRTUAL TABLE f USING fts5(v)"),
        *("INSERT INTO a SELECT k FROM t", "DROP TABLE plain", "DROP INDEX by_v", "DROP TABLE texts", "DROP TABLE f"),
        *("ALTER TABLE a RENAME TO b", "CREATE TABLE c AS SELECT * FROM t", "DELETE FROM b", "REINDEX"),
    )
    commands = [command for sql in changes for command in (reading(sql), sql, CATALOGUE, "SELECT rowid, * FROM t")]
    make_old(old := path.with_name("old.db"), SCHEMA + EVERY_KIND)
    make_old(path, SCHEMA + EVERY_KIND)
    with opened(path, SCHEMA + EVERY_KIND) as new_machine, opened(old, SCHEMA + EVERY_KIND) as old_machine:
        rewrite(new_machine)
        for machine in (new_machine, old_machine):
            batch(machine, *FILLING, *(add(key, 9000) for key in range(9)))
        for command in commands:
            assert outcome(new_machine, command) == outcome(old_machine, command)
        assert slices(new_machine) == slices(old_machine)


@pytest.mark.parametrize(
    "cause", ["needs 64 MiB", "about to fill up", "closing", "interrupted", "query", "another program"]
)
def test_a_rewrite_that_fails_leaves_the_machine_at_work(path, cause, monkeypatch):
    free = iter({"needs 64 MiB": [60 * MIB], "about to fill up": [99 * MIB, MIB]}.get(cause, []))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=next(free, 99 * MIB)))
    monkeypatch.setattr(rewriting, "LOOK_EVERY_STEPS", 5)
    monkeypatch.setattr("fencepost.machines.sqlite.machine.LOCK_WAIT_S", 0)
    use, draft = SharedUse(), path.with_name("state.db-new")
    with opened(path) as machine, closing(sqlite3.connect(path)) as other:
        batch(machine, add(1), add(2), add(3))
        held = other.execute("SELECT k FROM t") if cause == "another program" else None
        with use.shared() if cause == "query" else nullcontext(), pytest.raises(NotRewritten, match=cause):
            rewrite(
                machine,
                lambda: cause == "closing" or (cause == "interrupted" and draft.exists()),
                lambda: use.excluded(0),
            )
        del held
        batch(machine, add(4))
        assert (column(machine), machine._file().rewritten_at, draft.exists()) == ([1, 2, 3, 4], 0, False)
        with use.shared():
            pass


def test_a_rewrite_does_not_hide_damage(path):
    with opened(path) as machine:
        batch(machine, "INSERT INTO t VALUES (1, 'sound')")
        tidy(machine, erases=True)
        path.write_bytes(path.read_bytes().replace(b"sound", b"sounx"))
        with pytest.raises(StateDamaged):
            rewrite(machine)
