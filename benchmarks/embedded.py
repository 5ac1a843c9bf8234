"""Proposals and linearizable reads of embedded nodes, beside PySyncObj and etcd.

    python -m benchmarks.embedded [--rounds 3] [--seconds 2] [--callers 64] [--beside CHECKOUT] [--json FILE]

Each system runs three processes on loopback, and is called on its leader and on a follower. Values have 200 bytes.
fencepost and PySyncObj are called from inside a node's process. etcd is called by h2load over gRPC, so its figures
include a client connection; the better of one connection and one per caller counts.

fencepost and etcd sync every write. PySyncObj writes its journal without syncing, and has no linearizable read. Its
timers are shortened, and the better of its batched and unbatched modes counts. Afterwards, the state must hold every
acknowledged write. Figures are medians over alternating rounds.
"""

import argparse
import asyncio
import json
import os
import statistics
import sys
import tempfile
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from benchmarks import etcd
from benchmarks.embedded_node import VALUE
from benchmarks.rounds import alternate, machine
from fencepost.testing.cluster.local import free_peer_addresses, until

Rates = dict[tuple[str, str], float]
"""Operations a second, by operation and by the role of the node that is called."""

ROLES = ("leader", "follower")
BESIDE_HELP = "a folder with another version of fencepost, to be measured in the same rounds"


def checkout(text: str) -> Path:
    """Without this check, a wrong path would measure the installed version against itself."""
    if not Path(text, "src/fencepost/__init__.py").exists():
        raise argparse.ArgumentTypeError(f"{text} has no src/fencepost")
    return Path(text).resolve()


async def ask(process: asyncio.subprocess.Process, *words: object, timeout_s: float = 120) -> Any:
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(json.dumps(words).encode() + b"\n")
    return json.loads(await asyncio.wait_for(process.stdout.readline(), timeout_s))


async def measure_library(
    system: str, operations: list[str], callers: int, seconds: float, checkout: Path | None = None
) -> Rates:
    """With ``checkout``, the nodes run its own program, because the private names that they use differ."""
    environment = checkout and os.environ | {"PYTHONPATH": str(checkout.resolve() / "src")}
    async with AsyncExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="fencepost-bench-"))
        peers, nodes = free_peer_addresses(["n1", "n2", "n3"]), []
        for name in peers:
            command = (sys.executable, "-m", "benchmarks.embedded_node", system, name, json.dumps(peers), folder)
            node = await asyncio.create_subprocess_exec(
                *command, stdin=PIPE, stdout=PIPE, env=environment, cwd=checkout
            )
            nodes.append(node)
            stack.push_async_callback(nodes[-1].wait)
            stack.callback(nodes[-1].kill)

        async def by_role() -> dict[str, asyncio.subprocess.Process] | None:
            found = {await ask(node, "role", timeout_s=600): node for node in nodes}  # A node may fill its state first.
            return found if set(found) == set(ROLES) else None

        rates, written = {}, 0
        for operation in operations:
            for role in ROLES:
                node = (await until(by_role, within_s=60, what=f"a leader of {system}"))[role]
                warm_up, _ = await ask(node, operation, callers, seconds / 10)
                count, elapsed = await ask(node, operation, callers, seconds)
                if await ask(node, "role") != role:
                    raise RuntimeError(f"the leader of {system} changed during the measurement")
                rates[operation, role] = count / elapsed
                written += warm_up + count if operation == "write" else 0

        async def complete() -> bool:
            return [await ask(node, "count") for node in nodes] == [written] * len(nodes)

        await until(complete, within_s=60, what=f"{written} acknowledged writes on each node of {system}")
    return rates


async def measure_pysyncobj(callers: int, seconds: float) -> Rates:
    modes = [await measure_library(f"pysyncobj-{mode}", ["write"], callers, seconds) for mode in ("batched", "eager")]
    return {key: max(rates[key] for rates in modes) for key in modes[0]}


async def measure_etcd(callers: int, seconds: float, operations: tuple[str, ...] = ("write", "read")) -> Rates:
    rates = {}
    with tempfile.TemporaryDirectory() as folder, etcd.running(Path(folder, "etcd"), len(VALUE)) as peer:
        members = {"leader": peer.leader, "follower": next(each for each in peer.members if each != peer.leader)}
        for operation in operations:
            call = peer.put if operation == "write" else peer.get
            for role, member in members.items():
                requests = max(int(call(callers, callers * 10, member=member).rate * seconds), callers * 10)
                shapes = (call(callers, requests, connections=shape, member=member) for shape in {1, callers})
                rates[operation, role] = max(shapes).rate
    return rates


async def run(callers: int, seconds: float, rounds: int, beside: Path | None = None) -> list[dict[str, Any]]:
    contenders = {"fencepost": partial(measure_library, "fencepost", ["write", "read"], callers, seconds)}
    if beside:
        contenders[str(beside)] = partial(contenders["fencepost"], beside)
    if find_spec("pysyncobj") is None:
        print("PySyncObj is not measured. To have it:  pip install pysyncobj", file=sys.stderr)
    else:
        contenders["pysyncobj"] = partial(measure_pysyncobj, callers, seconds)
    if etcd.missing():
        print("etcd is not measured. To have it:  " + "  &&  ".join(etcd.missing()), file=sys.stderr)
    else:
        contenders["etcd"] = partial(measure_etcd, callers, seconds)
    samples = await alternate(contenders, rounds)
    print(f"{machine()}\nthree nodes each, {callers} callers, operations a second")
    rows = []
    for key in samples["fencepost"][0]:
        rates = {name: statistics.median(run[key] for run in runs) for name, runs in samples.items() if key in runs[0]}
        own = rates["fencepost"]
        peers = [f"{own / rate:.2f} x {name} ({rate:,.0f})" for name, rate in rates.items() if name != "fencepost"]
        print(f"{key[0]:<5} on the {key[1]:<8} {own:>9,.0f}   {'   '.join(peers)}")
        rows.append({"operation": key[0], "role": key[1], "rates": rates})
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement")
    parser.add_argument("--callers", type=int, default=64, help="each has one operation outstanding")
    parser.add_argument("--beside", type=checkout, metavar="CHECKOUT", help=BESIDE_HELP)
    parser.add_argument("--json", type=Path, help="write the figures to this file as well")
    arguments = parser.parse_args()
    rows = asyncio.run(run(arguments.callers, arguments.seconds, arguments.rounds, arguments.beside))
    if arguments.json:
        report = {"machine": machine(), "callers": arguments.callers, "rows": rows}
        arguments.json.write_text(json.dumps(report, indent=2) + "\n")


if __name__ == "__main__":
    main()
