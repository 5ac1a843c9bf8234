"""The stepped mode of the log store, in which the caller drives it deterministically without a thread."""

import errno
import threading
from collections.abc import Callable

import pytest

from fencepost.base.errors import StorageError, StorageFull
from fencepost.raft.core.entry import HardState
from fencepost.storage.directory.identity import read_identity
from fencepost.storage.log.recovery import load_log
from fencepost.testing.virtual.files.disk import SimDisk

from ..world import ROOT, Log, entries, open_log, recover


def open_stepped(disk: SimDisk, *, segment_bytes: int = 1 << 20) -> Log:
    return open_log(disk, segment_bytes=segment_bytes, stepped=True)


def is_sealed(disk: SimDisk) -> bool:
    left = disk.after_power_loss()
    return load_log(left, ROOT / "log", bytes.fromhex(read_identity(left, ROOT).instance_id)).sealed


def test_store_without_a_thread_does_nothing_until_the_caller_steps_it() -> None:
    disk = SimDisk()
    before = threading.active_count()
    log = open_stepped(disk)
    calls = dict(disk.calls)
    log.write(entries(1, 1))
    log.write(entries(2, 2))
    assert threading.active_count() == before
    assert dict(disk.calls) == calls
    assert log.acknowledged == []
    assert log.store.step()
    assert log.acknowledged == [2]
    assert recover(disk.after_power_loss()).entries == entries(1, 2)
    calls = dict(disk.calls)
    assert not log.store.step()
    assert dict(disk.calls) == calls
    log.close()


def test_empty_end_record_is_written_on_request_only_after_new_writes() -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    assert not log.store.seal()
    log.write(entries(1, 1))
    assert not log.store.seal()
    log.store.step()
    assert not is_sealed(disk)
    assert log.store.seal()
    assert is_sealed(disk)
    assert not log.store.seal()
    log.write(entries(2, 2))
    log.store.step()
    assert not is_sealed(disk)
    log.close()
    assert is_sealed(disk)
    assert recover(disk).entries == entries(1, 2)


@pytest.mark.scenario("S12")
@pytest.mark.parametrize(("code", "kind"), [(errno.EIO, StorageError), (errno.ENOSPC, StorageFull)])
@pytest.mark.parametrize("operation", ["write", "sync_data"])
def test_first_failure_in_a_step_stops_the_store(operation: str, code: int, kind: type[StorageError]) -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    log.wait(log.write(entries(1, 1)))
    disk.fail(operation, 1, code)
    log.write(entries(2, 2))
    assert log.store.step()
    assert [type(failure) for failure in log.failures] == [kind]
    assert log.store.status().failure is log.failures[0]
    calls = dict(disk.calls)
    log.write(entries(3, 3))
    assert not log.store.step()
    assert not log.store.seal()
    log.close()
    assert dict(disk.calls) == calls
    assert log.acknowledged == [1]
    assert len(log.failures) == 1


@pytest.mark.scenario("S12")
def test_failed_write_of_the_empty_end_record_stops_the_store() -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    log.wait(log.write(entries(1, 1)))
    disk.fail("sync_data", 1)
    assert log.store.seal()
    assert len(log.failures) == 1
    log.write(entries(2, 2))
    assert not log.store.step()
    log.close()
    assert log.acknowledged == [1]


@pytest.mark.scenario("S41")
def test_listener_exception_fails_the_store() -> None:
    disk = SimDisk()
    log = open_stepped(disk)

    def refuse(sequence: int) -> None:
        raise RuntimeError("the loop is closed")

    log.at_durable = refuse
    log.write(entries(1, 1))
    assert log.store.step()
    assert "the loop is closed" in log.failures[0].message
    log.close()


@pytest.mark.scenario("S42")
def test_close_finishes_queued_writes() -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    for index in range(1, 6):
        log.write(entries(index, index))
    log.close()
    assert log.acknowledged == [5]
    assert recover(disk.after_power_loss()).entries == entries(1, 5)


def disk_operations_of_a_run(stepped: bool) -> list[str]:
    """Run a workload and return each disk operation with the disk usage after it."""
    disk = SimDisk()
    seen: list[str] = []
    disk.after_step = lambda operation: seen.append(f"{operation} {disk.used_bytes}")
    log = open_log(disk, segment_bytes=1100, stepped=stepped)
    for index in range(1, 11):
        sequence = log.write(
            entries(index, index, size=300), hard_state=HardState(index, "n1"), commit_index=max(0, index - 2)
        )
        log.wait(sequence)
    log.close()
    return seen


def test_stepped_run_is_deterministic_and_matches_the_threaded_run() -> None:
    first = disk_operations_of_a_run(stepped=True)
    assert len(first) > 60
    assert disk_operations_of_a_run(stepped=True) == first
    assert disk_operations_of_a_run(stepped=False) == first


def closed(log: Log) -> None:
    log.close()
    log.store.step()


@pytest.mark.parametrize(
    "misuse",
    [
        lambda log: log.store.start(log.durable, log.failed),
        lambda log: log.store.start_stepped(log.durable, log.failed),
        closed,
    ],
)
def test_store_cannot_be_started_twice_or_stepped_after_close(misuse: Callable[[Log], None]) -> None:
    log = open_stepped(SimDisk())
    with pytest.raises(AssertionError):
        misuse(log)
    log.close()


def test_store_with_a_writer_thread_refuses_to_be_stepped_by_the_caller() -> None:
    log = open_log(SimDisk())
    for drive in (log.store.step, log.store.seal):
        with pytest.raises(AssertionError, match="without a thread"):
            drive()
    log.close()
