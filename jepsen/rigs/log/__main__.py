"""Runs a Log under faults, in the simulation and in five processes. Exits with 1 on a failure."""

import argparse
import sys
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from itertools import product
from typing import Any, NamedTuple

from ..store.runner import Outcome, passes, print_note
from . import processes, simulated
from .deliveries import processes as delivery_processes
from .deliveries import rules as delivery_rules
from .deliveries import simulated as delivery_simulated
from .mutants import MUTANTS, catch
from .rules import History, check_coverage
from .scene import CLIENT, FAULTS


class _Scene(NamedTuple):
    history: Callable[[], Any]
    simulated: Callable[[int, Any], Outcome]
    in_processes: Callable[..., Outcome]
    check_coverage: Callable[[Counter[str], Iterable[str]], Iterable[str]]


_SCENES = {
    "log": _Scene(History, simulated.run, processes.run, partial(check_coverage, places=[CLIENT])),
    "deliveries": _Scene(
        delivery_rules.History, delivery_simulated.run, delivery_processes.run, delivery_rules.check_coverage
    ),
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.log", description=__doc__)
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--simulated", type=int, default=50, help="how many seeds to simulate")
    parser.add_argument("--real", type=int, default=2, help="how many seeds to run in processes")
    parser.add_argument("--rounds", type=int, default=4, help="how often processes suffer each kind of fault")
    parser.add_argument("--keep", action="store_true", help="also keep the files of processes that pass")
    parser.add_argument("--trace", action="store_true", help="print the events of each simulated seed")
    parser.add_argument("--mutants", action="store_true", help="also plant each fault, and look for a seed that fails")
    parser.add_argument("--only", choices=_SCENES, help="run only the log's own users, or only its deliveries")
    asked = parser.parse_args()
    seeds = range(asked.first, asked.first + asked.simulated)
    scenes = {name: scene for name, scene in _SCENES.items() if asked.only in (None, name)}
    passed = [_simulate(name, scene, seeds, asked.trace) for name, scene in scenes.items() if seeds]
    for mutant in MUTANTS if asked.mutants else ():
        if mutant.area in scenes:
            passed.append(bool(caught := catch(mutant, seeds)))
            print_note(f"{mutant.name}: {caught or 'MISSED'}")
    for seed, (name, scene) in product(range(asked.first, asked.first + asked.real), scenes.items()):
        run = partial(scene.in_processes, seed=seed, rounds=asked.rounds, note=print_note)
        passed.append(passes("log", f"{name}, seed {seed}", run, asked.keep))
    return 0 if all(passed) else 1


def _simulate(name: str, scene: _Scene, seeds: range, trace: bool) -> bool:
    counts, passed = Counter[str](), True
    for seed in seeds:
        outcome = scene.simulated(seed, history := scene.history())
        if trace:
            print(*history.events, sep="\n")
        for sentence in outcome.violations[: processes.VIOLATIONS_SHOWN]:
            print_note(f"VIOLATED: {name}, simulated seed {seed}: {sentence}")
        counts, passed = counts + outcome.counts, passed and not outcome.violations
    listed = ", ".join(f"{number} {kind}" for kind, number in counts.items() if " on " not in kind)
    print_note(f"{name}, {len(seeds)} simulated seeds: {listed}")
    for sentence in (lacking := list(scene.check_coverage(counts, FAULTS))):
        print_note(f"VIOLATED: {name}, simulation: {sentence}")
    return passed and not lacking


if __name__ == "__main__":
    sys.exit(main())
