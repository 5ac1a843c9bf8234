"""Records the SQL that one proposal writes on the leader, and replays it (docs/reference/apply-on-leader.md)."""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any

import msgspec

from ...base.errors import StorageError
from ...storage.shortage import shortage_behind
from .connection import Connection, Cursor, Run
from .statements import only_reads, refused
from .writer import Writer
from .written import MODULUS

_PLAIN = frozenset({type(None), bool, int, float, str, bytes})
_FRAME_BYTES = 3
_EXECUTE = sqlite3.Cursor.execute
_set_text_factory = vars(sqlite3.Connection)["text_factory"].__set__
_OTHER_ROWS = (
    "it has written other rows than on the leader; write only through db and its cursors, "
    "and keep the functions of on_connect deterministic"
)


class Script(msgspec.Struct, array_like=True, gc=False):
    """What a proposal or a migration has written. It is a stored format."""

    statements: list[tuple[str | int, Any, bool]]
    """Each item has the SQL, its values, and whether it failed. Repeated SQL is replaced by its first item's number."""
    written: int | None
    """The hash of the rows (``written.py``). None if a replay would count them in another way."""
    fingerprint: bytes = b""
    """For a migration, the fingerprint of its SQL."""


class NotReplayed(Exception):
    """A script does not do here what it did on the leader."""


_encode = msgspec.msgpack.Encoder().encode
decode_script = msgspec.msgpack.Decoder(Script).decode


class Recording:
    """Replaces ``Writer.run`` during a trial, and so sees every statement of the application."""

    def __init__(self, db: Writer, bytes_max: int, fingerprint: bytes) -> None:
        self._db, self._bytes_max, self._fingerprint = db, bytes_max, fingerprint
        self._statements = db.recorded
        self._bytes = 0
        self._texts: dict[str, str] = {}
        """Each SQL text that has been counted. The script has it only once, and so does the memory."""
        self._running: tuple[str, Any] | None = None
        """The statement that writes at this moment, and its values."""
        self._has_hash = True
        self._has_failure = False
        """Whether a write of this proposal has failed."""
        db.forget_unseen()

    def take(self) -> bytes:
        """Return the script of the proposal that has just run, and begin an empty one."""
        statements: list[Any] = self._statements
        if len(statements) > 1:
            places: dict[str, int] = {}
            statements = [
                (sql if (first := places.setdefault(sql, at)) == at else first, values, fails)
                for at, (sql, values, fails) in enumerate(statements)
            ]
        written = self._db.row_sum % MODULUS if self._has_hash and self._db.compares else None
        script = _encode(Script(statements, written, self._fingerprint))
        self._statements.clear()
        self._bytes, self._texts, self._has_hash, self._has_failure = 0, {}, True, False
        return script

    def run(self, method: Run, cursor: Cursor, sql: str, parameters: Any) -> Cursor:
        db = self._db
        if not db.is_lent or only_reads(sql, db.verb_of(sql)):
            return Connection.run(db, method, cursor, sql, parameters)
        sql = str.__str__(sql)  # msgpack cannot encode a subclass of str.
        if self._running is not None:
            raise refused("writing in a function that a write has called", "a replay would write twice")
        if method is _EXECUTE:
            self._running = sql, (parameters := _adapted(parameters))
        else:
            parameters = self._each_of(sql, parameters)
        was_writing, db.is_recording_write = db.is_recording_write, True
        try:
            Connection.run(db, method, cursor, sql, parameters)
        except sqlite3.ProgrammingError:  # The statement has not begun, for example because its cursor is closed.
            self._running = None
            raise
        except BaseException:
            # Record it too, because the application may catch the error, and some of its rows may stay.
            self._add(fails=True)
            raise
        finally:
            db.is_recording_write = was_writing
        self._add(fails=False)
        return cursor

    def _each_of(self, sql: str, rows: Iterable[Any]) -> Iterator[Any]:
        """Each row is recorded as a statement, because the code that makes the next row may write too."""
        for row in rows:
            self._running = sql, (values := _adapted(row))
            yield values
            self._add(fails=False)

    def _add(self, *, fails: bool) -> None:
        if (running := self._running) is None:
            return
        self._running, (sql, values) = None, running
        self._has_hash &= not self._db.written.is_behind
        self._has_failure |= fails
        # SQLite could not bind such values either, so the statement has changed nothing and is left out.
        if fails and not _can_be_stored(sql, values):
            return
        self._statements.append((self._count(sql, encoded := msgspec.Raw(_encode(values))), encoded, fails))
        if self._bytes > self._bytes_max:
            # Count again, because a rollback to a savepoint may have removed statements.
            self._bytes, self._texts = 0, {}
            for text, each, _ in self._statements:
                self._count(text, each)
        if self._bytes > self._bytes_max:
            why = "the log could not hold its SQL and values; divide it, or compute the rows in SQL"
            self._db.fault = refused(f"writing more than {self._bytes_max} bytes from Python at once", why)
            raise self._db.fault

    def _count(self, sql: str, values: msgspec.Raw) -> str:
        """Add the least that the statement takes in the script, and return the one copy of its text."""
        if (text := self._texts.get(sql)) is None:
            text = self._texts[sql] = sql
            self._bytes += len(sql)
        self._bytes += len(values) + _FRAME_BYTES
        return text


