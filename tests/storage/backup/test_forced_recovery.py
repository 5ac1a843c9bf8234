"""Forced recovery: the state that it produces, and crashes at each of its steps."""

from collections.abc import Callable

import pytest

from fencepost.base.errors import DirectoryLocked, DirectoryMismatch, DirectoryUnfinished, StorageError
from fencepost.raft.core.configuration import Configuration, encode_configuration
from fencepost.raft.core.entry import Entry, EntryKind, HardState
from fencepost.storage.backup.forced_recovery import (
    RecoveryPlan,
    force_recovery,
    preview_recovery,
    recovered_configuration,
)
from fencepost.storage.reader import read_log
from fencepost.storage.snapshots.store import FileSnapshotStore
from fencepost.testing.virtual.files.disk import SimDisk

from ..crashes import crash_at_every_step
from ..world import FIRST_TIME_NS, ROOT, entries, entropy, label, open_directory, opened, recover


def used() -> SimDisk:
    """The disk of a node that has recorded its peer n2 and holds six entries, four of them known to be committed."""
    disk = SimDisk()
    with opened(disk) as log:
        log.directory.remember_instance("n2", "aa")
        log.wait(log.write(entries(1, 6, term=3), hard_state=HardState(3, "n2"), commit_index=4))
        log.wait(log.write(hard_state=HardState(5, "n1")))
    return disk


def alone(prospect: RecoveryPlan) -> Configuration:
    return recovered_configuration(prospect.identity.node_id, {"n1": "h:1"}, ())


def force(disk: SimDisk) -> RecoveryPlan:
    return force_recovery(ROOT, alone, disk=disk, entropy=entropy())


def check_recovered(disk: SimDisk, what: str = "") -> None:
    """Assert that recovery kept the entries, appended a configuration, raised the incarnation and forgot peers."""
    recovered = recover(disk)
    data = encode_configuration(Configuration(("n1",), addresses=(("n1", "h:1"),)))
    added = Entry(7, 6, int(EntryKind.CONFIGURATION), FIRST_TIME_NS + 6, data)
    assert recovered.entries == [*entries(1, 6, term=3), added], what
    assert recovered.hard_state == HardState(6, ""), what
    directory = open_directory(disk)
    assert (directory.incarnation, directory.voters, directory.known_instances()) == (2, ("n1",), {}), what
    directory.close()


@pytest.mark.requirement(133)
def test_recovered_node_is_the_only_voter_of_a_new_incarnation() -> None:
    disk = used()
    instance = preview_recovery(ROOT, disk).identity.instance_id
    prospect = force(disk)
    assert (prospect.incarnation, prospect.commit_index, prospect.last_index, prospect.last_term) == (2, 4, 6, 3)
    assert prospect.configuration == Configuration(("n1", "n2", "n3"))
    assert prospect.hard_state == HardState(5, "n1")
    check_recovered(disk)
    after = preview_recovery(ROOT, disk)
    assert (after.incarnation, after.identity.instance_id) == (3, instance)
    assert after.configuration.voters == ("n1",)


def test_preview_changes_nothing_and_takes_no_lock() -> None:
    disk = used()
    with opened(disk):
        steps: list[str] = []
        disk.after_step = steps.append
        assert preview_recovery(ROOT, disk).last_index == 6
        assert steps == []
        disk.after_step = lambda operation: None


def test_a_directory_in_use_is_refused() -> None:
    disk = used()
    with opened(disk), pytest.raises(DirectoryLocked):
        force(disk)


def test_missing_data_directory_is_refused() -> None:
    with pytest.raises(DirectoryMismatch):
        force(SimDisk())


def test_forced_recovery_can_keep_the_other_members_as_learners() -> None:
    made = recovered_configuration("n1", {"n1": "h:1", "n2": "h:2"}, ("n0", "n2"))
    assert made == Configuration(("n1",), learners=("n2",), retired=("n0",), addresses=(("n1", "h:1"), ("n2", "h:2")))


