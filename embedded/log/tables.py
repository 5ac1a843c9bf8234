"""The tables of a ``Log``, and what its proposals do to them.

The schema, the proposals and their effects are a stored format, on which all releases must agree (docs/formats.md).
"""

from collections.abc import Iterator
from hashlib import blake2b
from itertools import chain, islice
from sqlite3 import Connection
from typing import NamedTuple

from msgspec import Struct, msgpack

from ...api.records import Append, Appended, AppendStatus, Name, Offset, StoredRecord
from ...base.errors import ProposalRejected
from ...machines.protocols import ApplyContext

SCHEMA = """
CREATE TABLE head (first_offset INTEGER, last_offset INTEGER, size_bytes INTEGER, truncated_ns INTEGER);
CREATE TABLE chunks (last_offset INTEGER PRIMARY KEY, time_ns INTEGER NOT NULL, records BLOB NOT NULL);
CREATE TABLE ids (number INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, offset INTEGER NOT NULL, digest BLOB NOT NULL);
CREATE TABLE cursors (name TEXT PRIMARY KEY, offset INTEGER NOT NULL);
INSERT INTO head VALUES (1, 0, 0, 0)
"""
CHUNK_BYTES = 32 << 10
"""The records of a proposal share rows, which is ten times cheaper than a row each. A row ends at about this size."""
IDS_KEPT = 1_000_000
"""So many of the newest ids are kept even if their records are truncated, so that a retry is still recognised."""
CURSORS_MAX = 10_000
STEP_RECORDS, STEP_BYTES = 2000, 4 << 20
"""One proposal deletes no more than this, because appends wait for it."""

_IDS_AT_ONCE = 64
_KNOWN_IDS = f"SELECT id, offset, digest FROM ids WHERE id IN ({', '.join('?' * _IDS_AT_ONCE)})"
_APPENDED = AppendStatus.APPENDED
_CHUNKS_FROM = "SELECT * FROM chunks WHERE last_offset >= ? ORDER BY last_offset"
_FORGET_IDS = f"""DELETE FROM ids WHERE offset < ? AND number <= min(
    (SELECT min(number) FROM ids) + {2 * STEP_RECORDS}, (SELECT max(number) FROM ids) - ?)"""
_decode_chunk = msgpack.Decoder(list[bytes]).decode


class Appends(Struct, tag="append", array_like=True):
    appends: list[Append]


class Truncate(Struct, tag="truncate", array_like=True):
    before: Offset


class SetCursor(Struct, tag="cursor", array_like=True):
    name: Name
    offset: Offset | None
    """None deletes the cursor."""
    time_ns: Offset = 0
    rewind: bool = False


Change = Appends | Truncate | SetCursor


class Position(Struct):
    """``offset`` is a cursor's offset, or the first one left by a truncation. ``last`` is the log's last offset."""

    offset: int | None
    last: int


class Head(NamedTuple):
    first: int
    last: int
    size_bytes: int
    truncated_ns: int
    """The time of the record before the first, or 0."""


def head_of(db: Connection) -> Head:
    return Head(*db.execute("SELECT * FROM head").fetchone())


def records_from(db: Connection, start: int) -> Iterator[StoredRecord]:
    """The stored records from an offset on. Rows are read only as far as the iterator is."""
    for last, time_ns, packed in db.execute(_CHUNKS_FROM, (start,)):
        chunk = _decode_chunk(packed)[start - last - 1 :]
        for offset, data in enumerate(chunk, last + 1 - len(chunk)):
            yield StoredRecord(offset, time_ns, data)


def time_of(db: Connection, head: Head, offset: int) -> int:
    """The time of a record, or 0 if it is not known."""
    if not head.first <= offset <= head.last:
        return head.truncated_ns if offset == head.first - 1 else 0
    query = "SELECT time_ns FROM chunks WHERE last_offset >= ? ORDER BY last_offset LIMIT 1"
    return int(db.execute(query, (offset,)).fetchall()[0][0])


def apply(db: Connection, context: ApplyContext, change: Change) -> list[Appended] | Position:
    match change:
        case Appends():
            return _append(db, context.time_ns, change.appends)
        case Truncate():
            return _truncate(db, change.before)
        case SetCursor():
            return _set_cursor(db, change)


