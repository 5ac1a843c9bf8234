"""A blocking connection to a SQLite ledger, used only on the resource's thread."""

import contextlib
import os
import re
import sqlite3
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

from ...base.errors import ConfigurationError, FencepostError, Outcome, ResourceUnavailable
from ...base.logs import get_logger
from ...base.private_files import create_database
from ...outbox.first_use import FirstUse
from ...outbox.resource import Guarantee
from ..common.errors import misconfigured, unavailable
from ..common.outcomes import failed
from ..common.sql.ledger import BatchRefused, check_format, schema_error
from .guard import FORMAT as GUARD_FORMAT
from .guard import MESSAGE as GUARD_MESSAGE
from .guard import SCHEMA as GUARD_SCHEMA
from .tables import READ_FORMAT, SCHEMA, SCHEMA_VERSION, WRITE_FORMAT

_log = get_logger(__name__)

_HAS_FENCE = "SELECT 1 FROM fencepost_fence WHERE resource = ?"
MOUNTS = Path("/proc/self/mounts")
_NETWORK = re.compile(
    r"nfs\d?|cifs|smb3|smbfs|ceph|lustre|afs|fuse\.(sshfs|glusterfs|ceph.*|s3fs|gcsfuse|rclone|juicefs)"
)


class SqliteConnection:
    """A connection to the database file. Use it through ``transaction``, which detects a replaced file.

    With ``foreign_keys=None``, they are enforced once the schema has run, so that a DROP TABLE there cascades nowhere.
    """

    def __init__(
        self, name: str, path: Path, *, schema: str, busy_timeout_ms: int, foreign_keys: bool | None = False
    ) -> None:
        self.first_use = FirstUse(name, Guarantee.FENCED, Guarantee.KEYED)
        self._name = name
        self._path = path
        self._schema = schema
        self._busy_timeout_ms = busy_timeout_ms
        self._connection: sqlite3.Connection | None = None
        self._file: tuple[int, int] | None = None
        """Device and inode of the file that was opened; kept after the connection is dropped."""
        self._foreign_keys = foreign_keys
        self.shortfall = ""
        """Why the file may lose a commit or admit two writers at once; empty if there is no such risk."""
        self.generation = 0
        """Rises whenever the path leads to a different database file than before, for example after a restore.

        The leader must claim the new file before it executes commands there.
        """

    # -- opening -----------------------------------------------------------------------------------

    def open(self, *, create: bool) -> sqlite3.Connection:
        """Connect if necessary. Raises :class:`ConfigurationError`, or :class:`ResourceUnavailable` if transient."""
        if self._connection is not None:
            return self._connection
        if not self.first_use.may_create and not self._path.exists():
            raise self.first_use.refusal(f"{self._path} does not exist")
        if not self._path.parent.is_dir():
            raise misconfigured(
                self._name, f"the directory {self._path.parent} does not exist", f"mkdir -p {self._path.parent}"
            )
        # A missing file is not recreated, because an empty ledger has no fence.
        create = self.first_use.starts_anew or (create and self.first_use.may_create)
        if create:
            create_database(self._path)
        uri = f"file:{quote(str(self._path))}?mode=rw"
        try:
            connection = sqlite3.connect(uri, uri=True, isolation_level=None, timeout=self._busy_timeout_ms / 1000)
        except sqlite3.Error as error:
            raise self.unavailable(error, "cannot be opened", outcome=Outcome.RETRY) from error
        try:
            self._prepare(connection)
            file = self._file_now()
        except BaseException:
            with contextlib.suppress(sqlite3.Error), contextlib.closing(connection):
                connection.rollback()
            raise
        if file != self._file:
            self._file = file
            self.generation += 1
        self._connection = connection
        return connection

    def _prepare(self, connection: sqlite3.Connection) -> None:
        try:
            # Another program may have created an empty file. Leave it untouched, since a write-ahead log beside it
            # would damage the right file when that is put back.
            self.check_fenced(connection)
            connection.execute("PRAGMA synchronous=FULL")
            connection.execute("PRAGMA fullfsync=ON")  # On macOS, fsync leaves data in the drive's cache.
            if self._foreign_keys:
                connection.execute("PRAGMA foreign_keys=ON")
            self._write_ahead(connection)
            self._make_tables(connection)
            if self._schema:
                self._run_schema(connection)
            if self._foreign_keys is None:
                connection.execute("PRAGMA foreign_keys=ON")
            self._check_settings(connection)
        except sqlite3.DatabaseError as error:
            if primary_code(error) == sqlite3.SQLITE_NOTADB:
                raise ConfigurationError(
                    f"resource {self._name!r}: {self._path} is not a SQLite database",
                    next_step=f"check path under [resources.{self._name}]; nothing was written to it",
                ) from error
            raise self.unavailable(error, "cannot be prepared", outcome=Outcome.RETRY) from error

    def check_fenced(self, connection: sqlite3.Connection) -> None:
        """Raise :class:`ResourceUnavailable` if the file was never claimed, although the resource was."""
        if not self.first_use.needs_fence:
            return
        has_table = connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'fencepost_fence'").fetchall()
        if not (has_table and connection.execute(_HAS_FENCE, (self._name,)).fetchall()):
            raise self.first_use.refusal(f"{self._path} is a new or another database, without this resource's fence")

    def _make_tables(self, connection: sqlite3.Connection) -> None:
        connection.execute("BEGIN IMMEDIATE")
        self._check_format(connection)
        for statement in (*SCHEMA, *GUARD_SCHEMA):
            connection.execute(statement)
        connection.execute(WRITE_FORMAT, (SCHEMA_VERSION,))
        connection.execute("COMMIT")

    def _check_settings(self, connection: sqlite3.Connection) -> None:
        """Check the pragmas that are in force. SQLite may silently decline WAL, and the schema may set pragmas."""
        (mode,) = connection.execute("PRAGMA journal_mode").fetchone()
        # A commit must survive a power cut. Without WAL that needs EXTRA, which also syncs the directory.
        connection.execute(f"PRAGMA synchronous={'FULL' if mode == 'wal' else 'EXTRA'}")
        self.shortfall = _shortfall(self._path, mode)
        if mode != "wal" and not self.shortfall:
            _log.warning("not_in_wal_mode", resource=self._name, journal_mode=mode, reason="readers block commits")

    def _write_ahead(self, connection: sqlite3.Connection) -> None:
        """Switch to WAL, if the file system allows it: readers do not block commits, and a commit takes one sync."""
        deadline_ns = time.monotonic_ns() + self._busy_timeout_ms * 1_000_000
        while True:
            try:
                (mode,) = connection.execute("PRAGMA journal_mode").fetchone()
                if mode != "wal":
                    connection.execute("PRAGMA journal_mode=WAL")
                return
            except sqlite3.OperationalError as error:
                # Retry while the file is locked. SQLite's busy timeout does not cover a change of journal mode, and all
                # nodes may start at once.
                if primary_code(error) != sqlite3.SQLITE_BUSY or time.monotonic_ns() > deadline_ns:
                    raise
                time.sleep(0.02)

    def _check_format(self, connection: sqlite3.Connection) -> None:
        if connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'fencepost_format'").fetchone():
            check_format(self._name, self._path, connection.execute(READ_FORMAT).fetchone()[0], GUARD_FORMAT)

    def _run_schema(self, connection: sqlite3.Connection) -> None:
        try:
            connection.executescript(self._schema)
        except sqlite3.Error as error:
            if primary_code(error) in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
                raise
            raise schema_error(self._name, error, by_guard=str(error).startswith(GUARD_MESSAGE)) from error
        finally:
            connection.rollback()

    # -- using -------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def transaction(self, *, write: bool = True) -> Iterator[sqlite3.Connection]:
        """``BEGIN IMMEDIATE`` … ``COMMIT``; rolled back on any error. Without ``write`` it reads a snapshot.

        Raises :class:`BatchRefused` or :class:`ResourceUnavailable`. The outcome of the latter is ``retry`` if
        certainly nothing was applied, and ``unknown`` if the commit itself failed.
        """
        connection = self.open(create=False)
        what, committing = "cannot get the write lock" if write else "cannot be read", False
        try:
            connection.execute("BEGIN IMMEDIATE" if write else "BEGIN")
            what = "fails"
            # Check while holding the write lock, so that no effect is written to a file that was replaced.
            self._check_file()
            yield connection
            what, committing = "failed to commit", write
            connection.execute("COMMIT")
        except sqlite3.Error as error:
            if committing and isinstance(error, sqlite3.IntegrityError):
                raise BatchRefused(failed(error)) from error
            if committing or primary_code(error) not in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
                self.drop()
            raise self.unavailable(error, what, outcome=Outcome.UNKNOWN if committing else Outcome.RETRY) from error
        except ResourceUnavailable:
            self.drop()
            raise
        finally:
            with contextlib.suppress(sqlite3.Error):
                connection.rollback()

    def _file_now(self) -> tuple[int, int]:
        try:
            status = os.stat(self._path)
        except OSError as error:
            raise unavailable(
                self._name,
                f"{self._path} is gone: {error.strerror}",
                "restore it; an empty file would lose every fence and operation",
            ) from error
        return status.st_dev, status.st_ino

    def _check_file(self) -> None:
        if self._file_now() != self._file:
            raise unavailable(
                self._name,
                f"{self._path} is no longer the file that was opened",
                "none needed: it is reopened and claimed before use",
            )

    def unavailable(self, error: sqlite3.Error, what: str, *, outcome: Outcome) -> FencepostError:
        busy = primary_code(error) in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)
        waited = f" after {self._busy_timeout_ms} ms" if busy else ""
        return ResourceUnavailable(
            f"resource {self._name!r}: {self._path} {what}{waited}: {error}",
            next_step="see who holds it (lsof, a backup, a forgotten shell)" if busy else "check the file and its disk",
            outcome=outcome,
        )

    def drop(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(sqlite3.Error), contextlib.closing(connection):
                connection.rollback()  # An unfinished cursor would delay the close and keep the lock.


def _shortfall(path: Path, mode: str) -> str:
    if _NETWORK.fullmatch(system := _file_system(path)):
        return (
            f"the file is on a network file system ({system}): SQLite's WAL and locks do not work across hosts, "
            "and nodes on different hosts can corrupt it"
        )
    if mode in ("off", "memory"):
        return f"journal_mode is {mode}: a crash during a transaction can corrupt the file"
    return ""


def _file_system(path: Path) -> str:
    """The type of the file system that holds ``path``; empty on systems other than Linux."""
    try:
        mounts = [line.split(" ") for line in MOUNTS.read_text(encoding="utf-8", errors="replace").split("\n") if line]
    except OSError:
        return ""
    types = {Path(mount[1].replace("\\040", " ")): mount[2] for mount in mounts}
    path = path.resolve()
    return next((types[each] for each in (path, *path.parents) if each in types), "")


def has_wal_reset_bug(version: tuple[int, ...]) -> bool:
    """Whether this SQLite version can corrupt the file if a commit races with a checkpoint (sqlite.org/wal.html)."""
    backported = (3, 44, 6) <= version < (3, 45) or (3, 50, 7) <= version < (3, 51)
    return version < (3, 51, 3) and not backported


def primary_code(error: BaseException) -> int:
    """SQLite's primary result code; 0 for an error that the sqlite3 module made itself."""
    return int(getattr(error, "sqlite_errorcode", 0) or 0) & 0xFF
