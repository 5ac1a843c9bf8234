"""One connection to a PostgreSQL database: bounded in every wait, and dropped when it can no longer be trusted.

The server enforces the timeouts, so they hold while this process is frozen inside a transaction and would
otherwise keep the fence row locked against its successor.

A pooler may give each transaction a different server connection. So no setting outlives a transaction, and statements
are named only on a direct connection.
"""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from ...base.errors import ConfigurationError, FencepostError, Outcome, ResourceUnavailable
from ...base.logs import get_logger
from ..common.errors import OtherServer, check_server, library, misconfigured, unavailable
from ..common.server_url import place_of
from ..common.sql.ledger import BatchRefused
from ..common.tls import TlsFiles
from .connector import Connector, NoHost, Unsuitable
from .errors import (
    CONNECT_REFUSED,
    STATEMENT_GONE,
    Cause,
    cause_of,
    next_step_for,
    outcome_of,
    session_survives,
    sqlstate,
)
from .read_only import check_writable
from .server import SERVER
from .tables import BEGIN, DURABLE
from .url import UnusableUrl

_log = get_logger(__name__)

ANSWER_MARGIN_S = 2.0
"""How much longer than the server's own timeout the client waits. A server that is still silent is down or frozen."""

DRILL_APPLICATION = "fencepost (drill) "
"""Begins the ``application_name`` of a drill's sessions, which are no sign of a living cluster."""

_TRY_SETTING = "SELECT set_config($1, $2, true) <> '0' WHERE current_setting($1, true) IS NOT NULL"

_END_STALLED = """SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE (datname, usename, application_name) = (current_database(), session_user, current_setting('application_name'))
        AND application_name LIKE 'fencepost %' AND state = 'active' AND wait_event = 'ClientRead'
        AND state_change < clock_timestamp() - interval '{idle_ms} ms'"""

COMMIT = "SET CONSTRAINTS ALL IMMEDIATE; COMMIT"
"""Runs deferred triggers and then commits. Inside COMMIT, ``statement_timeout`` would not limit the triggers."""


@dataclass(frozen=True, slots=True)
class PostgresBounds:
    """Timeouts in nanoseconds. A frozen leader blocks its successor for at most ``statement_ns + idle_ns``."""

    connect_ns: int = 3_000_000_000
    statement_ns: int = 10_000_000_000
    """The limit for one statement, including its waits for locks (``statement_timeout``)."""
    lock_ns: int = 4_000_000_000
    """The limit for one wait for a lock (``lock_timeout``).

    It exceeds ``idle_ns``, so that the server ends a frozen leader's transaction before the successor's claim gives up.
    """
    idle_ns: int = 2_000_000_000
    """The limit for a pause between two statements of a transaction (``idle_in_transaction_session_timeout``)."""