def _append(db: Connection, time_ns: int, appends: list[Append]) -> list[Appended]:
    known, head = _known_ids(db, [each.id for each in appends]), head_of(db)
    last, results, records, ids = head.last, list[Appended](), list[bytes](), []
    for each in appends:
        digest = blake2b(msgpack.encode(each.records), digest_size=8).digest()
        if earlier := known.get(each.id):
            status = AppendStatus.REPLAYED if earlier[1] == digest else AppendStatus.ID_REUSED
            results.append(Appended(status, earlier[0]))
        elif each.expected is not None and each.expected != last:
            results.append(Appended(AppendStatus.CONFLICT, last))
        else:
            records += each.records
            last += len(each.records)
            known[each.id] = last, digest
            ids.append((each.id, last, digest))
            results.append(Appended(_APPENDED, last))
    if records:
        db.executemany("INSERT INTO chunks VALUES (?, ?, ?)", _chunks_of(records, head.last, time_ns))
        _add_ids(db, ids)
        db.execute("UPDATE head SET last_offset = ?, size_bytes = size_bytes + ?", (last, sum(map(len, records))))
    return results


def _chunks_of(records: list[bytes], after: int, time_ns: int) -> Iterator[tuple[int, int, bytes]]:
    start = size = 0
    for end, data in enumerate(records, 1):
        size += len(data)
        if size >= CHUNK_BYTES or end == len(records):
            yield after + end, time_ns, msgpack.encode(records[start:end])
            start, size = end, 0


def _add_ids(db: Connection, ids: list[tuple[str, int, bytes]]) -> None:
    """A statement with many rows is quicker than one for each. Only powers of two occur, so all stay compiled."""
    while ids:
        count = min(1 << (len(ids).bit_length() - 1), _IDS_AT_ONCE)
        values = ", ".join(["(?, ?, ?)"] * count)
        db.execute(f"INSERT INTO ids (id, offset, digest) VALUES {values}", list(chain.from_iterable(ids[:count])))
        ids = ids[count:]


def _known_ids(db: Connection, ids: list[str]) -> dict[str, tuple[int, bytes]]:
    known = {}
    for at in range(0, len(ids), _IDS_AT_ONCE):
        some = ids[at : at + _IDS_AT_ONCE]
        # The ids are padded with NULL to one length, so that SQLite compiles only one statement.
        for name, offset, digest in db.execute(_KNOWN_IDS, some + [None] * (_IDS_AT_ONCE - len(some))).fetchall():
            known[name] = offset, digest
    return known


def _truncate(db: Connection, before: int) -> Position:
    first, last, _, time_ns = head_of(db)
    # An offset beyond the end is refused, and not taken to mean everything. Otherwise a retry could delete records that
    # were appended after the first try.
    if before > last + 1:
        raise ProposalRejected(f"nothing was truncated, because the log ends at offset {last}, not at {before - 1}")
    size = 0
    for record in islice(records_from(db, first), min(max(before - first, 0), STEP_RECORDS)):
        first, time_ns, size = record.offset + 1, record.time_ns, size + len(record.data)
        if size >= STEP_BYTES:
            break
    db.execute("DELETE FROM chunks WHERE last_offset < ?", (first,))
    for its_last, _, packed in db.execute(f"{_CHUNKS_FROM} LIMIT 1", (first,)).fetchall():
        rest = msgpack.encode(_decode_chunk(packed)[first - its_last - 1 :])
        db.execute("UPDATE chunks SET records = ? WHERE last_offset = ?", (rest, its_last))
    db.execute(_FORGET_IDS, (first, IDS_KEPT))
    db.execute(
        "UPDATE head SET first_offset = ?, size_bytes = size_bytes - ?, truncated_ns = ?", (first, size, time_ns)
    )
    return Position(first, last)


def _set_cursor(db: Connection, change: SetCursor) -> Position:
    head, name, offset = head_of(db), change.name, change.offset
    if offset is None:
        db.execute("DELETE FROM cursors WHERE name = ?", (name,))
        return Position(None, head.last)
    if offset > head.last or (change.time_ns and time_of(db, head, offset) not in (0, change.time_ns)):
        return Position(None, head.last)
    if row := db.execute("SELECT offset FROM cursors WHERE name = ?", (name,)).fetchone():
        offset = offset if change.rewind else max(offset, row[0])
        db.execute("UPDATE cursors SET offset = ? WHERE name = ?", (offset, name))
    elif db.execute("SELECT count(*) FROM cursors").fetchone()[0] < CURSORS_MAX:
        db.execute("INSERT INTO cursors VALUES (?, ?)", (name, offset))
    else:
        raise ProposalRejected(f"the log has {CURSORS_MAX} cursors, which is the limit; delete those that are unused")
    return Position(offset, head.last)
