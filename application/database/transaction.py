"""Opens, commits and closes a transaction on the application's own connection, whichever driver it has.

The code is written once, as coroutines. With a blocking driver they never suspend, so they can run on a thread without
an event loop.
"""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Any, cast

lazy from django.db.transaction import atomic
lazy from sqlalchemy.dialects.postgresql.asyncpg import AsyncAdapt_asyncpg_connection

from ...base.errors import ConfigurationError
from ...base.foreign import is_instance
from ...outbox.resource import Attempt, AttemptOutcome
from ...resources.common.errors import OtherServer, check_server
from ...resources.python.endings import printable
from ...resources.python.runner import Leader
from ...resources.sqlite.connection import primary_code
from ...sources.drivers import Database, Steps, Work, run, run_async
from ...sources.handler_rows import lend_to_handler
from . import durability, roles, scripts
from .connections import borrow, driver_finder, is_django, resolved
from .scripts import MUST_NOT_COMMIT
from .sending import send
from .sessions import SessionWatch
from .steps import UNFINISHED, LedgerSteps
from .watch import Watch

_SQLALCHEMY = ("Session", "Connection", "AsyncSession", "AsyncConnection")


class CommitRefusedError(RuntimeError):
    """A handler has tried to end its transaction through the driver."""


class Transaction:
    """A transaction on ``connection``. It ends with ``stack``: in a rollback after an exception, else in a commit."""

    def __init__(self, resource: str, stack: AsyncExitStack, connection: Any, watch: Watch, *, awaits: bool) -> None:
        self.connection = connection
        self._watch = watch
        self._session: SessionWatch | None = None
        self._resource = resource
        self._stack = stack
        self._awaits = awaits
        self._steps: LedgerSteps
        self._database: Database
        self._lent = False
        self._driver: Any = connection
        """The driver's own connection, which Django and SQLAlchemy wrap."""
        self.is_sqlite = False
        self._attempt: Attempt | None = None
        self._role = ""
        self._recorded: tuple[Attempt, bytes] | None = None
        self.withheld: tuple[Attempt, bytes] | None = None
        """A result that must be written after the commit, because that includes other databases."""
        self._is_sqlalchemy = is_instance(connection, "sqlalchemy", *_SQLALCHEMY)
        self.inherited = self._is_sqlalchemy and connection.in_transaction()
        """Whether the transaction was open already. It is then not repeated, since a hook may have prepared it."""
        self._lent_idle = not self._is_sqlalchemy and (is_django(connection) or _is_idle(connection))
        """Whether our statements are sure to be the first. With SQLAlchemy, a listener can always come earlier."""
        self.rolled_back = False
        """Whether the handler's SQL has ended the transaction, so that later statements may have committed alone."""
        self.refusal: OtherServer | None = None
        """The refusal of a wrong server. It is kept here, because the rollback or a hook may raise something else."""
        stack.callback(watch.release)
        watch.hold(driver_finder(connection, lambda: self._session and self._session.own))

    async def prepare(self, wanted: str = "", *, discards: bool = True) -> str:
        """Begin a transaction that has no handler, and return its server. See :meth:`_confirm`."""
        return await self._confirm(await self.run(LedgerSteps.prepare), wanted, discards=discards)

    async def _confirm(self, found: str, wanted: str, *, discards: bool = True) -> str:
        """Raise unless the server is the ``wanted`` one, if any. A connection to one that was left is discarded.

        Any other connection stays, since it may be the application's only one, and lead to the new primary.
        """
        self._watch.answered(found)
        try:
            check_server(self._resource, found, wanted)
        except OtherServer as error:
            self.refusal = error
        if discards and found and wanted != found == self._watch.watches.left:
            self._watch.discard()
            with suppress(Exception):  # Use the closed socket, so that the driver and its pool notice.
                await self.run(LedgerSteps.server)
            raise self.refusal or ConnectionError(f"server {found} no longer has the database's address")
        if self.refusal:
            raise self.refusal
        return found

    async def run[T](self, method: Callable[..., Steps[T]], *arguments: Any) -> T:
        """Execute the statements of a method of :class:`LedgerSteps`."""
        return await self._execute(lambda _: method(self._steps, *arguments))

    async def _execute[T](self, work: Work[T]) -> T:
        return await run_async(self.connection, work) if self._awaits else run(self.connection, work)

    async def admit(self, leader: Leader, attempt: Attempt, timeout_s: float, role: str) -> AttemptOutcome | None:
        """Return the attempt's outcome if the ledger decides it, or None if its handler must be called.

        On PostgreSQL, the ledger's statements run as ``role``, whichever role a hook or the handler takes.
        """
        self._attempt, self._role = attempt, role
        self._stack.callback(lend_to_handler(self._database.driver, leader.cluster_id, attempt))
        if is_instance(self._driver, "asyncpg", "Connection") and _is_idle(self._driver):
            await self._send_begin()
        if not self.is_sqlite and await self._send(
            scripts.before_handler(self._resource, leader, attempt, timeout_s, role)
        ):
            self._watch.answered(attempt._server)
            return None
        await self._confirm(await self.run(LedgerSteps.server), attempt._server)
        outcome = await self.run(LedgerSteps.begin, leader, attempt)
        if not self.is_sqlite:
            ending = [scripts.ALLOW_COMMIT, scripts.NO_LONG_WAITS] if outcome else []
            await self._send([*ending, f"SELECT {roles.BACK_TO_HOOKS}"])
        elif not outcome:
            await self.run(LedgerSteps.enter_sqlite)
        return outcome

    async def _send_begin(self) -> None:
        """SQLAlchemy's adapter of asyncpg would send BEGIN only with its own first statement, after our script."""
        adapter = cast("AsyncAdapt_asyncpg_connection", self._database.driver)
        try:
            await adapter._start_transaction()  # type: ignore[no-untyped-call]  # SQLAlchemy does not annotate it.
        except Exception:  # Use a statement, so that SQLAlchemy notices a broken connection.
            await self.run(LedgerSteps.one_by_one, ["SELECT 1"])

    async def lend(self, handler: Callable[..., Any], *arguments: Any) -> Any:
        """Call ``handler(*arguments, connection)``, which may not end the transaction, and write its ORM changes."""
        try:
            return await self._lend(handler, *arguments)
        except (Exception, asyncio.CancelledError) as error:
            if not _explains_a_rollback(error):
                with suppress(Exception):  # A transaction that has failed refuses to read.
                    self.rolled_back = await self.run(LedgerSteps.has_ended, self._attempt)
            raise

    async def record(self, leader: Leader, attempt: Attempt, result: bytes) -> None:
        """Write the handler's result. Once this has returned, no claim can succeed before the transaction ends."""
        self._recorded = attempt, result
        if self.is_sqlite:
            self.rolled_back = await self.run(LedgerSteps.has_ended, attempt)
            await self.run(LedgerSteps.finish_sqlite, leader, attempt, result)
            return
        # The script bypasses the framework, which may have given the transaction up or returned the connection to its
        # pool. It would then roll back without an error. These calls raise in that case.
        if is_django(self.connection):
            self.connection.validate_no_broken_transaction()
        elif self._session and not self._session.is_intact:
            await self._execute(_describe)
        script = scripts.after_handler(self._resource, leader, attempt, result, self._role, lent_idle=self._lent_idle)
        try:
            holds_fence = await self._send(script)
        except Exception as error:
            self.rolled_back = scripts.sqlstate(error) == scripts.NO_SUCH_CURSOR
            raise
        if not holds_fence:
            await self.run(LedgerSteps.check, leader)  # This raises the reason.
            raise RuntimeError("the fence has changed during the transaction")

    async def _send(self, script: list[str]) -> bool:
        """Execute a script, in one round trip if the driver can. Returns whether its last statement gave a row."""
        gave_row = await send(self._driver, ";".join(script))
        return await self.run(LedgerSteps.one_by_one, script) if gave_row is None else gave_row

    async def _lend(self, handler: Callable[..., Any], *arguments: Any) -> Any:
        self._lent = True
        try:
            result = await resolved(handler(*arguments, self.connection))
            if self._is_sqlalchemy and not self.connection.in_transaction():
                raise CommitRefusedError(MUST_NOT_COMMIT)
            if self._session and self._session.must_flush:
                await resolved(self.connection.flush())
            return result
        except sqlite3.DatabaseError as error:
            if getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_AUTH:
                raise CommitRefusedError(MUST_NOT_COMMIT) from error
            raise
        finally:
            self._lent = False

    async def begin(self) -> None:
        """Begin in the way that makes the driver refuse a handler's ``commit()``, and any write after a rollback."""
        connection, stack = self.connection, self._stack
        if self._is_sqlalchemy:
            return self._begun(await self._synchronously(self._begin_in_sqlalchemy))
        if isinstance(connection, sqlite3.Connection):
            if not connection.in_transaction:
                connection.execute("BEGIN IMMEDIATE")
            stack.push(self._end_sqlite)
            connection.set_authorizer(self._authorize)
        elif is_instance(connection, "psycopg2", "connection"):
            # psycopg2 refuses commit() and rollback() in a two-phase transaction. This one is never prepared, so the
            # server sees an ordinary transaction.
            connection.commit()
            stack.callback(setattr, connection, "autocommit", connection.autocommit)
            connection.autocommit = False
            connection.tpc_begin("fencepost")
            stack.push(lambda kind, *_: connection.tpc_rollback() if kind else connection.tpc_commit())
        elif is_instance(connection, "psycopg", "Connection", "AsyncConnection"):
            await resolved(connection.commit())  # Inside an open transaction, the next line would make a savepoint.
            await _enter(stack, connection.transaction())
        elif is_instance(connection, "asyncpg", "Connection", "PoolConnectionProxy"):
            await _enter(stack, connection.transaction())
        elif is_django(connection):
            if not (connection.in_atomic_block or connection.get_autocommit()):
                # Without autocommit, atomic() only makes a savepoint, and leaves the commit to the application.
                connection.commit()
                stack.callback(connection.set_autocommit, False)
                connection.set_autocommit(True)
            stack.enter_context(atomic(using=connection.alias, durable=True))
            stack.enter_context(connection.execute_wrapper(self._execute_in_django))
            self._driver = connection.connection
        else:
            raise ConfigurationError(
                f"connect returned a {type(connection).__module__}.{type(connection).__name__}",
                next_step="return a connection of sqlite3, psycopg, psycopg2, asyncpg or Django, or use SQLAlchemy",
            )
        return self._begun(await self._execute(_describe))

    def _begin_in_sqlalchemy(self, target: Any) -> Database:
        """This is one step, because an async session starts a greenlet for each."""
        watch = self._session = SessionWatch(self._require_open, self._refuse_commit_of_handler, self._withhold_result)
        self._stack.callback(watch.close)  # This is called last, so the listeners outlast the commit.
        context = watch.begin(target)
        self._stack.push_async_exit(lambda *raised: self._synchronously(lambda _: context.__exit__(*raised)))
        self._driver = watch.own.connection.driver_connection
        return run(watch.own, _describe)

    def _begun(self, database: Database) -> None:
        self._database, self._steps, self.is_sqlite = database, LedgerSteps(self._resource, database), database.sqlite

    async def begin_reading(self) -> None:
        """Like :meth:`begin`, but without SQLite's write lock, which a handler may hold for long."""
        connection = self.connection
        if isinstance(connection, sqlite3.Connection):
            if not connection.in_transaction:
                connection.execute("BEGIN")
        elif is_django(connection) and connection.vendor == "sqlite" and connection.get_autocommit():
            # Django may be set up to take the lock in every transaction, and a single query needs no transaction.
            self._steps, self.is_sqlite = LedgerSteps(self._resource, Database(sqlite=True, autocommit=False)), True
            return
        await self.begin()

    async def _synchronously(self, function: Callable[[Any], Any]) -> Any:
        return await self.connection.run_sync(function) if self._awaits else function(self.connection)

    def _execute_in_django(self, execute: Callable[..., Any], *statement: Any) -> Any:
        self._require_open()
        return execute(*statement)

    def _require_open(self) -> None:
        """Refuse a statement once the handler's SQL has ended the transaction, since it could commit unrecorded."""
        if self._lent and _is_idle(self._driver):
            raise RuntimeError("the handler's own SQL has ended its transaction")

    def _refuse_commit_of_handler(self) -> None:
        if self._lent:
            raise CommitRefusedError(MUST_NOT_COMMIT)

    def _withhold_result(self, connection: Any) -> None:
        if not self._recorded:
            return
        attempt, _ = self.withheld = self._recorded
        if self.is_sqlite:
            run(connection, lambda _: self._steps.write_result(attempt, UNFINISHED))
        else:
            script = scripts.withhold_result(self._resource, attempt, self._role)
            run(connection, lambda _: self._steps.one_by_one(script))

    def _authorize(self, action: int, *_: object) -> int:
        return sqlite3.SQLITE_DENY if self._lent and action == sqlite3.SQLITE_TRANSACTION else sqlite3.SQLITE_OK

    def _end_sqlite(self, raised: object, *_: object) -> None:
        self.connection.set_authorizer(None)
        # These are statements because commit() and rollback() do nothing on a connection with autocommit=True.
        try:
            if not raised:
                self.connection.execute("COMMIT")
        finally:
            if self.connection.in_transaction:
                self.connection.execute("ROLLBACK")
            if getattr(self.connection, "autocommit", None) is False:
                self.connection.execute("BEGIN")  # Such a connection relies on always being in a transaction.


