"""Appends to a ``Log``, beside etcd's puts and a NATS JetStream stream with three replicas.

    python -m benchmarks.log [--rounds 3] [--seconds 2] [--callers 64] [--json FILE]

The method is that of benchmarks.embedded: three processes each, records of 200 bytes, one record for each call, and a
count of the acknowledged records on every node afterwards. The log is called inside a node's process, except in the
row "Client". In the rows "streams", each append has a random UUID as its id, and goes to one of 100,000 streams. A log
that is "filled" has had a million such appends before. Ratios are taken within each round.

The log and etcd sync every write. JetStream does not by default, and from version 2.10 it is also measured with
``sync_interval: always``. Its messages have random ids, and are sent to the stream's leader.
"""

import argparse
import asyncio
import json
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks import etcd, jetstream
from benchmarks.embedded import ROLES, Rates, measure_etcd, measure_library
from benchmarks.embedded_node import VALUE
from benchmarks.rounds import alternate, machine, spread

ROWS = {
    "no ids": "log",
    "streams": "log-random-streams",
    "streams, filled": "log-random-streams-filled",
    "streams, Client": "log-random-streams-client",
}


async def measure_jetstream(callers: int, seconds: float, *, syncs: bool) -> Rates:
    return dict.fromkeys(
        [("write", role) for role in ROLES], await jetstream.measure(VALUE, callers, seconds, syncs=syncs)
    )


def peers_of(callers: int, seconds: float) -> dict[str, Callable[[], Awaitable[Rates]]]:
    peers: dict[str, Callable[[], Awaitable[Rates]]] = {}
    if etcd.missing():
        print("etcd is not measured. To have it:  " + "  &&  ".join(etcd.missing()), file=sys.stderr)
    else:
        peers["etcd"] = partial(measure_etcd, callers, seconds, ("write",))
    if (version := jetstream.version()) is None:
        print("JetStream is not measured. To have it:  apt-get install nats-server", file=sys.stderr)
    else:
        for syncs in (False, True) if version >= (2, 10) else (False,):
            name = f"JetStream {'.'.join(map(str, version))}, {'synced' if syncs else 'not synced'}"
            peers[name] = partial(measure_jetstream, callers, seconds, syncs=syncs)
    return peers


async def run(callers: int, seconds: float, rounds: int) -> list[dict[str, Any]]:
    own = {row: partial(measure_library, system, ["write"], callers, seconds) for row, system in ROWS.items()}
    peers, rows = peers_of(callers, seconds), []
    samples = await alternate({**own, **peers}, rounds)
    print(f"{machine()}\nthree nodes each, {callers} callers, appends a second")
    for row in ROWS:
        for role in ROLES:
            rates = {name: [each["write", role] for each in samples[name]] for name in (row, *peers)}
            print(f"{row:<18} on the {role:<8} {median(rates[row]):>9,.0f}")
            for peer in peers:
                ratios = spread([ours / theirs for ours, theirs in zip(rates[row], rates[peer], strict=True)], ".2f")
                print(f"    {ratios} x {peer} ({median(rates[peer]):,.0f})")
            rows.append({"row": row, "role": role, "rates": rates})
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--callers", type=int, default=64, help="each has one append outstanding")
    parser.add_argument("--json", type=Path, help="write the figures to this file as well")
    arguments = parser.parse_args()
    rows = asyncio.run(run(arguments.callers, arguments.seconds, arguments.rounds))
    if arguments.json:
        report = {"machine": machine(), "callers": arguments.callers, "rows": rows}
        arguments.json.write_text(json.dumps(report, indent=2) + "\n")


if __name__ == "__main__":
    main()
