"""Snapshots on disk: I/O failures, crashes, damage, format versions, and consistency with the log."""

from collections.abc import Callable, Iterator
from contextlib import closing

import pytest

from fencepost.base.errors import NotFound, StorageCorrupt, StorageError, StorageFormatUnknown, StorageFull
from fencepost.raft.core import configuration as configurations
from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.entry import Snapshot
from fencepost.storage.directory.identity import DataDirectory
from fencepost.storage.reader import read_snapshot
from fencepost.storage.snapshots import files as snapshot_files
from fencepost.storage.snapshots.files import Owner, encode_header, parse_snapshot_name, snapshot_name
from fencepost.storage.snapshots.store import FileSnapshotStore, check_log_follows
from fencepost.testing.virtual.files.disk import SimDisk

from ..crashes import crash_at_every_step
from ..disks import TrimmedMeanwhile, format_1
from ..snapshots_helpers import open_store
from ..world import ROOT, label, label_of, open_directory, opened, recover

FOLDER = ROOT / "snapshots"
CONTENTS = b"contents of a snapshot, " * 60


def with_snapshots(*indexes: int) -> SimDisk:
    disk = SimDisk()
    store = open_store(disk)
    for index in indexes:
        store.write(label(index), [CONTENTS])
    return disk


def names(disk: SimDisk) -> list[str]:
    return sorted(disk.list_directory(FOLDER))


def newest_of(disk: SimDisk) -> Snapshot | None:
    return open_store(disk).newest()


# -- failures -----------------------------------------------------------------------------------------

WRITES: dict[str, Callable[[FileSnapshotStore], object]] = {
    "written": lambda store: store.write(label(20), [CONTENTS]),
    "received": lambda store: receive(store, label_of(CONTENTS, 20)),
}


def receive(store: FileSnapshotStore, snapshot: Snapshot) -> None:
    store.store_chunk(snapshot, 0, CONTENTS[:100])
    store.store_chunk(snapshot, 100, CONTENTS[100:])
    assert store.finish(snapshot)


@pytest.mark.scenario("S12")
@pytest.mark.parametrize("how", WRITES)
@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename", "sync_directory"])
def test_io_failure_stops_the_store_and_names_the_file(operation: str, how: str) -> None:
    disk = with_snapshots(10)
    store = open_store(disk)
    disk.fail(operation, 1)
    with pytest.raises(StorageError, match="snapshots/") as failure:
        WRITES[how](store)
    assert not isinstance(failure.value, StorageFull)
    calls = dict(disk.calls)
    later: list[Callable[[], object]] = [
        lambda: store.write(label(30), [CONTENTS]),
        lambda: store.store_chunk(label_of(b"x", 30), 0, b"x"),
    ]
    for act in later:
        with pytest.raises(StorageError) as again:
            act()
        assert again.value is failure.value
    assert dict(disk.calls) == calls
    # The existing snapshot can still be read.
    assert store.newest() == label_of(CONTENTS, 10)
    assert b"".join(store.contents(label_of(CONTENTS, 10))) == CONTENTS
    for left in (disk, disk.after_power_loss()):
        assert newest_of(left) in (label_of(CONTENTS, 10), label_of(CONTENTS, 20))


@pytest.mark.scenario("S12")
def test_failed_deletion_stops_the_store() -> None:
    disk = with_snapshots(10, 20)
    store = open_store(disk)
    disk.fail("unlink", 1)
    with pytest.raises(StorageError, match="tidying"):
        store.write(label(30), [CONTENTS])
    assert newest_of(disk.after_power_loss()) == label_of(CONTENTS, 30)


@pytest.mark.scenario("S11")
@pytest.mark.parametrize("how", WRITES)
@pytest.mark.parametrize("room", [0, 1, 511, 512, 900, len(CONTENTS) - 1])
def test_write_on_a_full_disk_leaves_nothing_and_succeeds_once_space_is_freed(room: int, how: str) -> None:
    disk = with_snapshots(10)
    store = open_store(disk)
    used = disk.used_bytes
    disk.capacity_bytes = used + room
    with pytest.raises(StorageFull, match="no space left"):
        WRITES[how](store)
    assert names(disk) == [snapshot_name(label(10))]
    assert disk.used_bytes == used
    assert store.newest() == label_of(CONTENTS, 10)
    disk.capacity_bytes = 1 << 60
    WRITES[how](store)
    assert newest_of(disk.after_power_loss()) == label_of(CONTENTS, 20)


