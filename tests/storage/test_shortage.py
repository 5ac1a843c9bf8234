"""Opening files while the process has no descriptors."""

import errno
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import pytest

from fencepost.base.errors import StorageError
from fencepost.storage import shortage as module
from fencepost.storage.disk import RealDisk
from fencepost.storage.shortage import DOUBTS_MAX, SPARES, Shortage, shortage_behind
from fencepost.storage.statefiles import read_state, write_state

from ..descriptors import LIMIT, exhausted, forbidden
from ..waiting import eventually


@pytest.fixture
def shortage(monkeypatch):
    """The test's thread stands for the node's loop."""
    monkeypatch.setattr(module, "PAUSE_S", 0.001)
    monkeypatch.setattr(module, "LINGER_S", 0)
    made = Shortage()
    made.begin()
    yield made
    made.end()


@pytest.fixture
def worker():
    with ThreadPoolExecutor(1) as pool:
        yield pool


def failing(*errors):
    """A call that raises each of the errors once, and then returns True."""
    left = list(errors)

    def call():
        if left:
            raise left.pop(0)
        return True

    return call


def cannot_open():
    with pytest.raises(sqlite3.OperationalError) as caught:
        sqlite3.connect("/missing/a.db")
    return caught.value


def test_worker_waits_and_the_shortage_is_reported_while_it_lasts(worker, shortage, tmp_path):
    disk = RealDisk(shortage.retry)
    with exhausted():
        written = worker.submit(write_state, disk, tmp_path / "a", "kind", {"n": 1})
        reason = eventually(shortage.reason, within_s=30, what="the report")
        assert reason == f"the process is out of file descriptors (its limit is {LIMIT})"
        assert not written.done()
    written.result()
    assert (read_state(disk, tmp_path / "a", "kind"), shortage.reason()) == ({"n": 1}, "")


def test_loop_goes_on_at_once_although_every_free_descriptor_is_taken_again(shortage, tmp_path, monkeypatch):
    monkeypatch.setattr(module, "LOOP_WAIT_S", 0)
    disk = RealDisk(shortage.retry)
    with exhausted():
        for n in range(2 * SPARES):
            write_state(disk, tmp_path / "a", "kind", {"n": n})
            assert read_state(disk, tmp_path / "a", "kind") == {"n": n}
            assert disk.read_at(tmp_path / "a", 0, 8) == b"fencepst"
            with pytest.raises(OSError, match="Too many"):
                os.open(os.devnull, os.O_RDONLY)


def test_loop_does_not_wait_for_ever(shortage, tmp_path, monkeypatch):
    monkeypatch.setattr(module, "LOOP_WAIT_S", 0.01)
    with forbidden(), pytest.raises(StorageError, match="out of file descriptors") as caught:
        write_state(RealDisk(shortage.retry), tmp_path / "a", "kind", {})
    assert "ulimit -n" in caught.value.next_step


def test_end_releases_a_waiting_worker(worker, shortage, tmp_path):
    with forbidden():
        listed = worker.submit(RealDisk(shortage.retry).list_directory, tmp_path)
        eventually(shortage.reason, within_s=30, what="the report")
        shortage.end()
        assert listed.exception().errno == errno.EMFILE


def test_node_that_has_not_begun_fails_at_once(tmp_path):
    with forbidden(), pytest.raises(StorageError, match="out of file descriptors"):
        write_state(RealDisk(Shortage().retry), tmp_path / "a", "kind", {})


def test_limit_of_the_system_is_waited_for_too(worker, shortage, caplog):
    assert worker.submit(shortage.retry, failing(OSError(errno.ENFILE, "file table overflow"))).result()
    assert "the system is out of file descriptors" in caplog.text


def test_failed_sync_is_final_even_if_it_follows_a_shortage(worker, shortage):
    failure = OSError(errno.EIO, "input/output error")
    failure.__context__ = OSError(errno.EMFILE, "too many open files")
    assert worker.submit(shortage.retry, failing(failure)).exception() is failure


@pytest.mark.parametrize("times", [DOUBTS_MAX, DOUBTS_MAX + 1])
def test_sqlite_is_doubted_only_a_few_times_if_there_are_descriptors(worker, shortage, times, caplog):
    error = cannot_open()
    tried = worker.submit(shortage.retry, failing(*[error] * times))
    assert tried.exception() is (error if times > DOUBTS_MAX else None)
    assert "descriptors_exhausted" not in caplog.text


def test_error_without_a_number_counts_only_while_descriptors_are_short():
    errors = [cannot_open(), ImportError(f"cannot open shared object file: {os.strerror(errno.EMFILE)}")]
    assert not any(map(shortage_behind, errors))
    with exhausted():
        assert all(map(shortage_behind, errors))
        assert not shortage_behind(ValueError(f"the application's own: {os.strerror(errno.EMFILE)}"))
