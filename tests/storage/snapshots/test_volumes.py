"""Volumes are written once, sent once, verified, and deleted when nothing needs them."""

import google_crc32c
import pytest
from structlog.testing import capture_logs

from fencepost.base.errors import StorageCorrupt, StorageFull
from fencepost.raft.core.contents import Contents, Volume, VolumeName
from fencepost.storage.snapshots.volumes import VolumeFiles
from fencepost.testing.virtual.files.disk import NO_LIMIT, SimDisk

from .. import saved
from ..crashes import crash_at_every_step
from ..snapshots_helpers import open_store
from ..world import label

SIZE = 600


def state(*numbers):
    held = {number: bytes([number]) * SIZE for number in numbers}
    volumes = [Volume(VolumeName(number, SIZE, google_crc32c.value(data)), data) for number, data in held.items()]
    return Contents(volumes, [b"the body of a snapshot"])


def holding(*numbers, index=50):
    disk = SimDisk()
    store = open_store(disk)
    store.write(label(index), state(*numbers))
    return disk, store


def holds(store, *numbers):
    return b"".join(store.contents(store.newest())) == b"".join(state(*numbers))


def files(disk):
    return {int(path.name[:16]): path for path in disk.files() if path.suffix == ".volume"}


def send(source, target, *, chunk=250, start=0, until=None):
    """Transfer a snapshot from ``source`` to ``target``, and return the number of bytes sent."""
    snapshot, offset, sent = source.newest(), start, 0
    while offset < (until or snapshot.size_bytes):
        data = source.read(snapshot, offset, chunk)
        offset, sent = target.store_chunk(snapshot, offset, data), sent + len(data)
    assert until or target.finish(snapshot)
    return sent


def test_a_snapshot_writes_only_new_volumes():
    disk, _ = holding(1, 2)
    store, contents = open_store(disk), state(1, 2, 3)
    contents.volumes[0].read = contents.volumes[1].read = None
    store.write(label(60), contents)
    assert holds(open_store(disk), 1, 2, 3)


@pytest.mark.parametrize("chunk", [5, 250, 10_000])
def test_only_missing_volumes_are_sent(chunk):
    (_, leader), (disk, follower) = holding(1, 2, 3, 4), holding(1, 3, index=10)
    assert send(leader, follower, chunk=chunk) == leader.newest().size_bytes - 2 * SIZE
    assert holds(open_store(disk), 1, 2, 3, 4)


def test_a_transfer_keeps_intact_volumes_across_a_restart():
    (_, leader), disk = holding(1, 2, 3), SimDisk()
    send(leader, open_store(disk), until=2 * SIZE + 200)
    disk.rot(files(disk)[1], 7, 1)
    assert send(leader, open_store(disk)) == leader.newest().size_bytes - SIZE
    assert holds(open_store(disk), 1, 2, 3)


def test_taking_a_snapshot_during_a_transfer_keeps_the_received_volumes():
    (_, leader), (_, follower) = holding(1, 2), holding(index=10)
    sent = send(leader, follower, until=SIZE + 200)
    follower.write(label(20), state())
    send(leader, follower, start=sent)
    assert holds(follower, 1, 2)


def test_damage_in_transit_is_refused():
    snapshot, stream = holding(1)[1].newest(), b"".join(state(1))
    for at in [*range(40), len(stream) - 1]:
        store = open_store(SimDisk())
        store.store_chunk(snapshot, 0, stream[:at] + bytes([stream[at] ^ 1]) + stream[at + 1 :])
        assert not store.finish(snapshot)


@pytest.mark.parametrize(
    "data", [None, b"", bytes(SIZE), b"\2" * (SIZE + 1)], ids=["missing", "empty", "zeros", "long"]
)
def test_a_damaged_volume_is_neither_opened_nor_sent_nor_saved(data):
    disk, store = holding(1, 2)
    path = files(disk)[2]
    disk.unlink(path) if data is None else disk.poke(path, data)
    for use in (lambda: open_store(disk), lambda: send(store, open_store(SimDisk())), lambda: holds(store)):
        with pytest.raises(StorageCorrupt, match=path.name):
            use()


