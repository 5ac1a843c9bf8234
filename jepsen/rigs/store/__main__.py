"""Runs a store on SQLite in five processes under faults, and a control with stale reads. Exits with 1 on a failure."""

from __future__ import annotations

import argparse
import sys
from functools import partial

from .run import run, run_control
from .runner import passes, print_note


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.store", description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--rounds", type=int, default=6, help="how often a run injects each kind of fault")
    parser.add_argument("--keep", action="store_true", help="also keep the files of a run that passes")
    asked = parser.parse_args()
    runs = {f"seed {seed}": partial(run, seed=seed, rounds=asked.rounds, note=print_note) for seed in asked.seeds}
    runs["control"] = partial(run_control, seed=asked.seeds[0], note=print_note)
    passed = [passes("store", name, each, asked.keep) for name, each in runs.items()]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
