"""``SqliteMachine``: the application's schema and ``apply``, as a machine on disk."""

import hashlib
import inspect
import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Literal

from ...base.errors import ConfigurationError, ProposalRejected, StateMismatch, StorageCorrupt, StorageError
from ...base.signatures import signature_of
from ...storage.shortage import patiently, shortage_behind
from ..applying.applier import BatchLost
from ..applying.program import RULES_VERSION
from ..engine import Engine, FileFacts, NotRewritten, Recorder
from ..hosts.disk.bookmarks import CopyDamaged, StateDamaged
from ..protocols import ApplyContext, DiskStateMachine
from . import files
from .connection import LOCK_WAIT_S, Connection
from .database import Database
from .failures import storage_errors
from .inbox import FileInbox
from .inspector import Suspicions
from .interrupting import interrupt
from .kept import KeptTrial
from .pragmas import LIKE, Pragmas, as_argument, as_statements, fingerprint_with, parse, stored, unusual
from .recording import decode_script, replay
from .rewriting import rewrite, rewritten_at
from .space import blanked
from .statements import check_syntax, checked_verb, fingerprint, split
from .writer import REJECTING, Writer
from .written import MODULUS

_Step = str | Callable[[sqlite3.Connection, ApplyContext], object]

OWN_TABLES = (
    f"PRAGMA application_id = {files.APPLICATION_ID}",
    f"PRAGMA user_version = {files.FORMAT}",
    "CREATE TABLE _fencepost_bookmarks (log_index INTEGER PRIMARY KEY, bookmark BLOB NOT NULL)",
    "CREATE TABLE _fencepost_versions (version INTEGER PRIMARY KEY, fingerprint BLOB NOT NULL)",
)
# The suffix keeps the application from reusing these statements, which SQLite would not authorize again once cached.
_ADD_BOOKMARK = "INSERT OR REPLACE INTO _fencepost_bookmarks VALUES (?, ?) -- internal"
_DELETE_BOOKMARKS = "DELETE FROM _fencepost_bookmarks WHERE log_index < ? -- internal"
_ADD_VERSION = "INSERT INTO _fencepost_versions VALUES (?, ?) -- internal"
_VERSIONS = "SELECT version, fingerprint FROM _fencepost_versions WHERE version > 0 ORDER BY version -- internal"
REWORDED_VERSION = -1
"""Imports of release 0.7.0 wrote the schema without deferred keys and rows, and a program may still pass that text. An
import stores that text's fingerprint under this number."""
_REWORDED = f"SELECT fingerprint FROM _fencepost_versions WHERE version = {REWORDED_VERSION} -- internal"


