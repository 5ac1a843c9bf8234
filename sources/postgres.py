"""The outbox table in PostgreSQL.

Ids are assigned before commit, so a row can appear with a lower id than rows already relayed. Always reading from the
first row would find it, but would also scan every blocked row, and every deleted row that vacuum cannot remove yet. So
each read continues after the previous one, or from the lowest id that the previous read's snapshot could not see.

NOTIFY serialises the commits that use it. Writers therefore notify only while the relay is idle, which the relay
signals by holding an advisory lock exclusively. A writer that does not notify holds that lock in shared mode until it
commits, so the relay cannot become idle and miss its rows.
"""

import asyncio
import json
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import cache
from itertools import starmap
from typing import Any

from ..base.errors import ConfigurationError
from ..outbox.sighting import Sighting
from ..outbox.status import Exposure
from ..resources.common.errors import unavailable
from ..resources.common.tls import TlsFiles
from ..resources.postgres import definers
from ..resources.postgres.connection import PostgresBounds, Session
from ..resources.postgres.server import SERVER
from ..resources.postgres.sighting import sight
from .postgres_connection import SourceConnection
from .postgres_schema import (
    ENDINGS_MIGRATION,
    HAS_ENDINGS,
    HAS_KEPT,
    HAS_STAMP,
    IDLE_LOCK,
    MIGRATION,
    RIGHTS_MIGRATION,
    SCHEMA,
    STAMP_MIGRATION,
    advance_ids,
    check_tables,
    create_tables,
)
from .postgres_unread import unread_tables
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
    LATEST_S,
    METADATA_CHARACTERS_MAX,
    NOT_DELETED,
    PRUNE_ENDINGS,
    PRUNED_AT_ONCE,
    READ_OWNER,
    RETRIED,
    SEIZE,
    STAMP_COLUMNS,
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
    poll_delay_s,
    read_by_operation_id,
    read_refused,
)

__all__ = ["ENDINGS_MIGRATION", "MIGRATION", "RIGHTS_MIGRATION", "SCHEMA", "STAMP_MIGRATION", "PostgresTable"]

STATEMENT_TIMEOUT_S = 30
_IDLE_AFTER_READS = 3
_UNNOTIFIED_POLL_S = 0.016
"""The poll interval while the relay cannot rely on NOTIFY, because of an open transaction or blocked rows."""
_BECOME_IDLE = f"SELECT 1 WHERE pg_try_advisory_lock({IDLE_LOCK})"
_FIRST, _LAST = -(2**63) + 1, 2**63 - 1

# Applications may add columns to the table or change column types. So the queries cast every column to text. They also
# qualify names from outside the table, which a new column of the same name would otherwise shadow.
_NAMES = "(SELECT json_array_elements_text($1::text::json))"
"""Names are passed as a subquery because PostgreSQL hashes a subquery, but would scan an array for every row."""
# "id + 0" keeps the planner from choosing the primary key, here and below.
_READY = f"""({{due}} BETWEEN (SELECT to_timestamp($3)) AND to_timestamp({LATEST_S})
        AND resource IN {_NAMES.replace("$1", "$2")}) IS NOT TRUE
    AND error IS NULL AND resource NOT IN {_NAMES}
    AND resource || chr(10) || lane NOT IN {_NAMES}
    AND (SELECT 1 FROM fencepost_outbox r WHERE r.error IS NOT NULL AND r.lane <> ''
        AND left(r.lane, 512) = o.lane AND r.resource = o.resource AND r.id + 0 < o.id LIMIT 1) IS NULL"""
_VERSION = "hashtextextended(operation_id::text, xmin::text::bigint)"
_BLOCKER_HASH = "CASE lane WHEN '' THEN 0 ELSE hashtextextended(resource || lane, id) >> 24 END"
_FILES = """coalesce(pg_relation_filenode('fencepost_outbox')::bigint,
    (SELECT sum(pg_relation_filenode(relid)::bigint)::bigint FROM pg_partition_tree('fencepost_outbox')), 0)"""
