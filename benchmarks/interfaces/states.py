"""The three clusters, and the seeded inputs that fill them."""

import json
import os
import random
import sqlite3
import subprocess
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, closing
from itertools import batched
from pathlib import Path
from typing import Any

from benchmarks.interfaces.callers.cli import PROGRAM
from benchmarks.interfaces.callers.client import command_of
from benchmarks.snapshots import having_run, write_snapshot
from fencepost import Client, Command, FencepostError, Wait
from fencepost.api.cluster import TransferLeader
from fencepost.client.command import converted
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.server.config.cluster_files import HTTP_PORT_OFFSET, client_address

LEADER, EMBEDDED = "n1", "n3"
GROUP = 20
"""About how many commands or records a lane or a stream has."""
KEEPING = '[outbox]\nretention = "0s"\nretention_count = 0\n'
RESOURCE = """
[resources.{0}]
kind = "sqlite"
path = "{0}.db"
schema = "CREATE TABLE IF NOT EXISTS entries(cents CHECK (cents > 0), memo)"
effects.credit.sql = "INSERT INTO entries VALUES (:cents, :memo)"
"""
DEFINITIONS = {
    "commands": KEEPING + RESOURCE.format("ledger") + RESOURCE.format("paused"),
    "log": "[log]\n",
    "store": "",
}

Row = dict[str, Any]


def fails(row: Row) -> bool:
    return not row["payload"]["cents"]


class State:
    """A running cluster, and what the benchmark knows of its contents."""

    def __init__(self, cluster: LocalCluster, client: Client, size: int, seed: int) -> None:
        self.cluster, self.client, self.size, self.random = cluster, client, size, random.Random(seed)
        self.url = f"http://{client_address(cluster.peers[LEADER], HTTP_PORT_OFFSET)}"
        self.groups = Counter[str]()
        """The size of each lane or stream."""
        self.samples: list[Row] = []
        self.errors: list[str] = []
        self.appended = self.truncated = 0
        self._letters = self.random.randbytes(4096).hex()

    def name(self) -> str:
        return self.random.randbytes(self.random.randint(8, 18)).hex()

    def path(self) -> str:
        return str(self.cluster.folder / self.name())

    def file(self, lines: Iterable[str]) -> str:
        Path(path := self.path()).write_text("".join(f"{line}\n" for line in lines))
        return path

    def group(self) -> str:
        return f"account-{self.random.randrange(self.size // GROUP + 1)}"

    def payload(self, failing: float = 0.0) -> Row:
        """Most have about a hundred bytes, and a few have some thousand."""
        start, length = self.random.randrange(4096), min(int(self.random.lognormvariate(4, 1.2)), 4096)
        cents = 0 if self.random.random() < failing else self.random.randint(1, 10**6)
        return {"cents": cents, "memo": self._letters[start : start + length]}

    def command(self, failing: float = 0.0, prefix: str = "") -> Row:
        return {"id": prefix + self.name(), "lane": self.group(), "payload": self.payload(failing)}

    def record(self) -> Row:
        return {"id": self.name(), "stream": self.group(), "data": json.dumps(self.payload(), separators=(",", ":"))}

    async def submit(self, rows: Iterable[Row], resource: str = "ledger", wait: Wait = Wait.DONE) -> None:
        commands = (command_of(row, resource) for row in rows)
        async for _, answer in self.client.submit_many(commands, wait=wait, window=2000):
            if isinstance(answer, FencepostError):
                raise answer

    def noted(self, rows: Iterable[Row], group: str) -> Iterator[Row]:
        share = 1000 / self.size
        for row in rows:
            self.groups[row[group]] += 1
            if self.random.random() < share:
                self.samples.append(row)
            yield row

    def write_older_commands(self) -> None:
        """They are given to the nodes as a snapshot, because submitting a million would take minutes.

        Their resource is no longer defined, or the nodes would notice that it lacks their effects. The first has
        failed, and one in a hundred of the others, each with an error of its own.
        """

        def run(row: Row) -> tuple[Command, str]:
            if fails(row):
                self.errors.append(f"Card {self.name()} was declined")
            return converted(command_of(row, "retired")), self.errors[-1] if fails(row) else ""

        rows = (self.command(0.01 if number else 1) for number in range(self.size - GROUP))
        state = having_run(map(run, self.noted(rows, "lane")))
        for node in self.cluster.nodes:
            write_snapshot(self.cluster.folder / f"{node}.toml", state)

    def _records(self) -> Iterator[Row]:
        return self.noted((self.record() for _ in range(self.size)), "stream")

    async def fill_log(self) -> None:
        log = self.client.log()
        for rows in batched(self._records(), 2000, strict=False):
            await log.append(*(row["data"].encode() for row in rows), stream=[row["stream"] for row in rows])

    def import_store(self) -> None:
        """Every node begins with the rows of plain.db, because proposing a million would take minutes."""
        cluster = self.cluster
        with closing(sqlite3.connect(cluster.folder / "plain.db")) as plain, plain:
            plain.execute("PRAGMA cache_size = -500000")
            plain.execute("CREATE TABLE store (key TEXT PRIMARY KEY, value TEXT NOT NULL)")
            plain.executemany("INSERT INTO store VALUES (:id, :data)", self._records())
        options = ["--cluster-id", cluster.cluster_id, "--nodes", ",".join(map("=".join, cluster.peers.items()))]
        for node in cluster.nodes:
            command = [*PROGRAM, "machine", "import", "plain.db", node, "--node", node, "--schema=schema.sql"]
            subprocess.check_output([*command, *options], cwd=cluster.folder, env=cluster.environment)


@asynccontextmanager
async def filled(name: str, folder: Path, size: int, seed: int) -> AsyncIterator[State]:
    """One follower is an embedded node. The others are ``fencepost node start``, unless they need the store's code."""
    program = (sys.executable, "-m", "benchmarks.interfaces.callers.embedded", str(os.getpid()), name)
    commands = dict.fromkeys(("n1", "n2", "n3") if name == "store" else (EMBEDDED,), program)
    async with (
        LocalCluster(folder, definitions=DEFINITIONS[name], commands=commands, http=True) as cluster,
        cluster.client(timeout_s=120) as client,
    ):
        state = State(cluster, client, size, seed)
        if name == "commands":
            state.write_older_commands()
        elif name == "store":
            state.import_store()
        cluster.start()
        if (await cluster.all_ready(within_s=120))["node_id"] != LEADER:
            await client.ask(TransferLeader(LEADER))
        if name == "commands":  # Only these few are from today. The others are years old.
            await state.submit(state.noted((state.command() for _ in range(GROUP)), "lane"))
        elif name == "log":
            await state.fill_log()
        await cluster.all_ready(within_s=120)
        yield state
