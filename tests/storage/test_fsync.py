"""Syncing on macOS, with a fake of the two calls in which it differs from Linux."""

import errno
import re
from types import SimpleNamespace

import pytest

from fencepost.base import fsync
from fencepost.storage.disk import RealDisk

from ..project.tree import ROOT, module_files

F_FULLFSYNC = 51


@pytest.fixture
def macos(monkeypatch):
    system = SimpleNamespace(calls=[], error=0)

    def control(descriptor, command):
        system.calls.append(command)
        if system.error:
            raise OSError(system.error, "failed")

    monkeypatch.setattr(fsync, "fcntl", SimpleNamespace(F_FULLFSYNC=F_FULLFSYNC, fcntl=control))
    monkeypatch.setattr(fsync, "os", SimpleNamespace(fsync=lambda descriptor: system.calls.append("fsync")))
    return system


def test_every_sync_flushes_the_drive_cache(macos, tmp_path):
    file = RealDisk().open(tmp_path / "log", create=True)
    file.sync_data()
    file.sync()
    file.close()
    RealDisk().sync_directory(tmp_path)
    assert macos.calls == [F_FULLFSYNC] * 3


def test_a_file_system_without_full_sync_gets_fsync(macos, tmp_path):
    macos.error = errno.ENOTSUP
    RealDisk().sync_directory(tmp_path)
    assert macos.calls == [F_FULLFSYNC, "fsync"]


def test_a_failed_sync_is_not_retried(macos, tmp_path):
    macos.error = errno.EIO
    with pytest.raises(OSError, match="failed"):
        RealDisk().sync_directory(tmp_path)
    assert macos.calls == [F_FULLFSYNC]


def test_no_other_module_syncs_directly():
    direct = [path for path in module_files() if re.search(r"os\.f(data)?sync\b", path.read_text())]
    assert direct == [ROOT / "base/fsync.py"]
