"""Hashes the whole database, a slice at a time. The log stores the hashes and cursors, so they must never change.

SQLite turns a slice into one string. Python gives up the GIL for each value that it fetches, and beside a busy thread
it would wait milliseconds to get it back each time.
"""

import hashlib
import sqlite3
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any, Literal

from google_crc32c import extend as extend_crc
from google_crc32c import value as crc32c
from msgspec import msgpack

from .connection import OWN_PREFIX, Connection
from .failures import code_of, is_local
from .tables import INTERNAL, NOT_OURS, OWNER, Table, describe, quoted

SLICE_ROWS = 2000
SLICE_VALUES = 4000
"""The most values in a slice. A wide table gets fewer rows, so that its slices are as quick as others."""
SLICE_BYTES = 1 << 20
"""The most text and blobs in a slice. A larger row is a slice by itself, and is read in pieces of this size."""
KEY_BYTES_MAX = 2048
"""The longest key in a cursor. After a longer one, the cursor counts rows from the last key that did fit."""

Cursor = tuple[str, bytes]
_PREFIX_BYTES_MAX = 64
_FIRST = b"\0"
"""The cursor for the start of a table. An empty one would mean the schema if the table's name is empty too."""
_BITS = f"{OWN_PREFIX}_bits"
_TABLES = f"""SELECT name, sql, {OWNER} AS owner FROM sqlite_master t
    WHERE type = 'table' AND rootpage AND {NOT_OURS} AND (name NOT GLOB 'sqlite_*' OR name = 'sqlite_sequence')
    AND (owner IS NULL OR substr(name, length(owner) + 1) IN ('_content', '_rowid'))"""
"""A full-text index keeps its text in ``_content``, and an R-tree its ids and auxiliary columns in ``_rowid``. The
tree's coordinates are left out, because versions of SQLite round them differently."""
_TABLE_FROM = f"{_TABLES} AND name >= ? ORDER BY name LIMIT 1{INTERNAL}"
_TABLE_AFTER = f"{_TABLES} AND name > ? ORDER BY name LIMIT 1{INTERNAL}"
_SCHEMA = f"""WITH objects AS (SELECT type, name, tbl_name, rootpage FROM sqlite_master t
        WHERE {NOT_OURS} AND name NOT GLOB 'sqlite_*' AND (type != 'table' OR {OWNER} IS NULL)),
    tables AS (SELECT name FROM objects WHERE type = 'table' AND rootpage)
    SELECT group_concat(line, ';') FROM (
        SELECT printf('%s %s %s', type, hex(name), hex(lower(tbl_name))) AS line FROM objects
        UNION ALL SELECT printf('column %s %d %s %d %d', hex(t.name), c.cid, hex(c.name), c.pk, c.hidden)
            FROM tables t, pragma_table_xinfo(t.name) c
        UNION ALL SELECT printf('key %s %d %d %d %s', hex(i.name), i."unique", i.partial, c.seqno, hex(c.name))
            FROM tables t, pragma_index_list(t.name) i, pragma_index_info(i.name) c
        UNION ALL SELECT printf('version %d %s', version, hex(fingerprint)) FROM {OWN_PREFIX}_versions
            WHERE version > 0){INTERNAL}"""
"""Describes the schema without its SQL text and declared types, which SQLite rewrites for some statements."""
_FITTING = f"""SELECT n - 1 FROM (SELECT count(*) OVER w AS n, sum(size) OVER w AS total FROM ({{}})
    WINDOW w AS (ROWS UNBOUNDED PRECEDING)) WHERE total > {SLICE_BYTES} LIMIT 1"""


_Value = tuple[bool, Any]
"""Whether a value is text, and the value. Text is held as bytes."""
_Key = tuple[_Value, ...]
_Range = tuple[_Key, _Value | None]
"""The rows that match the first columns of a key, and whose next column is within a bound, if there is one."""


@dataclass(frozen=True, slots=True)
class _Position:
    """A place in a table. Its rows match ``key`` up to the last value, exceed that one, and omit the first ``skip``."""

    key: _Key = ()
    skip: int = 0


