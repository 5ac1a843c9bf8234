"""The tables of a ``Log``, and the work on its records and cursors that both versions of the machine share.

The schema, and what a proposal does to it, are a stored format, on which all releases must agree (docs/formats.md).
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from sqlite3 import Connection, Cursor
from typing import Any, NamedTuple

from google_crc32c import value as crc_of
from msgspec import msgpack

from ...base.errors import ProposalRejected
from .changes import Position, SetCursor

SCHEMA = """
CREATE TABLE head (first_offset INTEGER, last_offset INTEGER, size_bytes INTEGER, truncated_ns INTEGER);
CREATE TABLE chunks (last_offset INTEGER PRIMARY KEY, time_ns INTEGER NOT NULL, records BLOB NOT NULL);
CREATE TABLE ids (number INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, offset INTEGER NOT NULL, digest BLOB NOT NULL);
CREATE TABLE cursors (name TEXT PRIMARY KEY, offset INTEGER NOT NULL);
INSERT INTO head VALUES (1, 0, 0, 0)
"""
VERSION_2 = """
ALTER TABLE cursors ADD COLUMN incarnation INTEGER NOT NULL DEFAULT 1;
ALTER TABLE cursors ADD COLUMN stream TEXT NOT NULL DEFAULT '';
ALTER TABLE cursors ADD COLUMN version INTEGER NOT NULL DEFAULT 0;
CREATE TABLE deliveries (name TEXT PRIMARY KEY, offset INTEGER NOT NULL, incarnation INTEGER NOT NULL,
    round_incarnation INTEGER NOT NULL, is_deleted INTEGER NOT NULL, rounds BLOB NOT NULL);
