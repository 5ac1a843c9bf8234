"""Executes one batch of attempts, inside a SQLite transaction whose token has already been checked."""

import sqlite3
import time
from collections.abc import Mapping, Sequence

from ...base.errors import ConfigurationError
from ...outbox.resource import Attempt, AttemptOutcome
from ..common.ledger.decisions import Decisions
from ..common.outcomes import (
    again,
    failed,
    succeeded,
    unknown_effect,
    waits,
)
from ..common.sql.ledger import RetryWithSavepoints
from ..common.templates.template import NotBindable
from .connection import primary_code
from .effect import Statement, TableMissing

STEPS_PER_CHECK = 100_000
"""How many SQLite bytecode instructions run between checks of the time limit. They take a few milliseconds."""

_DEFINITE = (
    sqlite3.IntegrityError,  # A constraint was violated.
    sqlite3.DataError,
    sqlite3.ProgrammingError,
    sqlite3.InterfaceError,
    sqlite3.NotSupportedError,
    OverflowError,
    MemoryError,
    UnicodeError,
    NotBindable,
)
"""Errors that the attempt itself caused, and would cause again."""
_ONE_ROW = b'{"rows":1}'


class Batch:
    """Executes attempts in order.

    Savepoints are slow and failures are rare, so the first round uses none and merges consecutive plain inserts into
    one statement. Any failure raises :class:`RetryWithSavepoints`. The batch is then repeated with ``careful``,
    where each attempt has its own savepoint and fails alone.
    """

    def __init__(self, attempts: Sequence[Attempt], statements: Mapping[str, Statement], statement_ns: int) -> None:
        self.attempts = attempts
        self.careful = False
        self._statements = statements
        self._statement_ns = statement_ns
        self._deadline_ns = 0
        self._decided: dict[int, AttemptOutcome] = {}
        """The outcomes of attempts that rolled back the whole transaction, by position in the batch."""

    def run(self, connection: sqlite3.Connection, decisions: Decisions) -> None:
        """Execute the attempts and set their outcomes.

        Raises :class:`RetryWithSavepoints`, or ``OperationalError`` if the file rather than an attempt is at fault.
        """
        connection.set_progress_handler(self._is_overdue, STEPS_PER_CHECK)
        try:
            merging = not self.careful and decisions.are_all_due()
            for start, run in decisions.runs():
                if merging and not decisions.blocked and self._insert_all(connection, run):
                    decisions.succeed(start, [_ONE_ROW] * len(run))
                    continue
                for position, attempt in enumerate(run, start):
                    if decisions.is_due(position):
                        self._deadline_ns = 0
                        outcome = self._decided.get(position) or self._attempt(connection, position, attempt)
                        decisions.decide(position, outcome)
        finally:
            connection.set_progress_handler(None, 0)

    def _is_overdue(self) -> bool:
        """Whether the statement has timed out.

        Timing starts at the first call of this method, so a quick statement never reads the clock.
        """
        now_ns = time.monotonic_ns()
        self._deadline_ns = self._deadline_ns or now_ns + self._statement_ns
        return now_ns > self._deadline_ns

    def _attempt(self, connection: sqlite3.Connection, position: int, attempt: Attempt) -> AttemptOutcome:
        statement = self._statements.get(attempt.effect)
        if statement is None:
            return unknown_effect(attempt)
        try:
            if not statement.checked:
                statement.check(connection)
            parameters = statement.bind(attempt)
        except NotBindable as error:
            return failed(error)
        except (TableMissing, ConfigurationError) as error:
            # The command waits, since the table can be created or the SQL corrected.
            return waits(str(error))
        if self.careful:
            connection.execute("SAVEPOINT attempt")
        try:
            outcome = succeeded(statement.run(connection, parameters))
        except (sqlite3.OperationalError, *_DEFINITE) as error:
            outcome = self._undo(connection, position, statement, error)
        if self.careful:
            connection.execute("RELEASE attempt")
        return outcome

    def _insert_all(self, connection: sqlite3.Connection, run: list[Attempt]) -> bool:
        """Insert the attempts' rows with multi-row INSERTs. Returns False, with nothing done, if that is impossible."""
        statement = self._statements.get(run[0].effect)
        if statement is None or not statement.checked or statement.multi is None:
            return False
        self._deadline_ns = 0
        try:
            inserted = statement.multi.execute(connection, statement.bind_all(run))
        except NotBindable:
            return False
        except (sqlite3.OperationalError, *_DEFINITE) as error:
            raise RetryWithSavepoints from error
        if inserted != len(run):
            # A view, trigger or conflict clause has skipped rows, so stop merging this statement's inserts.
            statement.multi = None
            raise RetryWithSavepoints
        return True

    def _undo(
        self, connection: sqlite3.Connection, position: int, statement: Statement, error: Exception
    ) -> AttemptOutcome:
        """Roll back the attempt that raised ``error`` and return its outcome."""
        if primary_code(error) == sqlite3.SQLITE_INTERRUPT:
            self._decided[position] = again(f"interrupted after {self._statement_ns / 1e9:g} s (statement_timeout)")
            raise RetryWithSavepoints from error
        if not self.careful:
            raise RetryWithSavepoints from error
        # Code 0: the sqlite3 module could not decode a returned string.
        if not isinstance(error, _DEFINITE) and primary_code(error) not in (0, sqlite3.SQLITE_ERROR):
            raise error  # The file is locked, full or damaged.
        if not connection.in_transaction:
            # INSERT OR ROLLBACK, or a trigger, rolled back the whole transaction. Skip this attempt when the batch is
            # repeated.
            self._decided[position] = failed(error)
            raise RetryWithSavepoints from error
        connection.execute("ROLLBACK TO attempt")
        if not isinstance(error, _DEFINITE):
            try:
                statement.check(connection)
            except (TableMissing, ConfigurationError) as missing:
                return waits(str(missing))
        return failed(error)
