"""Runs a store on SQLite in five processes under faults and careless releases, and a control with stale reads.

Exits with 1 on a failure.
"""

import argparse
import os
import sys
from functools import partial

from .careless import MISTAKES
from .releases import Sqlite
from .run import run, run_careless, run_control
from .runner import passes, print_note


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.store", description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help='even ones have apply_on="leader"')
    parser.add_argument("--rounds", type=int, default=6, help="how often a run injects each kind of fault")
    parser.add_argument("--keep", action="store_true", help="also keep the files of a run that passes")
    parser.add_argument("--mistakes", nargs="+", choices=MISTAKES, help="make only the careless runs, with only these")
    parser.add_argument(
        "--other-sqlite",
        default=os.environ.get("OTHER_SQLITE", ""),
        metavar="LIBRARY",
        help="a libsqlite3.so from the other side of version 3.43 than Python's own (default: $OTHER_SQLITE)",
    )
    asked = parser.parse_args()
    mistakes = asked.mistakes or MISTAKES
    old, new = sorted([Sqlite.load(""), Sqlite.load(asked.other_sqlite)])
    if old.prices != new.prices:
        print_note(f"the two versions of SQLite are {old} and {new}")
    elif asked.other_sqlite or "sqlite" in (asked.mistakes or ()):
        parser.error(f"SQLite {old} and {new} round alike; --other-sqlite needs a library that does not")
    else:
        print_note(f"there is only one version of SQLite, {old}, so its upgrade is NOT tested; see --other-sqlite")
        mistakes = [name for name in mistakes if name != "sqlite"]
    careless = partial(run_careless, mistakes=mistakes, note=print_note, libraries=(old.library, new.library))
    runs = {f"careless seed {seed}": partial(careless, seed=seed) for seed in asked.seeds}
    if not asked.mistakes:
        runs |= {f"seed {seed}": partial(run, seed=seed, rounds=asked.rounds, note=print_note) for seed in asked.seeds}
        runs["control"] = partial(run_control, seed=asked.seeds[0], note=print_note)
    passed = [passes("store", name, each, asked.keep) for name, each in runs.items()]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
