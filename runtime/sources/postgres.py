"""The outbox table in PostgreSQL.

Ids are assigned before commit, so a row can appear below those already relayed. Always reading from the first row
would find it, but would also scan every blocked row, and every deleted row that an open transaction keeps from vacuum.
So a read continues where the last one ended, or at the lowest id that the last one's snapshot could not see.

NOTIFY serialises the commits that use it. Writers therefore notify only while the relay is idle, which it signals by
holding an advisory lock. Those that did not notify share that lock until they commit, so the relay cannot miss them.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Any

from ...resources.postgres.connection import PostgresBounds, PostgresConnection, Session
from ...resources.postgres.errors import STATEMENT_GONE, sqlstate
from .table import (
    BATCH_BYTES,
    BATCH_ROWS,
    CLAIM,
    OWNER_COLUMNS,
    READ_OWNER,
    READ_REFUSED,
    TEXT_BYTES_MAX,
    UNDEFINED,
    Owner,
    Row,
    Survey,
    decode_text,
    not_initialised,
    poll_delay_s,
)

STATEMENT_TIMEOUT_S = 30
_IDLE_AFTER_READS = 3
_UNNOTIFIED_POLL_S = 0.016
"""While an open transaction or rows that cannot be relayed keep the relay from becoming idle."""
_IDLE_LOCK = "1718644591, 'fencepost_outbox'::regclass::oid::integer"
_BECOME_IDLE = f"SELECT 1 WHERE pg_try_advisory_lock({_IDLE_LOCK})"
_FIRST, _LAST = -(2**63) + 1, 2**63 - 1

# The payload is text because a json column refuses parameters that a driver declares as strings.
SCHEMA = f"""\
CREATE TABLE IF NOT EXISTS fencepost_outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    operation_id text NOT NULL DEFAULT gen_random_uuid(),
    resource text NOT NULL,
    effect text NOT NULL,
    lane text NOT NULL DEFAULT '',
    payload text NOT NULL DEFAULT '{{}}' CHECK (payload::json IS NOT NULL),
    error text,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    transaction_id xid8 NOT NULL DEFAULT pg_current_xact_id()
) WITH (vacuum_truncate = false);
CREATE INDEX IF NOT EXISTS fencepost_outbox_transaction ON fencepost_outbox (transaction_id);
CREATE INDEX IF NOT EXISTS fencepost_outbox_refused ON fencepost_outbox (left(lane, 512))
    WHERE error IS NOT NULL AND lane <> '';
CREATE TABLE IF NOT EXISTS fencepost_source (
{OWNER_COLUMNS}
);
CREATE OR REPLACE FUNCTION fencepost_outbox_notify() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN NOTIFY fencepost_outbox; RETURN NULL; END $$;
DROP TRIGGER IF EXISTS fencepost_notify ON fencepost_outbox;
CREATE TRIGGER fencepost_notify AFTER INSERT ON fencepost_outbox FOR EACH STATEMENT
    WHEN (NOT pg_try_advisory_xact_lock_shared({_IDLE_LOCK}))
    EXECUTE FUNCTION fencepost_outbox_notify();