_DOUBTS = """to_regclass('fencepost_outbox') <> 'fencepost_outbox'::regclass,
    current_setting('transaction_read_only') = 'on' OR row_security_active('fencepost_outbox')"""
"""Selects the arguments of :meth:`PostgresTable._verify`.

The ``::regclass`` cast is resolved once but ``to_regclass`` every time, so they differ if another table takes the name.
"""
_IS_MIGRATED = f"""(SELECT count(*) = {len(ADDED_COLUMNS)} FROM pg_attribute
    WHERE attrelid = 'fencepost_outbox'::regclass AND attname IN {ADDED_COLUMNS})"""
_ADDED = f""" extract(epoch FROM not_before) AS not_before, extract(epoch FROM deadline) AS deadline,
    left(metadata::text, {METADATA_CHARACTERS_MAX + 1}) AS metadata,"""
_ROW = f"""id, version, {{operation_id}}, {{resource}}, {{effect}}, {{lane}},
    CASE WHEN octet_length(payload) <= {TEXT_BYTES_MAX} THEN {{payload}} END{{added_texts}}, created"""
_CREATED = "coalesce(date_part('epoch', created_at), 0) AS created"
_BATCH = f"""SELECT id, {_VERSION} AS version, operation_id, resource, effect, lane, payload::text,{{added}} {_CREATED},
    sum(octet_length(payload::text)) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) AS total FROM fencepost_outbox o"""
_FITS = f"total - octet_length(payload) < {BATCH_BYTES}"
_ROWS_OF = f"""SELECT {_ROW}, (SELECT {WAS_LATE} FROM fencepost_outbox r WHERE r.id = batch.id LIMIT 1) IS TRUE
    FROM ({_BATCH} WHERE id > $2::bigint AND (operation_id::text IN {_NAMES}) IS TRUE ORDER BY id LIMIT {BATCH_ROWS})
    AS batch WHERE {_FITS}"""
_UNREFUSED = f"""SELECT {_ROW} FROM ({_BATCH} WHERE id > $1::bigint AND error IS NULL
    ORDER BY id LIMIT {BATCH_ROWS}) AS batch WHERE {_FITS}"""
_READS = """SELECT seq_scan + coalesce(idx_scan, 0) FROM pg_catalog.pg_stat_user_tables
    WHERE relid = to_regclass('fencepost_source') AND current_setting('track_counts')::boolean"""
_FINGERPRINT = f"{_FILES} + extract(epoch FROM pg_postmaster_start_time())::bigint"
"""This value changes when the table or a partition is replaced, or the server restarts. Reads then start over."""


def _start(fingerprint: str, next_id: object) -> str:
    """The SQL for the id at which a read continues, given a ``state`` with the snapshots ``before`` and ``now``."""
    return f"""SELECT CASE WHEN fingerprint = {fingerprint} AND pg_snapshot_xmax(before) <= pg_snapshot_xmax(now)
    THEN least(
        {next_id}::bigint,
        (SELECT min(id + 0) FROM fencepost_outbox
            WHERE transaction_id >= pg_snapshot_xmax(state.before) AND transaction_id < pg_snapshot_xmax(state.now)),
        (SELECT min(id + 0) FROM fencepost_outbox WHERE transaction_id = ANY(ARRAY(
            SELECT x FROM pg_snapshot_xip(state.before) x WHERE pg_visible_in_snapshot(x, state.now))))
    ) ELSE {_FIRST} END FROM state"""


_CANCELLATIONS = f"""WITH state AS MATERIALIZED (
    SELECT pg_current_snapshot() AS now, $1::text::pg_snapshot AS before, {_FINGERPRINT} AS fingerprint
), start AS ({_start("$2", _LAST)})
SELECT now::text, fingerprint,
    (SELECT array_agg((id, {{}}, {{}})) FROM fencepost_outbox WHERE id >= (TABLE start) AND {CANCELS}) FROM state"""

