"""The ledger of the kinds ``sqlite`` and ``postgres``, as steps for the application's own connection.

Those kinds lock the fence for a whole batch. Handlers run side by side, and a worker may freeze in one, so on
PostgreSQL an attempt locks only its command or lane while the handler runs. It checks the token again just before it
commits, under a shared lock on the fence row, which a claim must lock exclusively. So a claim waits only for commits,
and no transaction of a lower token commits after it. On SQLite, the write lock orders all transactions.

On PostgreSQL, the usual attempt needs none of these steps, but only the two of ``scripts.py``.
"""

import re
import time
from collections.abc import Sequence
from typing import Any

from ...base.errors import ConfigurationError, FenceError
from ...outbox.capabilities import Success
from ...outbox.resource import Attempt, AttemptOutcome, StoredFence
from ...outbox.status import Exposure
from ...resources.common.ledger.pruning import PruneResult, Row, choose_pruned
from ...resources.common.ledger.records import check_fence, check_kept, check_release
from ...resources.common.outcomes import Known, doubt, replay, superseded, waits
from ...resources.common.sql.ledger import RETIRE, check_format, fence_in, refusal_row
from ...resources.common.sql.successes import check_primary, ids_of, lanes_of
from ...resources.postgres import definers, guard_tables, sharing
from ...resources.postgres import tables as postgres
from ...resources.postgres.server import SERVER
from ...resources.python.runner import Leader
from ...resources.sqlite import guard
from ...resources.sqlite import tables as sqlite
from ...sources.drivers import Database, Steps
from . import schema
from .scripts import NO_LONG_WAITS, lock_key

UNFINISHED = b""
"""The result in a command's record while its handler runs. No real result is empty, since results are JSON."""
ENDED = doubt(
    "it may be partly applied, because the handler's SQL ended the transaction, or a second database of its session "
    "did not confirm its commit"
)

_READ_RECORD = "SELECT {} AS digest, {} AS result FROM fencepost_operations WHERE operation_id = ? AND resource = ?"
_BAR = Known(b"", UNFINISHED)
"""A record without a digest says that the command was not applied, and bars its attempts up to the one that it names.

Releases up to 0.4 take it for an unfinished record, so their workers do not call the handler either.
"""
_READ_BARRED = """SELECT incarnation, term, log_index, attempt FROM fencepost_operations
    WHERE operation_id = ? AND resource = ?"""
_READ_LANE = "SELECT incarnation, log_index FROM fencepost_lanes WHERE resource = ? AND lane = ?"
_WRITE_RECORD = f"{sqlite.INSERT_OPERATIONS} ({', '.join('?' * 12)})"
_WRITE_RESULT = "UPDATE fencepost_operations SET result = ? WHERE operation_id = ? AND resource = ?"
_DELETE_RECORD = "DELETE FROM fencepost_operations WHERE operation_id = ? AND resource = ?"


