"""The scenario in which a scope's holder is paused until its lease has expired, and the check of the result."""

import signal
import sqlite3
import subprocess
from collections import Counter
from contextlib import ExitStack, closing
from itertools import pairwise
from pathlib import Path
from typing import Any

from ...api.scopes import GetScope
from ...leases.state.token import ScopeToken
from ...testing.cluster.local import node_command, read_log_lines, until
from .proof import Assertion
from .stage import Stage
from .worker import SCHEMA, SCOPE, TTL_S

DATABASE_FILE = "invoices.db"
FIRST, SECOND = "worker-a", "worker-b"
WORKER = "import sys; from fencepost.cli.demo import worker; worker.work(*sys.argv[1:])"


async def play(stage: Stage) -> None:
    tell = stage.narrator
    with closing(sqlite3.connect(stage.folder / DATABASE_FILE)) as database:
        database.execute(SCHEMA)
    tell.act("Two workers and one scope")
    tell.say(
        f"Only the process that holds the scope {SCOPE!r} may number invoices. It writes them to its own SQLite "
        "database, and calls guard(database, token) in each transaction."
    )
    await stage.cluster.ready()
    with ExitStack() as workers:
        first = _start(stage, FIRST, workers)
        report = await _reported(stage, FIRST, "written")
        tell.fact(f"{FIRST} holds the scope with token {report['token']} and a lease of {TTL_S} s")
        _start(stage, SECOND, workers)
        await _queued(stage, SECOND)
        tell.fact(f"{SECOND} waits in line")
        await stage.pause()

        tell.act("The holder pauses past its lease")
        tell.say("SIGSTOP pauses it after it has checked its lease, just before it writes.")
        first.send_signal(signal.SIGUSR1)
        number = (await _reported(stage, FIRST, "paused"))["number"]
        tell.fact(f"{FIRST} is paused, about to write invoice {number}")
        report = await _reported(stage, SECOND, "written", number=number)
        tell.fact(f"the lease has expired: {SECOND} gets token {report['token']} and writes invoice {number}")
        await stage.pause()

        tell.act("The old holder wakes, and writes")
        tell.say(f"No lock service can stop {FIRST} from using number {number} again. Only the database can.")
        first.send_signal(signal.SIGCONT)
        report = await _reported(stage, FIRST, "refused", "written", number=number)
        tell.fact(f"the guard refuses it: {report['detail']}" if report["detail"] else "the database accepts it")
        await _queued(stage, FIRST)
        tell.fact(f"{FIRST} now waits in line")
        await stage.finish()


def _start(stage: Stage, name: str, workers: ExitStack) -> subprocess.Popen[bytes]:
    command = [*node_command(WORKER), name, str(stage.folder / DATABASE_FILE), *stage.cluster.endpoints.values()]
    with (stage.folder / f"{name}.log").open("wb") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log, env=stage.cluster.environment, process_group=0)
    workers.callback(process.wait)
    workers.callback(process.kill)
    return process


def _reports(folder: Path, name: str, *events: str) -> list[dict[str, Any]]:
    return [line for line in read_log_lines(folder / f"{name}.log") if line["event"] in events]


async def _reported(stage: Stage, name: str, *events: str, number: int = 0) -> dict[str, Any]:
    async def look() -> dict[str, Any] | None:
        return next((line for line in _reports(stage.folder, name, *events) if line["number"] >= number), None)

    return await until(look, within_s=30, what=f"{name} reporting {' or '.join(events)}")


async def _queued(stage: Stage, name: str) -> None:
    async def look() -> bool:
        return name in (await client.ask(GetScope(SCOPE))).queue

    async with stage.cluster.client() as client:
        await until(look, within_s=30, what=f"{name} waiting for the scope")


def prove(stage: Stage) -> list[Assertion]:
    stage.narrator.say("All processes have stopped. The checks read only the database and the workers' logs.")
    with closing(sqlite3.connect(stage.folder / DATABASE_FILE)) as database:
        rows = database.execute("SELECT number, worker, token FROM invoices ORDER BY rowid").fetchall()
    uses = Counter(number for number, _, _ in rows)
    tokens = [ScopeToken.parse(stage.cluster.cluster_id, SCOPE, token) for _, _, token in rows]
    shares = ", ".join(f"{count} under {token}" for token, count in Counter(tokens).items())
    late = _reports(stage.folder, FIRST, "paused")[0]
    refused = any(line["token"] == late["token"] for line in _reports(stage.folder, FIRST, "refused"))
    stored = (late["number"], FIRST, late["token"]) in rows
    return [
        Assertion(
            f"{len(rows)} invoices are numbered without a gap or a duplicate",
            [f"number {each} was used {uses[each]} times" for each in range(1, max(uses) + 1) if uses[each] != 1],
        ),
        Assertion(
            f"{FIRST}'s late write of invoice {late['number']} under {late['token']} arrived and was refused",
            ["it is in the database"] if stored else [] if refused else ["not shown: no refusal was logged"],
        ),
        Assertion(
            f"no lower token was accepted after a higher one: {shares}",
            [f"{after} was accepted after {before}" for before, after in pairwise(tokens) if after < before],
        ),
    ]
