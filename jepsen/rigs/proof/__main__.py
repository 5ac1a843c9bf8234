"""``python -m fencepost.jepsen.rigs.proof prove|soak|stack``: what ``make prove``, ``soak`` and ``stack`` run."""

import argparse
import sys
import time
from pathlib import Path

from .runner import SEEDS_MIN, TRIALS, Prover


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m fencepost.jepsen.rigs.proof", description=__doc__)
    actions = parser.add_subparsers(dest="action", required=True)
    prove = actions.add_parser("prove", help="a fixed set of seeds, and every mutant")
    prove.add_argument("--minutes", type=float, help="ignored: the verdict depends on counts, not on time")
    prove.add_argument("--seeds", type=int, default=SEEDS_MIN)
    prove.add_argument("--hours", type=float, help="virtual hours the seeds must cover; default: 0.1 a seed")
    prove.add_argument("--trials", type=int, default=TRIALS, help="trials per mutant; 0: none")
    soak = actions.add_parser("soak", help="new seeds until the time is over or it is interrupted")
    soak.add_argument("--minutes", type=float, default=60.0, help="0: until it is interrupted")
    stack = actions.add_parser("stack", help="short seeds that stack the faults in which data goes back in time")
    stack.add_argument("--seeds", type=int, default=SEEDS_MIN)
    for action in (prove, soak, stack):
        action.add_argument("--workers", type=int, default=2)
        action.add_argument(
            "--first", type=int, default=0, help="the first seed; default: 1, or the current time for a soak"
        )
        action.add_argument("--out", default="", help="the file for the JSON report")
    return parser


def main() -> int:
    asked = _parser().parse_args()
    first = asked.first or (int(time.time()) * 1000 if asked.action == "soak" else 1)
    prover = Prover(processes=asked.workers, first_seed=first, out=lambda line: print(line, flush=True))
    if asked.action == "prove":
        proved = prover.prove(seeds=asked.seeds, trials=asked.trials, hours_min=asked.hours)
    else:
        proved = prover.soak(asked.minutes) if asked.action == "soak" else prover.stack(asked.seeds)
    if asked.out:
        prover.report.write(Path(asked.out))
    return 0 if proved else 1


if __name__ == "__main__":
    sys.exit(main())
