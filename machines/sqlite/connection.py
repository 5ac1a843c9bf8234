"""The connection that is lent to the application, for one command or one view.

It keeps the batch out of the application's hands, and lets no state of the connection outlast the loan. It guards
against mistakes, and is not a sandbox.
"""

import sqlite3
import weakref
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import Any, NoReturn, Self

from ...base.errors import StorageError
from ..hosts.disk.bookmarks import StateDamaged
from . import asking, pragmas
from .failures import code_of, is_local, storage_failure, suspected
from .preparing import OnConnect, prepare
from .statements import (
    ASKS,
    CONTROLS,
    OWN_TRANSACTIONS,
    checked_verb,
    has_word,
    hides_inserts,
    inserted_table,
    refused,
    split,
)
from .statements import OWN_PREFIX as OWN_PREFIX
from .transactions import Savepoint, Transactions

ROW_TRIGGERS = f"{OWN_PREFIX}_rows_"
"""The prefix of the names of the triggers that hash written rows."""
LOCK_WAIT_S = 5.0
"""How long a statement waits for a lock that another program holds."""
CHECKED_CHARACTERS_MAX = 1 << 18
"""The total length of the statements that a connection remembers as checked."""

SEEN = "/* seen */ "
"""This begins each write that ``run`` has seen, so that a cursor which bypasses ``run`` never finds it in the cache."""
CACHED_STATEMENTS = 128
NEEDS_RULES = "From feature level 9, a proposal may use transactions and more pragmas: run  fencepost cluster upgrade"

NO_ROWID = 2**63 - 1
"""No row may have this rowid, so it can stand for "nothing was inserted"."""