"""

_NAMES = "(SELECT json_array_elements_text($1::text::json))"
"""A subquery is hashed, whereas an array would be searched for every row."""
# "id + 0" keeps the planner from choosing the primary key, here and below.
_READY = f"""error IS NULL AND resource NOT IN {_NAMES}
    AND resource || chr(10) || lane NOT IN {_NAMES}
    AND (SELECT 1 FROM fencepost_outbox r WHERE r.error IS NOT NULL AND r.lane <> ''
        AND left(r.lane, 512) = o.lane AND r.resource = o.resource AND r.id + 0 < o.id LIMIT 1) IS NULL"""
_VERSION = "hashtextextended(operation_id, xmin::text::bigint)"
_BLOCKER_HASH = "CASE lane WHEN '' THEN 0 ELSE hashtextextended(resource || lane, id) >> 24 END"

# One statement, because all of it must come from one snapshot. The fingerprint changes when a lane is repaired, the
# table is replaced or the server restarts.
_READ = f"""
WITH state AS MATERIALIZED (
    SELECT pg_current_snapshot() AS now, $2::text::pg_snapshot AS before,
        coalesce(sum({_BLOCKER_HASH}), 0)::bigint + pg_relation_filenode('fencepost_outbox')::bigint
            + extract(epoch FROM pg_postmaster_start_time())::bigint AS fingerprint
    FROM fencepost_outbox WHERE error IS NOT NULL AND lane <> ''
), start AS (
    SELECT CASE WHEN fingerprint = $3 AND pg_snapshot_xmax(before) <= pg_snapshot_xmax(now) THEN least(
        $4::bigint,
        (SELECT min(id + 0) FROM fencepost_outbox
            WHERE transaction_id >= pg_snapshot_xmax(before) AND transaction_id < pg_snapshot_xmax(now)),
        (SELECT min(id + 0) FROM fencepost_outbox WHERE transaction_id = ANY(ARRAY(
            SELECT x FROM pg_snapshot_xip(before) x WHERE pg_visible_in_snapshot(x, now))))
    ) ELSE {_FIRST} END FROM state
), batch AS (
    SELECT *, {_VERSION} AS version, sum(octet_length(payload)) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING) AS total
    FROM fencepost_outbox o WHERE id >= (TABLE start) AND {_READY} ORDER BY id LIMIT {BATCH_ROWS}
)
SELECT (SELECT now::text FROM state), (SELECT fingerprint FROM state), (TABLE start) < {_LAST},
    (SELECT (cluster, incarnation, term) FROM fencepost_source WHERE id = 1),
    count(*) = {BATCH_ROWS} OR coalesce(max(total), 0) >= {BATCH_BYTES},
    array_agg((id, version, operation_id, resource, effect, lane,
        CASE WHEN octet_length(payload) <= {TEXT_BYTES_MAX} THEN payload END))
