"""The index of ids behaves like a dictionary, at any size, across snapshots, and never hides a damaged volume."""

import tracemalloc
from random import Random

import pytest

from fencepost.base.errors import StorageCorrupt
from fencepost.raft.core import id_index
from fencepost.raft.core.id_index import IdIndex


def filled(count, width="H", batch=500):
    index = IdIndex(width, 1)
    for first in range(0, count, batch):
        index.add([f"id-{number}" for number in range(first, min(first + batch, count))], 7)
        index.settle()
    return index


def copy_of(index, width="H"):
    copy = IdIndex(width, 1)
    copy.restore(index.capture(), index.volumes)
    return copy


@pytest.fixture
def small_shards(monkeypatch):
    monkeypatch.setattr(id_index, "SHARD_IDS_MAX", 64)
    monkeypatch.setattr(id_index, "RECENT_MIN", 16)


def test_stored_bytes_are_the_same_in_every_release():
    index = IdIndex("H", 1)
    index.add([""], 0x0102)
    # The specification of XXH3 gives this hash for the empty input.
    assert index.capture().shards == [(0, 64, None, (0x2D06800538D394C2).to_bytes(8, "little") + b"\x02\x01")]
    assert [tuple(each.name) for each in filled(20_000).volumes] == [(6, 165000, 294625812)]


@pytest.mark.parametrize("width", ["H", "I", "Q"])
@pytest.mark.parametrize("seed", range(3))
def test_index_agrees_with_a_dictionary(small_shards, width, seed):
    random, index, model = Random(seed), IdIndex(width, 1), {}
    for value in range(1, 120):
        names = [f"é-{random.randrange(3000)}" for _ in range(random.choice((1, 5, 100)))]
        index.add(names, value)
        index.settle()
        model |= dict.fromkeys(names, value)
        if random.random() < 0.1:
            index.floor = random.randint(index.floor, value)
            model = {name: each for name, each in model.items() if each >= index.floor}
        if random.random() < 0.1:
            index = copy_of(index, width)
        if value % 17 == 0:
            assert {name: found for n in range(3000) if (found := index.get(name := f"é-{n}"))} == model
    assert len(index.volumes) > 4


def test_replicas_build_the_same_volumes_whatever_the_order_of_a_batch_and_their_restarts(small_shards):
    one, other = IdIndex("H", 1), IdIndex("H", 1)
    for first in range(0, 1000, 25):
        names = [str(number) for number in range(first, first + 25)]
        one.add(names, first)
        for name in reversed(names):
            other.add([name], first)
        one.settle()
        other.settle()
        other = copy_of(other)
        assert one.capture() == other.capture()


def test_rewrites_drop_the_ids_below_the_floor(small_shards):
    index = IdIndex("I", 1)
    for value in range(300):
        index.floor = max(value - 10, 0)
        index.add([f"{value}-{number}" for number in range(20)], value)
        index.settle()
    assert index.count < 400


def test_few_new_ids_cause_a_read_and_none_is_found():
    index, reads = filled(30_000), []
    for volume in index.volumes:
        volume.read = lambda offset, length, read=volume.read: reads.append(length) or read(offset, length)
    assert not any(index.get(f"new-{number}") for number in range(20_000))
    assert 0 < len(reads) < 200
    assert max(reads) == 4096


def test_damaged_page_is_an_error_and_never_makes_an_id_new():
    index = filled(1000, batch=1000)
    (volume,) = index.volumes
    data = bytearray(volume.read(0, volume.name.size))
    data[5] ^= 1
    volume.read = lambda offset, length: bytes(data[offset : offset + length])
    errors = 0
    for number in range(1000):
        try:
            assert index.get(f"id-{number}") == 7
        except StorageCorrupt:
            errors += 1
    assert errors >= 512
    assert isinstance(index.failure, StorageCorrupt)


def test_snapshot_without_one_of_the_volumes_is_refused():
    with pytest.raises(StorageCorrupt, match="lacks a volume"):
        IdIndex("H", 1).restore(filled(100).capture(), [])


@pytest.mark.slow
def test_an_id_takes_ten_bytes_on_disk_and_under_two_in_memory():
    index = filled(count := 1_000_000)
    stored = index.capture()
    assert sum(each.name.size for each in index.volumes) + sum(len(each.recent) for each in stored.shards) == 10 * count
    assert max(each.name.size for each in index.volumes) < 10 * id_index.SHARD_IDS_MAX
    tracemalloc.start()
    try:
        copy = IdIndex("H", 1)
        copy.restore(stored, index.volumes)
        assert tracemalloc.get_traced_memory()[0] < 2 * count
    finally:
        tracemalloc.stop()
    assert all(copy.get(f"id-{number}") == 7 for number in range(0, count, 101))
