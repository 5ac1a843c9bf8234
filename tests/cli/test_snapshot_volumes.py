"""``snapshot inspect`` on a backup with archived commands."""

import tracemalloc

import pytest

from fencepost.cli.offline import machines
from fencepost.outbox.state import archive
from fencepost.storage.backup.files import BackupDraft
from fencepost.storage.disk import RealDisk

from ..outbox.state.archive_helpers import finish
from ..storage.saved import backup_label
from .running import run, run_json


@pytest.fixture
def backup(tmp_path, monkeypatch):
    monkeypatch.setattr(archive, "VOLUME_BYTES", 1 << 19)
    machine, _, applier = machines()
    machine.level_raised(2, 0)
    finish(machine, 40, payload=bytes(300_000))
    draft = BackupDraft(RealDisk(), tmp_path / "backup", backup_label(), overwrite=False)
    for chunk in applier.capture():
        draft.append(chunk)
    return draft.publish()


def test_the_archive_is_not_loaded_into_memory(backup):
    assert run_json("snapshot", "inspect", str(backup.path))[1]["commands"] == {"ledger": {"succeeded": 40}}
    tracemalloc.start()
    try:
        run("snapshot", "inspect", str(backup.path))
        assert tracemalloc.get_traced_memory()[1] < backup.label.snapshot.size_bytes / 2
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("offset", [10, 100_000], ids=["catalog", "payload"])
def test_a_damaged_archive_is_reported_as_damage_to_the_backup(backup, offset):
    with backup.path.open("r+b") as file:
        file.seek(backup.contents_at + offset)
        file.write(b"\xff")
    result = run("snapshot", "inspect", str(backup.path))
    assert (result.exit_code, "SNAPSHOT_DAMAGED" in result.stderr) == (8, True)
