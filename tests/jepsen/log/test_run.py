"""Runs of a log under faults: seeds of the simulation, planted faults, and five real processes."""

from collections import Counter

import pytest

from fencepost.jepsen.rigs.log import processes, simulated
from fencepost.jepsen.rigs.log.mutants import MUTANTS, catch
from fencepost.jepsen.rigs.log.rules import History, check_coverage
from fencepost.jepsen.rigs.log.scene import CLIENT, FAULTS


@pytest.mark.slow
def test_simulated_seeds_pass_and_reach_everything():
    outcomes = [simulated.run(seed, History()) for seed in (3, 4)]
    assert [each.violations for each in outcomes] == [[], []]
    counts = sum((each.counts for each in outcomes), Counter())
    assert list(check_coverage(counts, [*FAULTS, "upgrades"], [CLIENT])) == []


@pytest.mark.slow
def test_seed_repeats_its_run():
    first, second = History(), History()
    assert simulated.run(2, first).violations == []
    simulated.run(2, second)
    assert first.last
    assert first.events == second.events


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_fault_can_be_planted(mutant):
    with mutant.plant():
        pass


@pytest.mark.endure
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_planted_fault_is_caught(mutant):
    assert catch(mutant, range(2, 22))


@pytest.mark.endure
@pytest.mark.servers
def test_five_processes_survive_each_fault(tmp_path):
    assert processes.run(tmp_path, seed=1, rounds=1, note=print).violations == []
