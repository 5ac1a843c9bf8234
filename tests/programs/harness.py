"""Takes a program from its own SQLite file to three processes, through kills and releases, and back to a file.

A program is a Python file with three functions, which run only in other processes:

- ``create(path)`` makes the file as the program does without fencepost, with some rows.
- ``machine(path, release, **options)`` returns the ``SqliteMachine`` of a release, counted from 0, and passes
  ``options`` on to it. Its proposals are ``tuple[str, int]``: a writer's name, and a step that counts from 0. A writer
  proposes a step once the one before is acknowledged. Every proposal must succeed, with a result that JSON can hold.
- ``check(path, answers)`` asserts that the exported file holds exactly the acknowledged changes. ``answers`` has each
  writer's results in order.

It may also have ``query(db)``, which each node passes to ``read`` before a planned stop, and which must not raise.
"""

import asyncio
import json
import math
import os
import re
import sqlite3
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path

from fencepost import (
    Busy,
    Client,
    LeadershipLost,
    NoEndpoint,
    NoLeader,
    OutcomeUnknown,
    TransferRefused,
    TransportError,
)
from fencepost.api.cluster import TransferLeader
from fencepost.api.machine import GetMachine, MachineFindings
from fencepost.testing.cluster.local import free_port

from ..processes import run_process_async, start_process
from ..project.tree import ROOT
from ..waiting import eventually_async

NODES = ("n1", "n2", "n3")
WRITERS = ("ann", "bob", "eve", "max")
STEPS_BETWEEN_FAULTS = 5
REPEATS_MAX = 200
PATIENCE_S = 120
_PROCESS = Path(__file__).with_name("process.py")
_RETRIED = (Busy, LeadershipLost, NoEndpoint, NoLeader, OutcomeUnknown, TransportError)
_ALARM = re.compile(r"^.*(?:state_differs|state_damaged|apply_failed|replicas_split).*$", re.MULTILINE)
"""A node that differs repairs itself, so that in the end only its log shows it."""


async def run(
    program: Path,
    releases: Sequence[Sequence[Path]],
    folder: Path,
    *,
    apply_on: str = "leader",
    spare: float = math.inf,
) -> None:
    """Each release is given as its module path. The releases after the first must have a migration among them.

    A writer pauses once it is ``spare`` steps past those that the next fault needs. If every node runs a slow
    ``apply``, one that has restarted would otherwise never catch up.
    """
    nodes = Nodes(program, releases, folder, apply_on)
    await nodes.import_file()
    try:
        for name in NODES:
            nodes.start(name, 0)
        async with Client(nodes.endpoints) as client:
            answers = await Trial(nodes, client, spare).run()
        await nodes.command("check", "health", "--strict")
        await nodes.command("machine", "export", "export.db")
        exported = contents(folder / "export.db")
        for name in NODES:
            assert contents(folder / f"{name}.db") == exported, f"{name} differs from the export"
        nodes.check_logs()
    finally:
        nodes.end()
    assert exported["sqlite_master"] != contents(folder / "original.db")["sqlite_master"], "no migration has run"
    (folder / "answers.json").write_text(json.dumps(answers))
    await nodes.python(len(releases) - 1, _PROCESS, program, "check")
    print(f"{program.stem}: {sum(map(len, answers.values()))} acknowledged changes, {nodes.kills} kills")


def contents(path: Path) -> dict[str, list[tuple]]:
    """The program's schema, and the rows of each of its tables with their rowids."""
    with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as db:
        schema = "SELECT type, name, sql FROM sqlite_master WHERE tbl_name NOT GLOB '_fencepost*' ORDER BY name"
        found = {"sqlite_master": db.execute(schema).fetchall()}
        # The storage of a virtual table may differ between nodes that have the same rows in it.
        storage = {name for (name,) in db.execute("SELECT name FROM pragma_table_list WHERE type = 'shadow'")}
        for kind, name, _ in found["sqlite_master"]:
            if kind == "table" and name not in storage:
                found[name] = db.execute(f'SELECT _rowid_, * FROM "{name}" ORDER BY 1').fetchall()
        return found


class Nodes:
    def __init__(self, program: Path, releases: Sequence[Sequence[Path]], folder: Path, apply_on: str) -> None:
        self.program, self.releases, self.folder, self.apply_on = program, releases, folder, apply_on
        self.addresses = {name: {use: f"127.0.0.1:{free_port()}" for use in ("peer", "client")} for name in NODES}
        self.endpoints = [each["client"] for each in self.addresses.values()]
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.release_of: dict[str, int] = {}
        self.kills = 0

    def _options(self, *module_path: Path) -> dict:
        variables = {"PYTHONPATH": os.pathsep.join(map(str, (ROOT / "src", *module_path))), "PYTHONSAFEPATH": "1"}
        variables |= {"FENCEPOST_ENDPOINTS": ",".join(self.endpoints), "PYTHONHASHSEED": "random"}
        return {"cwd": self.folder, "env": os.environ | variables, "stderr": subprocess.STDOUT}

    async def python(self, release: int | None, *arguments: object) -> None:
        options = self._options(*() if release is None else self.releases[release])
        line = [sys.executable, *map(str, arguments)]
        await run_process_async(line, timeout=2 * PATIENCE_S, **options)

    async def command(self, *arguments: str) -> None:
        await self.python(None, "-c", "from fencepost.cli.main import main; main()", *arguments)

    async def import_file(self) -> None:
        (self.folder / "addresses.json").write_text(json.dumps(self.addresses))
        await self.python(0, _PROCESS, self.program, "create")
        voters = ",".join(f"{name}={each['peer']}" for name, each in self.addresses.items())
        for name in NODES:
            options = ("--cluster-id", "program", "--node", name, "--nodes", voters, "--schema", "schema.sql")
            await self.command("machine", "import", "original.db", name, *options, "--pragma", "foreign_keys=on")

    def start(self, name: str, release: int) -> None:
        line = [sys.executable, _PROCESS, self.program, "serve", name, str(release), self.apply_on]
        self.running[name] = start_process(
            line, log=self.folder / f"{name}.log", **self._options(*self.releases[release])
        )
        self.release_of[name] = release

    def kill(self, name: str) -> None:
        self.check_running()
        process = self.running.pop(name)
        process.kill()
        process.wait()
        self.kills += 1

    async def stop(self, name: str) -> None:
        self.running[name].terminate()
        assert await asyncio.to_thread(self.running[name].wait, PATIENCE_S) == 0, self.log(name)[-4000:]
        del self.running[name]

    def end(self) -> None:
        for process in self.running.values():
            process.kill()
            process.wait()

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def check_running(self) -> None:
        for name, process in self.running.items():
            assert process.poll() is None, f"{name} has ended: {self.log(name)[-4000:]}"

    def check_logs(self) -> None:
        assert not [alarm for name in NODES for alarm in _ALARM.findall(self.log(name))]


