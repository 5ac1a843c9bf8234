"""The tables of a ``Log``, and what its proposals do to them.

The schema, the proposals and their effects are a stored format, on which all releases must agree (docs/formats.md).
"""

from __future__ import annotations

from hashlib import blake2b
from sqlite3 import Connection
from typing import NamedTuple

from msgspec import Struct, msgpack

from ....api.records import Append, Appended, AppendStatus, Name, Offset
from ....base.errors import ProposalRejected
from ..protocols import ApplyContext

SCHEMA = """
CREATE TABLE head (first_offset INTEGER, last_offset INTEGER, size_bytes INTEGER, truncated_ns INTEGER);
CREATE TABLE records (offset INTEGER PRIMARY KEY, time_ns INTEGER NOT NULL, data BLOB NOT NULL);
CREATE TABLE ids (number INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, offset INTEGER NOT NULL, digest BLOB NOT NULL);
CREATE TABLE cursors (name TEXT PRIMARY KEY, offset INTEGER NOT NULL);
INSERT INTO head VALUES (1, 0, 0, 0)
"""
IDS_KEPT = 1_000_000
"""An id outlives its records while it is among this many newest ones, so that a quick truncation breaks no retry."""
CURSORS_MAX = 10_000
STEP_RECORDS, STEP_BYTES = 2000, 4 << 20
"""One proposal deletes no more than this, because appends wait for it."""

_IDS_AT_ONCE = 64
_KNOWN_IDS = f"SELECT id, offset, digest FROM ids WHERE id IN ({', '.join('?' * _IDS_AT_ONCE)})"
_FORGET_IDS = f"""DELETE FROM ids WHERE offset < ? AND number <= min(
    (SELECT min(number) FROM ids) + {2 * STEP_RECORDS}, (SELECT max(number) FROM ids) - ?)"""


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
    """The first offset after a truncation, or the offset of a cursor. ``last`` is that of the log."""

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


def time_of(db: Connection, head: Head, offset: int) -> int:
    """The time of a record, or 0 if it is not known."""
    if offset == head.first - 1:
        return head.truncated_ns
    row = db.execute("SELECT time_ns FROM records WHERE offset = ?", (offset,)).fetchone()
    return int(row[0]) if row else 0


def apply(db: Connection, context: ApplyContext, change: Change) -> list[Appended] | Position:
    match change:
        case Appends():
            return _append(db, context.time_ns, change.appends)
        case Truncate():
            return _truncate(db, change.before)
        case SetCursor():
            return _set_cursor(db, change)


def _append(db: Connection, time_ns: int, appends: list[Append]) -> list[Appended]:
    known, last, size = _known_ids(db, [each.id for each in appends]), head_of(db).last, 0
    results, records, ids = [], [], []
    for each in appends:
        digest = blake2b(msgpack.encode(each.records), digest_size=8).digest()
        if earlier := known.get(each.id):
            results.append(
                Appended(AppendStatus.REPLAYED if earlier[1] == digest else AppendStatus.ID_REUSED, earlier[0])
            )
        elif each.expected is not None and each.expected != last:
            results.append(Appended(AppendStatus.CONFLICT, last))
        else:
            for data in each.records:
                last, size = last + 1, size + len(data)
                records.append((last, time_ns, data))
            known[each.id] = last, digest
            ids.append((each.id, last, digest))
            results.append(Appended(AppendStatus.APPENDED, last))
    if records:
        db.executemany("INSERT INTO records VALUES (?, ?, ?)", records)
        db.executemany("INSERT INTO ids (id, offset, digest) VALUES (?, ?, ?)", ids)
        db.execute("UPDATE head SET last_offset = ?, size_bytes = size_bytes + ?", (last, size))
    return results


def _known_ids(db: Connection, ids: list[str]) -> dict[str, tuple[int, bytes]]:
    known = {}
    for at in range(0, len(ids), _IDS_AT_ONCE):
        some = ids[at : at + _IDS_AT_ONCE]
        # The list is filled up, because SQLite would have to compile a statement for each length.
        for name, offset, digest in db.execute(_KNOWN_IDS, some + [None] * (_IDS_AT_ONCE - len(some))).fetchall():
            known[name] = offset, digest
    return known


def _truncate(db: Connection, before: int) -> Position:
    first, last, _, time_ns = head_of(db)
    # Stopping at the end would not do. A retry could then delete records that were appended after the first try.
    if before > last + 1:
        raise ProposalRejected(f"nothing was truncated, because the log ends at offset {last}, not at {before - 1}")
    size = 0
    query = f"SELECT offset, time_ns, length(data) FROM records WHERE offset < ? ORDER BY offset LIMIT {STEP_RECORDS}"
    for offset, its_ns, length in db.execute(query, (before,)).fetchall():
        first, time_ns, size = offset + 1, its_ns, size + length
        if size >= STEP_BYTES:
            break
    db.execute("DELETE FROM records WHERE offset < ?", (first,))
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
