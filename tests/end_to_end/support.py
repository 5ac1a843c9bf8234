"""Shared by tests with real processes: resource definitions, a load generator, and an audit of the files."""

import asyncio
import itertools
import json
import sqlite3
from collections.abc import AsyncIterable, Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

from fencepost.base.errors import FencepostError
from fencepost.cli.demo.evidence import replay
from fencepost.client.api import Client
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.machines.shared_log import state_machines
from fencepost.outbox.requests import Answer, Wait
from fencepost.outbox.state.codec import Command
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.core.entry import Entry
from fencepost.raft.node.apply.machines import Applier
from fencepost.raft.node.apply.plain_log import PlainLog
from fencepost.resources.common.ledger.audit import check_ledger, read_ledger
from fencepost.storage.directory.identity import DataDirectory, read_identity
from fencepost.storage.disk import RealDisk
from fencepost.storage.reader import read_log
from fencepost.storage.snapshots.store import FileSnapshotStore
from fencepost.testing.cluster.audit import audit as audit_resource
from fencepost.testing.cluster.local import node_command
from fencepost.testing.cluster.logs import committed_entries

from ..cli.running import environment, run
from ..ledger import sqlite_ledger
from ..processes import start_process_async
from ..waiting import eventually_async

NODES = ("n1", "n2", "n3")

LEDGER = f"""{sqlite_ledger()}
[resources.ledger.effects.paced]
sql = "INSERT INTO entries VALUES (:operation_id, :lane, :cents)"
think = "5ms"
[resources.ledger.effects.slow]
sql = "INSERT INTO entries VALUES (:operation_id, :lane, :cents)"
think = "1200ms"
[resources.ledger.effects.endless]
sql = "INSERT INTO entries VALUES (:operation_id, :lane, :cents)"
think = "10m"
"""

FAST = """
[raft]
election_timeout = "500ms"
heartbeat = "50ms"
"""
"""Halves the election timeout, to make failover tests quicker."""

STEADY = """
[raft]
election_timeout = "3s"
heartbeat = "50ms"
"""
"""An election timeout that outlasts the stalls of a busy machine. A killed leader is still replaced at once."""

CAMPAIGNS_FIRST = """
from fencepost.raft.core.events import Role
from fencepost.raft.core.state import RaftState
reset = RaftState.reset_election_deadline
def reset_election_deadline(self):
    reset(self)
    alone = self.role is Role.FOLLOWER and self.configuration.voters == (self.node_id,)
    if alone or self.current_term == 0:
        self.election_deadline = self.now + 250_000_000
RaftState.reset_election_deadline = reset_election_deadline
"""
"""A prelude for one node. It does not wait for its timeout in a cluster's first election, or as the only voter."""

MAJORITY_FOUNDS = """
from fencepost.raft.core.state import RaftState
RaftState.is_founding = False
"""
"""A prelude with which a majority founds a cluster, as up to 0.8.0."""


def steady(definitions: str = LEDGER, *, first: str = "n1") -> dict[str, Any]:
    """Options for a cluster that elects ``first`` quickly, and changes its leader only when the test causes it."""
    return {"definitions": STEADY + definitions, "commands": {first: node_command(CAMPAIGNS_FIRST)}}


def credit(name: str, effect: str = "credit", lane: str = "", cents: int = 1) -> Command:
    return Command(name, "ledger", effect, lane, json.dumps({"cents": cents}).encode())


def endless(prefix: str = "op") -> Iterator[Command]:
    """Yield commands without end. Their effect is slowed down, so that a minute runs thousands and not millions."""
    return (credit(f"{prefix}-{number}", "paced") for number in itertools.count())


Commands = Iterable[Command] | AsyncIterable[Command]


class Load:
    """Submits commands through one client, a few at a time, and records each answer or error.

    This is an async context manager. Leaving it stops the submissions.
    """

    def __init__(self, client: Client, commands: Commands, *, wait: Wait = Wait.DONE, window: int = 8) -> None:
        self.answers: dict[str, Answer] = {}
        self.errors: dict[str, FencepostError] = {}
        self._changed = asyncio.Event()
        self._task = asyncio.create_task(self._run(client, commands, wait, window))

    async def __aenter__(self) -> Load:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self, client: Client, commands: Commands, wait: Wait, window: int) -> None:
        async for command, result in client.submit_many(commands, wait=wait, window=window):
            if isinstance(result, Answer):
                self.answers[command.operation_id] = result
            else:
                self.errors[command.operation_id] = result
            self._changed.set()

    async def answered(self, count: int, *, within_s: float = 60.0) -> None:
        """Wait until ``count`` commands have been answered, or the load has ended."""
        async with asyncio.timeout(within_s):
            while len(self.answers) + len(self.errors) < count and not self._task.done():
                self._changed.clear()
                await self._changed.wait()

    async def finished(self, *, within_s: float = 120.0) -> None:
        async with asyncio.timeout(within_s):
            await self._task


# -- auditing a stopped cluster --------------------------------------------------------------------


class Found(NamedTuple):
    """What an audit found on disk after all processes have ended."""

    machine: OutboxMachine
    entries: list[tuple[str, str, int]]
    """The rows of the application's table as (operation id, lane, cents), in the order in which they were written."""
    problems: list[str]
    """One sentence for each violated guarantee. The list is empty after a correct run."""


