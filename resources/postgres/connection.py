"""One connection to a PostgreSQL database: bounded in every wait, and dropped when it can no longer be trusted.

The server enforces the timeouts, so they hold while this process is frozen inside a transaction and would
otherwise keep the fence row locked against its successor.

A pooler may give each transaction a different server connection. So no setting outlives a transaction, and statements
are named only on a direct connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from ...raft.core.errors import ConfigurationError, Outcome, ResourceUnavailable
from ...raft.logs import get_logger
from ..common.errors import library, unavailable
from ..common.server_url import is_malformed, malformed, place_of
from ..common.sql_ledger import BatchRefused, check_format, schema_error
from .errors import CONNECT_REFUSED, STATEMENT_GONE, Cause, cause_of, outcome_of, session_survives, sqlstate
from .guard_tables import FORMAT as GUARD_FORMAT
from .guard_tables import SCHEMA as GUARD_SCHEMA
from .guard_tables import TOKEN_MISSING
from .tables import BEGIN, HAS_TABLES, LANE_INDEX, READ_FORMAT, SCHEMA, SCHEMA_LOCK, WRITE_FORMAT

_log = get_logger(__name__)

ANSWER_MARGIN_S = 2.0
"""Added to the server's timeout. A server that has not responded by then is down or frozen."""

_READ_TIME_FORMATS = """SELECT name, quote_literal(current_setting(name))
    FROM unnest(ARRAY['TimeZone', 'DateStyle', 'IntervalStyle']) AS name"""

_END_STALLED = """SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE (datname, usename, application_name) = (current_database(), session_user, current_setting('application_name'))
        AND application_name LIKE 'fencepost %' AND state = 'active' AND wait_event = 'ClientRead'
        AND state_change < clock_timestamp() - interval '{idle_ms} ms'"""

_LOCKED = "see who holds the lock (pg_stat_activity, pg_locks); a frozen holder is ended by the server"
_NEXT_STEPS = {
    "55P03": _LOCKED,
    "57014": _LOCKED,
    "42501": "GRANT that privilege to the role in the url",
    "3F000": "create the schema, or correct search_path",
    "42704": "if it is a parameter of the url, remove it: those of other drivers are taken for server settings",
}

COMMIT = "SET CONSTRAINTS ALL IMMEDIATE; COMMIT"
"""Deferred triggers execute first, because ``statement_timeout`` does not cover COMMIT."""


@dataclass(frozen=True, slots=True)
class PostgresBounds:
    """Timeouts in nanoseconds. A frozen leader blocks its successor for at most ``statement_ns + idle_ns``."""

    connect_ns: int = 3_000_000_000
    statement_ns: int = 10_000_000_000
    """One statement, its waits for locks included: ``statement_timeout``."""
    lock_ns: int = 4_000_000_000
    """One wait for a lock: ``lock_timeout``. Longer than ``idle_ns``, so that one claim outlasts a frozen holder."""
    idle_ns: int = 2_000_000_000
    """Between two statements of a transaction: ``idle_in_transaction_session_timeout``."""


class Session:
    """An asyncpg connection that executes each ledger statement in one round trip.

    With ``direct`` the server also keeps their plans. The effects' statements are always parsed again.
    """

    def __init__(self, driver: Any, *, direct: bool) -> None:
        self.direct = direct
        self.driver = driver
        self._described: dict[str, Any] = {}

    async def prepare(self, sql: str) -> Any:
        return await self.driver.prepare(sql, name="")

    async def fetch(self, sql: str, *parameters: Any) -> Any:
        if sql not in self._described:
            # Random, so that a name cannot mean another client's statement behind an undetected pooler.
            name = f"fencepost_{secrets.token_hex(8)}" if self.direct else ""
            self._described[sql] = await self.driver.prepare(sql, name=name)
        return await self._described[sql].fetch(*parameters)

    async def fetchrow(self, sql: str, *parameters: Any) -> Any:
        return next(iter(await self.fetch(sql, *parameters)), None)

    async def fetchval(self, sql: str, *parameters: Any) -> Any:
        return (await self.fetchrow(sql, *parameters))[0]

    async def execute(self, sql: str, *parameters: Any) -> None:
        await (self.fetch(sql, *parameters) if parameters else self.driver.execute(sql))

    async def apart(self, work: Callable[..., Awaitable[object]], *arguments: Any) -> Exception | None:
        """Call ``work`` in a savepoint and return its error, if any. An error about the server is raised."""
        await self.execute("SAVEPOINT apart")
        try:
            await work(*arguments)
        except Exception as error:
            if cause_of(error) is Cause.SERVER:
                raise
            await self.execute("ROLLBACK TO SAVEPOINT apart; RELEASE SAVEPOINT apart")
            return error
        await self.execute("RELEASE SAVEPOINT apart")
        return None