@pytest.mark.scenario("S11")
def test_partial_transfer_is_discarded_when_the_disk_fills() -> None:
    disk = with_snapshots(10)
    store = open_store(disk)
    snapshot = label_of(CONTENTS, 20)
    store.store_chunk(snapshot, 0, CONTENTS[:100])
    disk.capacity_bytes = disk.used_bytes
    with pytest.raises(StorageFull):
        store.store_chunk(snapshot, 100, CONTENTS[100:])
    disk.capacity_bytes = 1 << 60
    assert store.store_chunk(snapshot, 100, CONTENTS[100:]) == 0
    assert not store.finish(snapshot)


def test_error_from_the_content_source_does_not_fail_the_store() -> None:
    """Even a StorageError from the iterator of the contents leaves the store able to write the next snapshot."""
    disk = SimDisk()
    store = open_store(disk)

    def broken() -> Iterator[bytes]:
        yield CONTENTS
        raise StorageError("of another disk")

    with pytest.raises(StorageError, match="of another disk"):
        store.write(label(10), broken())
    assert names(disk) == []
    store.write(label(10), [CONTENTS])


def test_failed_read_is_reported_and_does_not_stop_the_store() -> None:
    disk = with_snapshots(10)
    store = open_store(disk)
    disk.fail("read", 1)
    with pytest.raises(StorageError, match="reading"):
        store.read(label_of(CONTENTS, 10), 0, 10)
    assert store.read(label_of(CONTENTS, 10), 0, 10) == CONTENTS[:10]


def test_manually_deleted_snapshot_is_not_found() -> None:
    disk = with_snapshots(10)
    store = open_store(disk)
    disk.unlink(FOLDER / snapshot_name(label(10)))
    with pytest.raises(NotFound):
        store.read(label_of(CONTENTS, 10), 5, 10)
    with pytest.raises(NotFound):
        list(store.contents(label_of(CONTENTS, 10)))


# -- crashes ------------------------------------------------------------------------------------------


@pytest.mark.scenario("S14")
@pytest.mark.parametrize("how", WRITES)
def test_crash_leaves_the_old_or_the_new_snapshot(how: str) -> None:
    disk = with_snapshots(5, 10)
    store = open_store(disk)

    def act(acknowledge: Callable[[], None]) -> None:
        WRITES[how](store)
        acknowledge()

    seen = set()
    for left, acknowledged, what in crash_at_every_step(disk, act):
        reopened = open_store(left)
        newest = reopened.newest()
        assert newest is not None, what
        assert newest in (label_of(CONTENTS, 10), label_of(CONTENTS, 20)), what
        assert newest == label_of(CONTENTS, 20) or not acknowledged, what
        assert b"".join(reopened.contents(newest)) == CONTENTS, what
        assert all(parse_snapshot_name(name) for name in names(left)), what
        seen.add(newest)
    assert len(seen) == 2
    assert names(disk) == [snapshot_name(label(10)), snapshot_name(label(20))]


def test_open_deletes_partial_snapshots() -> None:
    disk = SimDisk()
    store = open_store(disk)
    store.store_chunk(label_of(CONTENTS, 20), 0, CONTENTS)
    assert names(disk) == ["receiving.tmp"]
    assert newest_of(disk) is None
    assert names(disk) == []


# -- damage -------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.scenario("S10")
def test_flip_in_any_byte_of_the_newest_snapshot_is_refused() -> None:
    """The store must not fall back to an older snapshot, because the log after that one may be compacted."""
    disk = with_snapshots(5, 10)
    name = snapshot_name(label(10))
    whole = disk.read(FOLDER / name)
    for position in range(len(whole)):
        flipped = bytearray(whole)
        flipped[position] ^= 1 << position % 8
        disk.poke(FOLDER / name, bytes(flipped))
        with pytest.raises((StorageCorrupt, StorageFormatUnknown), match=name):
            open_store(disk)
        assert disk.read(FOLDER / name) == bytes(flipped)


@pytest.mark.scenario("S10")
def test_newest_snapshot_of_the_wrong_length_is_refused() -> None:
    disk = with_snapshots(5, 10)
    name = snapshot_name(label(10))
    whole = disk.read(FOLDER / name)
    for content in (*(whole[:size] for size in range(0, len(whole), 37)), whole[:-1], whole + b"\0"):
        disk.poke(FOLDER / name, content)
        with pytest.raises(StorageCorrupt, match=name):
            open_store(disk)


def test_store_receives_no_snapshot_unless_it_is_told_what_to_admit() -> None:
    with closing(open_directory(SimDisk())) as directory, pytest.raises(AssertionError, match="admit"):
        FileSnapshotStore.open(directory).store_chunk(label(10), 0, CONTENTS)


