"""Each feature through each interface that offers it, on a small state and on a large one. Needs Linux.

    python -m benchmarks.interfaces [--sizes 1000,1000000] [--features list,read] [--interfaces client,cli]

Three clusters of three nodes run in turn: one with commands, one with a Log, and one with a store on SqliteMachine. Ids
are random, payloads have mixed sizes, and there is a lane or stream for every twenty commands or records. The embedded
node is a follower, and the other interfaces ask the leader. Each cell has a new process, and every answer is checked.

A line for each cell gives the figures of one call. The caller's time includes its start only for the command line and
the baseline, which is a bare interpreter, a copy of the backup, or VACUUM INTO for a machine. That of the embedded node
includes its work as a follower. The table at the end has the processor time of caller and nodes together, and the
caller's peak memory. The page's figures are those of Chromium, and include its work for Playwright.
"""

import argparse
import asyncio
import ctypes
import importlib.util
import inspect
import json
import shutil
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

from benchmarks.interfaces.features import FEATURES, Feature
from benchmarks.interfaces.states import DEFINITIONS, EMBEDDED, State, filled
from benchmarks.interfaces.timing import Figures, Job, caller_of
from benchmarks.rounds import machine, undisturbed

INTERFACES = {
    "client": "`Client`",
    "sync": "`SyncClient`",
    "embedded": "Embedded",
    "cli": "Command line",
    "http": "HTTP",
    "page": "Page",
    "baseline": "Baseline",
}
SET_CHILD_SUBREAPER = 36
SLOW_CALLS = {"cli": 3, "page": 3, "baseline": 3}
"""The most calls of a quick feature through these interfaces."""

Table = dict[str, dict[str, Figures]]


async def measure(state: State, feature: Feature, interface: str, repeats: int) -> Figures:
    cluster, calls, cell = state.cluster, [], f"{feature.title_at(state.size)} through {interface}"
    for _ in range(1 if feature.count else 1 + min(repeats, feature.calls, SLOW_CALLS.get(interface, repeats))):
        call = feature.prepare(state)
        calls.append(await call if inspect.isawaitable(call) else call)
    await cluster.all_ready(within_s=120)
    arguments, expected = map(list, zip(*calls, strict=True))
    nodes = [each.pid for node, each in cluster.processes.items() if (node, interface) != (EMBEDDED, "embedded")]
    where = (str(cluster.folder), list(cluster.endpoints.values()), state.url, [] if interface == "baseline" else nodes)
    job = json.dumps(Job(interface, feature.method, arguments, *where)).encode()
    if interface == "embedded":
        reader, writer = await asyncio.open_unix_connection(cluster.folder / f"{EMBEDDED}.socket")
        writer.write(job)
        writer.write_eof()
        output, errors = await reader.read(), cluster.log_path(EMBEDDED).read_bytes()
        writer.close()
    else:
        command = [sys.executable, "-m", "benchmarks.interfaces.timing"]
        ended = await asyncio.to_thread(subprocess.run, command, input=job, capture_output=True, timeout=600)
        output, errors = ended.stdout, ended.stderr
    if not output:
        raise RuntimeError(f"{cell} failed:\n{errors[-3000:].decode(errors='replace')}")
    figures, answers = json.loads(output)
    for answer, right in zip(answers, expected, strict=True):
        if answer != right:
            raise RuntimeError(f"{cell} gave {answer!r}, not {right!r}")
    return Figures(*figures)


def offering(feature: Feature, interfaces: list[str]) -> list[str]:
    return [each for each in interfaces if hasattr(caller_of(each), feature.method)]


async def measure_row(state: State, feature: Feature, options: argparse.Namespace) -> dict[str, Figures]:
    return {each: await measure(state, feature, each, options.calls) for each in offering(feature, options.interfaces)}


async def run(size: int, options: argparse.Namespace) -> Table:
    print(f"\n{f'{size:,} commands or records':<38}   wall ms  caller ms  nodes ms  caller MB  node MB  x least")
    wanted = {key: it for key, it in FEATURES.items() if key in options.features and offering(it, options.interfaces)}
    table = Table()
    for name in DEFINITIONS:
        if not (chosen := {key: each for key, each in wanted.items() if each.state == name}):
            continue
        with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as folder:
            async with filled(name, Path(folder), size, options.seed) as state:
                for key, feature in chosen.items():
                    row = table[key] = await undisturbed(partial(measure_row, state, feature, options))
                    for interface, cell in row.items():
                        print(
                            f"{feature.title_at(size):<29}{interface:<9}{cell.wall_s * 1e3:>10,.2f}"
                            f"{cell.caller_s * 1e3:>11,.2f}{cell.nodes_s * 1e3:>10,.2f}{cell.caller_bytes / 1e6:>11.0f}"
                            f"{cell.node_bytes / 1e6:>9.0f}{cell.processor_s / least_s(row):>9,.1f}",
                            flush=True,
                        )
    return table


def least_s(row: dict[str, Figures]) -> float:
    return min(cell.processor_s for cell in row.values())


def rounded(value: float) -> str:
    return f"{float(f'{value:.2g}'):,g}"


def print_table(table: Table, size: int, interfaces: list[str]) -> None:
    print(f"\n| Processor ms / MB, with {size:,} stored | {' | '.join(INTERFACES[each] for each in interfaces)} |")
    print("|--" * (1 + len(interfaces)) + "|")
    for key, row in table.items():
        cells = {each: f"{rounded(it.processor_s * 1e3)} / {it.caller_bytes / 1e6:.0f}" for each, it in row.items()}
        print(f"| {FEATURES[key].title_at(size)} | {' | '.join(cells.get(each, '') for each in interfaces)} |")


def main() -> None:
    def among(known: list[str], text: str) -> list[str]:
        if unknown := set(names := text.split(",")).difference(known):
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(sorted(unknown))}")
        return names

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sizes", default="1000,1000000", help="stored commands or records, at least 100")
    for option, known in (("--features", list(FEATURES)), ("--interfaces", list(INTERFACES))):
        parser.add_argument(option, type=partial(among, known), default=known, help=f"of {', '.join(known)}")
    parser.add_argument("--calls", type=int, default=50, help="of a quick feature, after one that is not timed")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    interfaces, sizes = arguments.interfaces, sorted(map(int, arguments.sizes.split(",")))
    print(machine())
    if "page" in interfaces and not (shutil.which("chromium") and importlib.util.find_spec("playwright")):
        print("The page is not measured. To have it:  apt-get install chromium  &&  pip install playwright")
        interfaces.remove("page")
    # Chromium leaves orphans. Unless this process adopts them, their time counts as a disturbance by other programs.
    ctypes.CDLL(None).prctl(SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    tables = [asyncio.run(run(size, arguments)) for size in sizes]
    print_table(tables[-1], sizes[-1], interfaces)


if __name__ == "__main__":
    main()
