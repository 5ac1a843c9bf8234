"""One run in five real processes, with a projection in SQLite and a stub that is called over HTTP."""

import asyncio
import json
import sqlite3
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from .....base.errors import CheckFailed
from ...cluster.keyed_api import KeyedApi, Response
from ...store.programs import WITHIN_S
from ...store.runner import Outcome, running
from ..processes import VIOLATIONS_SHOWN, LogPrograms
from . import program
from .events import HOOK, PART, PREFIXES, PROJECTION, Row
from .rules import History, check_coverage
from .targets import Stub
from .users import STUB, Users

_NEEDED = ("kill", "kill_all", "freeze", "partition", "lose_state")
_DEFINITIONS = f"""
[resources.{PROJECTION}]
kind = "sqlite"
path = "projection.db"
schema = "CREATE TABLE IF NOT EXISTS rows(place INTEGER PRIMARY KEY, at, name, stream, version, key)"
effects.add.sql = "INSERT INTO rows VALUES (NULL, :offset, :data.name, coalesce(:stream, ''), :version, :key)"

[resources.{STUB}]
kind = "http"
guarantee = "keyed"
url = "http://127.0.0.1:PORT"
backoff_max = "300ms"
max_pending = 40
effects.{HOOK}.path = "/{HOOK}"
effects.{PART}.path = "/{PART}"

[deliveries]
{PROJECTION} = {{ resource = "{PROJECTION}", effect = "add" }}
{HOOK} = {{ resource = "{STUB}", effect = "{HOOK}" }}
{PART} = {{ resource = "{STUB}", effect = "{PART}", prefix = "{PREFIXES[PART]}" }}
"""


class _Database:
    """A frozen leader may hold the file's lock, so each statement waits in a thread."""

    def __init__(self, path: Path) -> None:
        self._path = path

    async def rows(self) -> list[Row]:
        found = await asyncio.to_thread(self._run, "SELECT at, name, stream, version, key FROM rows ORDER BY place")
        return [Row(*each) for each in found]

    async def empty(self, start: int) -> None:
        await asyncio.to_thread(self._run, "DELETE FROM rows WHERE at >= ?", start)

    def _run(self, sql: str, *values: int) -> list[Any]:
        with closing(sqlite3.connect(self._path, timeout=WITHIN_S, autocommit=True)) as db:
            return db.execute(sql, values).fetchall()


class _Api(KeyedApi):
    """Gives the stub its requests, with the header ``Idempotency-Key`` as their id."""

    def __init__(self, stub: Stub) -> None:
        self._stub = stub

    async def respond(self, method: str, target: str, headers: dict[str, str], body: bytes) -> Response:
        sent = json.loads(body)
        row = Row(sent["offset"], sent["data"]["name"], sent["stream"] or "", sent["version"], sent["key"])
        status = self._stub.answer(target.removeprefix("/"), json.loads(headers["Idempotency-Key"]), row)
        await asyncio.sleep(0.005)  # This makes a fault find requests that are applied, but not yet answered.
        return status, {}, {}


def run(folder: Path, seed: int, rounds: int, note: Callable[[str], None]) -> Outcome:
    """Inject every fault ``rounds`` times. Raises :class:`CheckFailed` if the run cannot finish."""
    history = History()
    try:
        last, counts, errors = asyncio.run(_drive(folder, history, seed, rounds, note))
    except (CheckFailed, TimeoutError) as error:  # A broken rule may be why the run got stuck.
        tried = [*history.violations[:VIOLATIONS_SHOWN], *getattr(error, "tried", ())]
        raise CheckFailed(str(error) or "the users have waited in vain", tried=tried) from error
    violations = [*history.violations[:VIOLATIONS_SHOWN], *errors, *check_coverage(counts, _NEEDED)]
    return Outcome(f"{last} records", violations, counts)


async def _drive(
    folder: Path, history: History, seed: int, rounds: int, note: Callable[[str], None]
) -> tuple[int, Counter[str], list[str]]:
    chance, backup = Random(f"deliveries {seed}"), folder / "backup"
    stub, database = Stub(history, chance), _Database(folder / "projection.db")
    with closing(await asyncio.start_server(_Api(stub).connection, "127.0.0.1", 0)) as server:
        definitions = _DEFINITIONS.replace("PORT", str(server.sockets[0].getsockname()[1]))
        programs = LogPrograms(folder, program.__name__, definitions=definitions)
        async with programs.client() as client:
            users = Users(client, history, database, stub, chance, pause_s=0.1, rebuild_s=3, within_s=WITHIN_S)
            # An append causes at least one more entry, for its commands or their outcomes.
            async with running(programs, seed, lambda: 2 * users.appends, note) as (nemesis, _):
                faults = [fault for _ in range(rounds) for fault in nemesis.round()]
                async with users.working():
                    await nemesis.run(faults[: 2 * rounds])
                    await users.back_up(partial(client.backup, backup))
                    for fault in faults[2 * rounds : 3 * rounds]:
                        await nemesis.inject(fault)
                        await users.append_more(10)
                if not history.violations:
                    note("restore")
                    await programs.restore(backup)
                    await users.note_restore()
                    async with users.working():
                        await asyncio.gather(users.repair(rebuilds=seed % 2 == 0), nemesis.run(faults[3 * rounds :]))
    return users.last, nemesis.counts + history.counts, programs.errors()
