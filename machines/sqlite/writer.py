"""The one connection that writes. What a statement does there must depend only on the state and the entry."""

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NoReturn

from ..applying.program import RULES_VERSION
from ..protocols import ApplyContext
from . import asking, dropping, orphans, pragmas, timeless
from .connection import CACHED_STATEMENTS, NEEDS_RULES, NO_ROWID, OWN_PREFIX, ROW_VERBS, SEEN, Connection
from .deferred import Deferred
from .failures import code_of, storage_failure
from .functions import Functions
from .preparing import OnConnect
from .statements import (
    ASKS,
    CONTROLS,
    FINDS_VIRTUAL,
    INSPECTING_PRAGMAS,
    MIGRATION_PRAGMAS,
    checked_verb,
    finds_virtual_tables,
    has_word,
    only_reads,
    pragma_of,
    refused,
)
from .tables import INTERNAL, quoted
from .temporary import TEMPORARY
from .transactions import Savepoint
from .written import Written

REJECTING = (sqlite3.IntegrityError, sqlite3.DataError, sqlite3.NotSupportedError)
"""These errors reject a proposal. They are its answer, and not a failure of the program."""
VARIABLES_MAX = 32766
"""SQLite's default limit for parameters. It is set explicitly, so that builds with a higher one agree."""
_SETTINGS = (
    "synchronous = NORMAL",  # In WAL mode, a power loss can then lose the last commits, but never a part of one.
    "checkpoint_fullfsync = ON",
    "wal_autocheckpoint = 0",
    "cache_size = -16384",
    # These are set because their defaults depend on the build.
    "trusted_schema = ON",
    "secure_delete = ON",
)
_LOCAL_TABLES = {"dbstat", "sqlite_dbpage", "sqlite_stmt", "sqlite_temp_master", "pragma_data_version"}
# Full-text indexes and ALTER TABLE use the first three pragmas internally.
_HARMLESS_PRAGMAS = INSPECTING_PRAGMAS | {"data_version", "page_size", "quick_check", asking.UNKNOWN_PRAGMA}
_MIGRATING = _HARMLESS_PRAGMAS | MIGRATION_PRAGMAS
_WRITING = {sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE, sqlite3.SQLITE_DROP_TABLE}
_DEFINING = {sqlite3.SQLITE_INSERT, sqlite3.SQLITE_DELETE}
_FAULTS = {
    sqlite3.SQLITE_CORRUPT_INDEX: "an index does not match its rows; what it computes must be deterministic",
    sqlite3.SQLITE_CORRUPT_VTAB: "a virtual table does not match its rows; rebuild a full-text index in a migration",
    sqlite3.SQLITE_ABORT_ROLLBACK: "the schema was changed while a statement was being read; fetch its rows first",
}
"""These look like failures of the disk, but a program can cause them on every node, and SQLite keeps the batch.

The statement may be half done, so the whole command fails. If the cause is damage, it fails only on this node.
"""
_USED_UP = "an AUTOINCREMENT key has no values left; lower the largest key, and its value in sqlite_sequence"
_NEEDS_LEVEL = (
    "From feature level 8, a migration may defer keys and use some pragmas: run  fencepost cluster upgrade  and then  "
    "fencepost machine dismiss"
)
_HIGH_ROWID = NO_ROWID - 2**32
"""From this rowid on, one statement could use up a sequence and then be undone, so triggers note such rowids."""
_HAS_HIGH_SEQUENCE = f"SELECT 1 FROM main.sqlite_sequence WHERE seq >= {_HIGH_ROWID} -- internal"
_IS_COUNTED = "instr(upper(sql), 'AUTOINCREMENT') > 0"
_COUNTED_TABLES = f"SELECT name FROM sqlite_master WHERE type = 'table' AND {_IS_COUNTED} -- internal"
_NOTE_HIGH = f"{OWN_PREFIX}_note_high"
_FORGET_ROWID = f"REPLACE INTO temp.{OWN_PREFIX}_rowid VALUES ({NO_ROWID}) -- internal"
_UNGUARDED_TABLES = f"""SELECT name, {_IS_COUNTED} FROM sqlite_master t
    WHERE type = 'table' AND rootpage AND name NOT GLOB 'sqlite_*'
    AND name NOT IN (SELECT tbl_name FROM sqlite_temp_master WHERE name GLOB '{OWN_PREFIX}_[0-9]*')
    AND NOT EXISTS (SELECT 1 FROM sqlite_master v WHERE type = 'table' AND NOT rootpage
                    AND t.sql GLOB 'CREATE TABLE [''"]*' AND instr(t.name, v.name || '_') = 1)"""
