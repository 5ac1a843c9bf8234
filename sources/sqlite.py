"""The outbox table in SQLite.

SQLite has one writer at a time, so ids rise in commit order and a read can continue where the last read ended. Triggers
count edits to existing rows. When that count changes, reading starts again from the first row.
"""

import asyncio
import json
import sqlite3
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from itertools import starmap
from pathlib import Path
from typing import Any

from ..base.errors import ConfigurationError, ResourceUnavailable
from ..base.logs import get_logger
from ..outbox.sighting import Sighting
from ..outbox.status import Exposure
from ..resources.sqlite.connection import SqliteConnection, has_wal_reset_bug, primary_code
from ..resources.sqlite.sighting import sight
from .table import (
    ADDED_COLUMNS,
    BATCH_BYTES,
    BATCH_ROWS,
    CANCELS,
    CLAIM,
    COUNT_KEPT,
    ENDINGS,
    FIRST_ID,
    KEEP_ENDINGS,
    KEEPING_TABLES,
    KEPT_BEFORE,
    KEPT_COLUMNS,
    LAST_ID,
    LATEST_S,
    METADATA_CHARACTERS_MAX,
    NOT_DELETED,
    OWNER_COLUMNS,
    PRUNE_ENDINGS,
    PRUNED_AT_ONCE,
    READ_OWNER,
    RETRIED,
    SEIZE,
    SQLITE_ADDED,
    STAMP_DEFINITIONS,
    STAMP_TYPES,
    TEXT_BYTES_MAX,
    WAS_LATE,
    Kept,
    Location,
    Owner,
    Row,
    Skipped,
    SourceState,
    Stamp,
    Survey,
    TableChanged,
    check_layout,
    check_serial,
    count_rows,
    decode_text,
    needs_migration,
    not_initialised,
    poll_delay_s,
    read_by_operation_id,
    read_refused,
)

_LOG = get_logger("fencepost.sources")

_BUSY_TIMEOUT_MS, _CREATE_TIMEOUT_MS = 250, 5000
_COUNT_EDIT = "BEGIN UPDATE fencepost_source SET edits = edits + 1; END;"

_KEPT_TABLE = """\
CREATE TABLE IF NOT EXISTS fencepost_kept (
    serial INTEGER NOT NULL,
    id INTEGER NOT NULL,
    operation_id TEXT, resource TEXT, effect TEXT, lane TEXT, payload TEXT, error TEXT,
    created_at TEXT, not_before TEXT, deadline TEXT, metadata TEXT,
    PRIMARY KEY (id, serial)
);
CREATE INDEX IF NOT EXISTS fencepost_kept_serial ON fencepost_kept (serial);
"""
ENDINGS_MIGRATION = """\
CREATE TABLE IF NOT EXISTS fencepost_endings (serial INTEGER PRIMARY KEY, endings TEXT NOT NULL);
"""
RIGHTS_MIGRATION = REVOKE_TRIGGERS = ""
BASE_SCHEMA = f"""\
CREATE TABLE IF NOT EXISTS fencepost_outbox (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    operation_id TEXT NOT NULL DEFAULT (lower(hex(randomblob(16)))) CHECK (typeof(operation_id) = 'text'),
    resource TEXT NOT NULL CHECK (typeof(resource) = 'text'),
    effect TEXT NOT NULL CHECK (typeof(effect) = 'text'),
    lane TEXT NOT NULL DEFAULT '' CHECK (typeof(lane) = 'text'),
    payload TEXT NOT NULL DEFAULT '{{}}',
    error TEXT,
    created_at TEXT NOT NULL DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
    not_before TEXT,
    deadline TEXT,
    metadata TEXT
);
CREATE INDEX IF NOT EXISTS fencepost_outbox_refused ON fencepost_outbox (resource, lane) WHERE error IS NOT NULL;
CREATE TABLE IF NOT EXISTS fencepost_source (
{OWNER_COLUMNS},
    edits integer NOT NULL DEFAULT 0,
{STAMP_DEFINITIONS}
);
CREATE TRIGGER IF NOT EXISTS fencepost_outbox_updated AFTER UPDATE ON fencepost_outbox
    WHEN OLD.error IS NOT NULL OR NEW.error IS NULL {_COUNT_EDIT}
CREATE TRIGGER IF NOT EXISTS fencepost_outbox_deleted AFTER DELETE ON fencepost_outbox
    WHEN OLD.error IS NOT NULL {_COUNT_EDIT}
{_KEPT_TABLE}"""
SCHEMA = BASE_SCHEMA + ENDINGS_MIGRATION
MIGRATION = "".join(f"ALTER TABLE fencepost_outbox ADD COLUMN {name} TEXT;\n" for name in ADDED_COLUMNS)
STAMP_MIGRATION = _KEPT_TABLE + "".join(
    f"ALTER TABLE fencepost_source ADD COLUMN {name} {kind};\n" for name, kind in STAMP_TYPES.items()
)