@pytest.mark.scenario("S27")
def test_the_configuration_in_force_is_found_in_log_and_snapshot() -> None:
    disk = SimDisk()
    of_snapshot, in_log = Configuration(("n1", "n4")), Configuration(("n1", "n5"))
    with opened(disk) as log:
        log.wait(log.write(entries(1, 3), hard_state=HardState(1, ""), commit_index=3))
        FileSnapshotStore.open(log.directory).write(label(3, 1, of_snapshot), [b"state"])
        log.wait(log.write(compact_to=3))
    assert preview_recovery(ROOT, disk).configuration == of_snapshot
    with opened(disk) as log:
        entry = Entry(4, 1, int(EntryKind.CONFIGURATION), FIRST_TIME_NS + 4, encode_configuration(in_log))
        log.wait(log.write([entry]))
    assert preview_recovery(ROOT, disk).configuration == in_log
    force(disk)
    assert preview_recovery(ROOT, disk).configuration.voters == ("n1",)


@pytest.mark.scenario("S15")
def test_recovery_continues_from_a_snapshot_newer_than_the_log() -> None:
    disk = used()
    directory = open_directory(disk)
    FileSnapshotStore.open(directory).write(label(20, 5), [b"state"])
    directory.close()
    prospect = force(disk)
    assert (prospect.last_index, prospect.last_term, prospect.commit_index) == (20, 5, 20)
    recovered = recover(disk)
    assert (recovered.previous_index, recovered.previous_term) == (20, 5)
    assert [(entry.index, entry.term) for entry in recovered.entries] == [(21, 6)]


@pytest.mark.scenario("S14")
def test_recovery_interrupted_at_any_step_can_be_completed() -> None:
    """After a crash the directory is unchanged, fully recovered, or marked as an unfinished recovery.

    Running the recovery again must not raise the incarnation a second time.
    """
    disk = used()

    def act(acknowledge: Callable[[], None]) -> None:
        force(disk)
        acknowledge()

    states = crash_at_every_step(disk, act)
    assert len(states) > 15
    seen = set()
    for left, acknowledged, what in states:
        if "recovering" in left.list_directory(ROOT):
            seen.add("unfinished")
            assert not acknowledged, what
            with pytest.raises(DirectoryUnfinished, match="was interrupted"):
                open_directory(left)
            assert preview_recovery(ROOT, left).resumed
            force(left)
        elif read_log(ROOT, left).last_index == 6:
            seen.add("old")
            assert not acknowledged, what
            directory = open_directory(left)
            assert (directory.incarnation, directory.known_instances()) == (1, {"n2": "aa"}), what
            directory.close()
            force(left)
        else:
            seen.add("new")
        check_recovered(left, what)
        check_recovered(left.after_power_loss(), what)
    assert seen == {"old", "unfinished", "new"}


@pytest.mark.slow
@pytest.mark.scenario("S14")
def test_resumed_recovery_can_itself_be_interrupted() -> None:
    disk = used()
    halves: list[SimDisk] = []

    def after_step(operation: str) -> None:
        if "recovering" in disk.list_directory(ROOT):
            halves.append(disk.after_power_loss())

    disk.after_step = after_step
    force(disk)
    disk.after_step = lambda operation: None
    halves = [half for half in halves if "recovering" in half.list_directory(ROOT)]
    assert len(halves) > 5
    for half in halves[::3]:

        def act(acknowledge: Callable[[], None], half: SimDisk = half) -> None:
            force(half)
            acknowledge()

        for left, acknowledged, what in crash_at_every_step(half, act, torn_per_step=2):
            if "recovering" in left.list_directory(ROOT):
                assert not acknowledged, what
                force(left)
            check_recovered(left, what)


@pytest.mark.scenario("S12")
@pytest.mark.parametrize("operation", ["write", "sync", "sync_data", "rename", "sync_directory", "unlink", "create"])
def test_failed_forced_recovery_is_completed_by_running_it_again(operation: str) -> None:
    nth = 1
    while True:
        disk = used()
        disk.fail(operation, nth)
        try:
            force(disk)
            break
        except StorageError:
            left = disk.after_kill()
        if preview_recovery(ROOT, left).identity.incarnation == 1 or "recovering" in left.list_directory(ROOT):
            force(left)
        check_recovered(left, f"{operation} {nth}")
        nth += 1
    assert nth > 1