def test_number_of_kept_snapshots_is_configurable_and_at_least_two() -> None:
    disk = SimDisk()
    directory = open_directory(disk)
    store = FileSnapshotStore.open(directory, kept=3)
    made = [store.write(label(index), [CONTENTS]) for index in (10, 20, 30, 40)]
    assert names(disk) == [snapshot_name(one) for one in made[1:]]
    assert [store.read(one, 0, 8) for one in made[1:]] == [CONTENTS[:8]] * 3
    FileSnapshotStore.open(directory).write(label(50), [CONTENTS])
    assert names(disk) == [snapshot_name(label(index)) for index in (40, 50)]
    with pytest.raises(ValueError, match="kept"):
        FileSnapshotStore.open(directory, kept=1)
    directory.close()


def test_damage_to_an_older_snapshot_is_tolerated() -> None:
    """Recovery does not depend on the older snapshot."""
    disk = with_snapshots(5, 10)
    disk.poke(FOLDER / snapshot_name(label(5)), b"damage")
    store = open_store(disk)
    assert store.newest() == label_of(CONTENTS, 10)
    with pytest.raises(NotFound):
        store.read(label_of(CONTENTS, 5), 0, 1)
    store.write(label(20), [CONTENTS])
    assert names(disk) == [snapshot_name(label(10)), snapshot_name(label(20))]


def test_a_snapshot_under_another_name_or_in_another_directory_is_refused() -> None:
    disk = with_snapshots(10)
    disk.rename(FOLDER / snapshot_name(label(10)), FOLDER / snapshot_name(label(11)))
    with pytest.raises(StorageCorrupt, match=r"it is of index 10, term 1 but has another file name"):
        open_store(disk)
    for owner, refused in ((Owner(b"x" * 16, 1), True), (Owner(own_instance(disk), 2), True), (own(disk), False)):
        made = label_of(CONTENTS, 11)
        disk.poke(FOLDER / snapshot_name(made), encode_header(made, owner) + CONTENTS)
        if refused:
            with pytest.raises(StorageCorrupt, match="another data directory"):
                open_store(disk)
        else:
            assert newest_of(disk) == made


def own_instance(disk: SimDisk) -> bytes:
    directory = open_directory(disk)
    directory.close()
    return bytes.fromhex(directory.instance_id)


def own(disk: SimDisk) -> Owner:
    return Owner(own_instance(disk), 1)


# -- versions -----------------------------------------------------------------------------------------


@pytest.mark.scenario("S55")
def test_a_newer_format_is_refused_and_left_alone() -> None:
    disk = with_snapshots(10)
    path = FOLDER / snapshot_name(label(10))
    newer = disk.read(path)[:8] + b"\0\3" + b"laid out otherwise"
    disk.poke(path, newer)
    with pytest.raises(StorageFormatUnknown, match="format 3 and this program reads up to 2"):
        open_store(disk)
    assert disk.read(path) == newer


