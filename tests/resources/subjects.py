"""The subjects of the contract tests: one store, and any number of nodes that use it."""

import hashlib
import json
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any, Protocol

from fencepost.base.token import FencingToken
from fencepost.jepsen.sim.memory_resource import FakeResource, MemoryStore
from fencepost.outbox.handlers import Permanent
from fencepost.outbox.resource import Attempt, FenceMode, Resource
from fencepost.resources.common.ledger.audit import read_ledger
from fencepost.resources.common.ledger.records import Ledger
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect
from fencepost.resources.sqlite.guard import SCHEMA as GUARD_TABLES
from fencepost.resources.sqlite.guard import Guard
from fencepost.resources.sqlite.tables import SCHEMA as TABLES

from .adapters import make_adapter

SCHEMA = """CREATE TABLE IF NOT EXISTS entries (
    place INTEGER PRIMARY KEY, ledger TEXT NOT NULL, operation TEXT NOT NULL, cents INTEGER NOT NULL CHECK (cents >= 0)
)"""
CREDIT = "INSERT INTO entries (ledger, operation, cents) VALUES ('ledger', :operation_id, :cents) RETURNING place"
MAIL = "INSERT INTO entries (ledger, operation, cents) VALUES ('mail', :operation_id, :cents) RETURNING place"


def token(term: int, incarnation: int = 1) -> FencingToken:
    return FencingToken(incarnation, term)


def attempt(
    operation_id: str, index: int = 1, *, cents: int = 1, lane: str = "", number: int = 1, effect: str = "credit"
) -> Attempt:
    return attempt_of({"cents": cents}, operation_id, index, lane=lane, number=number, effect=effect)


def attempt_of(
    payload: Any, operation_id: str = "a", index: int = 1, *, lane: str = "", number: int = 1, effect: str = "credit"
) -> Attempt:
    data = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
    digest = hashlib.blake2b(data + lane.encode(), digest_size=16).digest()
    return Attempt(operation_id, index, 1, effect, lane, data, digest, number)


class Subject(Protocol):
    def node(self, name: str = "ledger", cluster_id: str = "cluster") -> Resource:
        """Another node's resource on the same store, not yet opened."""

    def world(self, name: str = "ledger") -> list[str]:
        """The operation id of each applied effect, in order."""

    def ledger(self) -> Ledger: ...


class MemorySubject:
    def __init__(self) -> None:
        self.store = MemoryStore()

    def node(self, name: str = "ledger", cluster_id: str = "cluster") -> Resource:
        return FakeResource(name, {"credit": self._credit}, store=self.store, cluster_id=cluster_id)

    def _credit(self, attempt: Attempt) -> bytes:
        if json.loads(attempt.payload)["cents"] < 0:
            raise Permanent("cents must not be negative")
        return b'{"place":%d}' % (len(self.store.effects) + 1)

    def world(self, name: str = "ledger") -> list[str]:
        return [operation_id for resource, operation_id in self.store.effects if resource == name]

    def ledger(self) -> Ledger:
        return self.store.ledger()


class SqliteSubject:
    def __init__(self, folder: Path) -> None:
        self.path = folder / "ledger.db"

    def node(self, name: str = "ledger", cluster_id: str = "cluster") -> SqliteResource:
        effects = {"credit": SqliteEffect(MAIL if name == "mail" else CREDIT)}
        return make_adapter(SqliteResource, name, path=self.path, effects=effects, cluster_id=cluster_id, schema=SCHEMA)

    def guarded(self, mode: FenceMode) -> SqliteSubject:
        """This subject with the fence mode set to ``mode`` from the start."""
        with closing(sqlite3.connect(self.path, isolation_level=None)) as connection:
            for statement in (SCHEMA, *TABLES, *GUARD_TABLES):
                connection.execute(statement)
            connection.execute("INSERT INTO fencepost_format VALUES (1)")
            guard = Guard("ledger")
            guard.set(connection, mode, 1)
            guard.install_triggers(connection, frozenset({"entries"}))
        return self

    def world(self, name: str = "ledger") -> list[str]:
        with closing(sqlite3.connect(self.path)) as connection:
            rows = connection.execute("SELECT operation FROM entries WHERE ledger = ? ORDER BY place", (name,))
            return [operation for (operation,) in rows]

    def ledger(self) -> Ledger:
        return read_ledger(self.path)