class LedgerSteps:
    """One resource's steps in one transaction."""

    def __init__(self, name: str, database: Database) -> None:
        if database.autocommit:
            raise ConfigurationError("its connection commits every statement", next_step="turn AUTOCOMMIT off")
        self._name = name
        self._sqlite = database.sqlite
        self._tables: Any = sqlite if database.sqlite else postgres

    def _sql(self, sql: str, *parameters: Any) -> tuple[str, Sequence[Any]]:
        """Adapt a statement of either kind to this database. Drivers take one parameter for each placeholder."""
        if numbers := re.findall(r"\$(\d+)", sql):
            sql, parameters = re.sub(r"\$\d+", "?", sql), tuple(parameters[int(each) - 1] for each in numbers)
        return (sql if self._sqlite else sql.replace(sqlite.TABLE_PREFIX, f"{postgres.SCHEMA_NAME}.")), parameters

    def one_by_one(self, script: Sequence[str]) -> Steps[bool]:
        """Execute a script with a driver that takes only single statements."""
        for statement in script:
            rows = yield statement, ()
        return bool(rows)

    # -- transactions without a handler ----------------------------------------------------------------

    def prepare(self) -> Steps[str]:
        """Override the application's settings, so that each statement sees the latest commits and no wait is long.

        Returns what :meth:`server` would.
        """
        if self._sqlite:
            return ""
        yield "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", ()
        [(*_, server)] = yield f"{NO_LONG_WAITS}, {SERVER} AS server", ()
        return str(server)

    def server(self) -> Steps[str]:
        """The name of the server that answers; empty for SQLite."""
        return "" if self._sqlite else str((yield postgres.READ_SERVER, ())[0][0])

    def install(self) -> Steps[None]:
        """Create the tables, or get the use of those that a migration has created."""
        if self._sqlite:
            yield from self.one_by_one(schema.statements("sqlite"))
        elif (yield schema.FIND_TABLES, ()):
            yield sharing.ACCEPT, ()
            yield postgres.REVOKE_TRIGGERS, ()
        else:
            # The statement travels as a value, because drivers differ on what they take for a placeholder.
            yield "SELECT set_config('fencepost.script', ?, true) IS NULL", schema.statements("postgresql")
            yield "DO $$ BEGIN EXECUTE current_setting('fencepost.script'); END $$", ()
        [(found,)] = yield self._tables.READ_FORMAT, ()
        check_format(self._name, "its database", found, guard.FORMAT if self._sqlite else guard_tables.FORMAT)

    def exposures(self) -> Steps[list[Exposure]]:
        return definers.exposures((yield definers.READ_EXPOSURES, ()))

    def role(self) -> Steps[str]:
        return "" if self._sqlite else str((yield "SELECT current_setting('role')", ())[0][0])

    def fence(self, lock: str = "") -> Steps[StoredFence | None]:
        rows = yield self._sql(self._tables.READ_FENCE + ("" if self._sqlite else lock), self._name)
        return fence_in(self._name, rows[0] if rows else None)[0]

    def claimed_fence(self) -> Steps[StoredFence | None]:
        """Read the fence in a transaction that will go on to write."""
        yield from self._lock()
        return (yield from self.fence())

    def claim(self, leader: Leader, attempts: Sequence[Attempt] = ()) -> Steps[StoredFence | FenceError | None]:
        """Raise the fence, and return the previous one. A refusal is returned too, so that its record can commit."""
        if self._sqlite:
            yield from self._lock()
        else:
            yield postgres.ADVANCE_SEQUENCES, ()
        stored = yield from self.fence()
        try:
            # Lock only if the fence must rise. Otherwise each worker's claim would wait for this term's commits.
            if check_fence(self._name, stored, *leader):
                yield from self._lock()  # A first claim has no row to lock, so take this lock too.
                stored = yield from self.fence(" FOR UPDATE")
            if check_fence(self._name, stored, *leader):
                yield from self._raise_fence(leader)
        except FenceError as error:
            if row := refusal_row(stored, leader.token, leader.holder, attempts, error):
                count = [len(attempts)] if self._sqlite else []
                yield self._sql(self._tables.WRITE_REFUSAL, self._name, time.time_ns(), *row, *count)
                yield self._tables.FORGET_REFUSALS, ()
            return error
        return stored

    def release(self, leader: Leader, owner: str) -> Steps[bool]:
        yield from self._lock()
        if not check_release(self._name, (yield from self.fence(" FOR UPDATE")), leader.cluster_id, owner):
            return False
        for statement in sqlite.RELEASE if self._sqlite else [postgres.RELEASE]:
            fence = () if self._sqlite else (leader.cluster_id, *leader.token, leader.holder)
            yield self._sql(statement, self._name, *fence)
        yield from self._raise_fence(leader)
        return True

    def forget(self, leader: Leader, below: int, limit: int, begin: int) -> Steps[PruneResult]:
        yield from self._lock()
        yield from self.check(leader, " FOR SHARE")
        name, in_lanes = self._name, [] if self._sqlite else [True]
        newest = yield self._sql(self._tables.READ_NEWEST, *([] if self._sqlite else [name]))
        found = yield self._sql(self._tables.READ_OLDEST, name, leader.token.incarnation, begin, limit, *in_lanes)
        rows = [Row(*row) for row in found]
        pruned = choose_pruned(rows, below=below, newest=newest[0][0] if newest else 0, begin=begin, limit=limit)
        expired = [str(pruned.expired)] if self._sqlite else [name, pruned.expired, leader.token.incarnation, below]
        yield self._sql(self._tables.DELETE_OPERATIONS, *expired)
        return pruned

    def look_up(self, leader: Leader, attempt: Attempt) -> Steps[Known | None]:
        """Wait for any open transaction of the command, check the token, and return the command's record."""
        yield from self._take_turn(leader, attempt)
        if self._sqlite:  # Revoke a pass that a handler's SQL has committed, or any writer could use it.
            yield guard.LEAVE, ()
        known = yield from self._record(attempt)
        return None if known == _BAR else known

    def find_missing(self, successes: Sequence[Success]) -> Steps[list[tuple[Any, ...]] | None]:
        """The rows of ``FIND_MISSING``, or None if there is no ledger. These steps lock no row and write nothing."""
        if self._sqlite:
            has_ledger = yield sqlite.HAS_TABLES, ()
            find = self._sql(sqlite.FIND_MISSING, self._name, ids_of(successes), self._name)
        else:
            [(read_only, has_ledger, *_)] = yield postgres.BEFORE_FIND_MISSING, ()
            check_primary(self._name, read_only)
            find = self._sql(postgres.FIND_MISSING, self._name, ids_of(successes), lanes_of(successes))
        return (yield find) if has_ledger else None

    def rule_out(self, leader: Leader, attempt: Attempt) -> Steps[None]:
        """Keep this attempt and all earlier ones from being applied from now on, wherever they may still be waiting."""
        yield from self._take_turn(leader, attempt)
        known = yield from self._record(attempt)
        if not known or (known == _BAR and not (yield from self._is_barred(leader, attempt))):
            yield from self._write(leader, attempt._replace(digest=_BAR.digest), replace=bool(known))

    def leave_unfinished(self, leader: Leader, attempt: Attempt) -> Steps[None]:
        """Record that the command may be partly applied, even if this attempt has been barred in the meantime."""
        yield from self._take_turn(leader, attempt)
        if (known := (yield from self._record(attempt))) in (None, _BAR):
            yield from self._write(leader, attempt, replace=bool(known))

    # -- an attempt ------------------------------------------------------------------------------------

    def begin(self, leader: Leader, attempt: Attempt) -> Steps[AttemptOutcome | None]:
        """Return the attempt's outcome if the ledger decides it. Otherwise write its record, still without a result."""
        yield from self._take_turn(leader, attempt)
        known = yield from self._record(attempt)
        if known == _BAR:
            if (yield from self._is_barred(leader, attempt)):
                return waits("its leader has given this attempt up")
        elif known:
            return ENDED if known.result == UNFINISHED else replay(attempt, known)
        read_lane = self._sql(_READ_LANE, self._name, attempt.lane)
        if attempt.lane and (rows := (yield read_lane)) and rows[0] >= (leader.token.incarnation, attempt.index):
            return superseded(attempt, rows[0][1])
        yield from self._write(leader, attempt, replace=bool(known))
        return None

    def enter_sqlite(self) -> Steps[None]:
        """Leave a mark that ends with the transaction, and let its writes pass the guards of SQL resources."""
        yield guard.ENTER, (self._name,)
        yield "SAVEPOINT fencepost", ()

    def has_ended(self, attempt: Attempt) -> Steps[bool]:
        """Whether the handler's own SQL has rolled the transaction back."""
        if self._sqlite:
            return (yield from self._record(attempt)) in (None, _BAR)
        return not (yield "SELECT 1 FROM pg_cursors WHERE name = 'fencepost'", ())

    def finish_sqlite(self, leader: Leader, attempt: Attempt, result: bytes) -> Steps[None]:
        yield "RELEASE fencepost", ()
        yield from self.write_result(attempt, result)
        if attempt.lane:
            yield sqlite.WRITE_LANE, (self._name, attempt.lane, leader.token.incarnation, attempt.index)
        yield guard.LEAVE, ()

    def write_result(self, attempt: Attempt, result: bytes) -> Steps[None]:
        yield self._sql(_WRITE_RESULT, result, attempt.operation_id, self._name)

    def _write(self, leader: Leader, attempt: Attempt, *, replace: bool) -> Steps[None]:
        """Write an unfinished record with a new sequence number, which SQLite might reuse after a DELETE."""
        if replace and not self._sqlite:
            yield self._sql(_DELETE_RECORD, attempt.operation_id, self._name)
        insert = _WRITE_RECORD.replace("INSERT", "REPLACE") if replace and self._sqlite else _WRITE_RECORD
        command = (attempt.operation_id, attempt.digest, attempt.effect, attempt.lane, attempt.index, attempt.number)
        values = (self._name, *leader.token, leader.holder, time.time_ns(), *command, UNFINISHED)
        yield self._sql(insert, *values)

    def _is_barred(self, leader: Leader, attempt: Attempt) -> Steps[bool]:
        [last] = yield self._sql(_READ_BARRED, attempt.operation_id, self._name)
        return (*leader.token, attempt.index, attempt.number) <= last

    def _record(self, attempt: Attempt) -> Steps[Known | None]:
        """Read the command's record. On PostgreSQL, believe it only once this transaction has committed.

        The row lock makes a standby, which may lag, refuse the read. It also makes our commit wait for a synchronous
        standby, which may still lack the record if the writer's own wait was cancelled.
        """
        if attempt._reuse:
            yield self._sql(RETIRE, attempt.operation_id, self._name, *attempt._reuse)
        in_hex = "hex({})" if self._sqlite else "encode({}, 'hex')"
        sql = _READ_RECORD.format(*map(in_hex.format, Known._fields)) + ("" if self._sqlite else " FOR SHARE")
        rows = yield self._sql(sql, attempt.operation_id, self._name)
        return Known(*map(bytes.fromhex, rows[0])) if rows else None

    # -- the fence -------------------------------------------------------------------------------------

    def _take_turn(self, leader: Leader, attempt: Attempt) -> Steps[None]:
        yield from self._lock(attempt)
        yield from self.check(leader)

    def _lock(self, attempt: Attempt | None = None) -> Steps[None]:
        """Lock a command or lane of this resource until the transaction ends, or with no attempt, its claims."""
        if self._sqlite:
            # Start with a write: a transaction that has already read fails instead of waiting for the write lock.
            yield "UPDATE fencepost_fence SET term = term WHERE 0", ()
        else:
            yield self._sql(postgres.LOCK_FIRST_FENCE, lock_key(self._name, attempt))

    def check(self, leader: Leader, lock: str = "") -> Steps[None]:
        stored = yield from self.fence(lock)
        check_fence(self._name, stored, *leader)
        check_kept(self._name, stored, leader.token)

    def _raise_fence(self, leader: Leader) -> Steps[None]:
        yield self._sql(sqlite.WRITE_FENCE, self._name, leader.cluster_id, *leader.token, leader.holder)
        yield self._sql(self._tables.WRITE_CLAIM, self._name, *leader.token, leader.holder, time.time_ns())
