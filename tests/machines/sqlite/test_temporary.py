"""Where SQLite's temporary files go."""

import os
import sqlite3
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import pytest

from fencepost.machines.sqlite import temporary
from fencepost.storage.disk import RealDisk

from .support import batch, numbers, opened

pytestmark = [pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="it lists the open files")]


@pytest.fixture(autouse=True)
def _no_usual_directory(monkeypatch):
    directory = temporary._Directory()
    for module in ("writer", "database", "inbox"):
        monkeypatch.setattr(f"fencepost.machines.sqlite.{module}.TEMPORARY", directory)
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


@pytest.fixture
def other_volume(tmp_path, monkeypatch):
    """The usual directory, on another volume than ``tmp_path``."""
    places = [each for each in ("/dev/shm", "/var/tmp") if os.access(each, os.W_OK)]
    if not (places := [each for each in places if os.stat(each).st_dev != tmp_path.stat().st_dev]):
        pytest.skip("it needs two volumes")
    with tempfile.TemporaryDirectory(dir=places[0]) as folder:
        monkeypatch.setattr(temporary, "_USUAL", ("/missing", folder))
        yield folder


def counted_bytes(machine):
    return machine._inbox_for_copies().space().temporary_bytes


def test_usual_directory_on_another_volume_is_kept_and_not_counted(tmp_path, other_volume):
    with opened(tmp_path / "a.db") as machine:
        assert (setting(), counted_bytes(machine)) == ("", 0)


@pytest.mark.parametrize("has_usual", [False, True])
def test_files_are_counted_only_if_they_have_moved_beside_the_database(tmp_path, monkeypatch, has_usual):
    monkeypatch.setattr(temporary, "_USUAL", (os.fspath(tmp_path.parent),) * has_usual)
    with opened(tmp_path / "a.db") as machine:
        assert setting() == ("" if has_usual else str(tmp_path))
        assert counted_bytes(machine) == (0 if has_usual else (tmp_path / "a.db").stat().st_size)


def test_files_move_once_the_database_has_outgrown_the_usual_directory(tmp_path, other_volume, monkeypatch):
    monkeypatch.setattr(RealDisk, "free_bytes", lambda disk, path: 1 << 20)
    with opened(tmp_path / "a.db") as machine:
        machine._tidy(erases=False)
        assert setting() == ""
        batch(machine, f"{numbers(20)} INSERT INTO t SELECT i, zeroblob(50000) FROM n")
        machine._tidy(erases=False)
        assert setting() == str(tmp_path)
        assert counted_bytes(machine)
    with opened(tmp_path / "a.db"):
        assert setting() == str(tmp_path)


def test_variable_that_was_set_after_sqlite_was_loaded_is_followed(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path.parent))
    with opened(tmp_path / "a.db"):
        assert setting() == str(tmp_path.parent)


def test_choice_of_the_operator_or_the_application_stays(tmp_path, monkeypatch):
    (chosen := tmp_path / "chosen").mkdir()
    monkeypatch.setenv("SQLITE_TMPDIR", str(chosen))
    with opened(tmp_path / "a.db"):
        assert setting() == str(chosen)
    setting(tmp_path.parent)
    with opened(tmp_path / "a.db"):
        assert setting() == str(tmp_path.parent)
    assert setting() == str(tmp_path.parent)
