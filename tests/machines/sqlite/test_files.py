"""Syncs, checkpoints, snapshots and restores, beside readers and crashes."""

import os
import random
import shutil
import sys
import threading
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from fencepost import StorageError
from fencepost.machines.sqlite import database, files

from ...processes import run_process
from .support import CONTEXT, add, batch, column, make, opened

ROWS = "SELECT k || ':' || length(v) FROM t"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(database, "WAL_BYTES", 100_000)
    monkeypatch.setattr(database, "CHUNK_BYTES", 16_384)
    monkeypatch.setattr(database, "READER_WAIT_S", 0)
    with opened(tmp_path / "db") as machine:
        yield machine


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))])
def test_snapshot_is_fixed_while_writes_views_and_other_snapshots_go_on(machine, tmp_path, seed):
    def disturb():
        if draw.random() < 0.3:
            others.close()
        if draw.random() < 0.5:
            others.enter_context(draw.choice([machine.view, machine.snapshot])())
        batch(machine, add(draw.randrange(12), draw.randrange(1, 30_000)))

    draw = random.Random(seed)
    with opened(tmp_path / "copy") as copy, ExitStack() as others:
        for _ in range(4):
            for _ in range(5):
                disturb()
            expected = column(machine, ROWS)
            with machine.snapshot() as chunks:
                disturb()
                copy.restore((disturb() or chunk for chunk in chunks), 1, b"")
            assert column(copy, ROWS) == expected
            assert column(copy, "SELECT * FROM pragma_integrity_check") == ["ok"]


def test_snapshot_keeps_sqlites_locks(machine, tmp_path):
    with machine.snapshot() as chunks:
        list(chunks)
    # Without the locks, this process would take itself for the last user, and delete the WAL.
    look = "import sqlite3; db = sqlite3.connect('db'); db.execute('SELECT * FROM t').fetchall(); db.close()"
    run_process([sys.executable, "-S", "-c", look], cwd=tmp_path)
    assert (tmp_path / "db-wal").exists()


def test_sync_covers_commits_that_are_newer_than_a_view(machine, tmp_path, monkeypatch):
    shutil.copy(tmp_path / "db", tmp_path / "disk")
    monkeypatch.setattr(database, "fdatasync", lambda wal: (tmp_path / "disk-wal").write_bytes(os.pread(wal, 10**6, 0)))
    with machine.view():
        batch(machine, add(1))
        machine.sync()
    with opened(tmp_path / "disk") as survivor:
        assert column(survivor) == [1]


def test_sync_of_a_deleted_file_fails(machine, tmp_path):
    (tmp_path / "db").unlink()
    with pytest.raises(StorageError, match="deleted"):
        machine.sync()


@pytest.mark.slow
def test_wal_stays_bounded_while_views_always_overlap(machine, tmp_path, monkeypatch):
    def read():
        with ExitStack() as older:
            while not done.is_set():
                with older.pop_all():
                    older.enter_context(machine.view())

    monkeypatch.setattr(database, "READER_WAIT_S", 30)
    done, reader = threading.Event(), threading.Thread(target=read)
    reader.start()
    try:
        for key in range(60):
            batch(machine, add(key, 20_000))
            assert (tmp_path / "db-wal").stat().st_size < 2 * database.WAL_BYTES
    finally:
        done.set()
        reader.join()


def test_writes_pass_a_long_view_and_the_wal_shrinks_after_it(machine, tmp_path):
    with machine.view():
        batch(machine, add(1, 500_000))
    assert (tmp_path / "db-wal").stat().st_size > database.WAL_BYTES
    for key in (2, 3):
        batch(machine, add(key))
    assert (tmp_path / "db-wal").stat().st_size <= database.WAL_BYTES


def test_failed_restore_keeps_the_committed_state(machine, tmp_path):
    def chunks():
        yield b"start"
        raise LookupError

    batch(machine, add(1))
    machine.apply(CONTEXT, add(2))
    with pytest.raises(LookupError):
        machine.restore(chunks(), 5, b"")
    batch(machine, add(3))
    assert column(machine) == [1, 3]
    assert not list(tmp_path.glob("db-new*"))


def test_restore_syncs_as_it_goes(tmp_path, monkeypatch):
    sizes = []
    monkeypatch.setattr(files, "fdatasync", lambda file: sizes.append(os.fstat(file).st_size))
    files.write(tmp_path / "draft", [bytes(files.SYNC_EVERY_BYTES), b"x"])
    assert sizes == [files.SYNC_EVERY_BYTES, files.SYNC_EVERY_BYTES + 1]


@pytest.mark.slow
def test_kill_at_any_line_of_a_restore_leaves_the_old_or_the_new_state(machine, tmp_path):
    def trace(frame, event, argument):
        if Path(frame.f_code.co_filename).parent.name != "sqlite":
            return None
        images.add(tuple((path.name, path.read_bytes()) for path in sorted((tmp_path / "live").iterdir())))
        return trace

    images, found, tracer = set(), set(), sys.gettrace()
    batch(machine, add(2, 30_000))
    with opened(tmp_path / "live" / "db") as live, machine.snapshot() as chunks:
        batch(live, add(1, 9000))
        sys.settrace(trace)
        try:
            live.restore(chunks, 5, b"new")
        finally:
            sys.settrace(tracer)
    for number, image in enumerate(images):
        for name, data in image:
            (tmp_path / f"{number}{name}").write_bytes(data)
        with closing(make(tmp_path / f"{number}db")) as survivor:
            found.add((*survivor.open(), *column(survivor, ROWS)))
    assert found == {(b"bookmark", "1:9000"), (b"new", "2:30000")}
    assert not list(tmp_path.glob("*-new*"))
