"""A change of a state machine together with its effect, beside a plain submission of that effect.

    python -m benchmarks.machine_effects [--rounds 3] [--seconds 2] [--callers 64] [--beside CHECKOUT]

Three processes run on loopback, and the callers are inside one of them. The effect inserts 200 bytes at a fenced SQLite
resource, and each caller waits for its result. One contender calls ``outbox.submit``. The others propose to a machine,
in memory or in SQLite, that records the change and enqueues the command. Commands have their default ids, and proposals
have none. For "delivery", the callers append to 100,000 streams of a ``Log`` without waiting for the effect, and the
time runs until the last record is in the resource. Afterwards, the resource and each machine must hold every
acknowledged write. Ratios are taken within each round.
"""

import argparse
import asyncio
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.embedded import BESIDE_HELP, checkout, measure_library
from benchmarks.rounds import alternate, machine, spread


async def run(callers: int, seconds: float, rounds: int, beside: Path | None = None) -> None:
    contenders = {
        (way, version): partial(measure_library, f"effect-{way}", ["write"], callers, seconds, version)
        for version in dict.fromkeys((None, beside))
        for way in ("memory", "submit", "sqlite", "delivery")
        if version is None or way != "delivery"
    }
    samples = await alternate(contenders, rounds)
    print(f"{machine()}\nthree nodes, {callers} callers, effects a second")
    for (way, version), runs in samples.items():
        for key in runs[0] if way != "submit" else ():
            ours, theirs = ([rates[key] for rates in system] for system in (runs, samples["submit", version]))
            ratios = spread([own / other for own, other in zip(ours, theirs, strict=True)], ".2f")
            line = f"{way} on the {key[1]:<8} {median(ours):>9,.0f}   {ratios} x submit ({median(theirs):,.0f})"
            print(f"{line}  {version.name}" if version else line)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--callers", type=int, default=64, help="each has one operation outstanding")
    parser.add_argument("--beside", type=checkout, metavar="CHECKOUT", help=BESIDE_HELP)
    arguments = parser.parse_args()
    asyncio.run(run(arguments.callers, arguments.seconds, arguments.rounds, arguments.beside))


if __name__ == "__main__":
    main()