@asynccontextmanager
async def transaction(
    resource: str, connect: Callable[[], Any], watch: Watch, *, awaits: bool, reading: bool = False
) -> AsyncIterator[Transaction]:
    """A transaction on the connection that ``connect`` returns, which is closed or given back afterwards."""
    raised: list[BaseException] = []

    def remember(_: object, error: BaseException | None, __: object) -> None:
        if error is not None:
            raised.append(error)

    async with AsyncExitStack() as stack:
        opened = Transaction(resource, stack, await borrow(stack, connect, awaits=awaits), watch, awaits=awaits)
        stack.push(remember)
        await (opened.begin_reading() if reading else opened.begin())
        stack.push(remember)
        if opened.is_sqlite:
            watch.release()  # SQLite has no socket to watch.
        yield opened
        unsynced = await opened.run(lambda _: durability.left_unsynced()) if opened.is_sqlite and not reading else ""
    if raised:  # The driver or lender has suppressed the error, but nothing has committed, so raise it.
        raise raised[-1]
    # A query or a repeated attempt syncs too, because the writer of the record may have died before this line.
    if unsynced and awaits:
        await asyncio.to_thread(durability.sync, unsynced)
    elif unsynced:
        durability.sync(unsynced)
    if opened.withheld:
        async with transaction(resource, connect, watch, awaits=awaits) as second:
            await second.prepare(opened.withheld[0]._server)
            await second.run(LedgerSteps.write_result, *opened.withheld)


def _describe(database: Database) -> Steps[Database]:
    yield from ()
    return database


async def _enter(stack: AsyncExitStack, context: Any) -> Any:
    return await stack.enter_async_context(context) if hasattr(context, "__aenter__") else stack.enter_context(context)


def _is_idle(driver: Any) -> bool:
    """Whether the database has reported that no transaction is open. False for an unknown driver."""
    if is_instance(driver, "psycopg", "BaseConnection", "connection"):
        return not (getattr(driver, "pgconn", None) or driver.info).transaction_status
    if is_instance(driver, "asyncpg", "Connection"):
        return not driver.is_in_transaction()
    return not getattr(driver, "in_transaction", True)


def _explains_a_rollback(error: BaseException) -> bool:
    """Whether the error itself accounts for the rollback: a refused commit, or a disk that fails under SQLite."""
    cause = error.__cause__ or error
    if scripts.sqlstate(error) == scripts.UNDEFINED_OBJECT:  # Only the object's name tells that this is our guard.
        return MUST_NOT_COMMIT in printable(error)
    is_refused = isinstance(error, CommitRefusedError) or isinstance(cause, CommitRefusedError)
    return is_refused or primary_code(cause) in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR)
