"""Runs the log store's contract on a real folder and a simulated disk, and checks that it catches faults."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import google_crc32c
import pytest

from fencepost.jepsen.sim.disk import SimDisk, SimFile
from fencepost.raft.core.errors import FencepostError
from fencepost.raft.core.events import Persist
from fencepost.storage import disk as disk_module
from fencepost.storage import statefiles
from fencepost.storage.disk import Buffer, File
from fencepost.storage.log import recovery, segments
from fencepost.storage.log import store as log_store

from .. import contract
from ..contract import CHECKS, Check
from ..world import FakeWorld, RealWorld

each_check = pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
both_drives = pytest.mark.parametrize("stepped", [False, True], ids=["thread", "stepped"])


@each_check
@both_drives
def test_contract_holds_on_a_real_folder(check: Check, tmp_path: Path, stepped: bool) -> None:
    check(RealWorld(tmp_path, stepped=stepped))


@pytest.mark.scenario("S13", "S42")
@each_check
@both_drives
def test_contract_holds_on_the_simulated_disk(check: Check, stepped: bool) -> None:
    check(FakeWorld(stepped=stepped))


@each_check
def test_contract_holds_with_short_writes(check: Check) -> None:
    """A write call may accept fewer bytes than it was given."""
    disk = SimDisk()
    disk.write_bytes_max = 1000
    check(FakeWorld(disk))


# -- planted faults: each must be caught ------------------------------------------------------------


def no_data_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Acknowledges data that is only in the page cache."""
    monkeypatch.setattr(SimFile, "sync_data", lambda self: None)


def no_directory_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leaves the directory entries of new segments and state files unsynced."""
    monkeypatch.setattr(SimDisk, "sync_directory", lambda self, path: None)


def no_directory_sync_in_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    genuine = SimDisk.sync_directory

    def skip(self: SimDisk, path: Path) -> None:
        if path.name != "log":
            genuine(self, path)

    monkeypatch.setattr(SimDisk, "sync_directory", skip)


def no_content_sync_of_state_files(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renames a state file into place before its contents are synced."""
    monkeypatch.setattr(SimFile, "sync", lambda self: None)


def no_checksum(monkeypatch: pytest.MonkeyPatch) -> None:
    """Accepts whatever the disk returns."""
    monkeypatch.setattr(google_crc32c, "value", lambda data: 0)
    monkeypatch.setattr(google_crc32c, "extend", lambda check, data: 0)


def short_writes_left_short(monkeypatch: pytest.MonkeyPatch) -> None:
    def once(file: File, offset: int, buffers: list[Buffer]) -> int:
        file.write_at(offset, buffers)
        return sum(map(len, buffers))

    monkeypatch.setattr(SimDisk, "__init__", _short_disk(SimDisk.__init__))
    for module in (disk_module, segments, statefiles):
        monkeypatch.setattr(module, "write_fully", once)


def _short_disk(genuine: Callable[[SimDisk], None]) -> Callable[[SimDisk], None]:
    def make(self: SimDisk) -> None:
        genuine(self)
        self.write_bytes_max = 1000

    return make


def damage_is_always_a_torn_tail(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treats any damage as a torn write and truncates the log there."""
    monkeypatch.setattr(recovery, "header_after", lambda data, seed, offset: None)


def acknowledged_before_the_write(monkeypatch: pytest.MonkeyPatch) -> None:
    genuine = log_store.FileLogStore._collect

    def early(self: log_store.FileLogStore, write: Persist) -> tuple[list[bytes], int, bool]:
        body, sequence, closing = genuine(self, write)
        tell = self._on_durable

        def once(late: int) -> None:
            self._on_durable = tell

        tell(sequence)
        self._on_durable = once
        return body, sequence, closing

    monkeypatch.setattr(log_store.FileLogStore, "_collect", early)


def close_forgets_the_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stops the writer thread on close, even if writes are queued."""
    genuine = log_store.FileLogStore._collect

    def hasty(self: log_store.FileLogStore, write: Persist) -> tuple[list[bytes], int, bool]:
        body, sequence, closing = genuine(self, write)
        return body, sequence, closing or self._closed

    monkeypatch.setattr(log_store, "DRAIN_BYTES", 1)
    monkeypatch.setattr(log_store.FileLogStore, "_collect", hasty)


def truncations_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ignores truncations during replay."""
    monkeypatch.setattr(recovery.Replay, "_truncate", lambda self, truncate_from: None)


def the_lock_is_not_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencepost.storage.directory.identity.take_lock", lambda disk, root: _NoLock())


class _NoLock:
    def release(self) -> None:
        pass


FAULTS: dict[Callable[[pytest.MonkeyPatch], None], Check] = {
    no_data_sync: contract.acknowledged_writes_survive_a_crash,
    no_directory_sync: contract.every_open_raises_the_boot_count,
    no_directory_sync_in_the_log: contract.segments_roll_and_all_of_them_survive_a_crash,
    no_content_sync_of_state_files: contract.a_peers_instance_is_remembered_after_a_crash,
    no_checksum: contract.damage_in_the_middle_is_refused,
    short_writes_left_short: contract.a_large_write_survives,
    damage_is_always_a_torn_tail: contract.damage_in_the_middle_is_refused,
    acknowledged_before_the_write: contract.write_is_durable_when_acknowledged,
    close_forgets_the_queue: contract.close_finishes_what_was_queued,
    truncations_are_forgotten: contract.a_bare_truncation_survives_a_crash,
    the_lock_is_not_taken: contract.an_open_directory_is_locked,
}


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_contract_catches_a_planted_fault(
    fault: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    fault(monkeypatch)
    with pytest.raises((AssertionError, FencepostError, pytest.fail.Exception)):
        FAULTS[fault](FakeWorld())
