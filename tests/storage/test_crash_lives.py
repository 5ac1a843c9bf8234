"""Crashes a log after each disk operation of a random workload, and again during recovery (scenario S14).

A "life" is one such workload. It includes compactions, resets and restarts.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from random import Random

import pytest

from fencepost.jepsen.sim.disk import SimDisk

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
