"""The simulated disk: what survives kills, power losses and I/O errors."""

import errno
from pathlib import Path
from random import Random

import pytest

from fencepost.testing.virtual.agenda import ProcessEnded
from fencepost.testing.virtual.files.disk import SimDisk, SimFile

FILE = Path("/a")
SECTOR = 512


def written(disk: SimDisk, content: bytes, *, synced: bool, path: Path = FILE) -> SimFile:
    file = disk.open(path, create=True)
    file.write_at(0, [content])
    if synced:
        file.sync()
        disk.sync_directory(path.parent)
    return file


def test_unsynced_data_survives_kill_but_not_power_loss() -> None:
    disk = SimDisk()
    file = written(disk, b"synced", synced=True)
    file.write_at(6, [b" and ", b"not"])
    written(disk, b"nameless", synced=False, path=Path("/b"))
    disk.kill()
    assert disk.read(FILE) == b"synced and not"
    assert disk.read(Path("/b")) == b"nameless"
    disk.lose_power(None)
    assert disk.read(FILE) == b"synced"
    assert disk.list_directory(Path("/")) == ["a"]
    assert disk.used_bytes == 6


def test_unsynced_rename_is_lost_with_power() -> None:
    disk = SimDisk()
    written(disk, b"old", synced=True)
    new = written(disk, b"new", synced=False, path=Path("/b"))
    new.sync()
    disk.rename(Path("/b"), FILE)
    assert disk.read(FILE) == b"new"
    disk.lose_power(None)
    assert disk.read(FILE) == b"old"


def test_fdatasync_covers_writes_but_not_truncation() -> None:
    disk = SimDisk()
    file = written(disk, b"0123456789", synced=True)
    file.truncate(4)
    file.write_at(4, [b"x"])
    file.sync_data()
    assert disk.read(FILE) == b"0123x"
    disk.lose_power(None)
    assert disk.read(FILE) == b"0123x56789"


def test_torn_write_leaves_any_subset_of_sectors() -> None:
    seen = set()
    for seed in range(200):
        disk = SimDisk()
        file = written(disk, b"-" * 3 * SECTOR, synced=True)
        file.write_at(0, [b"+" * 3 * SECTOR])
        disk.lose_power(Random(seed))
        content = disk.read(FILE)
        sectors = [content[at : at + SECTOR] for at in range(0, 3 * SECTOR, SECTOR)]
        assert all(sector in (b"-" * SECTOR, b"+" * SECTOR) for sector in sectors)
        seen.add("".join(chr(sector[0]) for sector in sectors))
    assert len(seen) == 8


def test_torn_append_can_leave_hole_of_zeros() -> None:
    for seed in range(50):
        disk = SimDisk()
        file = written(disk, b"", synced=True)
        file.write_at(0, [b"1" * SECTOR + b"2" * SECTOR])
        disk.lose_power(Random(seed))
        if disk.read(FILE) == bytes(SECTOR) + b"2" * SECTOR:
            return
    raise AssertionError("the second sector never came without the first")


def test_failed_sync_loses_data_although_next_sync_succeeds() -> None:
    disk = SimDisk()
    file = written(disk, b"first ", synced=True)
    file.write_at(6, [b"second"])
    disk.fail("sync_data")
    with pytest.raises(OSError, match="Input/output"):
        file.sync_data()
    file.sync_data()
    file.sync()
    assert disk.read(FILE) == b"first second", "the cache still shows it"
    file.drop_cache()
    assert disk.read(FILE) == b"first "
    disk.lose_power(None)
    assert disk.read(FILE) == b"first "


def test_disk_operations_fail_once_or_permanently() -> None:
    disk = SimDisk()
    file = written(disk, b"", synced=True)
    disk.fail("write", 2, errno.EIO)
    file.write_at(0, [b"a"])
    with pytest.raises(OSError, match="Input/output") as raised:
        file.write_at(1, [b"b"])
    assert raised.value.errno == errno.EIO
    file.write_at(1, [b"b"])
    assert disk.read(FILE) == b"ab"
    disk.broken["read"] = errno.EROFS
    for _ in range(2):
        with pytest.raises(OSError, match="Read-only"):
            disk.read(FILE)


def test_full_disk_takes_what_fits_until_space_is_freed() -> None:
    disk = SimDisk()
    written(disk, b"x" * 60, synced=True)
    disk.capacity_bytes = 100
    other = disk.open(Path("/b"), create=True)
    assert other.write_at(0, [b"y" * 50]) == 40
    with pytest.raises(OSError, match="No space") as raised:
        other.write_at(40, [b"y" * 10])
    assert raised.value.errno == errno.ENOSPC
    assert other.write_at(10, [b"z" * 10]) == 10, "what is there may be written over"
    disk.unlink(FILE)
    assert disk.used_bytes == 40
    assert other.write_at(40, [b"y" * 10]) == 10


def test_short_write_stops_at_limit() -> None:
    disk = SimDisk()
    disk.write_bytes_max = 4
    file = disk.open(FILE, create=True)
    assert file.write_at(0, [b"abc", b"def"]) == 4
    assert disk.read(FILE) == b"abcd"


@pytest.mark.parametrize("nth", [1, 2, 3])
def test_process_can_be_killed_just_before_a_chosen_disk_operation(nth: int) -> None:
    disk = SimDisk()
    file = written(disk, b"", synced=True)
    ended: list[str] = []
    disk.end_at(nth, lambda: ended.append("ended"))
    for number in range(nth - 1):
        file.write_at(number, [b"x"])
    with pytest.raises(ProcessEnded):
        file.write_at(nth, [b"x"])
    assert ended == ["ended"]
    disk.kill()
    assert disk.read(FILE) == b"x" * (nth - 1)
    with pytest.raises(AssertionError, match="has ended"):
        file.write_at(0, [b"y"])


def test_lock_is_exclusive_and_dies_with_its_process() -> None:
    disk = SimDisk()
    lock = disk.lock(Path("/lock"), "somebody")
    with pytest.raises(BlockingIOError):
        disk.lock(Path("/lock"), "another")
    disk.kill()
    later = disk.lock(Path("/lock"), "another")
    lock.release()  # Releasing a dead process's lock must not release its successor's.
    with pytest.raises(BlockingIOError):
        disk.lock(Path("/lock"), "third")
    later.release()
    disk.lock(Path("/lock"), "third")


def test_disk_can_be_corrupted_restored_from_a_copy_and_wiped() -> None:
    disk = SimDisk()
    file = written(disk, b"abc", synced=True)
    backup = disk.copy()
    disk.rot(FILE, 1, 0x01)
    file.drop_cache()
    assert disk.read(FILE) == b"acc"
    file.write_at(0, [b"xyz"])
    file.sync()
    disk.restore(backup)
    assert disk.read(FILE) == b"abc"
    disk.open(FILE, create=False).write_at(0, [b"new"])
    assert backup.read(FILE) == b"abc", "the backup is independent of the disk"
    disk.wipe()
    assert disk.list_directory(Path("/")) == []
    assert disk.used_bytes == 0


def test_disk_supports_partial_reads_and_lists_files_in_sorted_order() -> None:
    disk = SimDisk()
    written(disk, b"0123456789", synced=True)
    disk.make_directory(Path("/d"))
    written(disk, b"", synced=True, path=Path("/d/z"))
    written(disk, b"", synced=True, path=Path("/c"))
    assert disk.read_at(FILE, 3, 4) == b"3456"
    assert disk.read_at(FILE, 8, 4) == b"89"
    assert disk.files() == [FILE, Path("/c"), Path("/d/z")]