# The not-before time in Unix seconds. Formats that only rows.py can read give a past time, and are not skipped.
_DUE = "coalesce((julianday(not_before) - 2440587.5) * 86400, CAST(not_before AS REAL))"
# Comparing with the first deferred resource is much faster than searching the list, and is nearly always enough.
_READY = f"""NOT (coalesce({{due}}, 0) BETWEEN :horizon AND {LATEST_S}
        AND (resource IS json_extract(:deferred, '$[0]') OR resource IN (SELECT value FROM json_each(:deferred))))
    AND error IS NULL AND resource NOT IN (SELECT value FROM json_each(:paused))
    AND resource || char(10) || lane NOT IN (SELECT value FROM json_each(:paused))
    AND (lane = '' OR NOT EXISTS (SELECT 1 FROM fencepost_outbox r INDEXED BY fencepost_outbox_refused
        WHERE r.error IS NOT NULL AND r.resource = o.resource AND r.lane = o.lane AND r.id < o.id))"""
_CREATED = "coalesce(julianday(created_at) - 2440587.5, 0) * 86400"
_ROW = f"""SELECT id, operation_id, resource, effect, lane,
    CASE WHEN length(CAST(payload AS BLOB)) <= {TEXT_BYTES_MAX} THEN payload END, {{}}, {{}}, {{}}, {_CREATED}"""
_SELECT = _ROW.format(*(f"substr(CAST({name} AS TEXT), 1, {METADATA_CHARACTERS_MAX + 1})" for name in ADDED_COLUMNS))
_READ = f"FROM fencepost_outbox o WHERE id > :after AND {_READY} ORDER BY id LIMIT {BATCH_ROWS}"
# Reading starts over if this changes. schema_version covers a migration, and a backup restored into the open file.
_FINGERPRINT = "SELECT edits, schema_version FROM fencepost_source, pragma_schema_version"
_RETRY_REFUSED = f"""UPDATE fencepost_outbox SET error = NULL
    WHERE error IS NOT NULL AND {RETRIED} AND resource || char(10) || effect IN (SELECT value FROM json_each(?))"""
_CANCELLATIONS = f"SELECT id, operation_id, error FROM fencepost_outbox WHERE id > ? AND {CANCELS}"
_ROWS_OF = "FROM fencepost_outbox WHERE id > ? AND operation_id IN (SELECT value FROM json_each(?)) ORDER BY id"
_UNREFUSED = "FROM fencepost_outbox WHERE id > ? AND error IS NULL ORDER BY id"
_CREATED_BY_ID = f"""SELECT id, operation_id, {_CREATED} FROM fencepost_outbox
    WHERE id IN (SELECT value FROM json_each(?))"""
_LISTED = "WHERE id IN (SELECT value FROM json_each(?))"
_READ_REFUSED = read_refused("{}")
_FIRST_IDS = """SELECT resource || char(10) || lane, min(id) FROM fencepost_outbox
    WHERE lane IN (SELECT value FROM json_each(?)) AND id NOT IN (SELECT value FROM json_each(?)) GROUP BY 1"""
_SURVEY = count_rows(_READY, "{due}", "(julianday(created_at) - 2440587.5) * 86400", ":now")
_STAMP = """UPDATE fencepost_source
    SET history = ?, history_incarnation = ?, serial = max(serial, ?), unfinished = ?, taken = taken + ?"""
