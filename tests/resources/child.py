"""A leader in a separate process, controlled through stdin and reporting on stdout.

Usage: ``python child.py PATH TERM HOLDER MODE [FIRST LAST]``. It executes operations FIRST to LAST in batches of ten.

``between`` stops after the effects and before COMMIT, ``think`` stops in the pause before the transaction, and
``plain`` does not stop. It reports each stop and continues at the next line of input. ``limited`` runs out of disk
space halfway, reports that and retries with space.
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from resource import RLIMIT_FSIZE, getrlimit, setrlimit
from typing import Any

import structlog

from fencepost.base.errors import FencepostError, ResourceUnavailable
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import Attempt
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect
from fencepost.resources.sqlite.settings import Settings

SCHEMA = "CREATE TABLE IF NOT EXISTS entries (place INTEGER PRIMARY KEY, operation TEXT)"
SQL = "INSERT INTO entries (operation) VALUES (:operation_id)"
LANES = 3


def say(text: str) -> None:
    print(text, flush=True)


def stop(text: str) -> None:
    say(text)
    sys.stdin.readline()


class StopsBetween(SqliteResource):
    """Stops after writing the effect and its record, before committing."""

    def _record(self, *arguments: Any) -> None:
        super()._record(*arguments)
        stop("between")


def attempt_at(index: int) -> Attempt:
    return Attempt(f"a{index}", index, 1, "run", f"lane{index % LANES}", b"{}", b"%016d" % index, 1)


@contextlib.contextmanager
def room_for(path: str, more_bytes: int) -> Iterator[None]:
    """Limit every file to the current size of the write-ahead log plus ``more_bytes``, to simulate a full disk."""
    soft, hard = getrlimit(RLIMIT_FSIZE)
    setrlimit(RLIMIT_FSIZE, (os.path.getsize(f"{path}-wal") + more_bytes, hard))
    try:
        yield
    finally:
        setrlimit(RLIMIT_FSIZE, (soft, hard))


async def execute_all(resource: SqliteResource, token: FencingToken, holder: str, first: int, last: int) -> None:
    for start in range(first, last + 1, 10):
        attempts = [attempt_at(index) for index in range(start, min(start + 10, last + 1))]
        outcomes = await resource.execute(token, holder, attempts)
        pairs = zip(attempts, outcomes, strict=True)
        say(" ".join(f"{each.operation_id}={outcome.status.name}" for each, outcome in pairs))


async def main(path: str, term: str, holder: str, mode: str, first: str, last: str) -> None:
    kind = StopsBetween if mode == "between" else SqliteResource
    effects = {"run": SqliteEffect(SQL, think_ns=1 if mode == "think" else 0)}
    settings = Settings(name="ledger", path=Path(path), effects=effects, schema=SCHEMA)
    resource = kind(settings, "cluster", busy_timeout_ms=20_000, pause=lambda _: stop("thinking"))
    await resource.open()
    token = FencingToken(1, int(term))
    try:
        await resource.claim(token, holder)
        say("claimed")
        if mode == "limited":
            try:
                with room_for(path, 30_000):
                    await execute_all(resource, token, holder, int(first), int(last))
            except ResourceUnavailable as error:
                say(f"full, {error.outcome.value}")
        await execute_all(resource, token, holder, int(first), int(last))
        say("end")
    except FencepostError as error:
        say(error.code)
    await resource.close()


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    asyncio.run(main(*sys.argv[1:]))