@pytest.mark.scenario("S55")
def test_unknown_configuration_field_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The file is intact, so this is a format error. Ignoring the field would lose it."""
    disk = SimDisk()
    store = open_store(disk)
    genuine = configurations.encode_configuration
    with monkeypatch.context() as patch:
        patch.setattr(snapshot_files, "encode_configuration", lambda given: genuine(given) + b"\nwitnesses n9")
        store.write(label(10), [CONTENTS])
    with pytest.raises(StorageFormatUnknown, match="witnesses"):
        open_store(disk)


@pytest.mark.scenario("S55")
def test_snapshot_of_another_raft_group_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = SimDisk()
    store = open_store(disk)
    with monkeypatch.context() as patch:
        patch.setattr(snapshot_files, "GROUP", 3)
        store.write(label(10), [CONTENTS])
    with pytest.raises(StorageFormatUnknown, match="of group 3"):
        open_store(disk)


def test_format_1_directory_gets_a_snapshot_folder() -> None:
    disk = format_1()
    for left, _, what in crash_at_every_step(disk, lambda acknowledge: _open(disk)):
        assert newest_of(left) is None, what
        open_store(left).write(label(5), [CONTENTS])
        again = left.after_power_loss()
        assert newest_of(again) == label_of(CONTENTS, 5), what
        assert len(recover(again).entries) == 9, what


def _open(disk: SimDisk) -> None:
    open_store(disk)


@pytest.mark.scenario("S21")
def test_snapshots_without_an_identity_are_refused() -> None:
    """Initializing the directory again would discard snapshots that may belong to this node."""
    disk = with_snapshots(10)
    disk.unlink(ROOT / "identity")
    for name in ("boot", "instances", "log"):
        del disk.node(ROOT).seen[name]
    with pytest.raises(StorageCorrupt, match="it is missing, but there is snapshots"):
        open_directory(disk)
    disk.open(ROOT / "identity.new", create=True).close()
    with pytest.raises(StorageCorrupt, match=f"it is missing, but there is snapshots/{snapshot_name(label(10))}"):
        open_directory(disk)


@pytest.mark.parametrize(
    "name",
    [
        "writing.tmp",
        "10-1.snapshot",
        "0000000000000010-0000000000000001.snapshot.tmp",
        "0000000000000010.snapshot",
        "000000000000001x-0000000000000001.snapshot",
        "0000000000000010-0000000000000001",
        "notes.txt",
    ],
)
def test_other_file_names_are_not_snapshots(name: str) -> None:
    assert parse_snapshot_name(name) is None


@pytest.mark.parametrize("place", [(1, 1), (0, 0), (10**16, 10**17), (2**64 - 1, 2**64 - 1)])
def test_snapshot_name_round_trips(place: tuple[int, int]) -> None:
    assert parse_snapshot_name(snapshot_name(label(*place))) == place


def test_snapshot_file_names_are_ordered_numerically() -> None:
    disk = with_snapshots(9999999999999999, 10**16)
    assert newest_of(disk) == label_of(CONTENTS, 10**16)


# -- consistency with the log ----------------------------------------------------------------------


@pytest.mark.scenario("S14")
@pytest.mark.parametrize(
    ("newest", "begins", "complaint"),
    [
        (None, (0, 0), ""),
        (None, (10, 1), "starts after index 10, and the newest snapshot ends at 0"),
        (label(9, 1), (10, 1), "starts after index 10, and the newest snapshot ends at 9"),
        (label(10, 1), (10, 1), ""),
        (label(10, 2), (10, 1), "starts after index 10, which has term 1 for the log and 2 for the snapshot"),
        (label(12, 2), (10, 1), ""),
        (label(12, 2), (0, 0), ""),
    ],
)
def test_a_log_that_does_not_reach_back_to_the_newest_snapshot_is_refused(
    newest: Snapshot | None, begins: tuple[int, int], complaint: str
) -> None:
    with opened(SimDisk()) as log:
        found = log.recovered._replace(previous_index=begins[0], previous_term=begins[1])
    if not complaint:
        check_log_follows(FOLDER, newest, found)
        return
    with pytest.raises(StorageCorrupt, match=complaint) as refusal:
        check_log_follows(FOLDER, newest, found)
    assert "snapshots" in refusal.value.message


def test_reader_returns_the_newest_snapshot_and_changes_nothing() -> None:
    disk = with_snapshots(5, 10)
    directory: DataDirectory = open_directory(disk)
    calls = {name: disk.calls[name] for name in ("write", "unlink", "rename")}
    assert read_snapshot(ROOT, disk) == label_of(CONTENTS, 10)
    assert {name: disk.calls[name] for name in calls} == calls
    directory.close()
    assert read_snapshot(ROOT, format_1()) is None
    disk.poke(FOLDER / snapshot_name(label(10)), b"damage")
    with pytest.raises(StorageCorrupt):
        read_snapshot(ROOT, disk)


def test_reader_tolerates_concurrent_snapshots() -> None:
    disk = with_snapshots(5)
    before = disk.after_kill()
    store = open_store(disk)
    for index in (10, 20):
        store.write(label(index), [CONTENTS])
    racing = TrimmedMeanwhile(before, disk, snapshot_name(label(5)))
    assert read_snapshot(ROOT, racing) == label_of(CONTENTS, 20)


def test_a_configuration_of_any_length_has_room_in_the_header() -> None:
    disk = SimDisk()
    store = open_store(disk)
    last = None
    for length in range(300, 520, 3):
        configuration = Configuration(("n" * length,))
        last = store.write(label(length, configuration=configuration), [CONTENTS])
        assert read_snapshot(ROOT, disk) == last
    assert newest_of(disk) == last


@pytest.mark.parametrize("how", WRITES)
def test_a_full_disk_gives_the_space_of_a_superseded_snapshot_to_the_next_one(how):
    disk = with_snapshots(5, 10)
    store = open_store(disk)
    disk.capacity_bytes = disk.used_bytes
    with pytest.raises(StorageFull):
        WRITES[how](store)
    assert names(disk) == [snapshot_name(label(10))]
    WRITES[how](store)
    assert newest_of(disk.after_power_loss()) == label_of(CONTENTS, 20)


def test_a_node_without_its_reserve_starts_on_the_space_of_a_superseded_snapshot():
    disk = with_snapshots(5, 10)
    disk.capacity_bytes = disk.used_bytes
    open_directory(disk, reserve_bytes=4096).close()
    assert names(disk.after_power_loss()) == [snapshot_name(label(10))]