class Scanner:
    def __init__(self, db: Connection) -> None:
        self._db = db
        self._latest: tuple[object, _Rows] | None = None
        self._growth: _Growth | None = None
        sqlite3.Connection.create_function(db, _BITS, 1, float.hex)

    def scan(self, name: str, after: bytes) -> tuple[int, Cursor | None]:
        if not name and not after:
            lines = self._db.own(_SCHEMA).fetchall()[0][0] or ""
            return _hash(sorted(lines.split(";"))), self._start_of(_TABLE_FROM, "")
        rows = self._rows_of(name)
        if rows is None or (position := rows.position(after)) is None:
            return _hash([name]), self._start_of(_TABLE_AFTER, name)
        if after == _FIRST or self._growth is None or self._growth.rows is not rows:
            self._growth = _Growth(rows)
        count, crc, position = rows.read(position)
        position = position and self._growth.skipped(position)
        following = self._start_of(_TABLE_AFTER, name) if position is None else (name, rows.cursor(position))
        return _hash([name, count, crc]), following

    def _start_of(self, query: str, name: str) -> Cursor | None:
        found = self._db.own(query, (name,)).fetchall()
        return (found[0][0], _FIRST) if found else None

    def _rows_of(self, name: str) -> _Rows | None:
        found = self._db.own(_TABLE_FROM, (name,)).fetchall()
        if not found or found[0][0] != name:
            return None
        if self._latest is None or self._latest[0] != found:
            table = describe(self._db, name)
            if found[0][2] is not None:
                table = replace(table, columns=tuple(column for column in table.columns if column != "nodeno"))
            self._latest = found, _Rows(self._db, table)
        return self._latest[1]


class _Growth:
    """Skips the rows that were appended during a pass, which a table that grows fast would never let end.

    Rows are appended to a range of keys: to the whole table, to one ``stream`` of the key ``(stream, number)``, or to
    the keys that begin with ``'event:'``. The scan notes the last value of a range on entering it, and leaves the range
    once it is past that value. This changes only the next cursor, which the leader chooses, so nodes need not agree.
    """

    def __init__(self, rows: _Rows) -> None:
        self.rows, self._count = rows, None if rows.has_key else rows.count()
        self._ends: dict[_Range, _Value | None] = {}
        self._turns: list[_Range] = []
        """The ranges with a bound. A key is in dozens of them, so a slice looks only at the first."""

    def skipped(self, position: _Position) -> _Position | None:
        """Where the next slice begins, if the last has ended at ``position``. None leaves the table."""
        if self._count is not None:
            return position if position.skip < self._count else None
        rows, key = self.rows, self.rows.key_before(position)
        whole: list[_Range] = [(key[:at], None) for at in range(len(key))]
        bounded: dict[_Range, None] = dict.fromkeys(
            (start, bound)
            for (start, _), value in zip(whole, key, strict=True)
            for bound in rows.bounds(len(start), value)
        )
        turns = [each for each in dict.fromkeys([*self._turns, *bounded]) if each in bounded]
        self._turns = turns[1:] + turns[:1]
        ends = self._ends = {each: self._ends[each] for each in (*whole, *turns) if each in self._ends}
        for start, bound in whole + turns[:1]:
            beyond = start if bound is None else (*start, bound)
            if (start, bound) not in ends:
                ends[start, bound] = rows.last_value(start, bound)
            elif (
                (end := ends[start, bound])
                and _fits(beyond)
                and rows.is_between(len(start), end, key[len(start)], bound)
            ):
                return _Position(beyond) if beyond else None
        return position


