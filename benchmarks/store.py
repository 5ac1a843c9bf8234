"""Puts and linearizable reads of a key-value store on ``SqliteMachine``, beside etcd.

    python -m benchmarks.store [--costs | --once | --beside CHECKOUT] [--rounds 3] [--seconds 2] [--callers 64]
                               [--json FILE]

The method is that of benchmarks.embedded: three processes each, values of 200 bytes, every write synced to the log, and
a count of the acknowledged puts on every node afterwards. The store is called from inside a node's process, on
asyncio's own loop, and etcd by h2load over gRPC. Only the rows "ids" deduplicate puts, each of which has an id.

h2load repeats one request, so both systems write and read one key. etcd keeps each revision, whereas the store
overwrites its row. The rows "spread" therefore also give the store's puts to 100,000 random keys, beside the same
figure of etcd. Ratios are taken within each round.

With --costs, the store is measured against itself, and etcd is not needed. Its puts with ``apply_on="all"`` are
divided by those with ``compare=False``, which hash nothing, and by those with ``on_error="stop"`` too, which need no
votes. Its puts while every hundredth command raises are divided by those while none does. A command that raises does
not count as a put.

With --once, the rate with the default settings is divided by that with ``apply_on="all"``. Both get puts to random
keys, and orders through SQLAlchemy's ORM (benchmarks/shop.py), all with ids.
"""

import argparse
import asyncio
import json
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks import etcd
from benchmarks.embedded import BESIDE_HELP, ROLES, Rates, checkout, measure_etcd, measure_library
from benchmarks.rounds import alternate, machine, spread

ROWS = {
    "one key": ("sqlite", ["write", "read"]),
    "spread": ("sqlite-spread", ["write"]),
    "spread, ids": ("sqlite-spread-ids", ["write"]),
}
Pairs = dict[str, tuple[str, str]]
"""Each feature with the system that has it, and the one that does not. In this order, the two run close together."""
COSTS: Pairs = {
    "1 % raising, one key": ("sqlite-raising-all", "sqlite-all"),
    "hashes, one key": ("sqlite-all", "sqlite-uncompared"),
    "hashes and votes, one key": ("sqlite-all", "sqlite-unchecked"),
    "hashes and votes, spread": ("sqlite-spread-all", "sqlite-spread-unchecked"),
}
ONCE: Pairs = {"once, puts": ("sqlite-spread-ids", "sqlite-spread-ids-all"), "once, orders": ("shop", "shop-all")}


async def run_pairs(pairs: Pairs, callers: int, seconds: float, rounds: int) -> list[dict[str, Any]]:
    systems = dict.fromkeys(system for pair in pairs.values() for system in pair)
    contenders = {system: partial(measure_library, system, ["write"], callers, seconds) for system in systems}
    samples, rows = await alternate(contenders, rounds), []
    print(f"{machine()}\nthree nodes each, {callers} callers, proposals a second")
    for cost, pair in pairs.items():
        for role in ROLES:
            paying, free = ([rates["write", role] for rates in samples[system]] for system in pair)
            ratios = spread([own / other for own, other in zip(paying, free, strict=True)], ".2f")
            print(f"{cost:<26} on the {role:<8} {median(paying):>9,.0f}   {ratios} x without ({median(free):,.0f})")
            rows.append({"cost": cost, "role": role, "with": paying, "without": free})
    return rows


async def run(callers: int, seconds: float, rounds: int, beside: Path | None = None) -> list[dict[str, Any]]:
    contenders: dict[tuple[str, Path | None], Callable[[], Awaitable[Rates]]] = {
        (keys, version): partial(measure_library, system, operations, callers, seconds, version)
        for keys, (system, operations) in ROWS.items()
        for version in dict.fromkeys((None, beside))
    }
    contenders["etcd", None] = partial(measure_etcd, callers, seconds)
    samples = await alternate(contenders, rounds)
    peer, rows = samples.pop(("etcd", None)), []
    print(f"{machine()}\nthree nodes each, {callers} callers, operations a second")
    for (keys, version), runs in samples.items():
        for operation, role in runs[0]:
            ours, theirs = ([rates[operation, role] for rates in system] for system in (runs, peer))
            ratios = spread([own / other for own, other in zip(ours, theirs, strict=True)], ".2f")
            what, other = f"{keys:<11} {operation:<5} on the {role:<8}", version.name if version else ""
            print(f"{what} {median(ours):>9,.0f}   {ratios} x etcd ({median(theirs):,.0f})  {other}".rstrip())
            row = {"keys": keys, "operation": operation, "role": role, "store": ours, "etcd": theirs}
            rows.append(row | {"checkout": other} if other else row)
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    modes = parser.add_mutually_exclusive_group()
    pairs: dict[str, Any] = {"action": "store_const", "dest": "pairs"}
    modes.add_argument("--costs", const=COSTS, **pairs, help="measure what comparing and raising commands cost")
    modes.add_argument("--once", const=ONCE, **pairs, help="measure running apply on the leader only")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--callers", type=int, default=64, help="each has one operation outstanding")
    modes.add_argument("--beside", type=checkout, metavar="CHECKOUT", help=BESIDE_HELP)
    parser.add_argument("--json", type=Path, help="write the figures to this file as well")
    arguments = parser.parse_args()
    if not arguments.pairs and etcd.missing():
        print("Nothing is measured without etcd. To have it:  " + "  &&  ".join(etcd.missing()))
        return
    measure = partial(run_pairs, arguments.pairs) if arguments.pairs else partial(run, beside=arguments.beside)
    rows = asyncio.run(measure(arguments.callers, arguments.seconds, arguments.rounds))
    if arguments.json:
        report = {"machine": machine(), "callers": arguments.callers, "rows": rows}
        arguments.json.write_text(json.dumps(report, indent=2) + "\n")


if __name__ == "__main__":
    main()