class Session:
    """An asyncpg connection that executes each ledger statement in one round trip.

    ``direct`` means that there is no connection pooler, so the server can keep the ledger's statements prepared. The
    effects' statements are always parsed again.
    """

    def __init__(self, driver: Any, *, direct: bool) -> None:
        self.direct = direct
        self.driver = driver
        self._described: dict[str, Any] = {}

    async def prepare(self, sql: str) -> Any:
        return await self.driver.prepare(sql, name="")

    async def fetch(self, sql: str, *parameters: Any) -> Any:
        if sql not in self._described:
            # Use a random name. Behind an undetected connection pooler, a fixed name could refer to another client's
            # statement.
            name = f"fencepost_{secrets.token_hex(8)}" if self.direct else ""
            self._described[sql] = await self.driver.prepare(sql, name=name)
        return await self._described[sql].fetch(*parameters)

    async def fetchrow(self, sql: str, *parameters: Any) -> Any:
        return next(iter(await self.fetch(sql, *parameters)), None)

    async def fetchval(self, sql: str, *parameters: Any) -> Any:
        return (await self.fetchrow(sql, *parameters))[0]

    async def execute(self, sql: str, *parameters: Any) -> None:
        await (self.fetch(sql, *parameters) if parameters else self.driver.execute(sql))

    async def in_savepoint(self, work: Callable[..., Awaitable[object]], *arguments: Any) -> Exception | None:
        """Call ``work`` in a savepoint and return its error, if any. A server or connection failure is raised."""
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
    """A connection to PostgreSQL, with one subclass for resources and one for sources.

    Use it through ``transaction``, from one task at a time.
    """

    def __init__(self, name: str, url: str, *, bounds: PostgresBounds, tls: TlsFiles) -> None:
        self._name = name
        self._connector = Connector(url, tls=tls, timeout_s=bounds.connect_ns / 1e9)
        self._another = partial(PostgresConnection, name, url, bounds=bounds, tls=tls)
        self._application = f"fencepost {name}"
        self._bounds = bounds
        self._session: Session | None = None
        self._begin = BEGIN
        self._direct = True
        """False once there has been any sign of a connection pooler, such as PgBouncer."""
        self._read_only_role = False
        """True if the database role is read-only by default, in which case each transaction overrides that default."""
        self._supported: dict[str, int] = {}
        """The settings from :meth:`_optional_settings` that this server supports."""
        self._lock_timed_out = False
        self.sessions_opened = 0
        self.server = ""
        """The server that was seen last. A pooler can lead the next transaction to another one."""
        self.place = place_of(url)
        """Where the database is, without the password."""
        self.shortfall = ""
        """Why this server may lose an acknowledged commit; empty if there is no such risk."""
        self.seqscan = "on"
        """The session's own value of ``enable_seqscan``."""

    @cached_property
    def _asyncpg(self) -> Any:
        return library(self._name, "postgres", "asyncpg")

    def mark_as_drill(self) -> None:
        """Keep this connection's later sessions from being taken for those of a living cluster."""
        self._application = DRILL_APPLICATION + self._name

    def onlooker(self) -> PostgresConnection:
        """Another connection, which prepares nothing and is marked as a drill's."""
        other = self._another()
        other.mark_as_drill()
        return other

    # -- opening -----------------------------------------------------------------------------------

    async def open(self) -> Session:
        """Connect if necessary. Raises :class:`ConfigurationError`, or :class:`ResourceUnavailable` if transient."""
        if self._session is not None and not self._session.driver.is_closed():
            return self._session
        self.drop()
        connection = await self._connect()
        self._begin = self._begin_with()
        try:
            with self._opening():
                if self._lock_timed_out:
                    await self._end_stalled_sessions(connection)
                await self._prepare(connection)
        except BaseException:
            connection.terminate()
            raise
        self._session = Session(connection, direct=self._direct)
        self.sessions_opened += 1
        return self._session

    async def _prepare(self, connection: Any) -> None:
        """Make a new asyncpg connection ready for use."""

    async def _connect(self) -> Any:
        _ = self._asyncpg
        timeout_s = self._bounds.statement_ns / 1e9 + ANSWER_MARGIN_S
        try:
            return await self._connector.connect(self._check_server, self._application, timeout_s)
        except UnusableUrl as error:
            fix = f"correct url or url_env under [resources.{self._name}]"
            raise misconfigured(self._name, f"its url {error}", fix) from None
        except NoHost as error:
            failures = list(error.failures.values())
            if len(failures) == 1:
                raise self._not_connected(failures[0]) from failures[0]
            # An error from a host that answered says more about the cause than a failure to connect.
            telling = min(failures, key=lambda failure: isinstance(failure, OSError))
            cause = self._not_connected(telling)
            message = f"resource {self._name!r}: no host of {self.place} can be used: {error}"
            raise type(cause)(message, next_step=cause.next_step, outcome=cause.outcome) from telling

    def _not_connected(self, error: Exception) -> FencepostError:
        if isinstance(error, Unsuitable):
            return unavailable(self._name, f"{self.place} {error}", error.next_step)
        if sqlstate(error) in CONNECT_REFUSED:
            fix = f"check url or url_env under [resources.{self._name}], and pg_hba.conf"
            return misconfigured(self._name, f"{self.place} refuses the connection: {error}", fix)
        return self.unavailable(error, "does not accept connections" if sqlstate(error) else "cannot be reached")

    def _begin_with(self, **overrides: str) -> str:
        return f"{BEGIN}{' READ WRITE' if self._read_only_role else ''};{self._local_settings(**overrides)}"

    def _optional_settings(self) -> dict[str, int]:
        """Settings that only some server operating systems support. For example, Windows rejects the first setting."""
        return {
            # Ends a running statement soon after a disconnect.
            "client_connection_check_interval": 1000,
            # Makes the server drop the session, and so unlock the fence row, if we stop reading a large result.
            "tcp_user_timeout": (self._bounds.statement_ns + self._bounds.idle_ns) // 1_000_000,
            "tcp_keepalives_count": 3,
        }

    def _local_settings(self, **overrides: str) -> str:
        """SQL that overrides the defaults of the server, database and role until the transaction ends."""
        bounds = self._bounds
        settings = {
            "statement_timeout": bounds.statement_ns // 1_000_000,
            "lock_timeout": bounds.lock_ns // 1_000_000,
            "idle_in_transaction_session_timeout": bounds.idle_ns // 1_000_000,
            # Makes the server drop the session, and so unlock the fence row, if this machine freezes mid-request.
            "tcp_keepalives_idle": max(1, bounds.idle_ns // 1_000_000_000),
            "tcp_keepalives_interval": 1,
            **self._supported,
            "TimeZone": "'UTC'",
            "DateStyle": "'ISO'",
            "IntervalStyle": "'iso_8601'",
            **overrides,
        }
        statements = [f"SET LOCAL {name} = {value}" for name, value in settings.items()]
        return ";".join([*statements, f"SELECT {DURABLE}"])

    async def _check_server(self, connection: Any, parameters: Mapping[str, str]) -> None:
        """Learn what the server can do. Raises :class:`Unsuitable` if it must not be written to."""
        await connection.execute("BEGIN")
        may_override = parameters.get("target_session_attrs") != "read-write"
        self._read_only_role, sees_server = await check_writable(connection, may_override=may_override)
        row = await connection.fetchrow(
            "SELECT current_setting('fsync') AS fsync, current_setting('full_page_writes') AS full_page_writes, "
            f"current_setting('enable_seqscan') AS enable_seqscan, pg_backend_pid() AS pid, {SERVER} AS server"
        )
        self.server = row["server"]
        self._supported = {}
        for name, value in self._optional_settings().items():
            with contextlib.suppress(
                self._asyncpg.InvalidParameterValueError, self._asyncpg.InsufficientPrivilegeError
            ):
                if await connection.fetchval(_TRY_SETTING, name, str(value)):
                    self._supported[name] = value
            await connection.execute("ROLLBACK AND CHAIN")
        await connection.execute("ROLLBACK")
        if not sees_server:
            _log.warning(
                "read_only_role",
                resource=self._name,
                reason="the role's read-only default is overridden, and would hide that of a retired server",
                next_step="ALTER ROLE ... RESET default_transaction_read_only",
            )
        lacking = [name for name in ("fsync", "full_page_writes") if row[name] == "off"]
        shortfall = f"the server runs with {' and '.join(lacking)} off: a machine crash may lose committed writes"
        self.shortfall = shortfall if lacking else ""
        self._direct &= row["pid"] == connection.get_server_pid()  # A pooler invents the pid in its handshake.
        self.seqscan = row["enable_seqscan"]

    async def _end_stalled_sessions(self, connection: Any) -> None:
        """End this resource's stalled sessions that the server's idle timeout misses.

        Between preparing a statement and executing it, a session counts as active, and no timeout ends it.
        """
        self._lock_timed_out = False
        with contextlib.suppress(self._asyncpg.InsufficientPrivilegeError):
            await connection.execute(_END_STALLED.format(idle_ms=self._bounds.idle_ns // 1_000_000))

    @contextlib.contextmanager
    def _opening(self) -> Any:
        asyncpg = self._asyncpg
        try:
            yield
        except (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError) as error:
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

        Raises :class:`ResourceUnavailable`, with outcome ``retry`` if certainly nothing was applied and ``unknown`` if
        the commit itself failed. With ``of_batch``, an error that a command may have caused raises
        :class:`BatchRefused`.
        """
        asyncpg = self._asyncpg
        connection = await self.open()
        # asyncpg raises InternalClientError if the server disconnects between two protocol steps.
        broken = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError, OSError)
        committing = False
        try:
            await connection.execute(self._begin)
            if self._read_only_role:
                # READ WRITE is meant to override only the role's default. It would also override an operator who has
                # made the server read-only since we connected, so check for that again.
                await check_writable(connection.driver, may_override=True)
            yield connection
            committing = True
            await connection.execute(COMMIT)
        except Unsuitable as error:
            self.drop()
            raise self._not_connected(error) from None
        except broken as error:
            self._direct &= sqlstate(error) != STATEMENT_GONE
            definite = session_survives(error)
            # Outside an effect, SQLSTATE classes 22 and 54 mean that the ledger cannot store or index a command's id or
            # lane.
            by_command = committing or sqlstate(error)[:2] in ("22", "54")
            if of_batch and definite and by_command and cause_of(error) is not Cause.SERVER:
                await self._abandon(connection)
                raise BatchRefused(outcome_of(error, str(error))) from error
            self.drop()
            outcome = Outcome.UNKNOWN if committing and not definite else Outcome.RETRY
            raise self.unavailable(error, "failed to commit" if committing else "fails", outcome=outcome) from error
        except asyncio.CancelledError, GeneratorExit:
            self.drop()
            raise
        except BaseException:
            await self._abandon(connection)
            raise

    async def _abandon(self, connection: Any) -> None:
        """Roll back, and drop the connection if that fails."""
        try:
            await connection.execute("ROLLBACK")
        except BaseException as error:
            self.drop()
            if not isinstance(error, Exception):
                raise

    def unavailable(self, error: BaseException, what: str, *, outcome: Outcome = Outcome.RETRY) -> ResourceUnavailable:
        """Build the error for a failure that is not an attempt's fault. The message never contains the password."""
        code = sqlstate(error)
        self._lock_timed_out |= code == "55P03"
        why = f": {str(error) or type(error).__name__}"
        return ResourceUnavailable(
            f"resource {self._name!r}: {self.place} {what}{why}{f' ({code})' if code else ''}",
            next_step=next_step_for(error),
            outcome=outcome,
        )

    def confirm_server(self, found: str, wanted: str) -> None:
        """Note the server of the open transaction. Raises :class:`OtherServer`, and then connects anew next time."""
        self.server = found
        try:
            check_server(self._name, found, wanted)
        except OtherServer:
            self.drop()
            raise

    def drop(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            session.driver.terminate()

    async def close(self) -> None:
        if self._session is not None:
            with contextlib.suppress(Exception):
                await self._session.driver.close(timeout=1)
        self.drop()
