"""Runs the log store's contract on a real folder and a simulated disk, and checks that it catches faults."""

from collections.abc import Callable
from pathlib import Path

import google_crc32c
import pytest

from fencepost.base.errors import FencepostError
from fencepost.testing.virtual.files.disk import SimDisk, SimFile

from .. import contract
from ..contract import CHECKS, Check
from ..world import FakeWorld, RealWorld

each_check = pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
both_drives = pytest.mark.parametrize("stepped", [False, True], ids=["thread", "stepped"])


@pytest.mark.slow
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


# -- a faulty disk or checksum must be noticed -----------------------------------------------------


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


FAULTS: dict[Callable[[pytest.MonkeyPatch], None], Check] = {
    no_data_sync: contract.acknowledged_writes_survive_a_crash,
    no_directory_sync: contract.every_open_raises_the_boot_count,
    no_directory_sync_in_the_log: contract.segments_roll_and_all_of_them_survive_a_crash,
    no_content_sync_of_state_files: contract.a_peers_instance_is_remembered_after_a_crash,
    no_checksum: contract.damage_in_the_middle_is_refused,
}


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_contract_catches_a_planted_fault(
    fault: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    fault(monkeypatch)
    with pytest.raises((AssertionError, FencepostError, pytest.fail.Exception)):
        FAULTS[fault](FakeWorld())