FROM batch WHERE total - octet_length(payload) < {BATCH_BYTES}"""

_UNCHANGED = f"""id = ANY(ARRAY(
        SELECT (SELECT id FROM fencepost_outbox WHERE id = given.id AND {_VERSION} = version FOR UPDATE SKIP LOCKED)
        FROM unnest($4::bigint[], $5::bigint[]) AS given(id, version)))
    AND ($1::text, $2::bigint, $3::bigint) = ({READ_OWNER} WHERE id = 1)"""
_DELETE = f"DELETE FROM fencepost_outbox WHERE {_UNCHANGED} RETURNING id"
_MARK = f"""UPDATE fencepost_outbox SET error = ($6::text[])[array_position($4::bigint[], id)] WHERE {_UNCHANGED}
    RETURNING id, {_BLOCKER_HASH}"""
_RETRY_UNDEFINED = f"""UPDATE fencepost_outbox SET error = NULL WHERE id = ANY(ARRAY(
    SELECT id FROM fencepost_outbox WHERE {UNDEFINED} AND resource || chr(10) || effect IN {_NAMES}
    LIMIT 50000 FOR UPDATE SKIP LOCKED)) RETURNING 1"""
_SURVEY = f"""SELECT count(*), greatest(extract(epoch FROM clock_timestamp() - min(created_at))::float8, 0),
    count(error), (SELECT id FROM fencepost_outbox o WHERE {_READY} ORDER BY id LIMIT 1) FROM fencepost_outbox"""


class _Connection(PostgresConnection):
    async def _make_tables(self, connection: Any) -> None:
        """A source has no ledger. A direct connection keeps its settings, for :meth:`fetch`."""
        with self._opening():
            if _unchecked(connection):
                codec = {"encoder": lambda text: text.encode("utf-8", "surrogateescape"), "decoder": decode_text}
                await connection.set_type_codec("text", schema="pg_catalog", format="binary", **codec)
            if self._direct:
                settings = self._local_settings(
                    connection, default_transaction_isolation="'read committed'", default_transaction_read_only="off"
                )
                await connection.execute(settings.replace("SET LOCAL", "SET").replace(", true)", ", false)"))

    async def fetch(self, sql: str, *parameters: Any) -> Any:
        """Execute a statement as a transaction, in one round trip if possible."""
        session = await self.open()
        if session.direct:
            try:
                return await session.fetch(sql, *parameters)
            except Exception as error:
                self._direct &= sqlstate(error) != STATEMENT_GONE
                self.drop()
                raise self.unavailable(error, "fails") from error
        async with self.transaction() as session:
            return await session.fetch(sql, *parameters)

    def _local_settings(self, connection: Any, **overrides: str) -> str:
        # A queue's statistics are always out of date, so the planner is left no choice.
        overrides |= dict.fromkeys(("enable_seqscan", "enable_bitmapscan", "enable_sort", "jit"), "off")
        if _unchecked(connection):
            overrides["client_encoding"] = "'SQL_ASCII'"
        return super()._local_settings(connection, **overrides, plan_cache_mode="force_generic_plan")


def _json(names: Collection[str]) -> str:
    return json.dumps(list(names), ensure_ascii=False)


def _unchecked(connection: Any) -> bool:
    """Whether the database stores any bytes as text. It would refuse to send some of them to a UTF-8 client."""
    return bool(connection.get_settings().server_encoding == "SQL_ASCII")


class PostgresTable:
    """A :class:`~.table.Table`."""

    def __init__(self, name: str, url: str, *, poll_s: float, notify: bool) -> None:
        self._name = name
        bounds = PostgresBounds(statement_ns=STATEMENT_TIMEOUT_S * 10**9)
        self._connection = _Connection(name, url, schema="", lanes_ordered=False, bounds=bounds)
        self.poll_s = poll_s
        self._notify = notify
        self._notified = asyncio.Event()
        self._idle: Session | None = None
        """The session that holds the idle lock."""
        self._quiet_reads = _IDLE_AFTER_READS
        """Consecutive reads that saw no new row, ready or not."""
        self._snapshot: str | None = None
        self._fingerprint = self._next_id = 0

    async def create(self) -> None:
        async with self._connection.transaction() as session:
            if not await self._exists(session):  # Even IF NOT EXISTS would lock out the application.
                await session.execute(SCHEMA)

    async def _exists(self, session: Session) -> bool:
        return all(await session.fetchrow("SELECT to_regclass('fencepost_outbox'), to_regclass('fencepost_source')"))

    async def claim(self, owner: Owner, effects: Collection[str]) -> None:
        self._owner = owner
        while True:
            async with self._connection.transaction() as session:
                if not await self._exists(session):
                    raise not_initialised(
                        self._name, f"{self._connection.place} has no outbox table in its search_path"
                    )
                # Without this privilege rows would be executed, and then again after the retention.
                await session.execute("DELETE FROM fencepost_outbox WHERE false")
                await session.execute(CLAIM, *owner)
                owner.check(await session.fetchrow(READ_OWNER))
                if not await session.fetch(_RETRY_UNDEFINED, _json(effects)):
                    return

    async def read(self, paused: Collection[str]) -> tuple[list[Row], bool]:
        self._notified.clear()
        [(self._snapshot, self._fingerprint, written, owner, more, found)] = await self._connection.fetch(
            _READ, _json(paused), self._snapshot, self._fingerprint, self._next_id
        )
        if written and not self._quiet_reads and self._idle is not None:
            self._idle = None
            await self._connection.fetch("SELECT pg_advisory_unlock_all()")
        self._owner.check(owner)
        rows = sorted(map(Row._make, found or ()))
        self._quiet_reads = 0 if written else self._quiet_reads + 1
        self._next_id = rows[-1].id + 1 if more else _LAST
        return rows, more

    def rewind(self) -> None:
        self._snapshot = None

    async def settle(self, done: Sequence[Row], refused: Sequence[tuple[Row, str]]) -> set[int]:
        async def change(sql: str, rows: Sequence[Row], *more: object) -> Any:
            ids, versions = [row.id for row in rows], [row.version for row in rows]
            return await self._connection.fetch(sql, *self._owner, ids, versions, *more) if rows else []

        deleted = await change(_DELETE, done)
        marked = await change(_MARK, [row for row, _ in refused], [error for _, error in refused])
        self._fingerprint += sum(blocker for _, blocker in marked)
        return {row[0] for row in deleted + marked}

    async def wait(self, empty_reads: int) -> None:
        session = await self._connection.open()
        delay_s = self.poll_s if self._idle is session else poll_delay_s(empty_reads, self.poll_s)
        if self._notify and session.direct and self._idle is not session:
            delay_s = min(delay_s, _UNNOTIFIED_POLL_S)
            if self._quiet_reads >= _IDLE_AFTER_READS and await self._connection.fetch(_BECOME_IDLE):
                await session.driver.add_listener("fencepost_outbox", self._wake)
                self._idle = session
                return  # Rows may have committed since the last read.
        with suppress(TimeoutError):
            async with asyncio.timeout(delay_s):
                await self._notified.wait()

    def _wake(self, *_: object) -> None:
        self._notified.set()

    async def survey(self, paused: Collection[str]) -> Survey:
        [(backlog, oldest_s, refused, first)] = await self._connection.fetch(_SURVEY, _json(paused))
        return Survey(backlog, oldest_s, refused, first, await self._connection.fetch(READ_REFUSED) if refused else [])

    async def close(self) -> None:
        await self._connection.close()
