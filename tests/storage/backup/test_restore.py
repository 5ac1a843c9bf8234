"""Backups and restore: damaged files are refused, and an interrupted restore can be completed."""

import errno
from collections.abc import Callable

import pytest

from fencepost.base.errors import (
    ConfigurationError,
    DirectoryOccupied,
    DirectoryUnfinished,
    NotFound,
    SnapshotDamaged,
    SnapshotExists,
    SnapshotForeign,
    StorageError,
    StorageFormatUnknown,
    StorageFull,
)
from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.entry import HardState
from fencepost.storage.backup.files import BackupDraft, backup_contents, read_backup
from fencepost.storage.backup.restore import restore_directory, restored_configuration, write_behind
from fencepost.storage.disk import Disk
from fencepost.testing.virtual.files.disk import SimDisk

from ...damage import flipped
from ..crashes import crash_at_every_step
from ..saved import CONTENTS, FILE, backup_label, restore, save, saved, start, with_folder
from ..world import ROOT, VOTERS, entries, label, opened

# -- the file ---------------------------------------------------------------------------------------


def read_all(disk: Disk) -> bytes:
    return b"".join(backup_contents(disk, read_backup(disk, FILE)))


@pytest.mark.parametrize("size", [0, 1, 512, 3 << 20])
def test_backup_round_trips(size: int) -> None:
    contents = bytes(range(256)) * (size // 256) + bytes(size % 256)
    disk = saved(contents)
    file = read_backup(disk, FILE)
    assert read_all(disk) == contents
    assert file.label._replace(snapshot=label(7, 3)) == backup_label()
    assert (file.label.snapshot.last_index, file.label.snapshot.size_bytes) == (7, size)
    assert file.label.snapshot.configuration == VOTERS


def test_existing_file_is_replaced_only_with_overwrite() -> None:
    disk = saved()
    with pytest.raises(SnapshotExists, match="exists; nothing was written"):
        save(disk, b"other")
    assert read_all(disk) == CONTENTS
    save(disk, b"other", overwrite=True)
    assert read_all(disk) == b"other"


def test_file_created_during_the_backup_is_not_replaced() -> None:
    disk = with_folder(SimDisk())
    draft = BackupDraft(disk, FILE, backup_label())
    disk.open(FILE, create=True).close()
    with pytest.raises(SnapshotExists):
        draft.publish()


@pytest.mark.scenario("S14")
def test_interrupted_backup_is_complete_or_absent() -> None:
    disk = with_folder(SimDisk())

    def act(acknowledge: Callable[[], None]) -> None:
        save(disk)
        acknowledge()

    seen = set()
    for left, acknowledged, what in crash_at_every_step(disk, act):
        try:
            assert read_all(left) == CONTENTS, what
            seen.add("whole")
        except NotFound:
            assert not acknowledged, what
            seen.add("none")
            save(left)
            assert read_all(left) == CONTENTS, what
    assert seen == {"whole", "none"}


@pytest.mark.slow
def test_every_bit_flip_of_a_backup_is_refused() -> None:
    disk = saved(CONTENTS[:300])
    whole = disk.read(FILE)
    for position in range(len(whole)):
        for bit in range(8):
            flipped = bytearray(whole)
            flipped[position] ^= 1 << bit
            disk.poke(FILE, bytes(flipped))
            with pytest.raises((SnapshotDamaged, SnapshotForeign, StorageFormatUnknown), match="monday"):
                read_all(disk)


def test_every_truncation_of_a_backup_is_refused() -> None:
    disk = saved(CONTENTS[:300])
    whole = disk.read(FILE)
    for change in (*(whole[:size] for size in range(len(whole))), whole + b"\0"):
        disk.poke(FILE, change)
        with pytest.raises((SnapshotDamaged, SnapshotForeign), match="monday"):
            read_all(disk)


@pytest.mark.scenario("S55")
def test_backup_of_a_newer_format_is_refused() -> None:
    disk = saved()
    whole = disk.read(FILE)
    disk.poke(FILE, whole[:8] + b"\0\3 laid out otherwise")
    with pytest.raises(StorageFormatUnknown, match="format 3 and this program reads up to 2"):
        read_backup(disk, FILE)


@pytest.mark.scenario("S11")
def test_backup_on_a_full_disk_leaves_no_file() -> None:
    disk = with_folder(SimDisk())
    draft = BackupDraft(disk, FILE, backup_label())
    disk.fail("write", 1, errno.ENOSPC)
    with pytest.raises(StorageFull):
        draft.append(CONTENTS)
    draft.discard()
    assert disk.list_directory(FILE.parent) == []


def names_in_root(disk: SimDisk) -> list[str]:
    try:
        return disk.list_directory(ROOT)
    except FileNotFoundError:
        return []


# -- restoring --------------------------------------------------------------------------------------


@pytest.mark.requirement(133)
def test_restored_directory_has_a_new_incarnation_and_no_vote() -> None:
    disk = saved()
    made = restore(disk)
    directory, newest, recovered = start(disk)
    assert (directory.incarnation, directory.node_id, directory.cluster_id) == (2, "n1", "c1")
    assert directory.voters == VOTERS.voters
    assert newest == made.snapshot
    assert (recovered.hard_state, recovered.last_index) == (HardState(0, ""), 0)
    assert directory.known_instances() == {}


def test_restored_nodes_differ_only_in_node_and_instance_id() -> None:
    made = []
    for node, salt in (("n1", b"a"), ("n2", b"b")):
        disk = saved()
        file = read_backup(disk, FILE)
        made.append(
            restore_directory(
                ROOT,
                file,
                node_id=node,
                configuration=VOTERS,
                incarnation=2,
                read_state=lambda contents: b"".join(contents),
                disk=disk,
                entropy=lambda size, salt=salt: salt * size,
            )
        )
    one, two = made
    assert one.snapshot == two.snapshot
    assert one.identity.instance_id != two.identity.instance_id
    assert one.identity._replace(node_id="n2", instance_id=two.identity.instance_id) == two.identity


def test_restore_may_change_the_members() -> None:
    disk = saved()
    configuration = restored_configuration(VOTERS, {"n1": "h:1", "n9": "h:9"})
    restore(disk, configuration)
    directory, newest, _ = start(disk)
    assert newest is not None
    assert newest.configuration == Configuration(("n1", "n9"), addresses=(("n1", "h:1"), ("n9", "h:9")))
    assert directory.voters == ("n1", "n9")


def test_restored_configuration_leaves_the_joint_state_and_rejects_unknown_ids() -> None:
    joint = Configuration(("n1", "n2", "n4"), outgoing=("n1", "n2", "n3"), learners_next=("n3",), retired=("n0",))
    assert restored_configuration(joint, None) == Configuration(("n1", "n2", "n4"), learners=("n3",), retired=("n0",))
    assert restored_configuration(VOTERS, None) == VOTERS
    with pytest.raises(ConfigurationError, match="n0 was removed from the cluster permanently"):
        restored_configuration(joint, {"n0": "h:1"})
    with pytest.raises(ConfigurationError, match="n9 is not a member"):
        restore(saved(), node_id="n9")


@pytest.mark.scenario("S57")
@pytest.mark.parametrize("there", ["used", "formatted", "foreign"])
def test_restore_into_an_occupied_directory_is_refused_and_changes_nothing(there: str) -> None:
    disk = saved()
    if there == "foreign":
        disk.make_directory(ROOT.parent)
        disk.make_directory(ROOT)
        disk.open(ROOT / "thesis.tex", create=True).close()
    else:
        with opened(disk) as log:
            log.wait(log.write(entries(1, 2), hard_state=HardState(1, "")))
    if there == "formatted":
        # Simulate a crash during the directory's initialization, which the node will complete at its next start.
        disk.rename(ROOT / "identity", ROOT / "identity.new")
    before = sorted(disk.list_directory(ROOT))
    with pytest.raises(DirectoryOccupied, match="nothing was changed"):
        restore(disk)
    assert sorted(disk.list_directory(ROOT)) == before


@pytest.mark.scenario("S14", "S56")
def test_restore_interrupted_at_any_step_can_be_completed() -> None:
    """A node refuses to start on a partly restored directory."""
    disk = saved()

    def act(acknowledge: Callable[[], None]) -> None:
        restore(disk)
        acknowledge()

    states = crash_at_every_step(disk, act)
    assert len(states) > 25
    seen = set()
    for left, acknowledged, what in states:
        names = names_in_root(left)
        if "identity" in names:
            seen.add("done")
        else:
            assert not acknowledged, what
            if "identity.restoring" in names:
                seen.add("unfinished")
                with pytest.raises(DirectoryUnfinished, match="was interrupted"):
                    start(left)
            restore(left)
        directory, newest, _ = start(left)
        assert (directory.incarnation, directory.boot) == (2, 1), what
        assert newest is not None, what
        start(left.after_power_loss())
    assert seen == {"done", "unfinished"}


@pytest.mark.scenario("S12")
@pytest.mark.parametrize("operation", ["write", "sync", "rename", "sync_directory", "make_directory", "create"])
def test_failed_restore_is_completed_by_running_it_again(operation: str) -> None:
    nth = 1
    while True:
        disk = saved()
        disk.fail(operation, nth)
        try:
            restore(disk)
            break
        except StorageError:
            pass
        if "identity" not in names_in_root(disk):
            restore(disk)
        start(disk)
        nth += 1
    assert nth > 1


def test_damaged_backup_leaves_no_usable_directory() -> None:
    disk = saved()
    whole = disk.read(FILE)
    disk.poke(FILE, flipped(whole, -1))
    with pytest.raises(SnapshotDamaged):
        restore(disk)
    with pytest.raises(DirectoryUnfinished):
        start(disk)
    disk.poke(FILE, whole)
    restore(disk)
    start(disk)


def test_backup_with_invalid_state_leaves_no_usable_directory() -> None:
    disk = saved(b"sealed, and no state")
    with pytest.raises(AssertionError):
        restore(disk)
    with pytest.raises(DirectoryUnfinished):
        start(disk)


def test_failed_restore_does_not_affect_a_later_one_from_an_older_backup() -> None:
    """The failed restore has already written its snapshot, which must not be preferred to the older backup's."""
    disk = saved(b"sealed, and no state")
    with pytest.raises(AssertionError):
        restore(disk)
    save(disk, overwrite=True, last_index=5)
    restore(disk)
    _, newest, _ = start(disk)
    assert newest is not None
    assert newest.last_index == 5


@pytest.mark.scenario("S14")
def test_concurrent_backups_to_one_path_never_leave_a_partial_file_at_that_path() -> None:
    disk = saved(b"of last week")
    first = BackupDraft(disk, FILE, backup_label(label(7, 3)), overwrite=True)
    first.append(CONTENTS)
    second = BackupDraft(disk, FILE, backup_label(label(9, 3)), overwrite=True)
    second.append(CONTENTS[:100])
    with pytest.raises(SnapshotExists, match="saved by another"):
        first.publish()
    first.discard()
    assert read_all(disk) == b"of last week"
    second.append(CONTENTS[100:])
    second.publish()
    assert read_all(disk) == CONTENTS


@pytest.mark.parametrize("failing", [0, 9, 19])
def test_writing_behind_keeps_the_order_and_raises_for_any_part_that_fails(failing: int) -> None:
    parts, written = [bytes([number]) for number in range(20)], []

    def write(part: bytes) -> None:
        if part == parts[failing]:
            raise OSError(errno.ENOSPC, "full")
        written.append(part)

    with pytest.raises(OSError, match="full"):
        write_behind(write, parts)
    assert written[:failing] == parts[:failing]
