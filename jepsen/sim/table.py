"""An application's outbox table. The relay runs its real SQL on a database in memory that all nodes share."""

import asyncio
import sqlite3
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from ...base.errors import ResourceUnavailable
from ...base.units import MILLISECOND, SECOND
from ...outbox.sighting import Sighting
from ...outbox.state.codec import Command
from ...sources.sqlite import SCHEMA, SqliteTable
from ...sources.table import CANCELLATION

SOURCE = "shop"
POLL_S = 0.5
LATENCY_MAX_S = 0.01
KEEP_NS = 1000 * 86_400 * SECOND
"""Longer than any clock jumps, so that every backup is young enough."""


class Backup(NamedTuple):
    contents: bytes
    insertions: int
    """How many rows had been inserted by then."""


class Database:
    def __init__(self, chance: Random, time_ns: Callable[[], int], *, keep_rows: bool = False) -> None:
        self.chance = chance
        self.time_ns = time_ns
        self.keep_ns = KEEP_NS if keep_rows else 0
        self.inserted: set[str] = set()
        self._insertions: list[Command] = []
        self.lost_rows: set[str] = set()
        self.lost_cancellations: set[str] = set()
        """The operation ids of the rows and of the cancellations whose insertion a restore has undone."""
        self.server = 0
        """Incremented to break all connections."""
        self.withdrawn: set[str] = set()
        """The operation ids of the rows that an operator or a restore of this database has removed."""
        self.restored = False
        self.has_unnamed_rows = False
        """Whether rows without receipts may have come back. The cluster refuses those, and an operator deletes them."""
        self.refused_elsewhere: set[str] = set()
        """The operation ids of the rows that another log had refused before this database was copied."""
        self.on_stamp: Callable[[], None] = lambda: None
        """Called after each transaction that has stored another stamp."""
        self.serials: set[int] = set()
        """The serial of every stamp that was ever stored."""
        self.lost_serials: set[int] = set()
        """The serials of the stamps that a restore of this database has undone."""
        self.batch_rows = chance.choice((3, SqliteTable.batch_rows))
        """Often tiny, so that a short run has rows beyond the relay's first batch."""
        self.delay_s = 0.0
        """Added to the latency of each transaction."""
        self.failing = 0.0
        """The share of transactions that fail. Half of those commit all the same."""
        self.waited_for = chance.random() < 0.75
        """The source's ``wait_for_cancellations``."""
        self.cancelled: dict[str, bool] = {}
        """The operation ids that somebody asked to cancel, and whether the request was in time and so has to win."""
        self.connection = sqlite3.connect(":memory:", check_same_thread=False)
        weakref.finalize(self, self.connection.close)
        self.connection.create_function("julianday", 0, lambda: 0)  # A run must not depend on the real time.
        self.connection.executescript(SCHEMA)

    def insert(self, command: Command) -> None:
        self.inserted.add(command.operation_id)
        self._insertions.append(command)
        times = [f"{at // SECOND}.{at % SECOND:09}" if at else None for at in command[5:7]]
        with self.connection:
            self.connection.execute(
                "INSERT INTO fencepost_outbox (operation_id, resource, effect, lane, payload, not_before, deadline, "
                "created_at) VALUES (?, ?, ?, ?, ?, ?, ?, strftime('%Y-%m-%d %H:%M:%f', ?, 'unixepoch'))",
                (*command[:4], command.payload.decode(), *times, self.time_ns() // MILLISECOND / 1000),
            )

    def cancel(self, operation_id: str, *, in_time: bool) -> None:
        self.cancelled[operation_id] = in_time
        self.insert(Command(operation_id, *CANCELLATION, "", b"{}"))

    def keeps(self, operation_id: str) -> bool:
        return bool(self.keep_ns) and operation_id in self.inserted

    def serial(self) -> int:
        """The serial of the stored stamp; 0 if there is none."""
        return sum(serial for (serial,) in self.connection.execute("SELECT serial FROM fencepost_source"))

    def backup(self) -> Backup:
        return Backup(self.connection.serialize(), len(self._insertions))

    def load(self, backup: Backup) -> None:
        """Replace the contents. SQLite 3.40 can crash after ``deserialize`` on a connection that has been in use."""
        with closing(sqlite3.connect(":memory:")) as copy:
            copy.deserialize(backup.contents)
            copy.backup(self.connection)

    def restore(self, backup: Backup) -> None:
        """Go back to a backup. That undoes the application's later requests, unless the cluster has taken them."""
        rows, cancellations = self.commands(), self.cancellations()
        self.load(backup)
        for row in self._insertions[backup.insertions :]:
            (self.lost_cancellations if row[1:3] == CANCELLATION else self.lost_rows).add(row.operation_id)
        self.restored = True
        self.lost_serials |= {each for each in self.serials if each > self.serial()}
        self.withdrawn |= rows - self.commands()
        self.cancelled |= dict.fromkeys(cancellations - self.cancellations(), False)

    def copy_from(self, other: Database) -> None:
        self.load(other.backup())
        self.keep_ns, self.waited_for = other.keep_ns, other.waited_for
        self.inserted, self.cancelled = set(other.inserted), dict(other.cancelled)
        self.lost_rows, self.lost_cancellations = set(other.lost_rows), set(other.lost_cancellations)
        self.has_unnamed_rows = other.has_unnamed_rows
        self.refused_elsewhere = set(self.refused())

    def cancellations(self) -> set[str]:
        """The operation ids whose cancellations are still in the table."""
        return self._ids("=")

    def commands(self) -> set[str]:
        """The operation ids whose own rows are still in the table."""
        return self._ids("<>")

    def _ids(self, comparison: str) -> set[str]:
        query = f"SELECT operation_id FROM fencepost_outbox WHERE (resource, effect) {comparison} (?, ?)"
        return {name for (name,) in self.connection.execute(query, CANCELLATION)}

    def refused(self) -> dict[str, str]:
        """The error code of each refused row, by operation id."""
        rows = self.connection.execute("SELECT operation_id, error FROM fencepost_outbox WHERE error IS NOT NULL")
        return {name: error.partition(":")[0] for name, error in rows}

    def rename(self, old: str, new: str) -> None:
        self.inserted.add(new)
        with self.connection:
            query = "UPDATE fencepost_outbox SET operation_id = ?, error = NULL WHERE operation_id = ?"
            self.connection.execute(query, (new, old))

    def delete_refused(self) -> None:
        self.withdrawn |= self.refused_elsewhere.intersection(self.refused())
        with self.connection:
            self.connection.execute("DELETE FROM fencepost_outbox WHERE error LIKE 'OPERATION_ID_REUSED%'")

    def delete(self, operation_id: str) -> None:
        self.withdrawn.add(operation_id)
        with self.connection:
            self.connection.execute("DELETE FROM fencepost_outbox WHERE operation_id = ?", (operation_id,))

    def operation_ids(self) -> list[str]:
        return [name for (name,) in self.connection.execute("SELECT operation_id FROM fencepost_outbox ORDER BY id")]


class _NoThread(ThreadPoolExecutor):
    """Runs each call at once. Virtual time would run on while a real thread waits for the processor."""

    def submit[T](self, call: Callable[..., T], /, *arguments: Any, **options: Any) -> Future[T]:
        (done := Future[T]()).set_result(call(*arguments, **options))
        return done


class SimTable(SqliteTable):
    """One connection to a :class:`Database`. Each transaction takes virtual time before and after it happens."""

    def __init__(self, database: Database) -> None:
        super().__init__(SOURCE, Path(SOURCE), poll_s=POLL_S)
        self._database, self._thread = database, _NoThread()
        self.batch_rows = database.batch_rows
        self._version_checked = True
        self._server = database.server

    async def _transact[T](self, work: Callable[[sqlite3.Connection], T], *, write: bool, create: bool = False) -> T:
        database = self._database
        await asyncio.sleep(database.delay_s + LATENCY_MAX_S * database.chance.random())
        drawn = database.chance.random()
        connected_to, self._server = self._server, database.server
        if drawn < database.failing / 2 or connected_to != database.server:
            raise ResourceUnavailable("the database is unreachable")
        before = database.serial()
        with database.connection:
            result = work(database.connection)
        if (serial := database.serial()) != before:
            database.serials.add(serial)
            database.on_stamp()
        if write:
            await asyncio.sleep(LATENCY_MAX_S * database.chance.random())
        if drawn < database.failing:
            raise ResourceUnavailable("the database did not answer")
        return result

    async def sight(self, *, watch: bool) -> Sighting:
        """A simulated cluster is lost as a whole, so no other is at work here."""
        return Sighting(shows_users=True)

    async def now_ns(self) -> int:
        return self._database.time_ns()

    async def close(self) -> None:
        pass
