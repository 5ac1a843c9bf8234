"""Simulates careless releases of an embedded program. Exits with 1 if a seed fails or a planted fault is missed."""

import argparse
import sys
import time
from collections import Counter

from .mutants import MUTANTS, catch
from .rules import History
from .run import LEADER_SEEDS_FROM, problem_in

_FIRST = f'the first seed of each range; those from {LEADER_SEEDS_FROM} have apply_on="leader" (default: %(default)s)'


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.releases", description=__doc__)
    parser.add_argument("--first", type=int, nargs="+", default=[1, LEADER_SEEDS_FROM], help=_FIRST)
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds to run from each")
    parser.add_argument("--trace", action="store_true", help="print the story and the nodes' warnings")
    parser.add_argument("--mutants", action="store_true", help="also plant each fault, and look for a seed that fails")
    asked = parser.parse_args()
    began, failed, seen, excused = time.monotonic(), [], Counter[str](), Counter[str]()
    seeds = [seed for first in asked.first for seed in range(first, first + asked.seeds)]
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
    print(f"{len(seeds)} seeds in {time.monotonic() - began:.0f} s; failed: {', '.join(failed) or 'none'}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
