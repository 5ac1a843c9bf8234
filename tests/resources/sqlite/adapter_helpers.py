"""Opens a SQLite resource for a test, and reads and writes its database from outside."""

import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from fencepost.outbox.resource import AttemptOutcome, AttemptStatus
from fencepost.resources.common.ledger.audit import check_ledger, read_ledger
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect

from ..adapters import make_adapter
from ..subjects import attempt_of, token

SUCCEEDED = AttemptStatus.SUCCEEDED
FAILED = AttemptStatus.FAILED

TABLE = "CREATE TABLE IF NOT EXISTS entries (id INTEGER PRIMARY KEY, account TEXT UNIQUE, cents CHECK (cents <> 13));"
INSERT = "INSERT INTO entries (account, cents) VALUES (:account, :cents)"

Open = Callable[..., Any]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "ledger.db"


@pytest_asyncio.fixture
async def open_ledger(path: Path) -> AsyncIterator[Open]:
    """Opens a resource with one effect ``run`` of the given SQL; all are closed at the end."""
    opened: list[SqliteResource] = []

    async def make(sql: str = INSERT, *, schema: str = TABLE, think_ns: int = 0, **options: Any) -> SqliteResource:
        effects = options.pop("effects", {"run": SqliteEffect(sql, think_ns)})
        options.setdefault("busy_timeout_ms", 50)
        resource = make_adapter(
            SqliteResource, "ledger", path=options.pop("path", path), effects=effects, schema=schema, **options
        )
        opened.append(resource)
        await resource.open()
        return resource

    yield make
    for resource in opened:
        await resource.close()
    if path.exists():
        assert check_ledger(read_ledger(path)) == []


async def run(resource: SqliteResource, *payloads: Any, start: int = 1, lane: str = "") -> list[AttemptOutcome]:
    """Executes one attempt per payload with token 1, with ids a1, a2 …"""
    batch = [
        attempt_of(payload, f"a{index}", index, lane=lane, effect="run")
        for index, payload in enumerate(payloads, start)
    ]
    return await resource.execute(token(1), "n1", batch)


def query(path: Path, sql: str) -> list[Any]:
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(sql).fetchall()


def write(path: Path, sql: str) -> None:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.executescript(sql)