def test_each_snapshot_reports_a_missing_volume_until_it_is_put_back():
    disk, store = holding(1, 2, 3)
    path = files(disk)[2]
    disk.rename(path, path.with_suffix(".moved"))
    with capture_logs() as lines:
        store.write(label(60), state(2, 3))
        store.write(label(70), state(2, 3))
        disk.rename(path.with_suffix(".moved"), path)
        store.write(label(80), state(2, 3))
    assert [(line["event"], line["count"], line["first"]) for line in lines] == [("volumes_missing", 1, path.name)] * 2
    assert holds(open_store(disk), 2, 3)


def test_a_volume_is_deleted_once_no_snapshot_or_reader_needs_it():
    disk, _ = holding(1, 2)
    store = open_store(disk)
    backup = Contents(store.contents(store.newest()).volumes, state().body)
    for index in (60, 70):
        store.write(label(index), state(2, 3))
    assert b"".join(backup) == b"".join(state(1, 2))
    del backup
    store.write(label(80), state(3))
    assert set(files(disk)) == {2, 3}


def test_volume_stays_in_memory_if_the_disk_is_too_full_to_write_it():
    (disk, store), contents = holding(), state(1)
    disk.capacity_bytes = disk.capacity_bytes - disk.capacity_left + SIZE // 2
    with pytest.raises(StorageFull):
        store.write(label(60), contents)
    disk.capacity_bytes = NO_LIMIT
    store.write(label(60), contents)
    assert holds(open_store(disk), 1)


def test_failed_rewrite_of_a_volume_leaves_the_old_file():
    disk, _ = holding(1)
    volume = state(1).volumes[0]
    disk.rot(files(disk)[1], SIZE - 1, 1)
    volumes = VolumeFiles(disk, files(disk)[1].parent)
    disk.capacity_bytes = disk.capacity_bytes - disk.capacity_left + SIZE // 2
    with pytest.raises(StorageFull):
        volumes.write(volume.name, volume.read(0, SIZE))
    assert volumes.read(volume.name, 0, 10) == volume.read(0, 10)
    assert not volumes.has(volume.name)


def test_snapshot_transfer_that_fills_the_disk_deletes_what_it_wrote():
    (_, leader), (disk, follower) = holding(1, 2, 3, 4, 5), holding(1, index=10)
    disk.capacity_bytes = disk.capacity_bytes - disk.capacity_left + 3 * SIZE
    with pytest.raises(StorageFull):
        send(leader, follower)
    assert set(files(disk)) == {1}


def test_a_crash_at_any_step_leaves_a_whole_snapshot():
    """Starting without volumes, as after an upgrade, the store takes a snapshot, receives one, and deletes a volume."""
    (disk, store), (_, leader) = holding(index=10), holding(2, 3)
    states = [(), (1, 2), (2, 3), (3,)]

    def act(acknowledge):
        store.write(label(20), state(1, 2))
        acknowledge()
        send(leader, store, chunk=SIZE)
        acknowledge()
        store.write(label(60), state(3))

    for image, done, what in crash_at_every_step(disk, act, torn_per_step=3):
        found = open_store(image)
        assert holds(found, *states[done]) or holds(found, *states[done + 1]), what


def test_a_backup_is_restored_into_volumes(monkeypatch):
    monkeypatch.setattr(saved, "CONTENTS", b"".join(state(1, 2)))
    disk = saved.saved(saved.CONTENTS)
    saved.restore(disk)
    assert saved.start(disk.after_power_loss())[1] is not None
    assert set(files(disk)) == {1, 2}


def test_a_part_of_a_volume_that_is_cut_short_is_not_read():
    disk, _ = holding(1)
    disk.poke(path := files(disk)[1], b"\1" * 100)
    with pytest.raises(StorageCorrupt, match="size"):
        VolumeFiles(disk, path.parent).read(state(1).volumes[0].name, 50, 100)


def test_no_volume_is_stored_for_a_catalog_that_is_larger_than_its_snapshot():
    stream = b"".join(state(1)).removesuffix(b"the body of a snapshot")
    snapshot = holding(1)[1].newest()._replace(size_bytes=len(stream))
    store = open_store(disk := SimDisk())
    store.store_chunk(snapshot, 0, stream)
    assert not files(disk)
    assert not store.finish(snapshot)
