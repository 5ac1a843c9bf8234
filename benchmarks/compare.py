"""Plain proposals and outbox submissions of fencepost beside puts of etcd, in one run.

    python -m benchmarks.compare [--rounds 3] [--seconds 3] [--submitters 1,64,256,1000] [--json FILE]

Three real processes of each system on loopback, both syncing every write, both driven by one load
process over the leader's address. Each measurement gets a new cluster and a quiet machine, and ends by
counting what was acknowledged. Figures are medians over alternating rounds. A value has 200 bytes.

etcd is driven in two shapes, one connection with N streams and N connections with one; the better
of the two counts. Nothing here fails by a figure: it prints what it measured.
"""

import argparse
import asyncio
import json
import sqlite3
import statistics
import subprocess
import sys
import tempfile
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks import etcd
from benchmarks.etcd import Figures
from benchmarks.rounds import alternate, machine
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.testing.cluster.local import until

VALUE_BYTES = 200
LEDGER = """
[resources.ledger]
kind = "sqlite"
path = "ledger.db"
schema = "CREATE TABLE IF NOT EXISTS entries(account TEXT NOT NULL, cents INTEGER NOT NULL)"
[resources.ledger.effects.credit]
sql = "INSERT INTO entries(account, cents) VALUES (:account, :cents)"
"""
MODES = {
    "log": "plain proposal, committed",
    "tls": "plain proposal, committed, with TLS",
    "outbox": "outbox submission, committed",
    "done": "outbox submission, outcome committed",
}


async def measure_fencepost(mode: str, submitters: int, seconds: float) -> Figures:
    tls, mode = mode == "tls", mode.replace("tls", "log")
    with tempfile.TemporaryDirectory(prefix="fencepost-bench-") as directory:
        acknowledged = Path(directory, "acknowledged")
        async with LocalCluster(Path(directory, "cluster"), definitions=LEDGER, tls=tls) as cluster:
            cluster.start()
            await cluster.ready()
            command = [sys.executable, "-m", "benchmarks.load", mode, str(submitters), str(seconds), str(VALUE_BYTES)]
            command += [*cluster.endpoints.values(), "--acknowledged", str(acknowledged)]
            command += ["--tls", str(cluster.folder / "tls")] if tls else []
            figures = json.loads(await asyncio.to_thread(subprocess.check_output, command, timeout=300))
            names = acknowledged.read_text().split()
            await (count_entries(cluster, names) if mode == "log" else count_rows(cluster, len(names)))
    return Figures(*(figures[name] for name in Figures._fields))


async def count_entries(cluster: LocalCluster, indexes: list[str]) -> None:
    if len(set(indexes)) != len(indexes):
        raise RuntimeError("two proposals were acknowledged with the same index")
    await cluster.caught_up(max(map(int, indexes)))


async def count_rows(cluster: LocalCluster, commands: int) -> None:
    async def complete() -> bool:
        with closing(sqlite3.connect(cluster.folder / "ledger.db")) as ledger:
            return ledger.execute("SELECT count(*) FROM entries").fetchone() == (commands,)

    await until(complete, within_s=60, what=f"one row for each of {commands} acknowledged commands")


async def measure_etcd(submitters: int, seconds: float) -> Figures:
    """Measure with one connection and with one per submitter, for about ``seconds`` each, and return the better."""
    with tempfile.TemporaryDirectory() as directory, etcd.running(Path(directory, "etcd"), VALUE_BYTES) as peer:
        trial = peer.put(submitters, max(submitters * 10, 200))
        requests = max(int(trial.rate * seconds), submitters * 20)
        return max(peer.put(submitters, requests, connections=shape) for shape in {1, submitters})


async def run(arguments: argparse.Namespace) -> dict[str, Any]:
    if etcd.missing():
        print("etcd is not measured. To have it:  " + "  &&  ".join(etcd.missing()), file=sys.stderr)
    print(f"{machine()}\nthree nodes each, values of {VALUE_BYTES} bytes, every write synced")
    print(f"{'outstanding':>11}  {'what':<38} {'per second':>10} {'p50 ms':>8} {'p99 ms':>8} {'x etcd':>7}")
    rows = []
    for count in map(int, arguments.submitters.split(",")):
        contenders = {mode: partial(measure_fencepost, mode, count, arguments.seconds) for mode in arguments.modes}
        if not etcd.missing():
            contenders["etcd"] = partial(measure_etcd, count, arguments.seconds)
        samples = await alternate(contenders, arguments.rounds)
        medians = {what: Figures(*map(statistics.median, zip(*runs, strict=True))) for what, runs in samples.items()}
        for what, median in medians.items():
            ratio = median.rate / medians["etcd"].rate if "etcd" in medians else None
            rates = [figures.rate for figures in samples[what]]
            rows.append({"submitters": count, "what": what, **median._asdict(), "ratio_to_etcd": ratio, "rates": rates})
            print(
                f"{count:>11}  {MODES.get(what, 'etcd put (h2load)'):<38} {median.rate:>10,.0f} {median.p50_ms:>8.2f} "
                f"{median.p99_ms:>8.2f} {'-' if ratio is None else f'{ratio:.2f}':>7}",
                flush=True,
            )
    return {"machine": machine(), "value_bytes": VALUE_BYTES, "rows": rows}


def plot(rows: list[dict[str, Any]], path: Path) -> None:
    from matplotlib import rc_context
    from matplotlib.figure import Figure

    figure = Figure(figsize=(7.5, 4.2), layout="constrained")
    axes = figure.subplots()
    for what in dict.fromkeys(row["what"] for row in rows):
        rates, latencies = zip(*[(row["rate"], row["p50_ms"]) for row in rows if row["what"] == what], strict=True)
        axes.plot(rates, latencies, "ks--" if what == "etcd" else "o-", label=MODES.get(what, "etcd put"))
    counts = ", ".join(dict.fromkeys(str(row["submitters"]) for row in rows))
    axes.set(xlabel="operations per second", ylabel="median latency, ms", yscale="log", title=f"{counts} outstanding")
    axes.yaxis.set_major_formatter("{x:g}")
    axes.grid(alpha=0.3)
    figure.legend(loc="outside lower center", ncols=2, frameon=False)
    with rc_context({"svg.fonttype": "none"}):
        figure.savefig(path)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement")
    parser.add_argument("--submitters", default="1,64,256,1000", help="how many are outstanding, comma-separated")
    parser.add_argument("--modes", nargs="+", choices=MODES, default=list(MODES))
    parser.add_argument("--json", type=Path, help="write the figures to this file as well")
    parser.add_argument("--plot", type=Path, help="draw latency against rate into this SVG or PNG file")
    arguments = parser.parse_args()
    report = asyncio.run(run(arguments))
    if arguments.plot:
        plot(report["rows"], arguments.plot)
    if arguments.json:
        arguments.json.write_text(json.dumps(report, indent=2) + "\n")


if __name__ == "__main__":
    main()
