"""Crashes a follower's log and snapshots after each disk operation. No committed entry may be lost (scenario S14).

In a random workload, the follower appends, replaces and commits entries, takes snapshots and compacts its log,
and receives newer snapshots and resets its log to them. The content of a committed entry depends only on its index, so
the tests can compute the expected state at any index.
"""

import hashlib
from collections.abc import Callable
from functools import cache
from pathlib import Path
from random import Random

import pytest

from fencepost.base.errors import StorageCorrupt
from fencepost.raft.core.entry import Entry, HardState, Snapshot
from fencepost.storage.log.recovery import Recovered
from fencepost.storage.log.store import FileLogStore
from fencepost.storage.snapshots.store import FileSnapshotStore, admit_all, check_log_follows
from fencepost.testing.virtual.files.disk import SimDisk

from .crashes import CrashState, crash_at_every_step
from .world import ROOT, Log, entries, label, label_of, open_directory, open_log

pytestmark = pytest.mark.slow

SEEDS = (1, 2, 3)
ACTS = 90
SEGMENT_BYTES = 2500


def term_of(index: int) -> int:
    return index // 7 + 1


@cache
def committed_at(index: int) -> Entry:
    return entries(index, index, term_of(index), size=60)[0]


def committed(first: int, last: int) -> list[Entry]:
    return list(map(committed_at, range(first, last + 1)))


@cache
def state(index: int) -> bytes:
    """The contents of the snapshot at ``index``. They are longer than a sector and differ for each index."""
    digest = b""
    for entry in committed(1, index):
        digest = hashlib.sha256(digest + entry.data).digest()
    return b"%d:" % index + digest * 40


class Follower:
    def __init__(self, disk: SimDisk, chance: Random, known: Callable[[int], None]) -> None:
        """``known(index)`` is called once the disk records that all entries up to ``index`` are committed."""
        self.chance = chance
        self.known = known
        self.log: Log = open_log(disk, segment_bytes=SEGMENT_BYTES, stepped=True)
        self.store = FileSnapshotStore.open(self.log.directory, admit=admit_all)
        found = self.log.recovered
        check_log_follows(self.log.directory.snapshots_path, self.store.newest(), found)
        self.term = found.hard_state.term
        self.last_index = found.last_index
        self.commit_index = found.commit_index
        self.matching = found.commit_index
        """The last index up to which this follower's entries match the entries that the cluster will commit."""

    def write(self, rows: list[Entry], **what: object) -> None:
        """Append ``rows`` and wait until they are durable."""
        told = self.commit_index
        self.term = max(self.term, term_of(self.last_index))
        hard_state = HardState(self.term, "")
        self.log.wait(self.log.write(rows, hard_state=hard_state, commit_index=told, **what))
        self.known(told)

    def act(self) -> None:
        acts = (self.follow, self.stray, self.take, self.receive, self.break_off)
        self.chance.choices(acts, weights=(10, 2, 3, 1, 1))[0]()

    def follow(self) -> None:
        truncate_from = self.matching + 1 if self.matching < self.last_index else 0
        count = self.chance.randint(1, 3)
        rows = committed(self.matching + 1, self.matching + count)
        self.matching = self.last_index = self.matching + count
        self.commit_index = self.chance.randint(self.commit_index, self.matching)
        self.write(rows, truncate_from=truncate_from)

    def stray(self) -> None:
        """Append two entries that will never be committed, as if they came from a leader that is then deposed."""
        if self.matching == self.last_index:
            self.last_index += 2
            self.write(entries(self.matching + 1, self.last_index, term_of(self.matching), size=30))

    def take(self) -> None:
        newest = self.store.newest()
        if self.commit_index > (0 if newest is None else newest.last_index):
            index = self.commit_index
            made = self.store.write(label(index, term_of(index)), [state(index)[:900], state(index)[900:]])
            assert made == label_of(state(index), index, term_of(index))
            self.known(index)
            self.write([], compact_to=max(0, index - self.chance.randint(0, 3)))

    def receive(self) -> None:
        snapshot, contents = self._begin_receiving()
        for offset in range(0, len(contents), 700):
            self.store.store_chunk(snapshot, offset, contents[offset : offset + 700])
        assert self.store.finish(snapshot)
        index = snapshot.last_index
        self.known(index)
        self.commit_index = max(self.commit_index, index)
        if index <= self.matching:
            self.write([], compact_to=index)
        else:
            self.matching = self.last_index = index
            self.write([], reset=snapshot)

    def break_off(self) -> None:
        snapshot, contents = self._begin_receiving()
        self.store.store_chunk(snapshot, 0, contents[:700])

    def _begin_receiving(self) -> tuple[Snapshot, bytes]:
        index = self.commit_index + self.chance.randint(1, 9)
        return label_of(state(index), index, term_of(index)), state(index)


def crash_states_of_workload(seed: int, acts: int) -> list[CrashState]:
    disk = SimDisk()
    chance = Random(seed)

    def act(acknowledge: Callable[[], None]) -> None:
        acknowledged = done = 0

        def known(index: int) -> None:
            nonlocal acknowledged
            while acknowledged < index:
                acknowledged += 1
                acknowledge()

        while done < acts:
            follower = Follower(disk, chance, known)
            for _ in range(chance.randint(10, 25)):
                follower.act()
                done += 1
            follower.log.close()
            assert follower.log.failures == []

    return crash_at_every_step(disk, act, torn_per_step=3)


