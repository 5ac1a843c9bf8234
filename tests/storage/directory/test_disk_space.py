"""A disk that fills up: the warning, releasing the reserve file, and recovery once space is freed."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import structlog

from fencepost.base.errors import StorageFull
from fencepost.raft.core.entry import HardState
from fencepost.storage.directory.disk_space import MEASURE_EVERY_BYTES
from fencepost.storage.directory.identity import DataDirectory
from fencepost.storage.directory.reserve import FREE_SPACE_FACTOR, RESERVE
from fencepost.storage.disk import RealDisk
from fencepost.storage.log.spare import SPARE
from fencepost.storage.log.store import FileLogStore
from fencepost.storage.reader import read_log
from fencepost.testing.virtual.files.disk import SimDisk

from ...processes import run_process
from ..crashes import crash_at_every_step
from ..world import ROOT, Log, entries, open_directory, opened, recover

RESERVE_BYTES = 8192
NO_LIMIT = 1 << 60


def open_with_reserve(disk: SimDisk, *, low_bytes: int = 0, segment_bytes: int = 1 << 20) -> Log:
    directory = open_directory(disk, reserve_bytes=RESERVE_BYTES)
    try:
        store, recovered = FileLogStore.open(directory, segment_bytes=segment_bytes, low_bytes=low_bytes)
    except BaseException:
        directory.close()
        raise
    log = Log(directory, store, recovered, stepped=True)
    store.start_stepped(log.durable, log.failed)
    return log


def has_reserve(disk: SimDisk) -> bool:
    return RESERVE in disk.list_directory(ROOT) and disk.size(ROOT / RESERVE) == RESERVE_BYTES


def fill(disk: SimDisk) -> None:
    """Simulate another program using all remaining space."""
    disk.capacity_bytes = disk.used_bytes


def write_until_it_fails(log: Log, size: int = 500) -> int:
    """Append entries until the log fails, and return the last index that became durable."""
    index = log.store._write_order.last_index
    while not log.failures:
        index += 1
        log.write(entries(index, index, size=size))
        log.store.step()
    return index - 1


def test_reserve_file_is_durable_and_survives_reopening() -> None:
    disk = SimDisk()
    for _ in range(2):
        log = open_with_reserve(disk)
        assert log.store.status().reserve_held
        log.close()
        assert has_reserve(disk.after_power_loss())
    assert disk.read(ROOT / RESERVE) == bytes(RESERVE_BYTES)


def test_no_reserve_is_created_if_space_is_short() -> None:
    disk = SimDisk()
    recover(disk)
    disk.capacity_bytes = disk.used_bytes + FREE_SPACE_FACTOR * RESERVE_BYTES - 1
    log = open_with_reserve(disk)
    assert not log.store.status().reserve_held
    log.close()


def test_free_space_is_measured_after_the_write_is_acknowledged(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = SimDisk()
    seen: list[str] = []
    with opened(disk, segment_bytes=8 << 20, stepped=True) as log:
        look = disk.free_bytes

        def free_bytes(path: Path) -> int:
            seen.append("looked")
            return look(path)

        monkeypatch.setattr(disk, "free_bytes", free_bytes)
        log.at_durable = lambda sequence: seen.append("durable")
        log.write(entries(1, 1, size=MEASURE_EVERY_BYTES))
        log.store.step()
    assert seen[:2] == ["durable", "looked"]


@pytest.mark.scenario("S11")
def test_full_disk_makes_the_store_delete_its_reserve_file_before_the_log_fails() -> None:
    disk = SimDisk()
    log = open_with_reserve(disk)
    log.wait(log.write(entries(1, 1), hard_state=HardState(1, "n1")))
    fill(disk)
    with structlog.testing.capture_logs() as lines:
        held = write_until_it_fails(log)
    assert [line["event"] for line in lines if line["log_level"] == "error"] == ["reserve_given_up", "log_failed"]
    assert held > RESERVE_BYTES // 1024
    assert not has_reserve(disk)
    assert not log.store.status().reserve_held
    assert isinstance(log.failures[0], StorageFull)
    assert "free space" in log.failures[0].next_step
    log.close()
    for left in (disk.after_kill(), disk.after_power_loss()):
        # The log contains every acknowledged entry and no partial record.
        assert read_log(ROOT, left).torn_bytes == 0
        assert read_log(ROOT, left).last_index == held
        left.capacity_bytes = NO_LIMIT
        again = open_with_reserve(left)
        assert again.recovered.last_index == held
        assert has_reserve(left)
        again.wait(again.write(entries(held + 1, held + 1)))
        again.close()


@pytest.mark.scenario("S11")
def test_retry_after_a_full_disk_is_crash_safe_at_every_step() -> None:
    """The store writes part of the record, truncates it, deletes the reserve, and writes the whole record again."""
    disk = SimDisk()
    log = open_with_reserve(disk)
    log.wait(log.write(entries(1, 3), hard_state=HardState(1, "n1")))
    disk.capacity_bytes = disk.used_bytes + 700
    # The record starts in the preallocated space and extends past it.
    whole = [*entries(1, 3), *entries(4, 4, size=6000)]

    def act(acknowledge: Callable[[], None]) -> None:
        log.at_durable = lambda sequence: acknowledge()
        log.wait(log.write(entries(4, 4, size=6000)))

    states = crash_at_every_step(disk, act)
    assert not has_reserve(disk)
    assert len(states) > 8
    for left, acknowledged, what in states:
        found = recover(left, stepped=True).entries
        assert found in (whole[:3], whole), what
        assert found == whole or not acknowledged, what
    log.close()


@pytest.mark.scenario("S11")
def test_reserve_is_recreated_after_compaction_frees_space() -> None:
    disk = SimDisk()
    log = open_with_reserve(disk, segment_bytes=16 * 512)
    for index in range(1, 41):
        log.wait(log.write(entries(index, index, size=900), commit_index=index - 1))
    fill(disk)
    index = 40
    while has_reserve(disk):
        index += 1
        log.wait(log.write(entries(index, index, size=900), commit_index=index - 1))
    log.wait(log.write(compact_to=index - 1, commit_index=index))
    log.wait(log.write(entries(index + 1, index + 1)))
    assert log.failures == []
    assert log.store.seal()
    assert has_reserve(disk)
    assert log.store.status().reserve_held
    log.close()


@pytest.mark.scenario("S11")
@pytest.mark.parametrize("segment_bytes", [1 << 20, 16 * 512])
def test_start_on_a_full_disk_gets_space_by_deleting_the_reserve_file(segment_bytes: int) -> None:
    disk = SimDisk()
    log = open_with_reserve(disk, segment_bytes=segment_bytes)
    for index in range(1, 12):
        log.wait(log.write(entries(index, index, size=900)))
    left = disk.after_kill()
    log.close()
    fill(left)
    again = open_with_reserve(left, segment_bytes=segment_bytes)
    assert again.recovered.last_index == 11
    assert again.directory.boot == 2
    assert not has_reserve(left)
    again.close()


@pytest.mark.scenario("S11")
def test_start_on_a_full_disk_without_reserve_fails_and_changes_nothing() -> None:
    disk = SimDisk()
    with opened(disk, stepped=True) as log:
        log.wait(log.write(entries(1, 3)))
    fill(disk)
    before = {name: disk.read(ROOT / "log" / name) for name in disk.list_directory(ROOT / "log")}
    for _ in range(3):
        with pytest.raises(StorageFull, match="no space left while writing /data/n1/boot") as refusal:
            open_with_reserve(disk)
        assert "free space on the file system of /data/n1, then start the node again" in refusal.value.next_step
    assert {name: disk.read(ROOT / "log" / name) for name in disk.list_directory(ROOT / "log")} == before
    disk.capacity_bytes = NO_LIMIT
    log = open_with_reserve(disk)
    assert log.recovered.entries == entries(1, 3)
    log.close()


@pytest.mark.scenario("S11", "S21")
def test_peer_instance_id_is_saved_even_on_a_full_disk() -> None:
    disk = SimDisk()
    directory = open_directory(disk, reserve_bytes=RESERVE_BYTES)
    fill(disk)
    directory.remember_instance("n2", "aa")
    assert not has_reserve(disk)
    assert directory.known_instances() == {"n2": "aa"}
    directory.close()


@pytest.mark.scenario("S12")
def test_sync_failing_with_no_space_stops_the_store_despite_the_reserve_file() -> None:
    disk = SimDisk()
    log = open_with_reserve(disk)
    log.wait(log.write(entries(1, 1)))
    disk.fail("sync_data", 1, 28)
    log.write(entries(2, 2))
    log.store.step()
    assert isinstance(log.failures[0], StorageFull)
    assert has_reserve(disk)
    log.close()


@pytest.mark.scenario("S11")
def test_full_disk_makes_the_store_delete_its_spare_segment_before_its_reserve_file() -> None:
    disk = SimDisk()
    log = open_with_reserve(disk, segment_bytes=16 * 512)
    index = 0
    while SPARE not in disk.list_directory(ROOT / "log"):
        index += 1
        log.wait(log.write(entries(index, index, size=900)))
    fill(disk)
    while SPARE in disk.list_directory(ROOT / "log"):
        assert has_reserve(disk)
        index += 1
        log.wait(log.write(entries(index, index, size=1900)))
    assert log.failures == []
    log.close()
    assert recover(disk.after_power_loss(), stepped=True).last_index == index


def events(lines: list[Any]) -> list[str]:
    return [line["event"] for line in lines if line["event"].startswith("disk_")]


def test_low_disk_warning_is_logged_once() -> None:
    disk = SimDisk()
    log = open_with_reserve(disk, low_bytes=100_000)
    with structlog.testing.capture_logs() as lines:
        disk.capacity_bytes = disk.used_bytes + 200_000
        log.wait(log.write(entries(1, 1)))
        log.store.seal()
        assert events(lines) == []
        assert not log.store.status().low
        for room in (99_000, 50_000, 110_000):
            disk.capacity_bytes = disk.used_bytes + room
            log.wait(log.write(entries(log.sequence + 1, log.sequence + 1)))
            log.store.seal()
            assert log.store.status().low
            assert log.store.status().free_bytes <= room
        # Free space that hovers around the threshold does not repeat the warning.
        assert events(lines) == ["disk_low"]
        disk.capacity_bytes = disk.used_bytes + 200_000
        log.wait(log.write(entries(log.sequence + 1, log.sequence + 1)))
        log.store.seal()
    assert events(lines) == ["disk_low", "disk_ample"]
    (warning,) = (line for line in lines if line["event"] == "disk_low")
    assert warning["log_level"] == "warning"
    assert warning["low_bytes"] == 100_000
    assert not log.store.status().low
    log.close()


def test_low_disk_is_reported_at_start() -> None:
    disk = SimDisk()
    recover(disk)
    disk.capacity_bytes = disk.used_bytes + 50_000
    with structlog.testing.capture_logs() as lines:
        log = open_with_reserve(disk, low_bytes=100_000)
    assert events(lines) == ["disk_low"]
    log.close()


def test_no_spare_segment_is_kept_while_the_disk_is_low() -> None:
    disk = SimDisk()
    log = open_with_reserve(disk, low_bytes=1 << 40, segment_bytes=16 * 512)
    disk.capacity_bytes = disk.used_bytes + (1 << 20)
    for index in range(1, 30):
        compact_to = index - 2 if index % 9 == 0 else 0
        log.wait(log.write(entries(index, index, size=900), commit_index=index - 1, compact_to=compact_to))
        log.store.seal()
        assert SPARE not in disk.list_directory(ROOT / "log")
    assert log.store.status().segment > 2
    log.close()


# -- a real file system -----------------------------------------------------------------------------


@pytest.fixture
def small_file_system(tmp_path: Path) -> Iterator[Path]:
    """A memory file system of 3 MiB."""
    place = tmp_path / "small"
    place.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=3m", "tmpfs", os.fspath(place)]
    made = run_process(command, exits=None)
    if made.returncode:
        pytest.skip(f"a file system of 3 MiB cannot be mounted here (it takes root): {made.stderr.strip()}")
    yield place
    run_process(["umount", os.fspath(place)])


def open_real(place: Path) -> Log:
    directory = DataDirectory.open(
        place / "n1", cluster_id="c1", node_id="n1", voters=("n1",), disk=RealDisk(), reserve_bytes=256 << 10
    )
    try:
        store, recovered = FileLogStore.open(directory, segment_bytes=256 << 10, low_bytes=1 << 20)
    except BaseException:
        directory.close()
        raise
    log = Log(directory, store, recovered, stepped=True)
    store.start_stepped(log.durable, log.failed)
    return log


def fill_up(ballast: Path) -> None:
    with ballast.open("wb", buffering=0) as file:
        while True:
            file.write(bytes(512))


@pytest.mark.scenario("S11")
def test_full_real_file_system_fails_cleanly_and_recovers(small_file_system: Path) -> None:
    """As the disk fills, the log store warns, deletes its reserve file, and then fails.

    The store cannot be reopened until space is freed.
    """
    log = open_real(small_file_system)
    with structlog.testing.capture_logs() as lines:
        held = write_until_it_fails(log, size=30_000)
    told = [line["event"] for line in lines if line["event"] in ("disk_low", "reserve_given_up", "log_failed")]
    assert told == ["disk_low", "reserve_given_up", "log_failed"]
    log.close()
    assert not (small_file_system / "n1" / RESERVE).exists()
    assert read_log(small_file_system / "n1").last_index == held
    ballast = small_file_system / "ballast"
    with pytest.raises(OSError, match="No space left"):
        fill_up(ballast)
    assert os.statvfs(small_file_system).f_bavail == 0
    with pytest.raises(StorageFull, match="no space left") as refusal:
        open_real(small_file_system)
    assert "free space on the file system of" in refusal.value.next_step
    assert read_log(small_file_system / "n1").last_index == held
    ballast.unlink()
    run_process(["mount", "-o", "remount,size=8m", os.fspath(small_file_system)])
    again = open_real(small_file_system)
    assert again.recovered.last_index == held
    assert again.store.status().reserve_held
    again.wait(again.write(entries(held + 1, held + 1)))
    again.close()