class Trial:
    def __init__(self, nodes: Nodes, client: Client, spare: float) -> None:
        self.nodes, self.client, self.spare = nodes, client, spare
        self.goals, self.has_goals = dict.fromkeys(WRITERS, 0), asyncio.Event()
        self.answers: dict[str, list[object]] = {name: [] for name in WRITERS}
        self.writers: list[asyncio.Task[None]] = []
        self.is_ending = False

    async def run(self) -> dict[str, list[object]]:
        self.writers = [asyncio.create_task(self._write(name)) for name in WRITERS]
        try:
            await self._disturb()
            self.is_ending = True
            self.has_goals.set()
            await asyncio.wait_for(asyncio.gather(*self.writers), PATIENCE_S)
        finally:
            for writer in self.writers:
                writer.cancel()
            await asyncio.gather(*self.writers, return_exceptions=True)
        await asyncio.gather(*map(self._repeat, WRITERS))
        status = await self._until(self._status, "the machine's status")
        assert not any(each.difference or each.stalled for each in status.members), status
        last = (await self._until(self.client.status, "a leader")).commit_index
        await self.nodes.command("wait", "--for", f"applied={last}", "--timeout", f"{PATIENCE_S}s")
        return self.answers

    async def _propose(self, writer: str, step: int):
        while True:
            with suppress(*_RETRIED):
                return await self.client.propose((writer, step), id=f"{writer}-{step}")

    async def _write(self, writer: str) -> None:
        answers = self.answers[writer]
        while not self.is_ending:
            if len(answers) < self.goals[writer] + self.spare:
                answers.append((await self._propose(writer, len(answers))).result)
            else:
                await self.has_goals.wait()

    async def _repeat(self, writer: str) -> None:
        answers = list(enumerate(self.answers[writer]))
        for step, first in answers[:: 1 + len(answers) // REPEATS_MAX]:
            again = await self._propose(writer, step)
            assert (again.replayed, again.result) == (True, first), f"step {step} of {writer} has another answer"

    async def _disturb(self) -> None:
        await self._progress()
        for release in range(len(self.nodes.releases)):
            if release:
                await self._roll_out(release)
            for of_leader in (True, False, True):
                await self._crash(of_leader=of_leader)

    async def _roll_out(self, release: int) -> None:
        for name in NODES:
            await self.nodes.stop(name)
            await self._restart(name, release)
            if name != NODES[-1]:
                # The new program also leads for a while, before the migration.
                await self._until(lambda name=name: self._lead(name), f"{name} as the leader")
                await self._progress()
        await self._until(self._is_migrated, "the migration")

    async def _crash(self, *, of_leader: bool) -> None:
        leader = (await self._until(self.client.status, "a leader")).node_id
        name = leader if of_leader else next(each for each in NODES if each != leader)
        self.nodes.kill(name)
        await self._restart(name, self.nodes.release_of[name])

    async def _restart(self, name: str, release: int) -> None:
        await self._progress()
        self.nodes.start(name, release)
        endpoint = self.nodes.addresses[name]["client"]
        await self._until(lambda: self.client.status(endpoint=endpoint, timeout_s=2), f"the start of {name}")
        await self.nodes.command("wait", "--for", f"node={name}:caught-up", "--timeout", f"{PATIENCE_S}s")
        await self._progress()

    async def _progress(self) -> None:
        goals = self.goals = {name: len(answers) + STEPS_BETWEEN_FAULTS for name, answers in self.answers.items()}
        self.has_goals.set()
        self.has_goals.clear()

        async def reached() -> bool:
            return all(len(self.answers[name]) >= goal for name, goal in goals.items())

        await self._until(reached, "further acknowledged changes")

    async def _until(self, look, what: str):
        async def guarded():
            self.nodes.check_running()
            for writer in self.writers:
                if writer.done():
                    writer.result()
            with suppress(*_RETRIED):
                await self._status()
                return await look()

        return await eventually_async(guarded, within_s=PATIENCE_S, what=what, interval_s=0.1)

    async def _status(self):
        status = await self.client.ask(GetMachine())
        assert status.findings == MachineFindings([], 0, None, ""), f"a finding: {status.findings}"
        return status

    async def _is_migrated(self) -> bool:
        status = await self._status()
        return all(each.connected and each.version == status.versions.version for each in status.members)

    async def _lead(self, name: str) -> bool:
        if (leader := (await self.client.status()).node_id) != name:
            with suppress(TransferRefused):
                await self.client.ask(TransferLeader(name))
        return leader == name