class _Rows:
    """Reads one table in the order of its key."""

    def __init__(self, db: Connection, table: Table) -> None:
        self._db, self._table = db, table
        index = f"INDEXED BY {quoted(table.index)}" if table.index else "NOT INDEXED"
        self._source = f"main.{quoted(table.name)} t {index}"
        self._key = [(f"t.{quoted(part.column)}", part) for part in table.key]
        self.has_key = bool(self._key)
        self._shape = crc32c(msgpack.encode([(part.column, part.collation, part.descends) for _, part in self._key]))
        values = [f"t.{quoted(column)}" for column in table.values]
        self._size = _joined([_size_of(value) for value in values], "+")
        self._text = _joined([_text_of(value) for value in values], "|| ',' ||")
        self._rows_max = min(SLICE_ROWS, SLICE_VALUES // len(values))

    def count(self) -> int:
        return int(self._db.own(f"SELECT count(*) FROM {self._source}{INTERNAL}").fetchall()[0][0])

    def key_before(self, position: _Position) -> _Key:
        return self._key_at(replace(position, skip=position.skip - 1)) if position.skip else position.key

    def bounds(self, at: int, value: _Value) -> list[_Value]:
        """Values just above all that share their high bits or first bytes with this value of column ``at``."""
        part, (is_text, plain) = self._key[at][1], value
        # A program's collation could not read these bounds, because they are not valid UTF-8.
        if part.descends or part.collation not in ("BINARY", "NOCASE") or isinstance(plain, float):
            return []
        if isinstance(plain, int):
            return [(False, plain | (1 << bits) - 1) for bits in range(60, 12, -4)]
        return [(is_text, plain[:length] + b"\xff\xff") for length in range(1, min(len(plain), _PREFIX_BYTES_MAX))]

    def last_value(self, start: _Key, bound: _Value | None) -> _Value | None:
        """The last value of the column that follows ``start``, among the rows that match it, and up to ``bound``."""
        column, part = self._key[len(start)]
        key = start if bound is None else (*start, bound)
        terms = _joined(self._terms(key, "equal" if bound is None else "below"), "AND")
        order = f"{column} COLLATE {quoted(part.collation)}{'' if part.descends else ' DESC'}"
        query = f"SELECT {_typed(column)} FROM {self._source} WHERE {terms} ORDER BY {order} LIMIT 1{INTERNAL}"
        found = self._db.own(query, tuple(value for _, value in key)).fetchall()
        return _value_in(found[0]) if found else None

    def is_between(self, at: int, end: _Value, value: _Value, bound: _Value | None) -> bool:
        """Whether ``value`` comes after ``end``, and before any ``bound``, in the order of column ``at``."""
        part = self._key[at][1]
        pairs = [(end, value)] if bound is None else [(end, value), (value, bound)]
        before, collation = ">" if part.descends else "<", quoted(part.collation)
        terms = [f"{_parameter(one)} {before} {_parameter(other)} COLLATE {collation}" for one, other in pairs]
        parameters = tuple(plain for pair in pairs for _, plain in pair)
        return bool(self._db.own(f"SELECT {' AND '.join(terms)}{INTERNAL}", parameters).fetchall()[0][0])

    def cursor(self, position: _Position) -> bytes:
        return msgpack.encode((self._shape, position.key, position.skip))

    def position(self, cursor: bytes) -> _Position | None:
        """Decode a cursor. Returns None if the table has since been created anew with another key."""
        if cursor in (_FIRST, b""):
            return _Position()
        shape, key, skip = msgpack.decode(cursor)
        return _Position(tuple(key), skip) if shape == self._shape else None

    def read(self, position: _Position) -> tuple[int, int, _Position | None]:
        """Returns the number of rows in the slice, their CRC, and where the next slice begins."""
        while True:
            if wanted := self._rows_that_fit(position):
                query = "SELECT count(*), CAST(group_concat(x, ';') AS BLOB) FROM ({})"
                [(count, text)] = self._select(f"{self._text} AS x", position, wanted, query)
                crc = crc32c(text or b"")
            else:
                wanted, count, crc = 1, 1, self._read_large_row(position)
            if count == wanted:
                return count, crc, self._after(position, count)
            if len(position.key) <= 1:
                return count, crc, None
            position = _Position(position.key[:-1])
            if count:
                return count, crc, position

    def _terms(self, key: _Key, last: Literal["after", "equal", "below"]) -> list[str]:
        """The conditions that a row matches ``key`` up to the last value, and has this relation to that one."""
        terms = ["1"]
        for number, ((column, part), value) in enumerate(zip(self._key, key, strict=False), 1):
            operators = {"after": "<" if part.descends else ">", "equal": "=", "below": "<="}
            operator = operators[last] if number == len(key) else "="
            terms.append(f"{column} {operator} {_parameter(value)} COLLATE {quoted(part.collation)}")
        return terms

    def _select(self, what: str, position: _Position, limit: int, around: str = "{}") -> list[Any]:
        # Compare column by column, since a row value could not use a key whose columns have different directions.
        terms = self._terms(position.key, "after")
        open_parts = self._key[max(len(position.key) - 1, 0) :]
        order = ", ".join(
            f"{column} COLLATE {quoted(part.collation)}{' DESC' * part.descends}" for column, part in open_parts
        )
        query = f"SELECT {what} FROM {self._source} WHERE {_joined(terms, 'AND')} {order and 'ORDER BY'} {order}"
        parameters = (*(value for _, value in position.key), limit, position.skip)
        return self._db.own(around.format(f"{query} LIMIT ? OFFSET ?") + INTERNAL, parameters).fetchall()

    def _rows_that_fit(self, position: _Position) -> int:
        def among(limit: int) -> int | None:
            """None if SQLite refuses one of the first ``limit`` rows as too large."""
            sizes = f"{self._size} AS size"
            any_large = f"SELECT 1 FROM ({{}}) WHERE size > {SLICE_BYTES // self._rows_max} LIMIT 1"
            try:
                # The first query is much faster than a running total, and usually suffices.
                if self._select(sizes, position, limit, any_large):
                    return int((self._select(sizes, position, limit, _FITTING) or [(limit,)])[0][0])
            except sqlite3.DataError as error:
                if code_of(error) != sqlite3.SQLITE_TOOBIG:
                    raise
                return None
            return limit

        with self._refusing_large_values():
            if (fitting := among(self._rows_max)) is not None:
                return fitting
            if among(1) is None:
                return 0
            before = bisect_left(range(1, self._rows_max), True, key=lambda limit: among(limit) is None)
            return among(before) or 0

    @contextmanager
    def _refusing_large_values(self) -> Iterator[None]:
        """Make SQLite refuse huge values, which it would load to measure. Tables without rowids load them anyway."""
        limit = -1 if self._table.index else 2 * SLICE_BYTES
        usual = sqlite3.Connection.setlimit(self._db, sqlite3.SQLITE_LIMIT_LENGTH, limit)
        try:
            yield
        finally:
            sqlite3.Connection.setlimit(self._db, sqlite3.SQLITE_LIMIT_LENGTH, usual)

    def _read_large_row(self, position: _Position) -> int:
        crc = 0
        for column in self._table.values:
            value = f"t.{quoted(column)}"
            [(kind,)] = self._select(f"typeof({value})", position, 1)
            if kind in ("text", "blob"):
                content = 0
                for piece in self._pieces(column, position):
                    content = extend_crc(content, piece)
            else:
                [(content,)] = self._select(_text_of(value), position, 1)
            crc = extend_crc(crc, msgpack.encode((kind, content)))
        return crc

    def _pieces(self, column: str, position: _Position) -> Iterator[bytes]:
        if (blob := self._open(column, position)) is None:
            yield self._select(f"CAST(t.{quoted(column)} AS BLOB)", position, 1)[0][0]
            return
        with blob:
            while piece := blob.read(SLICE_BYTES):
                yield piece

    def _open(self, column: str, position: _Position) -> sqlite3.Blob | None:
        """Open a value for reading in pieces. None unless the table has rowids and no generated columns."""
        if self._table.index or self._table.computes or not self._key:
            return None
        [(rowid,)] = self._select(self._key[0][0], position, 1)
        try:
            return sqlite3.Connection.blobopen(self._db, self._table.name, column, rowid, readonly=True)
        except sqlite3.OperationalError as error:
            if is_local(error):
                raise
            return None

    def _after(self, position: _Position, count: int) -> _Position:
        counted = replace(position, skip=position.skip + count)
        last = replace(position, skip=counted.skip - 1)
        key = self._key_at(last, f"substr({{}}, 1, {KEY_BYTES_MAX})")
        return _Position(key) if key and _fits(key) else counted

    def _key_at(self, position: _Position, cut: str = "{}") -> _Key:
        return tuple(_value_in(self._select(_typed(column, cut), position, 1)[0]) for column, _ in self._key)


def _fits(key: _Key) -> bool:
    return len(msgpack.encode(key)) <= KEY_BYTES_MAX


def _typed(column: str, cut: str = "{}") -> str:
    as_bytes = cut.format(f"CAST({column} AS BLOB)")
    return f"typeof({column}), CASE WHEN typeof({column}) IN ('text', 'blob') THEN {as_bytes} ELSE {column} END"


def _value_in(row: tuple[str, Any]) -> _Value:
    return row[0] == "text", b"" if row[1] is None else row[1]  # substr() of an empty blob is NULL.


def _parameter(value: _Value) -> str:
    return "(? || '')" if value[0] else "?"


def _hash(values: Sequence[object]) -> int:
    return int.from_bytes(hashlib.blake2b(msgpack.encode(values), digest_size=8).digest())


def _joined(terms: Sequence[str], operator: str) -> str:
    """Join the terms as a balanced tree, because SQLite limits the depth of an expression."""
    if len(terms) == 1:
        return terms[0]
    half = len(terms) // 2
    return f"({_joined(terms[:half], operator)} {operator} {_joined(terms[half:], operator)})"


def _size_of(value: str) -> str:
    return (
        f"CASE typeof({value}) WHEN 'text' THEN length(CAST({value} AS BLOB)) WHEN 'blob' THEN length({value}) "
        "ELSE 0 END"
    )


def _text_of(value: str) -> str:
    """The value as text that is the same in every version of SQLite.

    They print a float differently, so it is split into two integers, with arithmetic that is exact. That ignores the
    sign of a zero. Older versions end a ``group_concat`` at a zero byte, so text that has one is written in hex.
    """
    scale = 2**62

    def parts(number: str) -> str:
        return f"CAST({number} AS INT) || '.' || CAST(({number} - CAST({number} AS INT)) * {scale} AS INT)"

    return (
        f"CASE typeof({value}) WHEN 'integer' THEN {value} WHEN 'text' THEN CASE "
        f"WHEN instr(CAST({value} AS BLOB), x'00') THEN 't' || hex({value}) "
        f"ELSE length(CAST({value} AS BLOB)) || 't' || {value} END "
        f"WHEN 'blob' THEN 'b' || hex({value}) WHEN 'null' THEN 'n' ELSE CASE "
        f"WHEN abs({value}) * 1024 >= 1 AND abs({value}) < {scale} OR {value} = 0 THEN {parts(value)} "
        f"WHEN abs({value}) < 1 AND abs({value}) * {scale} * 1024 >= 1 THEN 's' || {parts(f'({value} * {scale})')} "
        f"ELSE {_BITS}({value}) END END"
    )
