"""``fencepost command cancel`` of a whole file, beside the ``submit --bulk`` of that file, in one run.

    python -m benchmarks.cancel [--rounds 3] [--lines 100000] [--lanes 1]

Each round starts new nodes and pauses their resource, so that every command is still there to be cancelled. Both times
are those of the command line from its start to its exit. The cancellation lists its selection and prints each answer.
"""

import argparse
import asyncio
import json
import subprocess
import tempfile
import time
from pathlib import Path

from benchmarks.bulk import PROGRAM
from benchmarks.compare import LEDGER
from benchmarks.rounds import machine, spread
from fencepost.jepsen.rigs.nodes import LocalCluster


async def measure(lines: int, lanes: int) -> tuple[float, float]:
    """The seconds that submitting took, and those that cancelling took. With ``lanes=0`` the commands have no lane."""
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        source = Path(directory, "lines.jsonl")
        rows = (
            {"id": f"op-{each}", "account": f"account-{each % (lanes or 1)}", "cents": each} for each in range(lines)
        )
        await asyncio.to_thread(source.write_text, "\n".join(map(json.dumps, rows)))
        async with LocalCluster(Path(directory, "cluster"), definitions=LEDGER) as cluster:

            async def timed(*arguments: str) -> tuple[float, bytes]:
                command = [*PROGRAM, *arguments, "--quiet", "--endpoints", ",".join(cluster.endpoints.values())]
                started = time.perf_counter()
                output = await asyncio.to_thread(
                    subprocess.check_output, command, stdin=subprocess.DEVNULL, timeout=600
                )
                return time.perf_counter() - started, output

            cluster.start()
            await cluster.ready()
            await timed("resource", "pause", "ledger")
            options = ["--wait", "committed", *(["--lane-field", "account"] if lanes else [])]
            submit_s, _ = await timed("submit", "ledger", "credit", "--bulk", f"@{source}", *options)
            cancel_s, output = await timed("command", "cancel", "--resource", "ledger", "--yes")
            if not output.endswith(f"{lines:,} matched: {lines:,} cancelled\n".encode()):
                raise RuntimeError("not every command was cancelled")
    return submit_s, cancel_s


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--lines", type=int, default=100_000)
    parser.add_argument("--lanes", type=int, default=1, help="0 for commands without a lane")
    arguments = parser.parse_args()
    print(f"{machine()}\n{arguments.lines:,} commands, lanes: {arguments.lanes or 'none'}")
    rounds = [asyncio.run(measure(arguments.lines, arguments.lanes)) for _ in range(arguments.rounds)]
    print(f"submit {spread([submit_s for submit_s, _ in rounds], '.2f')} s")
    print(f"cancel {spread([cancel_s for _, cancel_s in rounds], '.2f')} s")
    print(f"cancel / submit {spread([cancel_s / submit_s for submit_s, cancel_s in rounds], '.2f')}")


if __name__ == "__main__":
    main()
