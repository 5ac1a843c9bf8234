"""Writing a batch: one write and one sync, short writes continued, and no buffers copied."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import cast

import pytest

from fencepost.storage.disk import Buffer, File, write_fully
from fencepost.storage.log import store as log_store
from fencepost.testing.virtual.files.disk import SimDisk, SimFile

from ..world import ROOT, entries, opened, recover


@pytest.mark.scenario("S13")
@pytest.mark.parametrize("most", [1, 2, 3, 7, 99, 1000])
def test_short_write_is_continued_at_any_offset(most: int) -> None:
    disk = SimDisk()
    disk.make_directory(ROOT.parent)
    file = disk.open(ROOT, create=True)
    disk.write_bytes_max = most
    buffers: list[Buffer] = [b"", b"abc", b"", b"d", memoryview(b"xefghx")[1:5], b"i" * 90, b""]
    assert write_fully(file, 5, buffers) == 98
    assert disk.read(ROOT) == bytes(5) + b"abcdefgh" + b"i" * 90


@pytest.mark.scenario("S13")
def test_rest_of_a_short_write_is_not_copied() -> None:
    large = b"x" * 100_000
    seen: list[list[Buffer]] = []

    def write_at(offset: int, buffers: Sequence[Buffer]) -> int:
        seen.append(list(buffers))
        return min(10 if len(seen) == 1 else 1 << 30, sum(map(len, buffers)))

    assert write_fully(cast(File, SimpleNamespace(write_at=write_at)), 0, [b"a" * 8, large, b"z"]) == 100_009
    rest, last = seen[1]
    assert isinstance(rest, memoryview)
    assert rest.obj is large
    assert len(rest) == 99_998
    assert last == b"z"


@pytest.mark.parametrize("count", [1, 2, 100, log_store.PIECES_MAX + 10])
def test_a_batch_is_one_write_and_one_sync_however_many_writes_it_holds(count: int) -> None:
    disk = SimDisk()
    steps: list[str] = []
    with opened(disk, segment_bytes=1 << 30, stepped=True) as log:
        for index in range(1, count + 1):
            log.write(entries(index, index))
        disk.after_step = steps.append
        log.at_durable = lambda sequence: steps.append("acknowledged")
        assert log.store.step()
        assert steps[:3] == ["write", "sync_data", "acknowledged"]
        disk.after_step = lambda step: None
        assert log.acknowledged == [count]
    assert recover(disk.after_power_loss()).entries == entries(1, count)


def test_large_payloads_are_written_without_being_joined(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = SimDisk()
    sizes: list[list[int]] = []
    genuine = SimFile.write_at

    def write_at(self: SimFile, offset: int, buffers: Sequence[Buffer]) -> int:
        sizes.append([len(buffer) for buffer in buffers])
        return genuine(self, offset, buffers)

    with opened(disk, segment_bytes=1 << 30, stepped=True) as log:
        log.write(entries(1, 1, size=50_000))
        log.write(entries(2, 2, size=70_000))
        monkeypatch.setattr(SimFile, "write_at", write_at)
        log.store.step()
    assert [size > 49_000 for size in sizes[0] if size > 1000] == [True, True]
    assert max(sizes[0]) < 71_000