def assert_nothing_is_lost(left: SimDisk, acknowledged: int, what: str) -> None:
    """Open the disk as a node would, and check the newest snapshot and the committed entries in the log."""
    directory = open_directory(left)
    log, found = FileLogStore.open(directory, segment_bytes=SEGMENT_BYTES)
    store = FileSnapshotStore.open(directory)
    newest = store.newest()
    check_log_follows(directory.snapshots_path, newest, found)
    reached = 0
    if newest is not None:
        reached = newest.last_index
        assert newest == label_of(state(reached), reached, term_of(reached)), what
        assert b"".join(store.contents(newest)) == state(reached), what
    if newest is not None and not holds(found, newest):
        # The crash came after a snapshot was received and before the log was reset to it. The log's commit index must
        # then not be past the snapshot.
        assert found.commit_index <= reached, what
    else:
        last = found.commit_index - found.previous_index
        assert found.entries[:last] == committed(found.previous_index + 1, found.commit_index), what
        reached = max(reached, found.commit_index)
    assert reached >= acknowledged, what
    assert not [name for name in left.list_directory(ROOT / "snapshots") if name.endswith(".tmp")], what
    log.close()
    directory.close()


def holds(log: Recovered, snapshot: Snapshot) -> bool:
    """Whether the log has the snapshot's last index with the same term, or starts directly after that entry."""
    place = snapshot.last_index - log.previous_index
    if not 0 <= place <= len(log.entries):
        return False
    return snapshot.last_term == (log.entries[place - 1].term if place else log.previous_term)


def cut(seed: int, acts: int) -> int:
    """Check every crash state of one random workload, and return the number of states."""
    states = crash_states_of_workload(seed, acts)
    for left, acknowledged, what in states:
        assert_nothing_is_lost(left, acknowledged, what)
    return len(states)


@pytest.mark.scenario("S14")
@pytest.mark.parametrize("seed", [SEEDS[0], *(pytest.param(seed, marks=pytest.mark.endure) for seed in SEEDS[1:])])
def test_log_and_snapshots_survive_a_crash_at_any_step(seed: int) -> None:
    assert cut(seed, ACTS) > 500


def cut_again(seed: int, acts: int, sample: int) -> int:
    """Crash again at every step of recovering from a first crash. Return the number of states checked."""
    count = 0
    for left, acknowledged, what in Random(seed).sample(crash_states_of_workload(seed, acts), sample):
        for there, _, second in crash_at_every_step(left, opening_of(left, acknowledged, what), torn_per_step=2):
            assert_nothing_is_lost(there, acknowledged, f"{what}, then {second}")
            count += 1
    return count


def opening_of(disk: SimDisk, acknowledged: int, what: str) -> Callable[[Callable[[], None]], None]:
    return lambda acknowledge: assert_nothing_is_lost(disk, acknowledged, what)


@pytest.mark.scenario("S14")
def test_log_and_snapshots_survive_a_second_crash_during_recovery() -> None:
    assert cut_again(SEEDS[0], ACTS, sample=12) > 60


@pytest.mark.scenario("S14")
@pytest.mark.endure
@pytest.mark.parametrize("seed", range(200, 240))
def test_log_and_snapshots_survive_crashes_in_many_random_workloads(seed: int) -> None:
    cut(seed, 150)
    cut_again(seed, 150, sample=20)


# -- a faulty disk or follower must be noticed -----------------------------------------------------


def the_log_is_trimmed_before_the_snapshot_is_there(monkeypatch: pytest.MonkeyPatch) -> None:
    def late(self: Follower) -> None:
        index = self.commit_index
        if index > getattr(self.store.newest(), "last_index", 0):
            self.write([], compact_to=index)
            self.store.write(label(index, term_of(index)), [state(index)])

    monkeypatch.setattr(Follower, "take", late)


def the_log_is_reset_before_the_snapshot_is_there(monkeypatch: pytest.MonkeyPatch) -> None:
    def early(self: Follower) -> None:
        snapshot, contents = self._begin_receiving()
        self.commit_index = self.matching = self.last_index = snapshot.last_index
        self.write([], reset=snapshot)
        self.store.store_chunk(snapshot, 0, contents)
        self.store.finish(snapshot)

    monkeypatch.setattr(Follower, "receive", early)


def the_name_is_not_synced(monkeypatch: pytest.MonkeyPatch) -> None:
    genuine = SimDisk.sync_directory

    def skip(self: SimDisk, path: Path) -> None:
        if path.name != "snapshots":
            genuine(self, path)

    monkeypatch.setattr(SimDisk, "sync_directory", skip)


FAULTS = (
    the_log_is_trimmed_before_the_snapshot_is_there,
    the_log_is_reset_before_the_snapshot_is_there,
    the_name_is_not_synced,
)


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
@pytest.mark.endure
def test_snapshot_crash_tests_catch_a_planted_fault(
    fault: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    fault(monkeypatch)
    with pytest.raises((AssertionError, StorageCorrupt)):
        for_all_seeds()


def for_all_seeds() -> None:
    for seed in SEEDS:
        cut(seed, ACTS)