_KEEP = f"INSERT INTO fencepost_kept (serial, {KEPT_COLUMNS}) SELECT ?, {KEPT_COLUMNS} FROM fencepost_outbox"
_SELECT_KEPT = f"{_SELECT}, {{}} AS serial, error"
_KEPT = f"""{_SELECT_KEPT.format("serial")} FROM fencepost_kept WHERE +serial > :since AND (id, serial) > (:id, :serial)
    UNION ALL {_SELECT_KEPT.format(NOT_DELETED)} FROM fencepost_outbox o
    WHERE id IN (SELECT value FROM json_each(:offered)) AND (id, {NOT_DELETED}) > (:id, :serial)
        AND {_READY.format(due="NULL")}
    ORDER BY id, serial"""


def _parameters(skipped: Skipped, **more: object) -> dict[str, Any]:
    paused, deferred = json.dumps(list(skipped.paused)), json.dumps(list(skipped.deferred))
    return {"paused": paused, "deferred": deferred, "horizon": skipped.horizon_ns / 1e9, **more}


def _has_table(database: sqlite3.Connection, name: str) -> bool:
    return bool(database.execute(f"PRAGMA table_info({name})").fetchall())


def _has_stamp(database: sqlite3.Connection) -> bool:
    return STAMP_TYPES.keys() <= {name for _, name, *_ in database.execute("PRAGMA table_info(fencepost_source)")}


def _state(name: str, database: sqlite3.Connection, missing: tuple[str, ...] = ()) -> SourceState:
    cursor = database.execute("SELECT * FROM fencepost_source")
    rows, names = cursor.fetchall(), [column for column, *_ in cursor.description]
    check_layout(name, STAMP_TYPES.keys() <= set(names))
    return SourceState.of(dict(zip(names, rows[0], strict=True)) if rows else None, missing=missing)


class _Connection(SqliteConnection):
    def _make_tables(self, connection: sqlite3.Connection) -> None:
        """Create nothing: unlike a resource, a source needs no table of applied commands."""
        connection.text_factory = decode_text


class _ReadingConnection(_Connection):
    def _write_ahead(self, connection: sqlite3.Connection) -> None:
        """Do not switch to WAL, because that would write to the file, and this connection only reads."""