class SqliteMachine[C, R](DiskStateMachine[C, R], Engine):
    """A replicated SQLite database at ``path``. Each node has its own file, and nothing else may write to it.

    ``schema`` is the SQL that creates version 1. To change it later, append to ``migrations``, either SQL or a function
    of ``(db, context)``. ``apply(db, context, proposal)`` runs in a transaction that fencepost owns, and a query of
    ``Node.read`` gets a read-only connection. ``digest(db)`` returns a cheap summary of the rows, which nodes compare.

    A proposal is rolled back alone, and ``propose`` raises :class:`ProposalRejected`, if ``apply`` raises that error,
    violates a constraint, gives SQLite a value that it cannot take, or uses what cannot be replicated, such as
    ``ATTACH`` or ``random()``. ``'now'`` and ``CURRENT_TIMESTAMP`` are the entry's time. Any other exception
    abandons the proposal: it is rolled back too, and ``propose`` raises :class:`ProposalAbandoned`.

    With ``compare``, the nodes compare the rows that each proposal writes, and all rows in the background.
    ``on_connect(db)`` adds deterministic functions, aggregates, collations and extensions to each connection.

    ``pragmas`` states the settings of SQLite that change results, such as ``{"foreign_keys": False}``. Foreign keys are
    on by default, and the others off. Like the schema, they must stay as they are: a dict in ``migrations`` changes
    them.

    Only the leader runs ``apply`` and the migrations, and every node replays the SQL that they have written. So they
    may use clocks and random values, and their logic may change without a version. They must have no outside effects,
    because they can run again. A migration runs with foreign keys off, and fails if it adds a violation.

    With ``apply_on="all"``, every node runs them, and they must be deterministic. ``compare=False`` and a node's
    ``on_error="stop"`` imply that mode.
    """

    _database: Database

    # Only SQLite touches the machine's files. An OSError comes from the application, for example from a date that is
    # out of range, and so it happens on every node.
    _disk_errors = (StorageError,)
    _library = sqlite3.sqlite_version

    def __init__(
        self,
        path: str | os.PathLike[str],
        *,
        schema: str,
        apply: Callable[[sqlite3.Connection, ApplyContext, C], R],
        migrations: Sequence[
            str | Callable[[sqlite3.Connection, ApplyContext], object] | Mapping[str, bool | int | str]
        ] = (),
        digest: Callable[[sqlite3.Connection], bytes] | None = None,
        compare: bool = True,
        on_connect: Callable[[sqlite3.Connection], object] | None = None,
        apply_on: Literal["all", "leader"] | None = None,
        pragmas: Mapping[str, bool | int | str] | None = None,
    ) -> None:
        """No file is touched before the node starts. Raises :class:`ConfigurationError`."""
        if os.fspath(path) in ("", ":memory:"):
            raise ConfigurationError("a SqliteMachine needs a file", next_step="give it a path")
        if isinstance(migrations, str | Mapping):
            kind = "a dict" if hasattr(migrations, "keys") else "a string"
            raise ConfigurationError(f"migrations is {kind}", next_step="pass a list, with one item for each version")
        if apply_on not in ("all", "leader", None):
            raise ConfigurationError(f"apply_on is {apply_on!r}", next_step='pass "leader" or "all"')
        if apply_on == "leader" and not compare:
            raise ConfigurationError(
                'with apply_on="leader", comparing the rows is what finds a write that was not recorded',
                next_step="leave out compare=False",
            )
        self._on_leader, self._by_default = apply_on != "all" and compare, apply_on is None
        self._path = Path(path).resolve()
        self._annotated_apply: Callable[[sqlite3.Connection, ApplyContext, C], R] = apply
        self._pragmas = unusual(parse({} if pragmas is None else pragmas))
        self._steps = (schema, *map(_as_step, migrations))
        self._digest = digest
        self._compares = compare
        self._on_connect = on_connect
        self._opened, self._suspicions = ExitStack(), Suspicions()
        self._kept_from, self._is_open = 0, False
        self._trial: KeptTrial | None = None
        self._matched: list[tuple[ApplyContext, bytes]] = []
        """The replays that the current batch has left out, because the kept trial holds their rows."""
        self.machine_version = len(self._steps)
        _check_function("apply", apply, "db", "context", "proposal")
        if digest is not None:
            _check_function("digest", digest, "db")
        if on_connect is not None:
            _check_function("on_connect", on_connect, "db")
        for version, step in enumerate(self._steps, 1):
            if isinstance(step, str):
                _check_script(_name_of(version), step, migrates=version > 1)
            else:
                _check_function(_name_of(version), step, "db", "context")

    def __str__(self) -> str:
        return f"SqliteMachine({self._path})"

    def open(self) -> Iterable[bytes]:
        path = self._path
        with storage_errors("opening", path), ExitStack() as stack:
            self._lock(stack)
            bookmarks = self._inspect(path) if path.exists() and path.stat().st_size else []
            with files.draft_of(path) as draft:
                if not bookmarks:  # Start afresh until the first command, so the schema can be edited.
                    self._create(draft)
                    files.replace(path, draft)
            self._open_database()
            self._opened = stack.pop_all()
        return bookmarks

    def _lock(self, stack: ExitStack) -> None:
        stack.callback(files.lock(self._path).release)
        stack.callback(self._close_database)

    def _open_database(self) -> None:
        self._database = Database.open(
            self._path,
            compare=self._compares,
            on_connect=self._on_connect,
            suspicions=self._suspicions,
            is_ours=self._is_ours,
        )
        self._kept_from, self._is_open = 0, True
        files.sync_directory(self._path.parent)

    def _close_database(self) -> None:
        if self._is_open:
            self._is_open, self._trial, self._matched = False, None, []
            self._database.close()

    def _inspect(self, path: Path) -> list[bytes]:
        """Read a file's bookmarks and check that this program could have made it, without changing it."""
        files.check_header(path)
        bookmarks, versions, pragmas = patiently(lambda: self._read_own_tables(path))
        if bookmarks and pragmas != self._pragmas:
            raise ConfigurationError(
                f"{self} has {as_argument(self._pragmas)}, and the state was made with {as_argument(pragmas)}",
                next_step="pass those of the state; to change them, append a dict to migrations, or import with "
                "--pragma; nothing was changed",
            )
        for version, accepted in list(versions.items())[: len(self._steps)]:
            if self._fingerprint(version) not in accepted:
                imported = " (after fencepost machine import, what --schema writes)" if version == 1 else ""
                raise ConfigurationError(
                    f"the {_name_of(version)} of {self} is not the one that the state was made with",
                    next_step=f"put the earlier SQL back{imported}, and append the change to migrations; "
                    "nothing was changed",
                )
        return bookmarks

    def _read_own_tables(self, path: Path) -> tuple[list[bytes], dict[int, list[bytes]], Pragmas]:
        """Read the bookmarks, the accepted fingerprints of each version, and the pragmas of version 1."""
        db = Connection(path, "ro", on_connect=self._on_connect)
        try:
            bookmarks = [row[0] for row in db.own("SELECT bookmark FROM _fencepost_bookmarks ORDER BY log_index")]
            versions = {version: [made] for version, made in db.own(_VERSIONS).fetchall()} if bookmarks else {}
            versions.get(1, []).extend(row[0] for row in db.own(_REWORDED).fetchall())
            return bookmarks, versions, unusual(stored(db.own, 1))
        finally:
            db.dispose()

    def _fingerprint(self, version: int) -> bytes:
        step = self._steps[version - 1]
        # A migration from ``alembic_upgrade`` has a fingerprint. Other functions have none.
        if not isinstance(step, str):
            return getattr(step, "_fingerprint", b"")
        return fingerprint_with(step, self._pragmas) if version == 1 else fingerprint(step)

    def _create(self, draft: Path) -> None:
        files.write(draft, ())
        with closing(Database.open(draft, on_connect=self._on_connect)) as database:
            database.writer.state_pragmas(self._pragmas)
            database.writer.begin()
            for statement in OWN_TABLES:
                database.writer.own(statement)
            try:  # The schema always runs with foreign keys on, so that it makes the same file as in earlier releases.
                self._take_step(database.writer, context := ApplyContext(0, 0, 0), *self._step(1), keys_on=True)
            except sqlite3.Error as error:
                raise ConfigurationError(f"the schema of {self} fails: {error}", next_step="correct it") from error
            if context._close():
                raise ConfigurationError(f"the schema of {self} enqueues a command", next_step="do that in a migration")
            database.writer.own("COMMIT")
            database.empty_wal()

    def apply(self, context: ApplyContext, command: C) -> R:
        db = self._writer()
        try:
            return db.lend(context, self._annotated_apply, (db, context, command))
        except REJECTING as error:
            # Drop the traceback, whose frames refer to the error. Many such cycles would cause long collections.
            raise ProposalRejected(str(error)) from error.with_traceback(None)
        except StateDamaged as error:
            raise self._unless_damaged() from error

    def migrate(self, context: ApplyContext) -> None:
        """Run the migration to ``context.version`` in the current batch. The node calls this."""
        db, step = self._writer(), self._step(context.version)
        has_choice = context.__dict__.get("rules", RULES_VERSION) >= 3 and db.pragmas["foreign_keys"]
        if has_choice and not db.is_recording:
            # With ``apply_on="all"``, a migration may rely on a cascade. So it first runs with foreign keys on, and
            # with them off only if that fails.
            earlier = len(context._enqueued() or ())
            try:
                return self._migrate(context, *step, keys_on=True)
            except Exception as error:
                if not _is_about_sql(error):
                    raise
            context._take_back(earlier)
        return self._migrate(context, *step)

    def _migrate(self, context: ApplyContext, step: _Step, fingerprint: bytes, *, keys_on: bool = False) -> None:
        try:
            self._take_step(self._database.writer, context, step, fingerprint, keys_on=keys_on)
        except StateDamaged as error:
            raise self._unless_damaged() from error

    @contextmanager
    def _recording(self, bytes_max: int, *, migration: int = 0) -> Iterator[Recorder]:
        db = self._writer()
        trial = KeptTrial(db, bytes_max, self._fingerprint(migration) if migration else b"")
        vars(db)["run"] = trial.run
        try:
            yield trial
        finally:
            del vars(db)["run"]
            db.recorded.clear()
            self._trial = trial
            if trial.time_ns is None:
                self._end_trial()

    def _end_trial(self) -> None:
        if self._trial is not None:
            self._trial, self._matched = None, []
            self._database.writer.discard()

    def _writer(self) -> Writer:
        """The writer, whose transaction then holds exactly what the batch has applied so far."""
        if self._trial is not None:
            matched = self._matched
            if self._trial.is_complete:
                self._trial, self._matched = None, []
            else:
                self._end_trial()
                for each in matched:
                    self._replay(*each)
        return self._database.writer

    def _replay(self, context: ApplyContext, script: bytes) -> None:
        if self._trial is not None and self._trial.matches(script, context.time_ns):
            self._matched.append((context, script))
            return
        db = self._writer()
        try:
            db.lend(context, replay, (db, decode_script(script)))
        except StateDamaged as error:
            raise self._unless_damaged() from error

    def _replay_migration(self, context: ApplyContext, data: bytes) -> None:
        db, script = self._writer(), decode_script(data)
        self._migrate(context, lambda *_: replay(db, script), script.fingerprint)

    def _unless_damaged(self) -> BatchLost:
        """Raise :class:`StateDamaged` if a check confirms what SQLite has said. Otherwise only the entry has failed."""
        with storage_errors("checking", self._path):
            self._database.inspector.suspect()
            while self._database.inspector.follow_suspicion():
                pass
        return BatchLost("SQLite calls the database malformed; rebuild the full-text or other index that is stale")

    def _step(self, version: int) -> tuple[_Step, bytes]:
        return self._steps[version - 1], self._fingerprint(version)

    def _take_step(self, db: Writer, context: ApplyContext, step: _Step, fingerprint: bytes, *, keys_on: bool) -> None:
        function: Callable[..., object] = db.executescript if isinstance(step, str) else step
        arguments = (step,) if isinstance(step, str) else (db, context)
        if keys_on:
            db.lend(context, function, arguments, tries_keys=True)
        else:
            db.migrate(context, function, arguments, before=self._database.view)
        with storage_errors("writing", self._path):
            db.own(_ADD_VERSION, (context.version, fingerprint))

    def _written(self) -> int:
        return self._database.writer.row_sum % MODULUS

    def _scan(self, table: str, after: bytes) -> tuple[int, tuple[str, bytes] | None]:
        writer = self._writer()
        if writer.failure is not None:
            raise writer.failure
        with storage_errors("scanning", self._path):
            self._database.inspector.scrub(begins=not table and not after)
            return self._database.scanner.scan(table, after)

    def _notice_edit(self) -> bool:
        with storage_errors("reading", self._path):
            return self._database.notice_edit()

    def _verify(self, ends: Callable[[], bool]) -> None:
        with storage_errors("checking", self._path):
            self._database.inspector.verify(ends)

    def _mark_damaged(self) -> None:
        files.mark_damaged(self._path)

    def commit(self, index: int, bookmark: bytes, keep_from: int) -> None:
        db = self._writer()
        with storage_errors("writing", self._path):
            _commit(db, index, bookmark, keep_from if keep_from != self._kept_from else 0)
            self._kept_from = keep_from
            self._database.bound_wal()

    def sync(self) -> None:
        with storage_errors("syncing", self._path):
            self._database.sync()

    def state_digest(self) -> bytes:
        """A hash of the schema and the applied SQL migrations, followed by the result of ``digest``."""
        # A new member with an edited schema builds its file from the log, so only this comparison can notice it.
        with self._database.view() as db:
            steps = hashlib.blake2b(b"".join(row[1] for row in db.execute(_VERSIONS)), digest_size=8).digest()
            return steps if self._digest is None else steps + self._digest(db)

    def view(self) -> AbstractContextManager[sqlite3.Connection]:
        return self._database.view()

    def interrupt_query(self, view: sqlite3.Connection) -> bool:
        return interrupt(view)

    def _file_bytes(self) -> dict[str, int]:
        sizes = {}
        for name, suffix in (("database", ""), ("wal", "-wal")):
            with suppress(OSError):
                sizes[name] = os.path.getsize(f"{self._path}{suffix}")
        return sizes

    @contextmanager
    def snapshot(self) -> Iterator[Iterable[bytes]]:
        with self._database.copy() as chunks:
            yield blanked(chunks)

    def restore(self, chunks: Iterable[bytes], index: int, bookmark: bytes) -> None:
        """This also replaces a file that ``open`` has found damaged."""
        with files.draft_of(self._path) as draft:
            if self._is_open:
                sqlite3.Connection.rollback(self._database.writer)
            files.write(draft, chunks)
            self._prepare(draft, index, bookmark)
            self._replace(draft)

    def _inbox_for_copies(self) -> FileInbox | None:
        """None if a subclass overrides ``restore``. It may need the chunks, which an inbox would bypass."""
        if getattr(self.restore, "__func__", None) is not SqliteMachine.restore:
            return None
        return FileInbox(self._path, prepare=self._prepare, bookmarks_in=self._inspect, replace=self._replace)

    def _prepare(self, draft: Path, index: int, bookmark: bytes) -> None:
        """Check a copy, and give it this node's bookmark. Any thread may call this. Raises :class:`CopyDamaged`."""
        try:
            with storage_errors("checking", draft):
                self._inspect(draft)
                with closing(Database.open(draft, on_connect=self._on_connect)) as database:
                    _commit(database.writer, index, bookmark, delete_below=2**63 - 1)
                    database.empty_wal()
        except (StorageCorrupt, StateMismatch) as error:
            what = error.message.removeprefix(f"{draft} is damaged: ")
            raise CopyDamaged(f"the copy for {self} is damaged: {what}", next_step="restore another backup") from error

    def _replace(self, draft: Path) -> None:
        """Replace the database by a draft that needs no WAL, and open it. No view or copy may be open."""
        with storage_errors("replacing", self._path):
            if not self._is_open:
                self._opened.close()
                self._lock(self._opened)
            elif not files.mark_of(self._path).exists():
                sqlite3.Connection.rollback(self._database.writer)
                try:
                    self._database.empty_wal()
                except StateDamaged:
                    self._mark_damaged()
            self._close_database()
            files.replace(self._path, draft)
            self._suspicions = Suspicions()
            self._open_database()

    def _tidy(self, *, erases: bool) -> bool:
        with storage_errors("shrinking", self._path):
            self._database.place_temporary_files()
            return self._database.inspector.follow_suspicion() or self._database.tidy(erases=erases)

    def _file(self) -> FileFacts:
        with storage_errors("reading", self._path):
            database = self._database
            return FileFacts(database.space.sizes()[0], rewritten_at(database.writer), database.is_idle)

    def _rewrite(self, index: int, ends: Callable[[], bool], alone: Callable[[], AbstractContextManager[None]]) -> None:
        def write_draft() -> None:
            files.discard(draft)
            rewrite(self._database, draft, index, self._on_connect, ends)

        with files.draft_of(self._path) as draft, ExitStack() as stack:
            try:
                patiently(write_draft)
                stack.enter_context(alone())
            except StateDamaged:
                raise
            except (StorageError, TimeoutError) as error:
                raise NotRewritten(getattr(error, "message", str(error))) from error
            with storage_errors("replacing", self._path):
                if self._database._checkpoint("TRUNCATE", LOCK_WAIT_S)[0]:
                    raise NotRewritten(f"another program is reading {self._path}")
            self._replace(draft)

    def close(self) -> None:
        self._opened.close()


