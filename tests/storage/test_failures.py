"""The first failed write or sync stops the log store for good, and a full disk leaves no partial record."""

import errno
import threading
from pathlib import Path

import pytest

from fencepost.base.errors import Outcome, StorageError, StorageFull
from fencepost.raft.core.entry import HardState
from fencepost.storage.disk import RealDisk
from fencepost.storage.log import segments
from fencepost.storage.log.store import FileLogStore
from fencepost.storage.reader import read_log
from fencepost.testing.virtual.files.disk import SimDisk, SimFile

from .world import FIRST, ROOT, Log, entries, open_directory, open_log, opened, recover


@pytest.fixture
def no_preallocation(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable preallocation, which would let a record fit although the test has filled the disk."""
    monkeypatch.setattr(segments.ActiveSegment, "write_ahead", lambda self, limit: None)


def write_three(log: Log) -> None:
    for index in range(1, 4):
        log.wait(log.write(entries(index, index)))


@pytest.mark.scenario("S12")
@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
@pytest.mark.parametrize("operation", ["write", "sync_data"])
@pytest.mark.usefixtures("no_preallocation")
def test_first_io_failure_stops_the_store(operation: str, code: int) -> None:
    """One call fails and the next would succeed, but no later write is ever acknowledged."""
    disk = SimDisk()
    log = open_log(disk)
    write_three(log)
    disk.fail(operation, 1, code)
    failing = log.write(entries(4, 4))
    error = log.wait_failed()
    assert isinstance(error, StorageFull if code == errno.ENOSPC else StorageError)
    assert error.outcome is Outcome.UNKNOWN
    assert FIRST in error.message
    assert error.tried
    assert error.next_step
    calls = disk.calls["write"]
    for index in range(5, 8):
        log.write(entries(index, index))
    log.close()
    assert log.acknowledged[-1] < failing
    assert len(log.failures) == 1
    assert disk.calls["write"] == calls
    assert log.store.status().failure is error
    recovered = recover(disk.after_power_loss())
    assert recovered.entries[:3] == entries(1, 3)
    assert len(recovered.entries) <= 4


@pytest.mark.scenario("S12")
def test_recovery_after_a_failed_sync_bypasses_the_page_cache() -> None:
    """The process restarts without a reboot. The page cache then still shows data that never reached the disk."""
    disk = SimDisk()
    log = open_log(disk)
    write_three(log)
    disk.fail("sync_data", 1)
    log.write(entries(4, 4))
    log.wait_failed()
    log.close()
    assert b"4:1:" in disk.read(ROOT / FIRST)
    with opened(disk) as again:
        held = again.recovered.entries
        again.wait(again.write(entries(len(held) + 1, len(held) + 1, term=2)))
        left = disk.after_power_loss()
    assert recover(left).entries == [*held, *entries(len(held) + 1, len(held) + 1, term=2)]


@pytest.mark.scenario("S12")
def test_store_that_trusts_the_page_cache_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimFile, "drop_cache", lambda self: None)
    with pytest.raises((AssertionError, StorageError)):
        test_recovery_after_a_failed_sync_bypasses_the_page_cache()


@pytest.mark.scenario("S12")
@pytest.mark.parametrize("operation", ["sync", "create", "rename", "sync_directory", "truncate", "write"])
@pytest.mark.usefixtures("no_preallocation")
def test_failure_at_any_step_of_starting_a_new_segment_stops_the_store(operation: str) -> None:
    disk = SimDisk()
    log = open_log(disk, segment_bytes=1100)
    log.wait(log.write(entries(1, 1, size=100)))
    with disk.mutex:
        # Let the record's own write succeed, so that the failure hits the creation of the next segment.
        disk.fail(operation, 2 if operation == "write" else 1)
        log.write(entries(2, 2, size=600))
    log.wait_failed()
    log.write(entries(3, 3))
    log.close()
    assert len(log.failures) == 1
    assert log.acknowledged[-1] == 2
    for left in (disk, disk.after_power_loss()):
        recovered = recover(left)
        assert [entry.index for entry in recovered.entries] == [1, 2]


@pytest.mark.scenario("S12")
@pytest.mark.parametrize("operation", ["write", "sync_data"])
def test_failure_while_preallocating_stops_the_store(operation: str) -> None:
    """A failed sync may have lost any unsynced data in the file."""
    disk = SimDisk()
    log = open_log(disk)
    disk.fail(operation, 2)
    log.wait(log.write(entries(1, 1)))
    log.wait_failed()
    log.write(entries(2, 2))
    log.close()
    assert log.acknowledged == [1]
    assert recover(disk.after_power_loss()).entries == entries(1, 1)


@pytest.mark.scenario("S12")
def test_full_disk_at_a_preallocation_sync_stops_the_store() -> None:
    """With delayed allocation, only the sync reports a full disk. The store cannot know which data was lost."""
    disk = SimDisk()
    log = open_log(disk)
    disk.fail("sync_data", 2, errno.ENOSPC)
    log.wait(log.write(entries(1, 1)))
    assert isinstance(log.wait_failed(), StorageFull)
    log.write(entries(2, 2))
    log.close()
    assert log.acknowledged == [1]
    assert recover(disk.after_power_loss()).entries == entries(1, 1)


@pytest.mark.scenario("S11")
@pytest.mark.usefixtures("no_preallocation")
def test_full_disk_leaves_no_partial_record_and_recovers_once_space_is_freed() -> None:
    disk = SimDisk()
    log = open_log(disk)
    for index in range(1, 12):
        log.wait(log.write(entries(index, index)))
    whole = disk.read(ROOT / FIRST)
    for room in (1, 23, 24, 25, 60):
        full = disk.after_kill()
        broken = open_log(full)
        before = full.read(ROOT / FIRST)
        full.capacity_bytes = full.used_bytes + room
        broken.write(entries(12, 12, size=500))
        assert isinstance(broken.wait_failed(), StorageFull)
        assert full.read(ROOT / FIRST) == before
        assert before.startswith(whole)
        assert full.after_power_loss().read(ROOT / FIRST) == before
        broken.close()
        full.capacity_bytes = 1 << 60
        with opened(full) as again:
            assert again.recovered.entries == entries(1, 11)
            again.wait(again.write(entries(12, 12, size=500)))
        assert recover(full).entries[11:] == entries(12, 12, size=500)
    log.close()


@pytest.mark.scenario("S11")
def test_partial_record_is_truncated_at_the_next_open(monkeypatch: pytest.MonkeyPatch) -> None:
    """If the store also fails to truncate the partial record, the next recovery truncates it."""
    disk = SimDisk()
    monkeypatch.setattr(segments.ActiveSegment, "write_ahead", lambda self, limit: None)
    log = open_log(disk)
    write_three(log)
    disk.capacity_bytes = disk.used_bytes + 30
    disk.fail("truncate", 1)
    log.write(entries(4, 4))
    log.wait_failed()
    log.close()
    disk.capacity_bytes = 1 << 60
    assert read_log(ROOT, disk).torn_bytes > 0
    recovered = recover(disk)
    assert recovered.entries == entries(1, 3)
    assert recovered.torn_bytes > 0
    assert recover(disk).torn_bytes == 0


@pytest.mark.scenario("S11")
def test_full_disk_during_preallocation_is_tolerated() -> None:
    disk = SimDisk()
    log = open_log(disk)
    disk.capacity_bytes = disk.used_bytes + 8000
    for index in range(1, 11):
        log.wait(log.write(entries(index, index)))
    assert any(disk.read(ROOT / FIRST)[-512:])  # No preallocated zeros follow the last record.
    log.close()
    assert log.failures == []
    assert recover(disk.after_power_loss()).entries == entries(1, 10)


@pytest.mark.scenario("S11")
def test_start_on_a_full_disk_reports_it() -> None:
    disk = SimDisk()
    with opened(disk) as log:
        write_three(log)
    disk.capacity_bytes = disk.used_bytes
    with pytest.raises(StorageFull, match="no space left") as refusal:
        open_directory(disk)
    assert "free space" in refusal.value.next_step
    assert read_log(ROOT, disk).entries == entries(1, 3)
    disk.capacity_bytes = 1 << 60
    assert recover(disk).entries == entries(1, 3)


@pytest.mark.scenario("S11")
def test_close_on_a_full_disk_succeeds() -> None:
    """Every acknowledged write is durable. Only the closing seal record, which holds no entries, is missing."""
    disk = SimDisk()
    log = open_log(disk)
    write_three(log)
    disk.fail("write", 1, errno.ENOSPC)
    writes = disk.calls["write"]
    log.close()
    assert (disk.calls["write"] > writes, log.failures) == (True, [])
    assert recover(disk).entries == entries(1, 3)


@pytest.mark.scenario("S18")
def test_acknowledging_a_write_does_not_acknowledge_a_later_write() -> None:
    """Entries 1..3 and their replacement are separate writes, and each is durable only after its own sync."""
    disk = SimDisk()
    held: list[tuple[int, list[int]]] = []
    log = open_log(disk)
    at_sync = threading.Event()
    go_on = threading.Event()

    def hold(operation: str) -> None:
        if operation == "sync_data" and not at_sync.is_set():
            at_sync.set()
            assert go_on.wait(60)

    disk.after_step = hold
    log.at_durable = lambda sequence: held.append(
        (sequence, [entry.term for entry in read_log(ROOT, disk.after_power_loss()).entries])
    )
    log.write(entries(1, 3, term=1))
    assert at_sync.wait(60)
    # The first write is in progress, and its replacement is queued after it.
    log.write(entries(1, 3, term=2), truncate_from=1, hard_state=HardState(2, ""))
    go_on.set()
    log.wait(2)
    log.close()
    assert held == [(1, [1, 1, 1]), (2, [2, 2, 2])]


@pytest.mark.scenario("S42")
def test_writes_happen_though_nobody_waits_for_them() -> None:
    """Queued writes complete in order even if no caller waits, and ``close`` waits for them."""
    disk = SimDisk()
    log = open_log(disk)
    stuck = threading.Event()
    go_on = threading.Event()

    def hold(operation: str) -> None:
        if operation == "write" and not stuck.is_set():
            stuck.set()
            assert go_on.wait(60)

    disk.after_step = hold
    log.write(entries(1, 1))
    assert stuck.wait(60)
    for index in range(2, 11):
        log.write(entries(index, index))
    closing = threading.Thread(target=log.close)
    closing.start()
    assert log.acknowledged == []
    go_on.set()
    closing.join(60)
    assert not closing.is_alive()
    assert log.acknowledged[-1] == 10
    assert recover(disk.after_power_loss()).entries == entries(1, 10)


@pytest.mark.scenario("S13")
def test_queued_writes_share_one_sync() -> None:
    disk = SimDisk()
    log = open_log(disk)
    at_sync = threading.Event()
    go_on = threading.Event()

    def hold(operation: str) -> None:
        if operation == "sync_data" and not at_sync.is_set():
            at_sync.set()
            assert go_on.wait(60)

    disk.after_step = hold
    log.write(entries(1, 1))
    assert at_sync.wait(60)
    for index in range(2, 102):
        log.write(entries(index, index))
    go_on.set()
    log.wait(101)
    assert log.acknowledged == [1, 101]
    assert log.store.status().syncs == 2
    log.close()


@pytest.mark.scenario("S41")
def test_listener_exception_fails_the_threaded_store() -> None:
    disk = SimDisk()
    directory = open_directory(disk)
    store, _ = FileLogStore.open(directory)
    log = Log(directory, store, recovered=read_log(ROOT, disk))

    def refuse(sequence: int) -> None:
        raise RuntimeError("the loop is closed")

    store.start(refuse, log.failed)
    log.write(entries(1, 1))
    error = log.wait_failed()
    assert "the loop is closed" in error.message
    log.close()


@pytest.mark.scenario("S41")
def test_close_survives_a_failure_listener_that_raises() -> None:
    disk = SimDisk()
    directory = open_directory(disk)
    store, _ = FileLogStore.open(directory)

    def refuse(value: object) -> None:
        raise RuntimeError("the loop is closed")

    store.start(refuse, refuse)
    log = Log(directory, store, recovered=read_log(ROOT, disk))
    log.write(entries(1, 1))
    log.close()
    assert store.status().failure is not None


def test_a_store_that_was_never_started_writes_at_close() -> None:
    disk = SimDisk()
    directory = open_directory(disk)
    store, recovered = FileLogStore.open(directory)
    Log(directory, store, recovered).write(entries(1, 3))
    store.close()
    store.close()
    directory.close()
    assert recover(disk).entries == entries(1, 3)


@pytest.mark.scenario("S17")
def test_writes_that_are_inconsistent_with_the_log_are_refused_at_once() -> None:
    """Inconsistent writes are bugs in the caller, and must be stopped before they reach the disk."""
    disk = SimDisk()
    log = open_log(disk)
    log.wait(log.write(entries(1, 5, term=2), hard_state=HardState(2, "n1"), commit_index=3))
    calls = disk.calls["write"]
    with pytest.raises(AssertionError, match="truncation from 3; committed up to 3"):
        log.write(truncate_from=3)
    with pytest.raises(AssertionError, match="truncation from 7"):
        log.write(truncate_from=7)
    with pytest.raises(AssertionError, match="do not follow index 5"):
        log.write(entries(7, 7))
    with pytest.raises(AssertionError, match="do not follow index 5"):
        log.write([*entries(6, 6), *entries(8, 8)])
    with pytest.raises(AssertionError, match="commit index 6"):
        log.write(commit_index=6)
    with pytest.raises(AssertionError, match="hard state"):
        log.write(hard_state=HardState(1, ""))
    with pytest.raises(AssertionError, match="hard state"):
        log.write(hard_state=HardState(2, "n2"))
    log.sequence = 0
    with pytest.raises(AssertionError, match="write 1 after write 1"):
        log.write()
    assert disk.calls["write"] == calls
    log.close()
    with pytest.raises(AssertionError, match="append after close"):
        log.write()
    with pytest.raises(AssertionError, match="started before"):
        log.store.start(log.durable, log.failed)


@pytest.mark.scenario("S43")
@pytest.mark.requirement(91)
def test_writer_thread_ends_with_close(tmp_path: Path) -> None:
    before = set(threading.enumerate())
    log = open_log(RealDisk(), tmp_path / "n1")
    (writer,) = set(threading.enumerate()) - before
    threads = set()
    log.at_durable = lambda sequence: threads.add(threading.current_thread())
    log.wait(log.write(entries(1, 1)))
    log.close()
    assert threads == {writer}
    assert not writer.is_alive()