class SqliteTable:
    """A :class:`~.table.Table`, with a thread of its own."""

    batch_rows = BATCH_ROWS
    server = ""

    def __init__(self, name: str, path: Path, *, poll_s: float) -> None:
        self._name = name
        self._path = path
        self._connect = partial(_Connection, name, path, schema="", foreign_keys=True)
        self._connection = self._connect(busy_timeout_ms=_BUSY_TIMEOUT_MS)
        self._thread = ThreadPoolExecutor(1, f"fencepost-source-{name}")
        self.poll_s = poll_s
        self.stamp = Stamp()
        self._has_endings = False
        self._fingerprint: Any = None
        self._after = 0
        self._cancellations_after = (None, 0)
        """The schema version, which a restore changes, and the last id that was searched for cancellations."""
        self._woken = asyncio.Event()
        self._version_checked = False

    async def _transact[T](self, work: Callable[[sqlite3.Connection], T], *, write: bool, create: bool = False) -> T:
        def run() -> T:
            if not create and not self._path.exists():
                raise not_initialised(self._name, f"{self._path} does not exist")
            self._connection.open(create=create)
            with self._connection.transaction(write=write) as database:
                return work(database)

        return await asyncio.wrap_future(self._thread.submit(run))

    async def _select(self, query: str, parameters: Any = ()) -> list[Any]:
        return await self._transact(lambda database: database.execute(query, parameters).fetchall(), write=False)

    async def create(self, schema: str = "") -> Location:
        def work(database: sqlite3.Connection) -> bool:
            for statement in SCHEMA.split(";\n"):
                database.execute(statement)
            if migrate := needs_migration(self._name, database.execute(SQLITE_ADDED).fetchall()):
                for statement in MIGRATION.splitlines():
                    database.execute(statement)
            if not _has_stamp(database):
                for statement in STAMP_MIGRATION.split(";\n"):
                    database.execute(statement)
            return migrate

        if schema:
            raise ConfigurationError(f"source {self._name!r}: SQLite has no schemas", next_step="omit --schema")
        self._thread.submit(self._connection.drop)
        self._connection = self._connect(busy_timeout_ms=_CREATE_TIMEOUT_MS)
        return Location("fencepost_outbox", migrated=await self._transact(work, write=True, create=True))

    async def sight(self, *, watch: bool) -> Sighting:
        return await asyncio.wrap_future(self._thread.submit(sight, self._name, self._path, watch=watch))

    async def reads(self) -> int | None:
        return None

    async def now_ns(self) -> int:
        return time.time_ns()

    async def owner(self) -> Owner | None:
        return next(starmap(Owner, await self._select(READ_OWNER)), None)

    async def addressed_server(self) -> str:
        return self.server

    def follow(self, server: str) -> None:
        """A file has no address that could move."""

    async def clear(self, table: str) -> None:
        await self._transact(lambda each: each.execute(f"DELETE FROM {table}").close(), write=True)

    def _state(self, database: sqlite3.Connection) -> SourceState:
        if not _has_table(database, "fencepost_outbox"):
            raise not_initialised(self._name, f"{self._path} has no outbox table")
        missing = tuple(name for name in KEEPING_TABLES if not _has_table(database, name))
        check_layout(self._name, len(database.execute(SQLITE_ADDED).fetchall()) == len(ADDED_COLUMNS))
        return _state(self._name, database, missing)

    async def state(self) -> SourceState:
        return await self._transact(self._state, write=False)

    async def look(self) -> SourceState:
        await asyncio.wrap_future(self._thread.submit(self._connection.drop))
        self._connection = _ReadingConnection(
            self._name, self._path, schema="", busy_timeout_ms=_CREATE_TIMEOUT_MS, foreign_keys=True
        )
        state = await self.state()
        self._has_endings = state.can_keep_endings
        return state

    async def unrefused(self, after: int) -> list[Row]:
        def work(database: sqlite3.Connection) -> list[Row]:
            return self._batch(database.execute(f"{_SELECT} {_UNREFUSED}", (after,)))[0]

        return await self._transact(work, write=False)

    def _check(self, database: sqlite3.Connection) -> None:
        owner, stamp, *_ = _state(self._name, database)
        self._owner.check(owner)
        check_serial(self.stamp, stamp.serial)

    async def claim(self, owner: Owner, effects: Collection[str], compared: SourceState | None = None) -> None:
        def work(database: sqlite3.Connection) -> Stamp:
            state = self._state(database)
            if compared not in (None, state):
                raise TableChanged
            database.execute(SEIZE if compared and compared.owner else CLAIM, dict(zip("123", owner, strict=True)))
            owner.check(database.execute(READ_OWNER).fetchone())
            database.execute(_RETRY_REFUSED, (json.dumps(list(effects)),))
            self._has_endings = state.can_keep_endings
            return state.stamp

        self._owner = owner
        self.stamp = await self._transact(work, write=True)
        if not self._version_checked and has_wal_reset_bug(sqlite3.sqlite_version_info):
            _LOG.warning(
                "sqlite_wal_reset_bug",
                source=self._name,
                version=sqlite3.sqlite_version,
                reason="with several writers, a rare race in this version of SQLite can corrupt the database",
                next_step="use SQLite 3.51.3 or newer here and in the application, or a build with the fix",
            )
        self._version_checked = True

    async def read(self, skipped: Skipped) -> tuple[list[Row], bool]:
        def work(database: sqlite3.Connection) -> tuple[list[Row], bool]:
            self._check(database)
            if (fingerprint := database.execute(_FINGERPRINT).fetchone()) != self._fingerprint:
                self._fingerprint, self._after = fingerprint, FIRST_ID
            query = f"{_SELECT} {_READ.format(due=_DUE)}"
            rows, more = self._batch(database.execute(query, _parameters(skipped, after=self._after)))
            self._after = rows[-1].id if more else database.execute(LAST_ID).fetchone()[0]
            return rows, more

        self._woken.clear()
        return await self._transact(work, write=False)

    def _batch(self, cursor: sqlite3.Cursor) -> tuple[list[Row], bool]:
        found, more = self._fetch(cursor)
        return [Row(each[0], hash(each), *each[1:]) for each in found], more

    def _fetch(self, cursor: sqlite3.Cursor) -> tuple[list[Any], bool]:
        rows, size = [], 0
        with closing(cursor):
            for found in cursor:
                rows.append(found)
                size += len(found[5] or "")
                if size >= BATCH_BYTES or len(rows) == self.batch_rows:
                    return rows, True
        return rows, False

    async def cancellations(self, *, again: bool) -> Sequence[Sequence[Any]]:
        def work(database: sqlite3.Connection) -> Sequence[Sequence[Any]]:
            version, (before, after) = database.execute("PRAGMA schema_version").fetchone(), self._cancellations_after
            self._cancellations_after = version, database.execute(LAST_ID).fetchone()[0]
            return database.execute(_CANCELLATIONS, (FIRST_ID if again or version != before else after,)).fetchall()

        return await self._transact(work, write=False)

    async def first_ids(self, lanes: Collection[str], besides: Collection[int]) -> dict[str, int]:
        return dict(await self._select(_FIRST_IDS, (json.dumps(list(lanes)), json.dumps(list(besides)))))

    async def created(self, row_ids: Collection[int]) -> dict[tuple[int, str], float]:
        found = await self._select(_CREATED_BY_ID, (json.dumps(list(row_ids)),))
        return {(row_id, name): created_s for row_id, name, created_s in found}

    def rewind(self) -> None:
        self._fingerprint = None

    async def settle(
        self, done: Sequence[Row], refused: Sequence[tuple[Row, str]], stamp: Stamp | None = None, *, keep: bool = False
    ) -> set[int]:
        def work(database: sqlite3.Connection) -> tuple[set[int], Stamp]:
            unchanged = self._unchanged(database, [*done, *(row for row, _ in refused)])
            deleted = [row.id for row in done if row.id in unchanged]
            if stamp:
                self._check(database)
                database.execute(_STAMP, (*stamp[:4], len(deleted)))
                if keep:
                    database.execute(f"{_KEEP} {_LISTED}", (stamp.serial, json.dumps(deleted)))
            database.execute(f"DELETE FROM fencepost_outbox {_LISTED}", (json.dumps(deleted),))
            marks = [(error, row.id) for row, error in refused if row.id in unchanged]
            database.executemany("UPDATE fencepost_outbox SET error = ? WHERE id = ?", marks)
            return unchanged, _state(self._name, database).stamp if stamp else self.stamp

        settled, self.stamp = await self._unless_busy(work) or (set(), self.stamp)
        return settled

    async def rename(self, rows: Sequence[tuple[Row, str, str | None]]) -> set[int]:
        def work(database: sqlite3.Connection) -> set[int]:
            unchanged = self._unchanged(database, [row for row, *_ in rows])
            changes = [(name, error, row.id) for row, name, error in rows if row.id in unchanged]
            database.executemany("UPDATE fencepost_outbox SET operation_id = ?, error = ? WHERE id = ?", changes)
            return unchanged

        return await self._unless_busy(work) or set()

    def _unchanged(self, database: sqlite3.Connection, rows: Sequence[Row]) -> set[int]:
        """Check the claim, and return the ids of the rows that are still as they were read."""
        self._owner.check(database.execute(READ_OWNER).fetchone())
        versions = {row.id: row.version for row in rows}
        now = database.execute(f"{_SELECT} FROM fencepost_outbox {_LISTED}", (json.dumps(list(versions)),))
        return {found[0] for found in now if hash(found) == versions[found[0]]}

    async def _unless_busy[T](self, work: Callable[[sqlite3.Connection], T]) -> T | None:
        """Returns None, with nothing changed, if another writer holds the database lock."""
        try:
            return await self._transact(work, write=True)
        except ResourceUnavailable as error:
            if primary_code(error.__cause__ or error) != sqlite3.SQLITE_BUSY:
                raise
            return None

    async def offer(self, row_ids: Collection[int], *, insist: bool) -> None:
        def work(database: sqlite3.Connection) -> int:
            self._check(database)
            return database.execute("UPDATE fencepost_source SET offered = ?", (json.dumps(list(row_ids)),)).rowcount

        # Retry for a while, because it is normal for the application's transactions to hold the lock briefly.
        for _ in range(_CREATE_TIMEOUT_MS // _BUSY_TIMEOUT_MS):
            if await self._unless_busy(work) or not insist:
                return
        await self._transact(work, write=True)

    async def kept(self, since: int, offered: Collection[int], after: Kept | None) -> list[Kept]:
        row_id, serial = (after.row.id, after.serial) if after else (FIRST_ID, 0)
        parameters = _parameters(Skipped(), since=since, offered=json.dumps(list(offered)), id=row_id, serial=serial)
        found, _ = await self._transact(lambda each: self._fetch(each.execute(_KEPT, parameters)), write=False)
        return [Kept(Row(each[0], 0, *each[1:-2]), *each[-2:]) for each in found]

    async def keep_endings(self, text: str, time_ns: int) -> bool:
        def work(database: sqlite3.Connection) -> int:
            self._check(database)
            return database.execute(KEEP_ENDINGS, {"1": time_ns, "2": text}).rowcount

        return bool(await self._unless_busy(work))

    async def endings(self, after: int) -> Sequence[Sequence[Any]]:
        return await self._select(ENDINGS, {"1": after}) if self._has_endings else []

    async def count_kept(self, since: int) -> int:
        return await self._transact(lambda each: int(each.execute(COUNT_KEPT, {"1": since}).fetchone()[0]), write=False)

    async def kept_before(self, before: int, after: tuple[int, int]) -> Sequence[Sequence[Any]]:
        return await self._select(KEPT_BEFORE.format("operation_id"), dict(zip("123", (before, *after), strict=True)))

    async def prune_rows(self, rows: Sequence[tuple[int, int]]) -> bool:
        def work(database: sqlite3.Connection) -> bool:
            self._check(database)
            database.executemany("DELETE FROM fencepost_kept WHERE serial = ? AND id = ?", rows)
            return True

        return bool(await self._unless_busy(work))

    async def prune_endings(self, before: int) -> bool:
        return (
            await self._unless_busy(lambda each: each.execute(PRUNE_ENDINGS, {"1": before}).rowcount) == PRUNED_AT_ONCE
        )

    async def wait(self, empty_reads: int) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(poll_delay_s(empty_reads, self.poll_s)):
                await self._woken.wait()

    def wake(self) -> None:
        self._woken.set()

    async def survey(self, skipped: Skipped, now_ns: int) -> Survey:
        def work(database: sqlite3.Connection) -> Survey:
            query = _SURVEY.format(due=_DUE)
            counts = database.execute(query, _parameters(skipped, now=now_ns / 1e9)).fetchone()
            return Survey._make((*counts, database.execute(_READ_REFUSED).fetchall() if counts[2] else []))

        return await self._transact(work, write=False)

    async def unread_tables(self, owner: Owner) -> Sequence[str]:
        return ()  # A file has only one schema.

    async def exposures(self) -> Sequence[Exposure]:
        return ()  # A file has no roles.

    async def find(self, operation_id: str) -> Sequence[Sequence[Any]]:
        return await self._select(read_by_operation_id("{}"), {"1": operation_id})

    async def rows_of(self, owner: Owner, operation_ids: Collection[str], after: int = FIRST_ID) -> list[Row]:
        def work(database: sqlite3.Connection) -> list[Row]:
            parameters = after, json.dumps(list(operation_ids))
            found, _ = self._fetch(database.execute(f"{_SELECT}, {WAS_LATE} {_ROWS_OF}", parameters))
            return [Row(each[0], hash(each[:-1]), *each[1:-1])._replace(was_late=bool(each[-1])) for each in found]

        self._owner = owner
        return await self._transact(work, write=False)

    async def close(self) -> None:
        dropped = self._thread.submit(self._connection.drop)
        self._thread.shutdown(wait=False)
        await asyncio.shield(asyncio.wrap_future(dropped))