# The read is a single statement, so that all its results come from one database snapshot. Its fingerprint also changes
# when a refused row is repaired.
_READ = f"""
WITH state AS MATERIALIZED (
    SELECT pg_current_snapshot() AS now, $4::text::pg_snapshot AS before,
        coalesce(sum({_BLOCKER_HASH}), 0)::bigint + {_FINGERPRINT} AS fingerprint
    FROM fencepost_outbox WHERE error IS NOT NULL AND lane <> ''
), start AS ({_start("$5", "$6")}
), batch AS ({_BATCH} WHERE id >= (TABLE start) AND {_READY} ORDER BY id LIMIT {BATCH_ROWS})
SELECT (SELECT now::text FROM state), (SELECT fingerprint FROM state), (TABLE start) < {_LAST},
    (SELECT (cluster, incarnation, term) FROM fencepost_source WHERE id = 1),
    (SELECT s.serial FROM fencepost_source s WHERE id = 1 AND {SERVER} = $7),
    {_DOUBTS},
    count(*) = {BATCH_ROWS} OR coalesce(max(total), 0) >= {BATCH_BYTES},
    array_agg(({_ROW}))
FROM batch WHERE {_FITS}"""

_LOCK_UNCHANGED = f"""ARRAY(
    SELECT (SELECT id FROM fencepost_outbox WHERE id = given.id AND {_VERSION} = given.version FOR UPDATE SKIP LOCKED)
    FROM unnest($4::bigint[], $5::bigint[]) AS given(id, version)
    WHERE ($1::text, $2::bigint, $3::bigint) = ({READ_OWNER} WHERE id = 1))"""
_DELETE = f"""WITH locked AS MATERIALIZED (SELECT {_LOCK_UNCHANGED} AS ids),
        deleted AS (DELETE FROM fencepost_outbox WHERE id = ANY((TABLE locked)::bigint[]) RETURNING id)
    SELECT ARRAY(TABLE deleted), cardinality(array_remove(ids, NULL)) FROM locked"""
_IS_OWNER = "id = 1 AND (cluster, incarnation, term) = ($1::text, $2::bigint, $3::bigint)"
# The claim is locked first, so that no row is deleted without its stamp if another leader claims the table meanwhile.
_DELETE_AND_STAMP = f"""WITH locked AS MATERIALIZED (SELECT {_LOCK_UNCHANGED} AS ids
        WHERE (SELECT true FROM fencepost_source WHERE {_IS_OWNER} AND serial >= $6 AND {SERVER} = $11 FOR UPDATE)),
    deleted AS (DELETE FROM fencepost_outbox WHERE id = ANY((TABLE locked)::bigint[]) RETURNING {{}}), {{}}
    stamped AS (UPDATE fencepost_source SET history = $7, history_incarnation = $8,
        serial = greatest(serial, $9::bigint), unfinished = $10, taken = taken + (SELECT count(*) FROM deleted)
        WHERE id = 1 AND EXISTS (TABLE locked) RETURNING {STAMP_COLUMNS})
    SELECT ARRAY(SELECT id FROM deleted), cardinality(array_remove(ids, NULL)), stamped.* FROM locked, stamped"""
_STAMP = _DELETE_AND_STAMP.format("id", "")
_KEEP = _DELETE_AND_STAMP.format(
    KEPT_COLUMNS, f"kept AS (INSERT INTO fencepost_kept (serial, {KEPT_COLUMNS}) SELECT $9::bigint, * FROM deleted),"
)
_OFFER = f"UPDATE fencepost_source SET offered = $4 WHERE {_IS_OWNER} RETURNING serial"
_MAY_KEEP_IN = """NOT row_security_active(to_regclass('{0}'))
    AND (SELECT bool_and(has_table_privilege(to_regclass('{0}'), needed))
        FROM unnest(ARRAY['SELECT', 'INSERT', 'DELETE']) AS needed)"""
_LAYOUT = f"""SELECT {HAS_STAMP} AND {_IS_MIGRATED}, ARRAY[{HAS_KEPT}, {HAS_ENDINGS}],
    ARRAY[{", ".join(map(_MAY_KEEP_IN.format, KEEPING_TABLES))}]"""