CREATE TABLE eras (first_offset INTEGER PRIMARY KEY, incarnation INTEGER NOT NULL, salt INTEGER NOT NULL);
CREATE TABLE appends (number INTEGER PRIMARY KEY, last_offset INTEGER NOT NULL, ids BLOB NOT NULL);
CREATE TABLE shards (half_low INTEGER PRIMARY KEY, bits INTEGER, through INTEGER, checksum INTEGER, volume BLOB);
CREATE TABLE links (last_offset INTEGER PRIMARY KEY, links BLOB NOT NULL);
CREATE TABLE streams (name TEXT PRIMARY KEY, version INTEGER NOT NULL, offset INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE milestones (stream TEXT, version INTEGER, offset INTEGER NOT NULL, PRIMARY KEY (stream, version))
    WITHOUT ROWID;
CREATE TABLE progress (
    ids_floor INTEGER, converted_to INTEGER, stored_to INTEGER, frozen_to INTEGER, frozen_stored INTEGER);
INSERT INTO progress VALUES (0, 0, 0, 0, 0)
"""
CHUNK_BYTES = 32 << 10
"""The records of a proposal share rows, which is ten times cheaper than a row each. A row ends at about this size."""
CURSORS_MAX = 10_000
IDS_KEPT = 1_000_000
"""So many of the newest ids are kept even if their records are truncated, so that a retry is still recognised."""
STEP_RECORDS, STEP_BYTES = 2000, 4 << 20
"""One proposal deletes no more than this, because appends wait for it."""

_ROWS_AT_ONCE = 64
_CHUNKS_FROM = "SELECT * FROM chunks WHERE last_offset >= ? ORDER BY last_offset"
_decode_chunk = msgpack.Decoder(list[bytes]).decode

Stored = tuple[int, int, bytes]
"""A record's offset, time and data."""


class Unreadable(Exception):
    """A row is missing, or does not match its checksum. The file is damaged, or another program has changed it."""


class Head(NamedTuple):
    first: int
    last: int
    size_bytes: int
    truncated_ns: int
    """The time of the record before the first, or 0."""


def head_of(db: Connection) -> Head:
    return Head(*db.execute("SELECT * FROM head").fetchone())


def has_version_2(db: Connection) -> bool:
    return bool(db.execute("SELECT 1 FROM sqlite_master WHERE name = 'eras'").fetchall())


def packed(value: object) -> bytes:
    """Indexes have a checksum of their own, because a node answers from them before other nodes have voted."""
    data = msgpack.encode(value)
    return int(crc_of(data)).to_bytes(4) + data


def unpacked(blob: bytes) -> Any:
    if crc_of(data := blob[4:]) != int.from_bytes(blob[:4]):
        raise Unreadable("a row of an index does not match its checksum")
    return msgpack.decode(data)


def in_groups(db: Connection, sql: str, rows: Sequence[Sequence[object]]) -> Iterator[Cursor]:
    """Run ``sql`` with these rows in place of its ``{}``, as far as the iterator is read.

    A statement with many rows is quicker than one for each. Only powers of two occur, so all stay compiled.
    """
    at = 0
    while at < len(rows):
        count = min(1 << ((len(rows) - at).bit_length() - 1), _ROWS_AT_ONCE)
        values = ", ".join([f"({', '.join('?' * len(rows[0]))})"] * count)
        yield db.execute(sql.format(values), list(chain.from_iterable(rows[at : at + count])))
        at += count


# -- records ---------------------------------------------------------------------------------------


def records_from(db: Connection, start: int) -> Iterator[Stored]:
    """The stored records from an offset on. Rows are read only as far as the iterator is."""
    for last, time_ns, blob in db.execute(_CHUNKS_FROM, (start,)):
        chunk = _decode_chunk(blob)[start - last - 1 :]
        for offset, data in enumerate(chunk, last + 1 - len(chunk)):
            yield offset, time_ns, data


def chunk_at(db: Connection, offset: int) -> tuple[range, int, list[bytes]]:
    """The offsets, the time and the records of the row that has this offset."""
    for last, time_ns, blob in db.execute(f"{_CHUNKS_FROM} LIMIT 1", (offset,)).fetchall():
        chunk = _decode_chunk(blob)
        if offset in (offsets := range(last + 1 - len(chunk), last + 1)):
            return offsets, time_ns, chunk
    raise Unreadable(f"record {offset} is missing")


def time_of(db: Connection, head: Head, offset: int) -> int:
    """The time of a record, or 0 if it is not known."""
    if not head.first <= offset <= head.last:
        return head.truncated_ns if offset == head.first - 1 else 0
    query = "SELECT time_ns FROM chunks WHERE last_offset >= ? ORDER BY last_offset LIMIT 1"
    return int(db.execute(query, (offset,)).fetchall()[0][0])


def add_records(db: Connection, records: list[bytes], after: int, time_ns: int) -> None:
    total, start, size = sum(map(len, records)), 0, 0
    for end, data in enumerate(records, 1) if total >= CHUNK_BYTES else [(len(records), b"")]:
        size += len(data)
        if size >= CHUNK_BYTES or end == len(records):
            db.execute(
                "INSERT INTO chunks VALUES (?, ?, ?)", (after + end, time_ns, msgpack.encode(records[start:end]))
            )
            start, size = end, 0
    db.execute("UPDATE head SET last_offset = ?, size_bytes = size_bytes + ?", (after + len(records), total))


def truncate(db: Connection, before: int) -> range:
    """Delete some of the records before this offset, and return the offsets that are gone."""
    head = first, last, _, time_ns = head_of(db)
    # An offset beyond the end is refused, and not taken to mean everything. Otherwise a retry could delete records that
    # were appended after the first try.
    if before > last + 1:
        raise ProposalRejected(f"nothing was truncated, because the log ends at offset {last}, not at {before - 1}")
    size = 0
    for record in islice(records_from(db, first), min(max(before - first, 0), STEP_RECORDS)):
        first, time_ns, size = record[0] + 1, record[1], size + len(record[2])
        if size >= STEP_BYTES:
            break
    db.execute("DELETE FROM chunks WHERE last_offset < ?", (first,))
    for its_last, _, blob in db.execute(f"{_CHUNKS_FROM} LIMIT 1", (first,)).fetchall():
        rest = msgpack.encode(_decode_chunk(blob)[first - its_last - 1 :])
        db.execute("UPDATE chunks SET records = ? WHERE last_offset = ?", (rest, its_last))
    db.execute(
        "UPDATE head SET first_offset = ?, size_bytes = size_bytes - ?, truncated_ns = ?", (first, size, time_ns)
    )
    return range(head.first, first)


# -- cursors ---------------------------------------------------------------------------------------


def is_restored(cursor: Sequence[Any], incarnation: int) -> bool:
    """Whether this row of ``cursors`` was last saved in an earlier incarnation. Version 1 does not record that."""
    return len(cursor) > 2 and cursor[2] < incarnation


def set_cursor(db: Connection, change: SetCursor) -> Position:
    head, name, offset = head_of(db), change.name, change.offset
    row = db.execute("SELECT * FROM cursors WHERE name = ?", (name,)).fetchone()
    if change.confirms:
        offset = row[1] if row else None
    elif offset is None:
        db.execute("DELETE FROM cursors WHERE name = ?", (name,))
    elif row and is_restored(row, change.incarnation):
        return Position(None, head.last, is_restored=True)
    elif offset > head.last or (change.time_ns and time_of(db, head, offset) not in (0, change.time_ns)):
        return Position(None, head.last)
    elif row:
        offset = offset if change.rewind else max(offset, row[1])
        db.execute("UPDATE cursors SET offset = ? WHERE name = ?", (offset, name))
    elif db.execute("SELECT count(*) FROM cursors").fetchone()[0] < CURSORS_MAX:
        db.execute("INSERT INTO cursors (name, offset) VALUES (?, ?)", (name, offset))
    else:
        raise ProposalRejected(f"the log has {CURSORS_MAX} cursors, which is the limit; delete those that are unused")
    if change.incarnation and (change.confirms or not row):
        db.execute("UPDATE cursors SET incarnation = max(incarnation, ?) WHERE name = ?", (change.incarnation, name))
    return Position(offset, head.last)