_HIDES_INSERTS = "hides inserts"
"""This replaces the verb of a statement for which ``hides_inserts`` is true."""
ROW_VERBS = frozenset({_HIDES_INSERTS, "SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "VALUES"})
Run = Callable[[sqlite3.Cursor, str, Any], object]
_execute = sqlite3.Cursor.execute
_new_cursor = sqlite3.Connection.cursor
"""Cursors are made with this method, since only it lets a connection forget dead ones. Their class would leak."""


def _fetching(fetch: Callable[..., Any]) -> Any:
    def guarded(self: Cursor, *arguments: Any, **named: Any) -> Any:
        if (db := self.connection).is_interrupted:
            db.fail(sqlite3.OperationalError(), self.sql)
        try:
            rows = fetch(self, *arguments, **named) if arguments or named else fetch(self)
        except (sqlite3.Error, MemoryError) as error:
            db.fail(error, self.sql)
        if db.fault is not None:
            raise db.fault
        return rows

    return guarded


class Cursor(sqlite3.Cursor):
    """Shows each error to its connection, before the application can catch it."""

    __slots__ = ("ahead", "own_rowid", "sql")
    ahead: Iterator[Any]
    connection: Connection
    sql: str
    own_rowid: bool
    """Whether SQLite's last rowid was ``NO_ROWID`` before the statement, so that any other value is this one's."""

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        return self.connection.run(_execute, self, sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Cursor:
        try:
            return self.connection.run(sqlite3.Cursor.executemany, self, sql, self.connection.each_of(parameters))
        finally:
            self.sql = ""

    def executescript(self, script: str, /) -> Cursor:
        """Unlike the standard method, this one does not commit first."""
        for statement in split(script):
            for _ in self.execute(statement):
                pass
        return self

    def close(self) -> None:
        if not self.connection.is_interrupted:  # Another thread may be closing an interrupted one.
            super().close()

    def read_ahead(self, *, defers: bool = True) -> None:
        """End the statement, and keep its remaining rows. If one fails, ``defers`` raises that when it is reached."""
        rows, failure = list[Any](), None
        try:
            rows.extend(self)
        except Exception as error:
            if not defers:
                raise
            failure = error
        self.ahead, self.__class__ = _then_raising(rows, failure), _ReadAhead
        self.connection._cursors.discard(weakref.ref(self))

    fetchone = _fetching(sqlite3.Cursor.fetchone)
    fetchmany = _fetching(sqlite3.Cursor.fetchmany)
    fetchall = _fetching(sqlite3.Cursor.fetchall)
    __next__ = _fetching(sqlite3.Cursor.__next__)

    @property
    def lastrowid(self) -> int | None:
        """None unless this statement made a rowid. SQLite would give an older one, which a restart forgets."""
        if self.sql and self.own_rowid:
            return None if (rowid := super().lastrowid) == NO_ROWID else rowid
        table = inserted_table(self.sql) if self.sql and self.rowcount > 0 else None
        return super().lastrowid if table and self.connection.compiles(f"SELECT _rowid_ FROM {table}") else None


class _ReadAhead(Cursor):
    """The class that a cursor has from ``read_ahead`` to its next statement, so that other cursors pay nothing."""

    __slots__ = ()

    def execute(self, sql: str, parameters: Any = (), /) -> Any:
        return self._reset().execute(sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Any:
        return self._reset().executemany(sql, parameters)

    def close(self) -> None:
        self._reset().close()

    def _reset(self) -> Cursor:
        cursor: Cursor = self
        cursor.ahead, cursor.__class__ = iter(()), Cursor
        return cursor

    def fetchone(self) -> Any:
        return next(self.ahead, None)

    def fetchmany(self, size: int | None = None) -> list[Any]:
        return list(islice(self.ahead, self.arraysize if size is None else size))

    def fetchall(self) -> list[Any]:
        return list(self.ahead)

    def __next__(self) -> Any:
        return next(self.ahead)


def _then_raising(rows: list[Any], failure: Exception | None) -> Iterator[Any]:
    yield from rows
    if failure is not None:
        raise failure


class Connection(sqlite3.Connection):
    """Raises NotSupportedError for what is not allowed, and DataError for values that a statement cannot take."""

    is_interrupted = False
    """Whether the running query was interrupted, as ``interrupting.py`` describes."""
    has_called_out = has_extension = False
    """Whether SQL has called a function or collation of ``on_connect``, and whether it could do so unnoticed."""
    is_strict = False
    """Whether transactions and pragmas are refused, as in a proposal that every node runs under rules before 4."""

    def __init__(self, path: Path, mode: str, *, on_connect: OnConnect | None = None) -> None:
        super().__init__(
            f"{path.as_uri()}?mode={mode}",
            timeout=LOCK_WAIT_S,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=CACHED_STATEMENTS,
            uri=True,
        )
        self.path = path
        self.is_lent = False
        self.failure: StorageError | None = None
        self.refusal: Exception | None = None
        """Why a callback has failed the running statement. It is kept here because SQLite drops the message."""
        self.fault: Exception | None = None
        """Why the whole loan has failed, even if the application catches the error."""
        self.numbers = count()
        self.row_sum = self.kept_row_sum = 0
        """The sum of the hashes of the rows written (``written.py``), and what is left of it if the statement fails."""
        self._lacks_rowid = False
        """Whether SQLite's last rowid is known to be ``NO_ROWID``."""
        self._own_cursor = _new_cursor(self)
        self.own = self._own_cursor.execute
        """Runs one of fencepost's statements. The caller must fetch all of its rows."""
        self._checked: dict[str, str] = {}
        """The verb of each statement that has been checked, so that it is not checked again."""
        self._checked_characters = 0
        self._cursors: set[weakref.ref[Cursor]] = set()
        self.transactions = Transactions(weakref.proxy(self))
        super().set_authorizer(self._authorize)
        try:
            self.own("PRAGMA temp_store = FILE")  # Some builds would keep a sort of any size in memory.
            self.added = prepare(self, on_connect)
            """The functions that the connection lacked before version 2 of the rules."""
        except BaseException:
            Connection.dispose(self)
            raise

    def take_back(self) -> None:
        """End the loan. A cursor with unread rows would block a commit, or show its old state to the next view."""
        self.is_lent = False
        if self._cursors:
            self._close_cursors()
        self.transactions.levels.clear()
        self.refusal = self.fault = None

    def _close_cursors(self) -> None:
        for reference in self._cursors.copy():  # A garbage collection on another thread may remove some.
            if (cursor := reference()) is not None:
                sqlite3.Cursor.close(cursor)
        self._cursors.clear()

    def _read_ahead(self) -> None:
        for reference in self._cursors.copy():
            if (cursor := reference()) is not None:
                cursor.read_ahead()

    def commit(self) -> None:
        self._lent_transactions("db.commit").commit()

    def rollback(self) -> None:
        self._lent_transactions("db.rollback").rollback()

    def close(self) -> None:
        """Do nothing, because the connection is only lent."""
        self._lent_transactions("db.close")

    def __enter__(self) -> Self:
        self._lent_transactions("`with db:`").enter_block()
        return self

    def __exit__(self, kind: object, *error: object) -> Any:
        self.transactions.leave_block(keeps=kind is None)

    @property
    def isolation_level(self) -> None:
        return None

    @isolation_level.setter
    def isolation_level(self, level: object) -> None:
        self._lent_transactions("db.isolation_level")
        if level is not None:
            raise refused("db.isolation_level", OWN_TRANSACTIONS)

    def _lent_transactions(self, what: str) -> Transactions:
        if not self.is_lent:
            raise self._not_lent()
        if self.is_strict:
            raise refused(what, f"{OWN_TRANSACTIONS}. {NEEDS_RULES}")
        return self.transactions

    def _not_lent(self) -> Exception:
        return self.failure or refused("keeping the connection", "use it only in the function that was given it")

    def savepoint(self, name: str) -> Savepoint:
        """This and the next two serve ``transactions``. A reader has nothing to undo, so they do nothing."""
        return Savepoint(name)

    def release(self, savepoint: Savepoint) -> None:
        pass

    def roll_back(self, savepoint: Savepoint | None) -> None:
        """Undo what was done since the savepoint, which stays open. None is the start of the loan."""

    def dispose(self) -> None:
        self._own_cursor.close()  # SQLite keeps the files open and locked for as long as any statement exists.
        super().close()

    def cursor(self, factory: object = None) -> Cursor:  # type: ignore[override]
        if factory is not None:
            raise TypeError("db.cursor takes no factory, because fencepost must see each statement; wrap its cursor")
        cursor = _new_cursor(self, Cursor)
        cursor.sql = ""
        return cursor

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        return self.run(_execute, _new_cursor(self, Cursor), sql, parameters)

    def executemany(self, sql: str, parameters: Any, /) -> Cursor:
        return self.cursor().executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:
        return self.cursor().executescript(script)

    def run(self, method: Run, cursor: Cursor, sql: str, parameters: Any) -> Cursor:
        if not self.is_lent:
            raise self._not_lent()
        cursor.sql, cursor.own_rowid, has_ended = sql, False, False
        self.kept_row_sum, lacked_rowid, self._lacks_rowid = self.row_sum, self._lacks_rowid, False
        try:
            if (verb := self._checked.get(sql) or self._check(sql)) in ROW_VERBS:
                own_rowid = verb is _HIDES_INSERTS and (lacked_rowid or self._forget_rowid())
                method(cursor, sql if verb == "SELECT" else SEEN + sql, parameters)
                cursor.own_rowid = own_rowid
                has_ended = method is _execute and cursor.description is None
            elif verb is CONTROLS:
                method(cursor, SEEN + asking.NOTHING, parameters)  # This ends the cursor's last one.
                self.transactions.run(sql)
                has_ended = True
            elif verb is ASKS:
                method(cursor, SEEN + self._answer(sql), parameters)
            else:
                self._run_other(verb, sql, partial(method, cursor, SEEN + sql, parameters))
        except BaseException as error:
            self.row_sum = self.kept_row_sum
            if isinstance(error, sqlite3.Error | OverflowError | UnicodeError | MemoryError):
                self.fail(error, sql)
            raise
        finally:
            if not has_ended:  # The cursor still holds its statement, so ``take_back`` must close it.
                self._cursors.add(weakref.ref(cursor, self._cursors.discard))
        if self.fault is not None:
            raise self.fault
        return cursor

    def each_of(self, parameters: Any) -> Any:
        """What ``executemany`` iterates over. A subclass may wrap it."""
        return parameters

    def verb_of(self, sql: str) -> str:
        return self._checked.get(sql) or self._check(sql)

    def _check(self, sql: str) -> str:
        if (verb := self._checked_verb(sql)) in ROW_VERBS:
            verb = self._checked[sql] = _HIDES_INSERTS if verb != "SELECT" and hides_inserts(sql) else verb
            self._checked_characters += len(sql)
            if self._checked_characters > CHECKED_CHARACTERS_MAX:
                self._checked, self._checked_characters = {}, 0
        return verb

    def _checked_verb(self, sql: str) -> str:
        return checked_verb(sql, handles=True)

    def _answer(self, pragma: str) -> str:
        stated = pragmas.stored(_new_cursor(self).execute)  # Our own cursor holds the view's state in place.
        return asking.answer(pragma, stated, writes=False, is_alone=True)

    def _forget_rowid(self) -> bool:
        """Try to set SQLite's last rowid to ``NO_ROWID``, and return whether it has that value now."""
        return False

    def _run_other(self, verb: str, sql: str, run: Callable[[], object]) -> None:
        """Run a statement that does not read or write rows."""
        run()

    def fail(self, error: Exception, sql: str) -> NoReturn:
        """Raise what the application should see in place of ``error``."""
        refusal, self.refusal = self.refusal, None
        if (refusal := self.fault or refusal) is not None:
            raise refusal from refusal.__cause__
        if is_local(error):
            raise self._local_failure(error) from error
        if code_of(error) == sqlite3.SQLITE_MISUSE and has_word(sql, "RETURNING"):
            # Fail the whole loan, because Python has written the first row and left its statement running.
            self.fault = refused("executemany with RETURNING", "Python cannot run it; call execute for each row")
            raise self.fault from error
        if self._is_caused_by_value(error, sql):
            raise sqlite3.DataError(str(error)) from error
        raise error

    def _local_failure(self, error: Exception) -> Exception:
        if code_of(error) == sqlite3.SQLITE_READONLY:
            return refused("writing in a query", "write in apply, through a proposal")
        failure = storage_failure(error, self.path)
        self.failure = suspected(self.path, error) if isinstance(failure, StateDamaged) else failure
        return self.failure  # It is stored, so the node learns of it even if the query catches it.

    def _is_caused_by_value(self, error: Exception, sql: str) -> bool:
        return False

    def compiles(self, sql: str) -> bool:
        try:
            # The number bypasses the statement cache, which could hold a statement from an earlier schema.
            _new_cursor(self).execute(f"EXPLAIN /* {next(self.numbers)} */ {sql}").close()
        except (sqlite3.Error, MemoryError) as error:
            if is_local(error):
                raise self._local_failure(error) from error
            return isinstance(error, sqlite3.ProgrammingError)  # Only the parameters are missing.
        return True

    def _authorize(
        self, action: int, first: str | None, second: str | None, database: str | None, trigger: str | None
    ) -> int:
        if not self.is_lent or (trigger is not None and trigger.startswith(OWN_PREFIX)):
            return sqlite3.SQLITE_OK
        if refusal := self._objection(action, (first or "").lower(), second or "", database):
            self.refusal = refusal
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK

    def _objection(self, action: int, name: str, detail: str, database: str | None) -> Exception | None:
        """The error that refuses an action, if any. SQLite asks about each action as it compiles a statement."""
        if action == sqlite3.SQLITE_TRANSACTION:
            return refused("a transaction that bypasses db", "it would end the batch; use db and its cursors")
        if action == sqlite3.SQLITE_INSERT and database == "temp":
            return refused("a temporary table, view or trigger", "a restart would lose it")
        return None


def _forbid(names: str, why: str) -> None:
    for name in names.split():

        def refuse(*arguments: object, what: str = name, **named: object) -> NoReturn:
            raise refused(f"db.{what}", why)

        standard = getattr(sqlite3.Connection, name, None)
        if callable(standard):
            setattr(Connection, name, refuse)
        elif standard is not None:
            setattr(Connection, name, property(refuse if name == "total_changes" else standard.__get__, refuse))


_forbid("autocommit interrupt", OWN_TRANSACTIONS)
_forbid("row_factory", "the connection is shared; set it on a cursor")
_forbid("total_changes", "it differs between nodes; use a cursor's rowcount")
_forbid("blobopen backup serialize deserialize", "use SQL statements")
_forbid(
    "text_factory create_function create_aggregate create_window_function create_collation set_authorizer setlimit "
    "set_progress_handler setconfig enable_load_extension load_extension",
    "it would change the connection for later proposals, until a restart; add functions in on_connect",
)
