"""Runs a Log under faults, in the simulation and in five processes. Exits with 1 on a failure."""

import argparse
import sys
from collections import Counter
from functools import partial

from ..store.runner import passes, print_note
from . import processes, simulated
from .mutants import MUTANTS, catch
from .rules import History, check_coverage


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.log", description=__doc__)
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--simulated", type=int, default=50, help="how many seeds to simulate")
    parser.add_argument("--real", type=int, default=2, help="how many seeds to run in processes")
    parser.add_argument("--rounds", type=int, default=4, help="how often processes suffer each kind of fault")
    parser.add_argument("--keep", action="store_true", help="also keep the files of processes that pass")
    parser.add_argument("--trace", action="store_true", help="print the events of each simulated seed")
    parser.add_argument("--mutants", action="store_true", help="also plant each fault, and look for a seed that fails")
    asked = parser.parse_args()
    seeds = range(asked.first, asked.first + asked.simulated)
    passed = [_simulate(seeds, asked.trace)] if seeds else []
    for mutant in MUTANTS if asked.mutants else ():
        passed.append(bool(caught := catch(mutant, seeds)))
        print_note(f"{mutant.name}: {caught or 'MISSED'}")
    for seed in range(asked.first, asked.first + asked.real):
        run = partial(processes.run, seed=seed, rounds=asked.rounds, note=print_note)
        passed.append(passes("log", f"seed {seed}", run, asked.keep))
    return 0 if all(passed) else 1


def _simulate(seeds: range, trace: bool) -> bool:
    counts, passed = Counter[str](), True
    for seed in seeds:
        outcome = simulated.run(seed, history := History())
        if trace:
            print(*history.events, sep="\n")
        for sentence in outcome.violations[: processes.VIOLATIONS_SHOWN]:
            print_note(f"VIOLATED: simulated seed {seed}: {sentence}")
        counts, passed = counts + outcome.counts, passed and not outcome.violations
    listed = ", ".join(f"{number} {kind}" for kind, number in counts.items() if " on " not in kind)
    print_note(f"{len(seeds)} simulated seeds: {listed}")
    for sentence in (lacking := list(check_coverage(counts, simulated.FAULTS, [simulated.CLIENT]))):
        print_note(f"VIOLATED: simulation: {sentence}")
    return passed and not lacking


if __name__ == "__main__":
    sys.exit(main())
