"""If the random seeds miss a fault or an initial state, extra seeds are run to cover what is missing."""

import pytest

from fencepost.jepsen.rigs.proof.runner import Prover


@pytest.mark.endure
def test_extra_seeds_run_only_for_faults_and_initial_states_that_random_seeds_missed():
    kinds, states = ["disk.old-copy", "process.kill-in-effect"], ["figure-7f"]
    prover = Prover(processes=1)
    prover.cover(kinds + states)
    coverage, seeds = prover.report.coverage, prover.report.coverage.seeds
    assert [line for line in coverage.missing(kinds, states) if line.startswith("no seed")] == []
    prover.cover(kinds + states)
    assert (coverage.seeds, prover.report.violations) == (seeds, [])
