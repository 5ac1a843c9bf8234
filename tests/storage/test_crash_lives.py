"""Crashes a log after each disk operation of a random workload, and again during recovery (scenario S14).

A "life" is one such workload. It includes compactions, resets and restarts.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import cast

import pytest

from fencepost.jepsen.sim.disk import SimDisk
from fencepost.raft.core.errors import StorageCorrupt
from fencepost.raft.core.events import Persist
from fencepost.storage.directory.disk_space import DiskSpace
from fencepost.storage.disk import File
from fencepost.storage.log import chain, recovery, tail
from fencepost.storage.log import store as log_store
from fencepost.storage.log.segments import ActiveSegment, SegmentHeader
from fencepost.storage.log.spare import Spare
from fencepost.storage.log.state import LogStateTracker

from .crashes import Aftermath, crash_at_every_step
from .lives import Life, Told
from .world import open_log, recover

SEGMENT_BYTES = 2500
"""A segment of this size holds three or four records."""


def aftermaths_of_a_life(seed: int, writes: int) -> tuple[list[Aftermath], list[Told]]:
    """Run random writes, alone or in batches, and reopen the log from time to time.

    Return every crash state, and the expected state of the log after each write.
    """
    disk = SimDisk()
    chance = Random(seed)
    life = Life(chance)

    def act(acknowledge: Callable[[], None]) -> None:
        acknowledged = 0

        def up_to(sequence: int) -> None:
            nonlocal acknowledged
            while acknowledged < begun + sequence:
                acknowledged += 1
                acknowledge()

        while len(life.told) <= writes:
            begun = len(life.told) - 1
            log = open_log(disk, segment_bytes=SEGMENT_BYTES, stepped=True)
            log.at_durable = up_to
            for _ in range(chance.randint(5, 30)):
                for _ in range(chance.choice((1, 1, 1, 3))):
                    life.write(log)
                log.store.step()
                if chance.random() < 0.1:
                    log.store.seal()
            log.close()
            assert log.failures == []

    return crash_at_every_step(disk, act, torn_per_step=3), life.told


def assert_old_or_new(left: SimDisk, acknowledged: int, told: list[Told], what: str) -> None:
    found = recover(left, stepped=True)
    differences = [one.differs(found) for one in told[acknowledged:]]
    assert "" in differences, (what, differences[:3])


def assert_all_old_or_new(aftermaths: list[Aftermath], told: list[Told]) -> None:
    for left, acknowledged, what in aftermaths:
        assert_old_or_new(left, acknowledged, told, what)


SEEDS = (1, 2, 3)
WRITES = 100


@pytest.mark.scenario("S14")
@pytest.mark.parametrize("seed", [SEEDS[0], *(pytest.param(seed, marks=pytest.mark.endure) for seed in SEEDS[1:])])
def test_log_with_compactions_and_resets_survives_a_crash_at_any_step(seed: int) -> None:
    aftermaths, told = aftermaths_of_a_life(seed, WRITES)
    assert len(aftermaths) > 500
    assert any(one.base_index for one in told)
    assert sum(was.compact_to < now.compact_to for was, now in pairwise(told)) > 5
    assert_all_old_or_new(aftermaths, told)


def cut_again_while_it_recovers(seed: int, aftermaths: list[Aftermath], told: list[Told], sample: int) -> int:
    """Crash the recovery of ``sample`` crash states at every step. Return the number of resulting states checked."""
    count = 0
    for left, acknowledged, what in Random(seed).sample(aftermaths, sample):
        for there, _, second in crash_at_every_step(left, recovery_of(left), torn_per_step=2):
            assert_old_or_new(there, acknowledged, told, f"{what}, then {second}")
            count += 1
    return count


def recovery_of(disk: SimDisk) -> Callable[[Callable[[], None]], None]:
    def act(acknowledge: Callable[[], None]) -> None:
        recover(disk, stepped=True)

    return act


@pytest.mark.scenario("S14")
def test_log_survives_a_second_crash_during_recovery() -> None:
    aftermaths, told = aftermaths_of_a_life(SEEDS[0], WRITES)
    assert cut_again_while_it_recovers(SEEDS[0], aftermaths, told, sample=12) > 60


@pytest.mark.scenario("S14")
@pytest.mark.endure
@pytest.mark.parametrize("seed", range(100, 140))
def test_log_survives_crashes_in_many_random_workloads(seed: int) -> None:
    aftermaths, told = aftermaths_of_a_life(seed, writes=200)
    assert_all_old_or_new(aftermaths, told)
    cut_again_while_it_recovers(seed, aftermaths, told, sample=20)


# -- planted faults: each must be caught ------------------------------------------------------------


def deleted_before_the_manifest_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    def hasty(
        disk: SimDisk, directory: Path, instance: bytes, manifest: chain.Manifest, spare: Spare, space: DiskSpace
    ) -> None:
        chain.remove_before(disk, directory, manifest.first, spare)
        chain.write_manifest(disk, directory, instance, manifest)

    monkeypatch.setattr(tail, "trim", hasty)


def the_manifest_is_not_told(monkeypatch: pytest.MonkeyPatch) -> None:
    def silent(
        disk: SimDisk, directory: Path, instance: bytes, manifest: chain.Manifest, spare: Spare, space: DiskSpace
    ) -> None:
        chain.remove_before(disk, directory, manifest.first, spare)

    monkeypatch.setattr(tail, "trim", silent)


def a_segment_too_many_is_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LogStateTracker, "first_needed", lambda self: self.number)


def truncations_do_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets compaction start the log at a segment although a later record truncates entries before that segment."""
    genuine = LogStateTracker.truncate

    def careless(self: LogStateTracker, truncate_from: int) -> None:
        starts = list(self._starts)
        genuine(self, truncate_from)
        self._starts = starts

    monkeypatch.setattr(LogStateTracker, "truncate", careless)


