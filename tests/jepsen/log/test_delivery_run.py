"""Runs of a log's deliveries under faults. The faults that are planted in them are in ``test_run.py``."""

import pytest

from fencepost.jepsen.rigs.log.deliveries import processes, simulated
from fencepost.jepsen.rigs.log.deliveries.rules import History, check_coverage
from fencepost.jepsen.rigs.log.scene import FAULTS


@pytest.mark.slow
def test_simulated_seed_passes_reaches_everything_and_repeats_its_run():
    first, second = History(), History()
    outcome = simulated.run(3, first)
    assert [*outcome.violations, *check_coverage(outcome.counts, [*FAULTS, "upgrades"])] == []
    simulated.run(3, second)
    assert first.events == second.events


@pytest.mark.endure
@pytest.mark.servers
def test_five_processes_deliver_through_each_fault(tmp_path):
    assert processes.run(tmp_path, seed=2, rounds=1, note=print).violations == []