_SELECT_KEPT = f"""SELECT id::bigint, 0 AS version, operation_id::text, resource::text, effect::text, lane::text,
    payload::text,{{added}} error::text, {_CREATED}"""
_KEPT = f"""SELECT {_ROW}, serial, error FROM (
    SELECT *, sum(octet_length(payload)) OVER (ORDER BY id, serial ROWS UNBOUNDED PRECEDING) AS total FROM (
        ({_SELECT_KEPT}, serial FROM fencepost_kept WHERE serial + 0 > $4::bigint AND (id, serial) > (
            coalesce($6::bigint, (SELECT min(id + 0) FROM fencepost_kept WHERE serial > $4)), $7::bigint)
            ORDER BY id, serial LIMIT {BATCH_ROWS})
        UNION ALL {_SELECT_KEPT}, {NOT_DELETED} FROM fencepost_outbox o
            WHERE id = ANY($5::bigint[]) AND (id, {NOT_DELETED}) > (coalesce($6, {_FIRST}), $7) AND {_READY}
    ) AS taken ORDER BY id, serial LIMIT {BATCH_ROWS}) AS batch WHERE {_FITS} ORDER BY id, serial"""
_KEEP_ENDINGS = f"""{KEEP_ENDINGS}
    HAVING ($3::text, $4::bigint, $5::bigint) = ({READ_OWNER} WHERE id = 1) RETURNING 1"""
_PRUNE = f"""DELETE FROM fencepost_kept WHERE serial BETWEEN $6 AND $7
    AND ((serial, id) IN (SELECT * FROM unnest($4::bigint[], $5::bigint[]))) IS TRUE
    AND ($1::text, $2::bigint, $3::bigint) = ({READ_OWNER} WHERE id = 1)"""
_MARK = f"""UPDATE fencepost_outbox SET error = ($6::text[])[array_position($4::bigint[], id::bigint)]
    WHERE id = ANY({_LOCK_UNCHANGED}) RETURNING id, {_BLOCKER_HASH}"""
_RENAME = f"""UPDATE fencepost_outbox SET operation_id = ($6::text[])[array_position($4::bigint[], id::bigint)],
    error = ($7::text[])[array_position($4::bigint[], id::bigint)] WHERE id = ANY({_LOCK_UNCHANGED}) RETURNING id"""
_RETRY_REFUSED = f"""UPDATE fencepost_outbox SET error = NULL WHERE id = ANY(ARRAY(
    SELECT id FROM fencepost_outbox WHERE {RETRIED} AND resource || chr(10) || effect IN {_NAMES}
    LIMIT 50000 FOR UPDATE SKIP LOCKED)) RETURNING 1"""
# "IS TRUE" makes the planner hash the names. With the statistics of an empty table it would join them in a loop.
_FIRST_IDS = f"""SELECT {{}}, min(id + 0) FROM fencepost_outbox
    WHERE (lane IN {_NAMES}) IS TRUE AND id NOT IN (SELECT unnest($2::bigint[])) GROUP BY 1"""
_SURVEY = count_rows(_READY, "date_part('epoch', {due})", "date_part('epoch', created_at)", "$4::float8")


@cache
def _read(text: str, query: str = _READ) -> str:
    texts = {name: text.format(name) for name in Row._fields}
    added_texts = "".join(f", {texts[name]}" for name in ADDED_COLUMNS)
    return query.format(**texts, due="not_before", added=_ADDED, added_texts=added_texts)


def _json(names: Collection[str]) -> str:
    """Encode names for a query. Undecodable characters are replaced; rows that contain them are refused anyway."""
    return json.dumps(list(names), ensure_ascii=False).encode("utf-8", "replace").decode()


def _skip(skipped: Skipped) -> tuple[str, str, float]:
    return _json(skipped.paused), _json(skipped.deferred), skipped.horizon_ns / 1e9


