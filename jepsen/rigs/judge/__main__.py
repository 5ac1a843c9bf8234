"""``make judge``: runs seeds on real processes. Exits with 8 if one fails, and keeps the folder of that one."""

import argparse
import itertools
import os
import random
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from multiprocessing import get_context
from pathlib import Path

from ....testing.cluster.local import end_with_parent
from .databases import PRIMARIES
from .processes import Product, Stuck
from .rules import Violation
from .run import EVENTS, draw, failover_series, restore_series, run, total_loss
from .site import DATABASES, FORMS, LOADS, Plan


def seed_range(text: str) -> range:
    first, _, last = text.partition("..")
    if not (seeds := range(int(first), int(last or first) + 1)):
        raise ValueError(text)
    return seeds


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("make judge ARGS=...", description=__doc__)
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--seeds", nargs="+", type=seed_range, help="such as 7 10..20; by default 1..4")
    which.add_argument("--minutes", type=float, help="start new seeds for this long")
    parser.add_argument("--workers", type=int, help="the number of seeds that run at once: 4, or 1 in a series")
    parser.add_argument("--python", default=sys.executable, help="the interpreter that has the release to be judged")
    parser.add_argument("--plain", action="store_true", help="rely on check health without --strict")
    parser.add_argument("--out", type=Path, default=Path("build/judge"), help="where the folders of the runs go")
    parser.add_argument("--keep", action="store_true", help="also keep the folders of seeds that pass")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--failovers", type=int, metavar="COUNT", help="promote this many standbys under load")
    mode.add_argument("--restores", type=int, metavar="COUNT", help="restore the log this many times under load")
    mode.add_argument("--total-loss", type=int, metavar="ORDERS", help="lose all disks during this many orders")
    fixed = parser.add_argument_group("instead of what the seed chooses")
    fixed.add_argument("--form", choices=FORMS)
    fixed.add_argument("--database", choices=DATABASES)
    fixed.add_argument("--load", choices=LOADS)
    fixed.add_argument("--primary", nargs="+", choices=PRIMARIES, dest="primaries", help="in each failover, in turn")
    fixed.add_argument("--pooler", action="store_const", const=True, help="reach PostgreSQL through PgBouncer")
    fixed.add_argument("--events", nargs="*", choices=EVENTS, metavar="EVENT")
    settings = parser.add_argument_group("instead of the default settings")
    settings.add_argument("--no-keep-rows", action="store_const", const=False, dest="keep_rows")
    settings.add_argument("--attempts", type=int, metavar="N", help="make a dead letter after this many")
    settings.add_argument("--on-end-in-lane", action="store_const", const=True, help="order the charges' follow-ups")
    return parser


def _plans(options: argparse.Namespace) -> Iterator[Plan]:
    last = 1 if options.total_loss else 2 if options.restores else 4
    seeds: Iterator[int] = itertools.chain(*options.seeds or [range(1, last + 1)])
    if options.minutes:
        end = time.monotonic() + 60 * options.minutes
        seeds = itertools.takewhile(lambda _: time.monotonic() < end, itertools.count(random.randrange(10**6, 10**9)))
    given = vars(options)
    names = "form", "database", "load", "events", "primaries", "pooler", "keep_rows", "attempts", "on_end_in_lane"
    fixed = {name: given[name] for name in names if given[name] is not None}
    for seed in seeds:
        if options.total_loss:
            yield total_loss(seed, options.total_loss, **fixed)
        elif options.restores:
            yield restore_series(seed, options.restores, **fixed)
        elif options.failovers:
            yield failover_series(seed, options.failovers, **fixed)
        else:
            yield draw(seed, **fixed)


def _passes(plan: Plan, product: Product, out: Path, keep: bool) -> bool:
    folder, began = Path(tempfile.mkdtemp(prefix=f"{plan.seed}-", dir=out.absolute())), time.monotonic()
    try:
        summary = run(plan, product, folder)
    except Exception as error:  # One seed's failure must not end the search.
        reason = error if isinstance(error, Violation | Stuck) else traceback.format_exc()
        print(f"{plan}: FAILED after {time.monotonic() - began:.0f} s: {reason}\n  {folder / 'judge.log'}", flush=True)
        return False
    print(f"{plan}: ok in {time.monotonic() - began:.0f} s: {summary}", flush=True)
    if not keep:
        shutil.rmtree(folder)
    return True


def main() -> int:
    options = _parser().parse_args()
    product = Product(os.path.abspath(shutil.which(options.python) or options.python), strict=not options.plain)
    if product.lacks:
        print(f"this release lacks {', '.join(product.lacks)}; the shop does without", flush=True)
    options.out.mkdir(parents=True, exist_ok=True)
    workers = options.workers or (1 if options.failovers or options.restores else 4)
    runs: list[Future[bool]] = []
    with ProcessPoolExecutor(workers, get_context("fork"), end_with_parent, (os.getpid(),)) as pool:
        for plan in _plans(options):
            runs.append(pool.submit(_passes, plan, product, options.out, options.keep))
            if len(running := [each for each in runs if not each.done()]) >= workers:
                wait(running, return_when=FIRST_COMPLETED)
    passed = sum(each.result() for each in runs)
    print(f"{passed} of {len(runs)} seeds passed")
    return 0 if runs and passed == len(runs) else 8


if __name__ == "__main__":
    sys.exit(main())
