"""Runs the snapshot store's contract on every implementation, and checks that it catches faults."""

from collections.abc import Callable
from pathlib import Path

import google_crc32c
import pytest

from fencepost.base.errors import FencepostError
from fencepost.raft.core.entry import Snapshot
from fencepost.raft.ports import SnapshotStore
from fencepost.storage.snapshots import files as snapshot_files
from fencepost.storage.snapshots.store import FileSnapshotStore, admit_all
from fencepost.testing.virtual.files.disk import SimDisk, SimFile

from .. import snapshot_contract as contract
from ..memory_snapshots import MemorySnapshotStore
from ..snapshot_contract import CHECKS, Check
from ..world import FakeWorld, RealWorld, open_directory


class OnFiles:
    """A file store in a real folder or on a simulated disk."""

    def __init__(self, world: RealWorld | FakeWorld) -> None:
        self._world = world
        self.store: SnapshotStore = FileSnapshotStore.open(open_directory(world.disk, world.root), admit=admit_all)

    def crash(self) -> OnFiles:
        return OnFiles(self._world.crash())

    def damage(self, snapshot: Snapshot) -> None:
        name = f"snapshots/{snapshot_files.snapshot_name(snapshot)}"
        self._world.damage(name, lambda data: data[:-1] + bytes([data[-1] ^ 1]))


class InMemory:
    def __init__(self, store: MemorySnapshotStore | None = None) -> None:
        self._memory = store or MemorySnapshotStore()
        self.store: SnapshotStore = self._memory

    def crash(self) -> InMemory:
        return InMemory(MemorySnapshotStore(self._memory.published))

    def damage(self, snapshot: Snapshot) -> None:
        data = self._memory.published[snapshot]
        self._memory.published[snapshot] = data[:-1] + bytes([data[-1] ^ 1])


each_check = pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)


@each_check
def test_snapshot_contract_holds_on_a_real_folder(check: Check, tmp_path: Path) -> None:
    check(OnFiles(RealWorld(tmp_path)))


@each_check
def test_snapshot_contract_holds_on_the_simulated_disk(check: Check) -> None:
    check(OnFiles(FakeWorld()))


@each_check
def test_snapshot_contract_holds_in_memory(check: Check) -> None:
    check(InMemory())


def test_snapshot_is_received_despite_short_writes() -> None:
    """A write call may accept fewer bytes than it was given."""
    disk = SimDisk()
    disk.write_bytes_max = 1000
    contract.received_snapshot_is_visible_once_finished(OnFiles(FakeWorld(disk)))


# -- a faulty disk or checksum must be noticed -----------------------------------------------------


def not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renames the file into place before its contents are durable."""
    monkeypatch.setattr(SimFile, "sync", lambda self: None)


def name_not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    genuine = SimDisk.sync_directory

    def skip(self: SimDisk, path: Path) -> None:
        if path.name != "snapshots":
            genuine(self, path)

    monkeypatch.setattr(SimDisk, "sync_directory", skip)


def no_checksum(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(google_crc32c, "value", lambda data: 0)
    monkeypatch.setattr(google_crc32c, "extend", lambda check, data: 0)


FAULTS: dict[Callable[[pytest.MonkeyPatch], None], Check] = {
    not_synced: contract.what_was_written_is_the_newest_and_survives_a_crash,
    name_not_synced: contract.what_was_written_is_the_newest_and_survives_a_crash,
    no_checksum: contract.damage_is_found_before_the_last_part,
}


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_snapshot_contract_catches_a_planted_fault(
    fault: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    fault(monkeypatch)
    with pytest.raises((AssertionError, FencepostError, pytest.fail.Exception)):
        FAULTS[fault](OnFiles(FakeWorld()))