class PostgresTable:
    """A :class:`~.table.Table`."""

    def __init__(self, name: str, url: str, *, poll_s: float, notify: bool, tls: TlsFiles | None = None) -> None:
        self._name = name
        bounds = PostgresBounds(statement_ns=STATEMENT_TIMEOUT_S * 10**9)
        self._connection = SourceConnection(name, url, bounds=bounds, tls=tls or TlsFiles())
        self.poll_s = poll_s
        self.stamp = Stamp()
        self._notify = notify
        self._notified = asyncio.Event()
        self._idle: Session | None = None
        """The database session that holds the advisory lock which tells writers that the relay is idle."""
        self._quiet_reads = _IDLE_AFTER_READS
        """The number of consecutive reads that found no new row at all."""
        self._has_endings = False
        self.server = ""
        self._snapshot: str | None = None
        self._fingerprint = self._next_id = 0
        self._cancellations_since: Sequence[Any] = (None, 0)
        """The snapshot and the fingerprint of the last search for cancellations."""

    async def create(self, schema: str = "") -> Location:
        async with self._connection.transaction() as session:
            return await create_tables(session, self._name, schema)

    async def sight(self, *, watch: bool) -> Sighting:
        self._connection.mark_as_drill()
        return (await sight(self._connection, watch=watch))._replace(shows_users=True)

    async def reads(self) -> int | None:
        return next((count for (count,) in await self._connection.fetch(_READS)), None)

    async def now_ns(self) -> int:
        [(now_s,)] = await self._connection.fetch("SELECT date_part('epoch', clock_timestamp())")
        return round(float(now_s) * 1e9)

    async def owner(self) -> Owner | None:
        return next(starmap(Owner, await self._connection.fetch(READ_OWNER)), None)

    async def addressed_server(self) -> str:
        [(server,)] = await self._connection.fetch(f"SELECT {SERVER}")
        return str(server)

    def follow(self, server: str) -> None:
        if self._connection.server != server:
            self._connection.drop()
        self.wake()

    async def clear(self, table: str) -> None:
        await self._connection.fetch(f"DELETE FROM {table}")

    async def state(self) -> SourceState:
        async with self._connection.transaction() as session:
            return await self._state(session)

    async def look(self) -> SourceState:
        state = await self.state()
        self._has_endings = state.can_keep_endings
        return state

    async def unrefused(self, after: int) -> list[Row]:
        return await self._rows(_UNREFUSED, after)

    async def _rows(self, query: str, *parameters: object) -> list[Row]:
        found = await self._connection.fetch(_read(await self._connection.text_format(), query), *parameters)
        return sorted(starmap(Row, await self._connection.decode(found)))

    async def _state(self, session: Session, lock: str = "") -> SourceState:
        await check_tables(session, self._name, self._connection.place)
        row = await session.fetchval(f"SELECT (SELECT to_json(s.*)::text FROM fencepost_source s {lock})")
        is_current, *layout = await session.fetchrow(_LAYOUT)
        check_layout(self._name, is_current)
        tables = list(zip(KEEPING_TABLES, *layout, strict=True))
        return SourceState.of(
            row and json.loads(row),
            missing=tuple(name for name, exists, _ in tables if not exists),
            ungranted=tuple(name for name, exists, may_use in tables if exists and not may_use),
        )

    async def claim(self, owner: Owner, effects: Collection[str], compared: SourceState | None = None) -> None:
        self._owner = owner
        while True:
            async with self._connection.transaction() as session:
                state = await self._state(session, "FOR UPDATE")
                if compared not in (None, state):
                    raise TableChanged
                self.server = await session.fetchval(f"SELECT {SERVER}")
                await session.execute(SEIZE if compared and compared.owner else CLAIM, *owner)
                self.stamp, compared = state.stamp, state._replace(owner=owner)
                self._has_endings = state.can_keep_endings
                owner.check(await session.fetchrow(READ_OWNER))
                await advance_ids(session, has_kept=state.can_keep)
                if not await session.fetch(_RETRY_REFUSED, _json(effects)):
                    return

    async def read(self, skipped: Skipped) -> tuple[list[Row], bool]:
        self._notified.clear()
        read = _read(await self._connection.text_format())
        [result] = await self._connection.fetch(
            read, *_skip(skipped), self._snapshot, self._fingerprint, self._next_id, self.server
        )
        self._snapshot, self._fingerprint, written, owner, serial, *doubts, more, found = result
        await self._verify(*doubts)
        if written and not self._quiet_reads and self._idle is not None:
            self._idle = None
            await self._connection.fetch("SELECT pg_advisory_unlock_all()")
        if tuple(owner or ()) != self._owner:
            # PostgreSQL may have planned this read anew for a table that is now earlier in the search path. The other
            # prepared statements would go on claiming the old table, so the next claim needs a new session.
            self._connection.drop()
        self._owner.check(owner)
        check_serial(self.stamp, serial)
        rows = sorted(starmap(Row, await self._connection.decode(found or ())))
        self._quiet_reads = 0 if written else self._quiet_reads + 1
        self._next_id = rows[-1].id + 1 if more else _LAST
        return rows, more

    async def _verify(self, shadowed: bool, restricted: bool) -> None:
        """Detect changes after which reads still succeed but give misleading results.

        These are a server that became read-only, a new row security policy, and a new table earlier in the search path.
        """
        if shadowed:
            self._connection.drop()
            raise unavailable(
                self._name, "another fencepost_outbox is now first in its search_path; it is claimed next"
            )
        if restricted:
            async with self._connection.transaction() as session:
                await check_tables(session, self._name, self._connection.place)

    async def cancellations(self, *, again: bool) -> Sequence[Sequence[Any]]:
        text, since = await self._connection.text_format(), (None, 0) if again else self._cancellations_since
        query = _CANCELLATIONS.format(text.format("operation_id"), text.format("error"))
        [(*self._cancellations_since, found)] = await self._connection.fetch(query, *since)
        return await self._connection.decode(found or ())

    async def first_ids(self, lanes: Collection[str], besides: Collection[int]) -> dict[str, int]:
        query = _FIRST_IDS.format(await self._connection.text_format()).format("(resource || chr(10) || lane)")
        found = await self._connection.fetch(query, _json(lanes), list(besides))
        return {row[0]: row[1] for row in await self._connection.decode(found)}

    async def created(self, row_ids: Collection[int]) -> dict[tuple[int, str], float]:
        text = (await self._connection.text_format()).format("operation_id")
        query = f"SELECT id::bigint, {text}, {_CREATED} FROM fencepost_outbox WHERE id = ANY($1::bigint[])"
        found = await self._connection.decode(await self._connection.fetch(query, list(row_ids)))
        return {(row_id, name): created_s for row_id, name, created_s in found}

    def rewind(self) -> None:
        self._snapshot = None

    async def settle(
        self, done: Sequence[Row], refused: Sequence[tuple[Row, str]], stamp: Stamp | None = None, *, keep: bool = False
    ) -> set[int]:
        async def change(sql: str, rows: Sequence[Row], *more: object) -> Any:
            ids, versions = [row.id for row in rows], [row.version for row in rows]
            return await self._connection.fetch(sql, *self._owner, ids, versions, *more)

        if stamp:
            if not (found := await change(_KEEP if keep else _STAMP, done, self.stamp.serial, *stamp[:4], self.server)):
                raise TableChanged
            [(deleted, locked, *stored)] = found
            self.stamp = Stamp(*stored)
        else:
            [(deleted, locked)] = await change(_DELETE, done) if done else [([], 0)]
        if len(deleted) < locked:
            raise ConfigurationError(
                f"source {self._name!r}: a trigger or policy on fencepost_outbox keeps relayed rows from being deleted",
                next_step="exempt the source's role from it; a row that outlasts the retention is executed again",
            )
        marked = await change(_MARK, [row for row, _ in refused], [error for _, error in refused]) if refused else []
        self._fingerprint += sum(blocker for _, blocker in marked)
        return {*deleted, *(row_id for row_id, _ in marked)}

    async def rename(self, rows: Sequence[tuple[Row, str, str | None]]) -> set[int]:
        columns = zip(*((row.id, row.version, name, error) for row, name, error in rows), strict=True)
        return {row_id for (row_id,) in await self._connection.fetch(_RENAME, *self._owner, *map(list, columns))}

    async def offer(self, row_ids: Collection[int], *, insist: bool) -> None:
        found = await self._connection.fetch(_OFFER, *self._owner, json.dumps(list(row_ids)))
        check_serial(self.stamp, found[0][0] if found else None)

    async def kept(self, since: int, offered: Collection[int], after: Kept | None) -> list[Kept]:
        query = _read(await self._connection.text_format(), _KEPT)
        position = (after.row.id, after.serial) if after else (None, 0)
        found = await self._connection.fetch(query, *_skip(Skipped()), since, list(offered), *position)
        return [Kept(Row(*each[:-2]), *each[-2:]) for each in await self._connection.decode(found)]

    async def keep_endings(self, text: str, time_ns: int) -> bool:
        if not await self._connection.fetch(_KEEP_ENDINGS, time_ns, text, *self._owner):
            raise TableChanged
        return True

    async def endings(self, after: int) -> Sequence[Sequence[Any]]:
        return list(await self._connection.fetch(ENDINGS, after)) if self._has_endings else []

    async def count_kept(self, since: int) -> int:
        [(count,)] = await self._connection.fetch(COUNT_KEPT, since)
        return int(count)

    async def kept_before(self, before: int, after: tuple[int, int]) -> Sequence[Sequence[Any]]:
        query = KEPT_BEFORE.format((await self._connection.text_format()).format("operation_id"))
        return await self._connection.decode(await self._connection.fetch(query, before, *after))

    async def prune_rows(self, rows: Sequence[tuple[int, int]]) -> bool:
        serials, ids = map(list, zip(*rows, strict=True))
        await self._connection.fetch(_PRUNE, *self._owner, serials, ids, serials[0], serials[-1])
        return True

    async def prune_endings(self, before: int) -> bool:
        return len(await self._connection.fetch(f"{PRUNE_ENDINGS} RETURNING 1", before)) >= PRUNED_AT_ONCE

    async def wait(self, empty_reads: int) -> None:
        session = await self._connection.open()
        delay_s = self.poll_s if self._idle is session else poll_delay_s(empty_reads, self.poll_s)
        if self._notify and session.direct and self._idle is not session:
            delay_s = min(delay_s, _UNNOTIFIED_POLL_S)
            if self._quiet_reads >= _IDLE_AFTER_READS and await self._connection.fetch(_BECOME_IDLE):
                await self._connection.listen(session, "fencepost_outbox", self.wake)
                self._idle = session
                return  # Read once more, since rows may have been committed before listening began.
        with suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await self._notified.wait()

    def wake(self, *_: object) -> None:
        self._notified.set()

    async def survey(self, skipped: Skipped, now_ns: int) -> Survey:
        [doubts] = await self._connection.fetch(f"SELECT {_DOUBTS}")
        await self._verify(*doubts)
        query = _SURVEY.format(due="not_before")
        [counts] = await self._connection.fetch(query, *_skip(skipped), now_ns / 1e9)
        listing = read_refused(await self._connection.text_format())
        shown = await self._connection.decode(await self._connection.fetch(listing)) if counts[2] else []
        return Survey._make((*counts, shown))

    async def unread_tables(self, owner: Owner) -> Sequence[str]:
        return await unread_tables(self._connection, owner)

    async def exposures(self) -> Sequence[Exposure]:
        return definers.exposures(await self._connection.fetch(definers.READ_EXPOSURES))

    async def find(self, operation_id: str) -> Sequence[Sequence[Any]]:
        if not await self._connection.storable([operation_id]):
            return []
        query = read_by_operation_id(await self._connection.text_format())
        return await self._connection.decode(await self._connection.fetch(query, operation_id))

    async def rows_of(self, owner: Owner, operation_ids: Collection[str], after: int = FIRST_ID) -> list[Row]:
        self._owner = owner
        return await self._rows(_ROWS_OF, _json(await self._connection.storable(operation_ids)), after)

    async def close(self) -> None:
        await self._connection.close()
