"""Seeds of the simulated releases, with and without planted faults."""

import pytest

from fencepost.jepsen.rigs.releases.mutants import MUTANTS, catch
from fencepost.jepsen.rigs.releases.rules import History
from fencepost.jepsen.rigs.releases.run import LEADER_SEEDS_FROM, problem_in, run


@pytest.mark.slow
@pytest.mark.parametrize("seed", [13, LEADER_SEEDS_FROM + 1])
def test_seed_repeats_its_run(seed):
    first, second = History(), History()
    run(seed, first)
    run(seed, second)
    assert first.payments
    assert (first.payments, first.reads, first.mails) == (second.payments, second.reads, second.mails)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [900547, 900596, 910074, 2000231],
    ids=["edited leader that is cut off", "two ties in a row", "losers of a tie outvote its winner", "idle edit"],
)
def test_seed_that_has_found_a_fault_passes(seed):
    assert problem_in(seed, History()) == ""


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_fault_can_be_planted(mutant):
    with mutant.plant():
        pass


@pytest.mark.endure
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_planted_fault_is_caught(mutant):
    first = LEADER_SEEDS_FROM if mutant.area == "trials" else 1
    assert catch(mutant, range(first, first + 100))
