"""Where SQLite's temporary files go."""

from __future__ import annotations

import os
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import pytest

from fencepost.runtime.embedding.sqlite import temporary

from .support import batch, numbers, opened

pytestmark = [pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="it lists the open files")]


@pytest.fixture(autouse=True)
def _no_usual_directory(monkeypatch):
    monkeypatch.setattr("fencepost.runtime.embedding.sqlite.writer.TEMPORARY", temporary._Directory())
    monkeypatch.setattr(temporary, "_USUAL", ())
    for name in ("TMPDIR", "SQLITE_TMPDIR"):
        monkeypatch.delenv(name, raising=False)
    before = setting()
    setting("")
    yield
    setting(before)


def setting(value=None):
    with closing(sqlite3.connect(":memory:")) as db:
        if value is not None:
            db.execute(f"PRAGMA temp_store_directory = '{value}'")
        return (db.execute("PRAGMA temp_store_directory").fetchone() or [""])[0]


def folders_of_temporary_files():
    found = set()
    for link in Path("/proc/self/fd").iterdir():
        with suppress(OSError):
            found |= {target.parent} if (target := link.readlink()).name.endswith("(deleted)") else set()
    return found


def test_undoing_and_sorting_use_files_beside_the_database(tmp_path):
    (folder := tmp_path / "it's").mkdir()
    others = folders_of_temporary_files()
    with opened(folder / "a.db") as machine:
        batch(machine, f"{numbers(100)} INSERT INTO t SELECT i, zeroblob(50000) FROM n")
        with machine.view() as db:
            unread = db.execute("SELECT v FROM t ORDER BY k % 7")
            assert folders_of_temporary_files() - others == {folder}
            unread.close()
        [found] = batch(machine, lambda db: (db.execute("UPDATE t SET v = v || 1"), folders_of_temporary_files())[1])
        assert found - others == {folder}
    assert setting() == ""


def test_directory_is_that_of_a_database_that_is_still_open(tmp_path):
    (second := tmp_path / "second").mkdir()
    with opened(tmp_path / "a.db") as first, opened(second / "a.db"):
        assert setting() == str(tmp_path)
        first.close()
        assert setting() == str(second)


def test_process_is_left_alone_if_the_usual_directory_is_on_the_same_volume(tmp_path, monkeypatch):
    monkeypatch.setattr(temporary, "_USUAL", ("/missing", os.fspath(tmp_path.parent)))
    with opened(tmp_path / "a.db"):
        assert setting() == ""


def test_choice_of_the_operator_or_the_application_stays(tmp_path, monkeypatch):
    (chosen := tmp_path / "chosen").mkdir()
    monkeypatch.setenv("SQLITE_TMPDIR", str(chosen))
    with opened(tmp_path / "a.db"):
        assert setting() == str(chosen)
    setting(tmp_path.parent)
    with opened(tmp_path / "a.db"):
        assert setting() == str(tmp_path.parent)
    assert setting() == str(tmp_path.parent)
