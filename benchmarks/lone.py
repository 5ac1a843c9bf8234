"""The time of a lone command until its outcome is committed, beside that of another version's nodes.

    python -m benchmarks.lone [--beside CHECKOUT] [--rounds 30] [--seconds 0.5]

The `fenced` command inserts a row into SQLite, and the `keyed` one calls an async handler that returns at once. Each
version has a cluster of three nodes, and both stay up, because a machine's speed can change between two starts by more
than the versions differ. One client of this version calls them in turn. A ratio compares the mean times of one round.
"""

import argparse
import asyncio
import os
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import uvloop

from benchmarks.compare import LEDGER
from benchmarks.embedded import BESIDE_HELP, checkout
from benchmarks.rounds import alternate, machine, spread
from fencepost import Client, Command
from fencepost.base.operation_ids import new_operation_id
from fencepost.jepsen.rigs.nodes import LocalCluster

KEYED = '[resources.ledger]\nkind = "python"\nguarantee = "keyed"\neffects.credit.handler = "idle_handler:credit"\n'
PAYLOAD = {"account": "acct-0001", "cents": 12345, "memo": "x" * 150}


async def mean_ms(client: Client, seconds: float) -> float:
    count, started = 0, time.perf_counter()
    while time.perf_counter() < started + seconds:
        answer = await client.submit(Command(new_operation_id(), "ledger", "credit", "", PAYLOAD))
        if answer.state != "succeeded":
            raise RuntimeError(f"a command is {answer.state}: {answer.error}")
        count += 1
    return (time.perf_counter() - started) / count * 1e3


async def measure(definitions: str, versions: list[Path], rounds: int, seconds: float) -> list[list[float]]:
    async with AsyncExitStack() as stack:
        folder, contenders = stack.enter_context(tempfile.TemporaryDirectory(prefix="fencepost-bench-")), {}
        await asyncio.to_thread(Path(folder, "idle_handler.py").write_text, "async def credit(context, payload): pass")
        for number, version in enumerate(versions):
            # Another version has other private names, and must start at the highest level that it knows.
            command = (sys.executable, "-P", "-m", "fencepost")
            cluster = LocalCluster(Path(folder, str(number)), definitions=definitions, command=command, initial_level=0)
            cluster.environment["PYTHONPATH"] = f"{version / 'src'}{os.pathsep}{folder}"
            (await stack.enter_async_context(cluster)).start()
            await cluster.ready()
            contenders[number] = partial(mean_ms, await stack.enter_async_context(cluster.client()), seconds)
            await contenders[number]()
        return list((await alternate(contenders, rounds)).values())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--beside", type=checkout, metavar="CHECKOUT", help=BESIDE_HELP)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--seconds", type=float, default=0.5, help="of each measurement")
    arguments = parser.parse_args()
    versions = [Path(__file__).resolve().parents[1], *filter(None, [arguments.beside])]
    print(machine())
    for guarantee, definitions in (("fenced", LEDGER), ("keyed", KEYED)):
        own, *others = uvloop.run(measure(definitions, versions, arguments.rounds, arguments.seconds))
        print(f"{guarantee}: {spread(own, '.2f')} ms", flush=True)
        for other in others:
            ratios = [ours / theirs for ours, theirs in zip(own, other, strict=True)]
            print(f"  {spread(ratios, '.2f')} times the other version's {spread(other, '.2f')} ms", flush=True)


if __name__ == "__main__":
    main()