class PostgresConnection:
    """Use it through ``transaction``, from one task at a time."""

    def __init__(self, name: str, url: str, *, schema: str, lanes_ordered: bool, bounds: PostgresBounds) -> None:
        self._name = name
        self._url = url
        self._schema = schema.removeprefix("\ufeff")
        self._lanes_ordered = lanes_ordered
        self._bounds = bounds
        self._session: Session | None = None
        self._begin = BEGIN
        self._direct = True
        """False once there was any sign of a pooler."""
        self._lock_timed_out = False
        self.place = place_of(url)
        """Where the database is, without the password."""
        self.shortfall = ""
        """Why an acknowledged commit may be lost by this server; empty if it is not."""
        self.seqscan = "on"
        """The session's own value of ``enable_seqscan``."""

    @cached_property
    def _asyncpg(self) -> Any:
        return library(self._name, "postgres", "asyncpg")

    # -- opening -----------------------------------------------------------------------------------

    async def open(self) -> Session:
        """Connect if necessary. Raises :class:`ConfigurationError`, or :class:`ResourceUnavailable` if transient."""
        if self._session is not None and not self._session.driver.is_closed():
            return self._session
        self.drop()
        connection = await self._connect()
        self._begin = f"{BEGIN};{self._local_settings(connection)}"
        try:
            await self._check_server(connection)
            if self._lock_timed_out:
                await self._end_stalled_sessions(connection)
            await self._make_tables(connection)
        except BaseException:
            connection.terminate()
            raise
        self._session = Session(connection, direct=self._direct)
        return self._session

    async def _connect(self) -> Any:
        asyncpg = self._asyncpg
        bounds = self._bounds
        if is_malformed(self._url):
            raise malformed(self._name)
        try:
            return await asyncpg.connect(
                self._url,
                timeout=bounds.connect_ns / 1e9,
                command_timeout=bounds.statement_ns / 1e9 + ANSWER_MARGIN_S,
                statement_cache_size=0,
                server_settings={"application_name": f"fencepost {self._name}"},
            )
        except asyncpg.PostgresError as error:
            if sqlstate(error) in CONNECT_REFUSED:
                raise ConfigurationError(
                    f"resource {self._name!r}: {self.place} refuses the connection: {error}",
                    next_step=f"check url or url_env under [resources.{self._name}], and pg_hba.conf",
                ) from error
            raise self.unavailable(error, "does not accept connections") from error
        except (OSError, asyncpg.InterfaceError) as error:
            raise self.unavailable(error, "cannot be reached") from error
        except (ValueError, OverflowError):
            raise malformed(self._name) from None  # The driver's message may quote the password.

    def _local_settings(self, connection: Any, **overrides: str) -> str:
        """SQL that overrides the defaults of the server, database and role until the transaction ends."""
        bounds = self._bounds
        settings = {
            "statement_timeout": bounds.statement_ns // 1_000_000,
            "lock_timeout": bounds.lock_ns // 1_000_000,
            "idle_in_transaction_session_timeout": bounds.idle_ns // 1_000_000,
            # Releases the fence if this process stops reading a large result.
            "tcp_user_timeout": (bounds.statement_ns + bounds.idle_ns) // 1_000_000,
            # Releases the fence if this machine freezes in the middle of a request.
            "tcp_keepalives_idle": max(1, bounds.idle_ns // 1_000_000_000),
            "tcp_keepalives_interval": 1,
            "tcp_keepalives_count": 3,
            "TimeZone": "'UTC'",
            "DateStyle": "'ISO'",
            "IntervalStyle": "'iso_8601'",
            **overrides,
        }
        if connection.get_server_version() >= (14,):
            # Ends a running statement soon after a disconnect.
            settings["client_connection_check_interval"] = 1000
        # Commits must be durable, so synchronous_commit is raised to on, unless it is the stronger remote_apply.
        statements = [f"SET LOCAL {name} = {value}" for name, value in settings.items()]
        statements.append(
            "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') "
            "NOT IN ('on', 'remote_apply')"
        )
        return ";".join(statements)

    async def _check_server(self, connection: Any) -> None:
        with self._opening():
            await connection.execute("BEGIN")
            row = await connection.fetchrow(
                "SELECT pg_is_in_recovery() AS standby, current_setting('fsync') AS fsync, "
                "current_setting('full_page_writes') AS full_page_writes, "
                "current_setting('enable_seqscan') AS enable_seqscan, pg_backend_pid() AS pid"
            )
            await connection.execute("ROLLBACK")
        if row["standby"]:
            raise unavailable(
                self._name,
                f"{self.place} is a standby and does not accept writes",
                "name the primary in its url, or all of them with target_session_attrs=primary",
            )
        lacking = [name for name in ("fsync", "full_page_writes") if row[name] == "off"]
        shortfall = ""
        if lacking:
            shortfall = f"the server runs with {' and '.join(lacking)} off: a machine crash may lose committed writes"
            if shortfall != self.shortfall:
                _log.warning("not durable", resource=self._name, server=self.place, reason=shortfall)
        self.shortfall = shortfall
        self._direct &= row["pid"] == connection.get_server_pid()  # A pooler invents the pid in its handshake.
        self.seqscan = row["enable_seqscan"]

    async def _end_stalled_sessions(self, connection: Any) -> None:
        """Apply the idle timeout to this resource's other sessions where the server does not.

        Between preparing a statement and executing it, a session counts as active, and no timeout ends it.
        """
        self._lock_timed_out = False
        with self._opening(), contextlib.suppress(self._asyncpg.InsufficientPrivilegeError):
            await connection.execute(_END_STALLED.format(idle_ms=self._bounds.idle_ns // 1_000_000))

    async def _make_tables(self, connection: Any) -> None:
        with self._opening():
            await connection.execute(f"{self._begin}; SELECT pg_advisory_xact_lock({SCHEMA_LOCK})")
            if await connection.fetchval(HAS_TABLES):
                check_format(self._name, self.place, await connection.fetchval(READ_FORMAT), GUARD_FORMAT)
            else:
                await connection.execute(SCHEMA + GUARD_SCHEMA + WRITE_FORMAT)
            if self._lanes_ordered:
                await connection.execute(LANE_INDEX)
            if self._schema:
                await self._run_schema(connection)
            await connection.execute("COMMIT")

    async def _run_schema(self, connection: Any) -> None:
        try:
            await connection.execute(self._schema)
        except self._asyncpg.PostgresError as error:
            if not sqlstate(error).startswith((TOKEN_MISSING, "22", "23", "42", "3F", "P0", "2B", "0A", "25")):
                raise
            raise schema_error(self._name, error, by_guard=sqlstate(error) == TOKEN_MISSING) from error
        # The schema may have SET these, and effects depend on them.
        formats = dict(await connection.fetch(_READ_TIME_FORMATS))
        self._begin = f"{BEGIN};{self._local_settings(connection, **formats)}"

    @contextlib.contextmanager
    def _opening(self) -> Any:
        asyncpg = self._asyncpg
        try:
            yield
        except (asyncpg.PostgresError, asyncpg.InterfaceError, OSError) as error:
            if sqlstate(error) == "42501":
                raise ConfigurationError(
                    f"resource {self._name!r}: {self.place} denies a required privilege: {error}",
                    next_step="let the role create the schema fencepost once, or make it the owner of that schema",
                ) from error
            raise self.unavailable(error, "cannot be prepared") from error

    # -- using -------------------------------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def transaction(self, *, of_batch: bool = False) -> AsyncIterator[Session]:
        """``BEGIN`` … ``COMMIT``; rolled back on any error.

        Raises :class:`ResourceUnavailable`, with outcome ``retry`` where certainly nothing was
        applied and ``unknown`` where the commit itself failed. With ``of_batch``, an error that a command
        may have caused raises :class:`BatchRefused`.
        """
        asyncpg = self._asyncpg
        connection = await self.open()
        # asyncpg raises InternalClientError if the server disconnects between two protocol steps.
        broken = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError)
        committing = False
        try:
            await connection.execute(self._begin)
            yield connection
            committing = True
            await connection.execute(COMMIT)
        except broken as error:
            self._direct &= sqlstate(error) != STATEMENT_GONE
            definite = session_survives(error)
            # Classes 22 and 54 outside an effect: an id or lane that the ledger's encoding or index cannot hold.
            by_command = committing or sqlstate(error)[:2] in ("22", "54")
            if of_batch and definite and by_command and cause_of(error) is not Cause.SERVER:
                await self._abandon(connection)
                raise BatchRefused(outcome_of(error, str(error))) from error
            self.drop()
            outcome = Outcome.UNKNOWN if committing and not definite else Outcome.RETRY
            raise self.unavailable(error, "failed to commit" if committing else "fails", outcome=outcome) from error
        except (asyncio.CancelledError, GeneratorExit):
            self.drop()
            raise
        except BaseException:
            await self._abandon(connection)
            raise

    async def _abandon(self, connection: Any) -> None:
        """Roll back, and drop the connection if that fails."""
        try:
            await connection.execute("ROLLBACK")
        except BaseException:
            self.drop()

    def unavailable(self, error: BaseException, what: str, *, outcome: Outcome = Outcome.RETRY) -> ResourceUnavailable:
        """An error that is not an attempt's fault. The message never contains the password."""
        code = sqlstate(error)
        self._lock_timed_out |= code == "55P03"
        why = f": {str(error) or type(error).__name__}"
        return ResourceUnavailable(
            f"resource {self._name!r}: {self.place} {what}{why}{f' ({code})' if code else ''}",
            next_step=_NEXT_STEPS.get(code, "check the server and the network"),
            outcome=outcome,
        )

    def drop(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            session.driver.terminate()

    async def close(self) -> None:
        if self._session is not None:
            with contextlib.suppress(Exception):
                await self._session.driver.close(timeout=1)
        self.drop()
