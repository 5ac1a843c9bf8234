"""Runs a store on SQLite in five processes under faults, and a control with stale reads. Exits with 1 on a failure."""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from ....base.errors import CheckFailed
from .run import Outcome, run, run_control


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.store", description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--rounds", type=int, default=6, help="how often a run injects each kind of fault")
    parser.add_argument("--keep", action="store_true", help="also keep the files of a run that passes")
    asked = parser.parse_args()
    runs = {f"seed {seed}": partial(run, seed=seed, rounds=asked.rounds, note=_note) for seed in asked.seeds}
    runs["control"] = partial(run_control, seed=asked.seeds[0], note=_note)
    passed = [_passes(name, each, asked.keep) for name, each in runs.items()]
    return 0 if all(passed) else 1


def _passes(name: str, run_in: Callable[[Path], Outcome], keep: bool) -> bool:
    folder = Path(tempfile.mkdtemp(prefix="fencepost-store-"))
    _note(f"{name} runs in {folder}")
    try:
        outcome = run_in(folder)
    except CheckFailed as error:
        violations = [error.message, *error.tried]
    else:
        violations = outcome.violations
        counts = ", ".join(f"{number} {kind}" for kind, number in outcome.counts.items() if " on " not in kind)
        _note(f"{name}: history {outcome.history}; {counts}")
    for sentence in violations:
        _note(f"VIOLATED: {name}: {sentence}")
    if not violations and not keep:
        shutil.rmtree(folder)
    return not violations


def _note(line: str) -> None:
    print(time.strftime("%H:%M:%S", time.gmtime()), line, flush=True)


if __name__ == "__main__":
    sys.exit(main())