def compacted_before_it_is_durable(monkeypatch: pytest.MonkeyPatch) -> None:
    genuine = log_store.FileLogStore._collect

    def early(self: log_store.FileLogStore, write: Persist) -> tuple[list[bytes], int, bool]:
        collected = genuine(self, write)
        if self._tracker.freed:
            self._tail._trim()
        return collected

    monkeypatch.setattr(log_store.FileLogStore, "_collect", early)


def a_salt_is_used_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reuses the checksum salt, so that the stale records in a recycled segment pass as new records."""
    monkeypatch.setattr(Spare, "draw_salt", lambda self, entropy: b"salt" * 4)


def a_recycled_segment_gets_its_name_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    genuine = Spare.become

    def hasty(self: Spare, header: SegmentHeader) -> ActiveSegment:
        file = self._file
        assert file is not None
        self._file = cast(File, SimpleNamespace(write_at=file.write_at, sync_data=lambda: None))
        segment = genuine(self, header)
        segment._file = file
        return segment

    monkeypatch.setattr(Spare, "become", hasty)


def resets_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(recovery.Replay, "_reset", lambda self, reset: None)


FAULTS = (
    deleted_before_the_manifest_says_so,
    the_manifest_is_not_told,
    a_segment_too_many_is_deleted,
    truncations_do_not_count,
    compacted_before_it_is_durable,
    resets_are_forgotten,
    a_salt_is_used_again,
    a_recycled_segment_gets_its_name_too_early,
)


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
@pytest.mark.endure
def test_log_crash_tests_catch_a_planted_fault(
    fault: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    fault(monkeypatch)
    with pytest.raises((AssertionError, StorageCorrupt)):
        live_and_recover()


def live_and_recover() -> None:
    for seed in SEEDS:
        assert_all_old_or_new(*aftermaths_of_a_life(seed, WRITES))
