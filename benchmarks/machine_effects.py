"""A change of a state machine together with its effect, beside a plain submission of that effect.

    python -m benchmarks.machine_effects [--rounds 3] [--seconds 2] [--callers 64]

Three processes run on loopback, and the callers are inside one of them. The effect inserts 200 bytes at a fenced SQLite
resource, and each caller waits for its result. One contender calls ``outbox.submit``. The others propose to a machine,
in memory or in SQLite, that records the change and enqueues the command. Commands have their default ids, and proposals
have none. Afterwards, the resource and each machine must hold every acknowledged write. Ratios are taken within each
round.
"""

from __future__ import annotations

import argparse
import asyncio
from functools import partial
from statistics import median

from benchmarks.embedded import measure_library
from benchmarks.rounds import alternate, machine, spread


async def run(callers: int, seconds: float, rounds: int) -> None:
    ways = ("memory", "submit", "sqlite")
    contenders = {way: partial(measure_library, f"effect-{way}", ["write"], callers, seconds) for way in ways}
    samples = await alternate(contenders, rounds)
    plain = samples.pop("submit")
    print(f"{machine()}\nthree nodes, {callers} callers, effects a second")
    for way, runs in samples.items():
        for key in runs[0]:
            ours, theirs = ([rates[key] for rates in system] for system in (runs, plain))
            ratios = spread([own / other for own, other in zip(ours, theirs, strict=True)], ".2f")
            print(f"{way} on the {key[1]:<8} {median(ours):>9,.0f}   {ratios} x submit ({median(theirs):,.0f})")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--callers", type=int, default=64, help="each has one operation outstanding")
    arguments = parser.parse_args()
    asyncio.run(run(arguments.callers, arguments.seconds, arguments.rounds))


if __name__ == "__main__":
    main()