def _can_be_stored(sql: str, values: Any) -> bool:
    if not isinstance(values, tuple | dict):
        return False
    try:
        _encode((sql, values))
    except TypeError, ValueError, OverflowError:
        return False
    return _PLAIN.issuperset(map(type, values.values() if isinstance(values, dict) else values))


def _adapted(parameters: Any) -> Any:
    """The values as SQLite gets them. The statement runs with these, so that each adapter is called only once."""
    if type(parameters) is tuple and _PLAIN.issuperset(map(type, parameters)):
        return parameters
    if isinstance(parameters, dict):
        return _Named(parameters)
    if hasattr(parameters, "__getitem__") and hasattr(parameters, "__len__"):
        return tuple([_value(parameters[at]) for at in range(len(parameters))])
    return parameters


class _Named(dict[str, Any]):
    """Adapts a named parameter when SQLite asks for it, so that unused ones are not recorded."""

    def __init__(self, given: dict[str, Any]) -> None:
        self._given = given

    def __missing__(self, name: str) -> Any:
        value = self[name] = _value(self._given[name])
        return value


def _value(given: Any) -> Any:
    """A value that SQLite cannot take is returned as it is, and the statement then fails in the usual way."""
    if type(given) in _PLAIN:
        return given
    value = sqlite3.adapt(given, sqlite3.PrepareProtocol, given)
    if isinstance(value, int):
        return int.__int__(value)
    if isinstance(value, float):
        return float.__float__(value)
    if isinstance(value, str):
        return str.__str__(value)
    with suppress(TypeError):
        return bytes(memoryview(value))
    return value


def replay(db: Writer, script: Script) -> None:
    """Run the script's statements. Call this through ``Writer.lend``. Raises :class:`NotReplayed`."""
    statements, db.written.unnamed = script.statements, None  # The names count, as they did in the trial.
    for text, values, fails in statements:
        sql: Any = statements[text][0] if isinstance(text, int) else text
        db._lacks_rowid = True  # Nobody asks for a rowid here, so the last one need not be reset.
        try:
            if (cursor := db.execute(sql, values)).description is not None:
                _drain(db, cursor)
        except StorageError, MemoryError:
            raise
        except Exception as error:
            if shortage_behind(error):
                raise
            if not fails:
                raise NotReplayed(f"a statement fails that has worked on the leader ({error}): {sql[:200]}") from error
        else:
            if fails:
                raise NotReplayed(f"a statement works that has failed on the leader: {sql[:200]}")
    if db.compares and script.written not in (None, db.row_sum % MODULUS):
        raise NotReplayed(_OTHER_ROWS)


def _drain(db: Writer, cursor: Cursor) -> None:
    """Read the rows of ``RETURNING`` as bytes. The program may have left unread a text that Python cannot decode."""
    _set_text_factory(db, bytes)
    try:
        cursor.fetchall()
    finally:
        _set_text_factory(db, str)