def audit(
    cluster: LocalCluster, acknowledged: Iterable[str], *, table: str = "entries", voters: Sequence[str] = ()
) -> Found:
    """Read ledger and logs of a cluster that has ended and look for what may never be:
    an acknowledged command that is not committed or did not take effect, one that took effect twice,
    a lower token after a higher one, a lane out of order, logs that disagree, terms that restart,
    a snapshot that is not the state that the others have come to.

    ``voters`` are those at the end, where they are not all nodes."""
    assert not cluster.running()
    ledger = read_ledger(cluster.folder / "ledger.db")
    logs = {node: read_log(cluster.data_path(node)) for node in voters or cluster.nodes}
    committed, problems = committed_entries(logs)
    machines = {node: _state(cluster, node, committed) for node in logs}
    if len({machine.state_hash() for machine in machines.values()}) != 1:
        problems.append(f"{', '.join(machines)} do not come to the same state")
    machine = next(iter(machines.values()))
    rows = read_table(cluster.folder / "ledger.db", table)
    problems += check_ledger(ledger)
    problems += audit_resource(machine.commands, ledger, (row[0] for row in rows))
    problems += [
        f"{name} was acknowledged and is not committed" for name in acknowledged if name not in machine.commands
    ]
    terms = [entry.term for entry in committed]
    if terms != sorted(terms):
        problems.append(f"terms in the log go back: {terms}")
    return Found(machine, rows, problems)


def _state(cluster: LocalCluster, node: str, committed: list[Entry]) -> OutboxMachine:
    """Return the outbox state after applying ``committed``. Starts from the node's newest snapshot, if it has one."""
    identity = read_identity(RealDisk(), cluster.data_path(node))
    directory = DataDirectory.open(
        cluster.data_path(node), cluster_id=identity.cluster_id, node_id=node, voters=identity.voters
    )
    try:
        store = FileSnapshotStore.open(directory)
        snapshot = store.newest()
        if snapshot is None:
            return replay(committed)
        machine = OutboxMachine()
        applier = Applier(state_machines(machine, PlainLog()))
        applier.adopt(applier.prepare(store.contents(snapshot)), snapshot.last_index)
        rest = [entry for entry in committed if entry.index > snapshot.last_index]
        assert [entry.index for entry in rest[:1]] in ([], [snapshot.last_index + 1])
        if rest:  # If no entries remain, the snapshot already includes the last one.
            applier.apply(rest)
        return machine
    finally:
        directory.close()


def read_table(path: Path, table: str) -> list[tuple[str, str, int]]:
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(f"SELECT * FROM {table} ORDER BY rowid").fetchall()


def unfinished(machine: OutboxMachine) -> list[str]:
    succeeded = CommandState.SUCCEEDED
    return [f"{name} is {each.state}" for name, each in machine.commands.items() if each.state is not succeeded]


# -- running the command line ----------------------------------------------------------------------


class Ran(NamedTuple):
    code: int
    stdout: str
    stderr: str

    def document(self) -> dict[str, Any]:
        """The JSON document on stdout."""
        found: dict[str, Any] = json.loads(self.stdout)
        return found

    def error(self) -> dict[str, Any]:
        """The JSON error on stderr."""
        documents = [json.loads(line) for line in self.stderr.splitlines() if line.startswith("{")]
        found: dict[str, Any] = next(document["error"] for document in documents if document["kind"] == "Error")
        return found


async def fencepost(*arguments: str, cwd: Path | None = None, within_s: float = 60.0) -> Ran:
    """Run the ``fencepost`` program with these arguments in a subprocess, as a user would."""
    process = await start_fencepost(*arguments, cwd=cwd)
    async with asyncio.timeout(within_s):
        stdout, stderr = await process.communicate()
    assert process.returncode is not None
    return Ran(process.returncode, stdout.decode(), stderr.decode())


async def start_fencepost(
    *arguments: str, cwd: Path | None = None, stdin: int = asyncio.subprocess.DEVNULL
) -> asyncio.subprocess.Process:
    return await start_process_async(
        [*node_command(), *arguments],
        cwd=cwd,
        env=environment(),
        stdin=stdin,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )


def endpoints(cluster: LocalCluster, nodes: Sequence[str] = ()) -> str:
    return ",".join(cluster.endpoints[node] for node in nodes or cluster.nodes)


async def command(cluster, line, code=0):
    context = str(cluster.folder / "fencepost.toml")
    result = await asyncio.to_thread(run, *line.split(), "--context", context)
    assert result.exit_code == code, f"{line}: {result.output}"
    return result.output


async def status_of(cluster, node):
    """Wait for a running node's status. ``cluster.status`` gives up too soon for a busy machine."""
    return await eventually_async(lambda: cluster.status(node), within_s=60, what=f"the status of {node}")


async def on_every_node(cluster, holds):
    async def look():
        found = await cluster.statuses()
        return len(found) == len(cluster.nodes) and all(map(holds, found.values()))

    await eventually_async(look, within_s=60, what="the expected status")


def share_definitions(cluster: LocalCluster, definitions: str) -> Path:
    """Write the resource definitions to a shared file, and refer to it from every node's configuration."""
    for node in cluster.nodes:
        path = cluster.folder / f"{node}.toml"
        path.write_text(path.read_text().replace("[node]\n", '[node]\ndefinitions = "shared.toml"\n'))
    (cluster.folder / "shared.toml").write_text(definitions)
    return cluster.folder / "shared.toml"
