"""Crashes a log after each disk operation of a random workload, and again during recovery (scenario S14).

A workload includes compactions, resets and restarts.
"""

from collections.abc import Callable
from itertools import pairwise
from random import Random

import pytest

from fencepost.jepsen.crashes.judge import log_difference
from fencepost.jepsen.crashes.plan import State
from fencepost.testing.virtual.files.disk import SimDisk

from .crashes import CrashState, crash_at_every_step
from .random_writes import RandomWrites
from .world import open_log, recover

pytestmark = pytest.mark.slow

SEGMENT_BYTES = 2500
"""A segment of this size holds three or four records."""


def crash_states_of_workload(seed: int, writes: int) -> tuple[list[CrashState], list[State]]:
    """Run random writes, alone or in batches, and reopen the log from time to time.

    Return every crash state, and the expected state of the log after each write.
    """
    disk = SimDisk()
    chance = Random(seed)
    workload = RandomWrites(chance)

    def act(acknowledge: Callable[[], None]) -> None:
        acknowledged = 0

        def up_to(sequence: int) -> None:
            nonlocal acknowledged
            while acknowledged < begun + sequence:
                acknowledged += 1
                acknowledge()

        while len(workload.expected) <= writes:
            begun = len(workload.expected) - 1
            log = open_log(disk, segment_bytes=SEGMENT_BYTES, stepped=True)
            log.at_durable = up_to
            for _ in range(chance.randint(5, 30)):
                for _ in range(chance.choice((1, 1, 1, 3))):
                    workload.write(log)
                log.store.step()
                if chance.random() < 0.1:
                    log.store.seal()
            log.close()
            assert log.failures == []

    return crash_at_every_step(disk, act, torn_per_step=3), workload.expected


def assert_old_or_new(left: SimDisk, acknowledged: int, expected: list[State], what: str) -> None:
    found = recover(left, stepped=True)
    differences = [log_difference(found, found.entries, one) for one in expected[acknowledged:]]
    assert "" in differences, (what, differences[:3])


def assert_all_old_or_new(states: list[CrashState], expected: list[State]) -> None:
    for left, acknowledged, what in states:
        assert_old_or_new(left, acknowledged, expected, what)


SEEDS = (1, 2, 3)
WRITES = 100


@pytest.mark.scenario("S14")
@pytest.mark.parametrize("seed", [SEEDS[0], *(pytest.param(seed, marks=pytest.mark.endure) for seed in SEEDS[1:])])
def test_log_with_compactions_and_resets_survives_a_crash_at_any_step(seed: int) -> None:
    states, expected = crash_states_of_workload(seed, WRITES)
    assert len(states) > 500
    assert any(one.base_index for one in expected)
    assert sum(was.compact_to < now.compact_to for was, now in pairwise(expected)) > 5
    assert_all_old_or_new(states, expected)


def cut_again_while_it_recovers(seed: int, states: list[CrashState], expected: list[State], sample: int) -> int:
    """Crash the recovery of ``sample`` crash states at every step. Return the number of resulting states checked."""
    count = 0
    for left, acknowledged, what in Random(seed).sample(states, sample):
        for there, _, second in crash_at_every_step(left, recovery_of(left), torn_per_step=2):
            assert_old_or_new(there, acknowledged, expected, f"{what}, then {second}")
            count += 1
    return count


def recovery_of(disk: SimDisk) -> Callable[[Callable[[], None]], None]:
    def act(acknowledge: Callable[[], None]) -> None:
        recover(disk, stepped=True)

    return act


@pytest.mark.scenario("S14")
def test_log_survives_a_second_crash_during_recovery() -> None:
    states, expected = crash_states_of_workload(SEEDS[0], WRITES)
    assert cut_again_while_it_recovers(SEEDS[0], states, expected, sample=12) > 60


@pytest.mark.scenario("S14")
@pytest.mark.endure
@pytest.mark.parametrize("seed", range(100, 140))
def test_log_survives_crashes_in_many_random_workloads(seed: int) -> None:
    states, expected = crash_states_of_workload(seed, writes=200)
    assert_all_old_or_new(states, expected)
    cut_again_while_it_recovers(seed, states, expected, sample=20)
