"""Runs examples/bank in five processes under faults, and audits its accounts. Exits with 1 on a failure."""

import argparse
import sys
from functools import partial

from ..store.runner import passes, print_note
from .run import run


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.bank", description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--withdrawals", type=int, default=20_000, help="the least number in a run")
    parser.add_argument("--keep", action="store_true", help="also keep the files of a run that passes")
    asked = parser.parse_args()
    each = partial(run, withdrawals=asked.withdrawals, note=print_note)
    passed = [passes("bank", f"seed {seed}", partial(each, seed=seed), asked.keep) for seed in asked.seeds]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