def _commit(db: Writer, index: int, bookmark: bytes, delete_below: int) -> None:
    db.begin()
    if delete_below:
        db.own(_DELETE_BOOKMARKS, (delete_below,))
    db.own(_ADD_BOOKMARK, (index, bookmark))
    db.own("COMMIT -- internal")


def _is_about_sql(error: Exception) -> bool:
    """Whether SQLite has refused a statement, and will on every node. An ORM wraps that error in its own."""
    is_local = isinstance(error, StorageError | BatchLost) or shortage_behind(error)
    return not is_local and any(isinstance(each, sqlite3.Error) for each in (error, error.__cause__))


def _as_step(migration: _Step | Mapping[str, object]) -> _Step:
    if not isinstance(migration, Mapping):
        return migration
    if LIKE in (pragmas := parse(migration)):
        raise ConfigurationError(
            f"a migration cannot change {LIKE}, because the stored rows may rely on it",
            next_step=f"export the database, and import it with --pragma {LIKE}=on or without",
        )
    return as_statements(pragmas)


def _name_of(version: int) -> str:
    return "schema" if version == 1 else f"migration to version {version}"


def _check_function(name: str, function: Callable[..., object], *parameters: str) -> None:
    remedy = f"pass a plain function of ({', '.join(parameters)})"
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise ConfigurationError(f"the {name} of a SqliteMachine is async or a generator", next_step=remedy)
    try:
        signature_of(function, follow_wrapped=False).bind(*parameters)
    except TypeError as error:
        raise ConfigurationError(f"the {name} of a SqliteMachine does not fit: {error}", next_step=remedy) from None
    except ValueError:  # A compiled function may have no signature.
        pass


def _check_script(name: str, script: str, *, migrates: bool) -> None:
    """Refuse a script at the start if it has a fault that shows without a database."""
    try:
        for statement in split(script):
            checked_verb(statement, migrates=migrates)
            check_syntax(statement)
    except sqlite3.Error as error:
        raise ConfigurationError(f"the {name} cannot be used: {error}", next_step="correct it") from None
