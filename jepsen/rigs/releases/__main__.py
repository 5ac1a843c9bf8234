"""Simulates careless releases of an embedded program. Exits with 1 if a seed fails or a planted fault is missed."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter

from .mutants import MUTANTS, catch
from .rules import History
from .run import problem_in


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.releases", description=__doc__)
    parser.add_argument("--first", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run")
    parser.add_argument("--trace", action="store_true", help="print the story and the nodes' warnings")
    parser.add_argument("--mutants", action="store_true", help="also plant each fault, and look for a seed that fails")
    asked = parser.parse_args()
    began, failed, seen, excused = time.monotonic(), [], Counter[str](), Counter[str]()
    seeds = range(asked.first, asked.first + asked.seeds)
    for seed in seeds:
        problem = problem_in(seed, history := History())
        if asked.trace:
            print(*history.notes, sep="\n")
        if problem:
            failed.append(f"seed {seed}")
            print(f"seed {seed}: {problem}", flush=True)
        seen.update([*history.causes, *(f"alarm {each}" for each in history.alarms)])
        excused.update(history.excuses)
    for title, counts in (("Seeds with:", seen), ("Seeds excused by:", excused)):
        print(title, ", ".join(f"{name} {count}" for name, count in sorted(counts.items())) or "nothing")
    for mutant in MUTANTS if asked.mutants else ():
        if not (caught := catch(mutant, seeds)):
            failed.append(mutant.name)
        print(f"{mutant.name}: {caught or 'missed'}", flush=True)
    print(f"{asked.seeds} seeds in {time.monotonic() - began:.0f} s; failed: {', '.join(failed) or 'none'}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