"""Finds the tables that lack rowid guards, except virtual tables and those in which SQLite stores them."""


class Writer(Connection):
    _before: orphans.Before

    def __init__(
        self,
        path: Path,
        mode: str,
        *,
        compare: bool = False,
        on_connect: OnConnect | None = None,
        is_ours: bool = False,
    ) -> None:
        super().__init__(path, mode, on_connect=on_connect)
        self._functions = Functions(self)
        self._rules = RULES_VERSION
        self._changes_schema = self._changed_schema = self._met_high_rowid = False
        self._children: dict[str, list[str]] = {}
        self._marks: dict[str, dropping.Excused] = {}
        self._altered: str | None = None
        self.pragmas = pragmas.DEFAULTS
        self.is_migrating = False
        """Whether the connection is lent to a migration that runs with foreign keys off."""
        self._has_migrated = False
        """Whether the latest transaction was begun for such a migration."""
        self._touched: set[str] = set()
        """The tables that the migration may have written, dropped or renamed."""
        self.compares = compare
        self._context = ApplyContext(0, 0, 0)
        self.written = Written(self)
        self.recorded: list[tuple[str, Any, bool]] = []
        """During a trial, the statements that have been recorded for the current proposal."""
        self.is_recording_write = False
        """Whether the running statement is one that every node will replay."""
        self._switched: dict[str, bool] = {}
        """The pragmas that the proposal has changed."""
        self._is_changed = False
        """Whether the loan has changed a pragma, or has left a statement in the cache that only a trial may run."""
        self._tries_keys = self._finds_virtual = False
        self._enqueued_before = self._recorded_before = 0
        self._has_unseen = False
        """Whether the cache of statements may hold a write that has bypassed ``run``."""
        try:
            TEMPORARY.claim(self, path.parent)
            sqlite3.Connection.setlimit(self, sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, VARIABLES_MAX)
            # Our own proposals change only a few megabytes, so their savepoints need not copy each page to a file.
            for setting in (*_SETTINGS, *["temp_store = MEMORY"] * is_ours):
                self.own(f"PRAGMA {setting}").fetchall()
            self.own(f"CREATE TEMP TABLE {OWN_PREFIX}_rowid (id INTEGER PRIMARY KEY)")
            sqlite3.Connection.create_function(self, _NOTE_HIGH, 0, self._note_high_rowid)
            self._deferred = Deferred(self)
            self._configure()
            self._guard_rowids()
            timeless.guard(self)
            self._guard_deferred()
            if compare:
                self.written.watch()
        except BaseException:
            self.dispose()
            raise

    def __call__(self, sql: str, /) -> Any:
        """``sqlite3`` calls this to compile a statement that is not in its cache, whichever cursor runs it."""
        if self.is_lent and not sql.startswith(SEEN) and not only_reads(sql):
            if self.is_recording:
                raise refused("writing through a cursor that is not from db", "only db's cursors are recorded")
            self._has_unseen = True
        return super().__call__(sql)

    def forget_unseen(self) -> None:
        """Call this before a trial. It pushes such writes out of the cache, for which ``sqlite3`` has no other way."""
        if self._has_unseen:
            for _ in range(CACHED_STATEMENTS):
                self.compiles("SELECT 1")
            self._has_unseen = False

    def dispose(self) -> None:
        self._functions.close()
        super().dispose()
        TEMPORARY.release(self)

    def state_pragmas(self, stated: pragmas.Pragmas) -> None:
        """Give a new file its pragmas, before its first batch."""
        pragmas.store(self.own, 1, pragmas.unusual(stated))
        self._configure()

    def _configure(self) -> None:
        """Set the pragmas that the file states. SQLite then compiles and authorizes every statement again."""
        earlier, self.pragmas = self.pragmas, pragmas.stored(self._control)
        for name, is_on in self.pragmas.items():
            if name != pragmas.LIKE or is_on != earlier[name]:
                self._control(f"PRAGMA {name} = {is_on:d}")
        self._switched, self._is_changed = {}, False

    def _guard_deferred(self) -> None:
        if self.pragmas["foreign_keys"]:
            self._deferred.guard()
        else:
            self._deferred.unguard()

    def begin(self) -> None:
        """Begin a batch, unless one is open."""
        if not self.in_transaction:
            self._begin_anew()
        elif self.failure is not None:
            raise self.failure

    def _begin_anew(self) -> None:
        """Begin a new transaction, because SQLite turns foreign keys on or off only between two of them.

        A node gives each migration a batch of its own. So a transaction is open here only if it is empty, or if a test
        calls the machine directly.
        """
        if self.in_transaction:
            self._control(f"COMMIT{INTERNAL}")
        if self._has_migrated or self.is_migrating:
            self._configure()
        if self.is_migrating:
            self._control("PRAGMA foreign_keys = OFF")
        self._has_migrated = self.is_migrating
        self._control("BEGIN IMMEDIATE")

    @property
    def is_recording(self) -> bool:
        """Whether a trial is running. The program then runs only on this node, and need not be deterministic."""
        return "run" in vars(self)

    @property
    def _is_alone(self) -> bool:
        """Whether no other node will run the current statement."""
        return self.is_recording and not self.is_recording_write

    def discard(self) -> None:
        """Roll back the open batch, if there is one, and forget its failure."""
        self.failure = None
        if self.in_transaction:
            self._control(f"ROLLBACK{INTERNAL}")

    def lend[T](
        self, context: ApplyContext, function: Callable[..., T], arguments: tuple[Any, ...], *, tries_keys: bool = False
    ) -> T:
        """Call ``function(*arguments)`` in the batch, and undo its changes if it raises.

        ``tries_keys`` is for a migration that will run with foreign keys off if it fails. A pragma asks for that.
        """
        functions = self._functions
        self.row_sum, self.refusal, self.fault, self._met_high_rowid = 0, None, None, False
        if (rules := context.__dict__.get("rules", RULES_VERSION)) != self._rules:
            functions.follow_rules(has_now=rules >= 2)
            self._rules, self._checked = rules, {}
        if not self.in_transaction or self._has_migrated is not self.is_migrating:
            self._begin_anew()
        if self._is_changed:  # A failure has kept the last loan from doing this.
            self._configure()
        is_recording, self._tries_keys = "run" in self.__dict__, tries_keys
        self.is_strict = rules < 4 and not is_recording
        self.written.unnamed = () if rules >= 4 and not is_recording else None
        earlier = context.__dict__.get("enqueued")
        self._enqueued_before, self._recorded_before = len(earlier) if earlier else 0, len(self.recorded)
        self._lacks_rowid = self._control("SAVEPOINT command").lastrowid == NO_ROWID and rules >= 2
        functions.time_ns, functions.used_time = context.time_ns, False
        self._context, self._changed_schema, self.is_lent = context, False, True
        try:
            try:
                result = function(*arguments)
            finally:
                fault = self.fault
                self.take_back()
                if fault is not None:  # Fail even if the application has caught the error.
                    raise fault
            if (self._changed_schema or self._deferred.has_keys or self.is_migrating) and self.failure is None:
                self._finish()
        except BaseException as error:
            self.row_sum, self.written.is_behind, self._deferred.lost_count = 0, False, False
            self._control("ROLLBACK TO command")
            if not isinstance(error, Exception | KeyboardInterrupt):
                # Wrap sys.exit or an extension's panic, which would otherwise stop every node.
                raise RuntimeError(f"{type(error).__name__}: {error}") from error
            if not self.is_strict and (cause := _rejection_within(error)):
                raise cause from None
            raise
        finally:
            self._control("RELEASE command")  # This also releases the savepoints that the application has left open.
            if self._is_changed:
                self._configure()
        return result

    def migrate(
        self, context: ApplyContext, function: Callable[..., object], arguments: tuple[Any, ...], before: orphans.Before
    ) -> None:
        """Lend the connection with foreign keys off, if the rules say so. ``before`` gives the committed state."""
        self.is_migrating = context.__dict__.get("rules", RULES_VERSION) >= 3
        self._before, self._touched = before, set()
        try:
            self.lend(context, function, arguments)
        except sqlite3.NotSupportedError as error:
            if self.is_migrating or not str(error).startswith(("PRAGMA", "INITIALLY DEFERRED")):
                raise
            raise sqlite3.NotSupportedError(f"{error}. {_NEEDS_LEVEL}") from error
        finally:
            was_migrating, self.is_migrating = self.is_migrating, False
            if was_migrating and self.failure is None:
                self._configure()

    def savepoint(self, name: str) -> Savepoint:
        self._control_within(f"SAVEPOINT {name}")
        return Savepoint(name, self.row_sum, len(self._context._enqueued() or ()), len(self.recorded))

    def release(self, savepoint: Savepoint) -> None:
        self._control_within(f"RELEASE {savepoint.name}")

    def roll_back(self, savepoint: Savepoint | None) -> None:
        savepoint = savepoint or Savepoint("command", 0, self._enqueued_before, self._recorded_before)
        # Always end the statements. SQLite would do so only after a schema change in the batch, which varies by node.
        if self.is_strict:
            self._close_cursors()
        else:
            self._read_ahead()
        self._control_within(f"ROLLBACK TO {savepoint.name}")
        self.row_sum = savepoint.written
        self._context._take_back(savepoint.enqueued)
        # A rollback leaves pragmas in force, so they stay in the recording.
        undone = self.recorded[savepoint.recorded :]
        self.recorded[savepoint.recorded :] = [each for each in undone if pragma_of(each[0])]

    def _control_within(self, sql: str) -> None:
        if not self.is_lent:
            raise self._not_lent()
        try:
            self.own(SEEN + sql)
        except sqlite3.Error as error:
            self.fail(error, "")

    def _finish(self) -> None:
        try:
            if self._changed_schema:
                dropping.check_children(self, self._marks)
                timeless.guard(self)
                if self.written.is_behind:
                    self.written.catch_up()
                self._guard_deferred()
            if not self.is_migrating:
                self._deferred.check()
                return
            self._deferred.forget()
            if self.pragmas["foreign_keys"]:
                orphans.refuse_new(self, self._touched, self._before)
        except (sqlite3.Error, MemoryError) as error:
            self.fail(error, "")

    def each_of(self, parameters: Any) -> Any:
        return self.written.keeping(iter(parameters))

    def fail(self, error: Exception, sql: str) -> NoReturn:
        if self.is_lent and not self.in_transaction:  # SQLite has rolled back the other proposals of the batch too.
            raise self._local_failure(error) from error
        if self.is_lent and code_of(error) == sqlite3.SQLITE_BUSY:  # The batch has the lock, so no other program does.
            raise refused("a savepoint while a statement writes", "fetch the rows of RETURNING first") from None
        if self.in_transaction and (fault := self._fault_of(getattr(error, "sqlite_errorcode", 0))):
            self.fault = sqlite3.DatabaseError(fault)
            raise self.fault from error
        super().fail(error, sql)

    def _fault_of(self, code: int) -> str | None:
        if code == sqlite3.SQLITE_FULL:  # SQLite reports a sequence that is used up as a full disk.
            return _USED_UP if self._met_high_rowid or self._has_high_key() else None
        return _FAULTS.get(code)

    def _note_high_rowid(self) -> None:
        self._met_high_rowid = True

    def _has_high_key(self) -> bool:
        """Whether a sequence is nearly used up, by its stored value or by a key that an update has raised."""
        high = f"WHERE _rowid_ >= {_HIGH_ROWID} LIMIT 1{INTERNAL}"
        tables = (f"SELECT 1 FROM main.{quoted(name)} {high}" for (name,) in self._rows_if_any(_COUNTED_TABLES))
        return any(map(self._rows_if_any, [_HAS_HIGH_SEQUENCE, *tables]))

    def _rows_if_any(self, query: str) -> list[Any]:
        with suppress(sqlite3.Error):  # The database may have no sequences, and a table no rowids.
            return self.own(query).fetchall()
        return []

    def _control(self, sql: str, parameters: Any = ()) -> sqlite3.Cursor:
        if self.failure is not None:  # Fail again, in case the application has caught the error.
            raise self.failure
        try:
            return self.own(sql, parameters)
        except sqlite3.Error as error:
            raise self._local_failure(error) from error

    def _local_failure(self, error: Exception) -> Exception:
        # End the loan. SQLite may have rolled the batch back, and would then commit each further statement alone.
        self.failure, self.is_lent = self.failure or storage_failure(error, self.path), False
        return self.failure

    def _checked_verb(self, sql: str) -> str:
        verb = checked_verb(sql, defers=self._rules >= 3, migrates=self.is_migrating, handles=True)
        if verb == "SELECT" and self._rules >= 4 and finds_virtual_tables(sql):
            return FINDS_VIRTUAL
        if verb is not ASKS and verb is not CONTROLS:
            return verb
        switches = verb is ASKS and not self.is_strict and asking.switched_by(sql, {**self.pragmas, **self._switched})
        if self._tries_keys and pragma_of(sql) in MIGRATION_PRAGMAS:
            return checked_verb(sql)
        if self.is_strict or (switches and self._rules < 4):
            try:
                checked_verb(sql)
            except sqlite3.NotSupportedError as error:
                raise sqlite3.NotSupportedError(f"{error}. {NEEDS_RULES}") from None
        return "PRAGMA" if switches else verb

    def _answer(self, pragma: str) -> str:
        return asking.answer(pragma, {**self.pragmas, **self._switched}, writes=True, is_alone=self._is_alone)

    def _forget_rowid(self) -> bool:
        if self._rules < 2:
            return False
        self.is_lent = False
        try:
            self.own(_FORGET_ROWID)
        finally:
            self.is_lent = True
        return True

    def _is_caused_by_value(self, error: Exception, sql: str) -> bool:
        if isinstance(error, sqlite3.OperationalError):
            # A statement that does not compile is a fault of this node's program or library, and may work on others.
            # That also holds for a change of the schema, which looks for a module only when it runs.
            return self.verb_of(sql) in ROW_VERBS and (str(error) == "too many SQL variables" or self.compiles(sql))
        return isinstance(error, OverflowError | UnicodeError) or str(error).startswith("Error binding parameter")

    def _run_other(self, verb: str, sql: str, run: Callable[[], object]) -> None:
        if verb == "EXPLAIN":
            raise refused("EXPLAIN in a proposal", "its result differs between nodes; use it in a query")
        if verb == "PRAGMA":
            self._run_pragma(sql, run)
            return
        if verb is FINDS_VIRTUAL:
            self._finds_virtual = True
            try:
                run()
            finally:
                self._finds_virtual = False
            return
        is_timed = self._rules >= 2
        if is_timed:
            timeless.check_definition(sql)
        self._changes_schema = self._changed_schema = True
        self._functions.is_strict, rewatches = timeless.computes_only_stored(sql), False
        try:
            rewatches = verb == "ALTER" and self._unwatch_altered(sql)
            if verb == "DROP" and self.pragmas["foreign_keys"] and not self.is_migrating:
                self._drop(sql, run)
            else:
                run()
        finally:
            self._changes_schema = self._functions.is_strict = False
            self._children = {}
            if self.in_transaction:
                with self._unchecked():
                    if rewatches:
                        self.written.watch()
                    if is_timed:  # Earlier rules leave this to the end, since it can abort a running statement.
                        timeless.guard(self)
        with self._unchecked():
            self._guard_rowids()
            if self.compares and verb in ("CREATE", "DROP"):
                self.written.watch(created=True)

    def _run_pragma(self, sql: str, run: Callable[[], object]) -> None:
        if not self.is_migrating:
            self._read_ahead()  # SQLite compiles every statement again, and may abort one that is running.
            self._switched |= asking.switched_by(sql, {**self.pragmas, **self._switched})
            self._is_changed = True
            with self._unchecked():
                run()
            return
        if not (stated := pragmas.stated_by(sql)):
            run()
            return
        with self._unchecked():
            pragmas.store(self.own, self._context.version, stated)
        self.pragmas, self._changed_schema = {**self.pragmas, **stated}, True

    def _drop(self, sql: str, run: Callable[[], object]) -> None:
        with self._unchecked():
            self._children = dropping.children_of_tables(self, with_itself=self._rules >= 2)
        # Take the table out of ``_children``, or the authorizer refuses to drop it.
        table = self._table_of(sql) if self._rules >= 2 else None
        if table is None or (children := self._children.pop(table, None)) is None:
            run()
            return
        with self._unchecked():
            self._deferred.before_sparing()
        with self._unchecked(), dropping.sparing(self, table, children, self._marks):
            self.is_lent = True
            try:
                run()
            finally:
                self.is_lent = False

    def _unwatch_altered(self, sql: str) -> bool:
        """Drop our triggers, which would block DROP COLUMN. Returns whether to watch the table again afterwards."""
        table, drops_column = self._table_of(sql), has_word(sql, "DROP")
        if self.is_migrating and table is not None and has_word(sql, "RENAME"):
            self._touched.add(table.lower())
        with self._unchecked():
            if drops_column:
                timeless.unguard(self)
                self._deferred.unguard()
            return self.compares and self.written.before_alter(table, drops_column=drops_column)

    def _table_of(self, sql: str) -> str | None:
        self._altered = None
        self.compiles(sql)  # Compiling calls the authorizer, which sets ``_altered``.
        self.refusal = None
        return self._altered

    @contextmanager
    def _unchecked(self) -> Iterator[None]:
        self.is_lent = False
        try:
            yield
        finally:
            self.is_lent = self.failure is None

    def _guard_rowids(self) -> None:
        """Refuse the largest rowid. After it, SQLite picks random ones, or with AUTOINCREMENT reports a full disk."""
        for name, has_sequence in self.own(_UNGUARDED_TABLES).fetchall():
            table = 'main."' + name.replace('"', '""') + '"'
            if name.startswith(OWN_PREFIX) or not self.compiles(f"SELECT _rowid_ FROM {table}"):
                continue
            lowest, note = (_HIGH_ROWID, f"SELECT {_NOTE_HIGH}();") if has_sequence else (NO_ROWID, "")
            # Even an ignored row advances a sequence, so such a table is also guarded before the insert.
            for event in ("AFTER INSERT", "AFTER UPDATE", *["BEFORE INSERT"] * has_sequence):
                self.own(
                    f"CREATE TEMP TRIGGER {OWN_PREFIX}_{next(self.numbers)} {event} ON {table} "
                    f"WHEN new._rowid_ >= {lowest} BEGIN {note} "
                    f"SELECT RAISE(ABORT, 'a rowid must be below 2**63 - 1') WHERE new._rowid_ = {NO_ROWID}; END"
                )

    def _objection(self, action: int, name: str, detail: str, database: str | None) -> Exception | None:
        if action == sqlite3.SQLITE_DROP_TEMP_TRIGGER:  # A table's guards are dropped with it.
            return None
        if action in (sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_DROP_TABLE):
            self._altered = detail or name
        defines = action == sqlite3.SQLITE_ALTER_TABLE or (action in _DEFINING and name == "sqlite_master")
        if defines and self.is_recording and not self._changes_schema:  # An extension's function can do this.
            return refused("changing the schema from within a function", "that would not be recorded; use SQL")
        if self.is_migrating and action in _WRITING:
            self._touched.add(name)
        if action == sqlite3.SQLITE_FUNCTION and self._rules < 2 and detail in self.added:
            return sqlite3.OperationalError(f"no such function: {detail}")
        if action == sqlite3.SQLITE_PRAGMA and name in INSPECTING_PRAGMAS and (self._rules >= 4 or self._is_alone):
            return None  # A library that inspects every table also meets ours.
        if action == sqlite3.SQLITE_PRAGMA and name in asking.LOCAL_PRAGMAS and self._is_alone:
            return None
        if name.startswith(OWN_PREFIX) or detail.lower().startswith(OWN_PREFIX):
            return refused(f"a name that starts with {OWN_PREFIX}", "those tables are fencepost's own")
        if action == sqlite3.SQLITE_DROP_TABLE and name in self._children:
            why = f"that could silently delete rows of {self._children[name][-1]}, which refers to it"
            return refused(f"dropping {name}", f"{why}; to keep them, copy both tables, and drop that one first")
        if action == sqlite3.SQLITE_READ:
            is_local = name in _LOCAL_TABLES or (
                (name, detail) == ("sqlite_master", "rootpage") and not self._finds_virtual
            )
            if not detail and self._rules >= 2:  # Without a column, SQLite passes the names as they are written.
                is_local |= name == "sqlite_temp_schema" or (database or "").lower() == "temp"
            if is_local and name.endswith(("_master", "_schema")) and self._is_alone:
                self._is_changed = True
                return None
            # Allow the catalogue during a change of the schema, because SQLite itself reads it then.
            if is_local and not (self._changes_schema and name.endswith("_master")):
                return refused(f"reading {name}.{detail or '*'}", "it differs between nodes")
        if action == sqlite3.SQLITE_PRAGMA and name not in (_MIGRATING if self.is_migrating else _HARMLESS_PRAGMAS):
            return refused(f"pragma_{name}", "it differs between nodes")
        if action == sqlite3.SQLITE_CREATE_VTABLE and detail.lower() in _LOCAL_TABLES:
            return refused(detail, "it differs between nodes")
        return super()._objection(action, name, detail, database)


def _rejection_within(error: BaseException) -> BaseException | None:
    """The error of SQLite that a library, such as peewee, has replaced by a class of its own with the same name."""
    cause = error.__cause__ or error.__context__
    is_wrapped = isinstance(cause, REJECTING) and type(cause).__name__ == type(error).__name__
    return cause if is_wrapped and not isinstance(error, sqlite3.Error) else None
