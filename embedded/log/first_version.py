"""Version 1 of a ``Log``, which keeps each id in a row. It runs before feature level 9, and replays stored entries."""

from hashlib import blake2b
from sqlite3 import Connection

from msgspec import msgpack

from ...api.records import Append, AppendStatus
from ...base.errors import ProposalRejected
from . import tables
from .changes import Appends, Change, FirstAppends, FirstSetCursor, Position, SetCursor, Truncate, in_second_form

_FORGET_IDS = f"""DELETE FROM ids WHERE offset < ? AND number <= min(
    (SELECT min(number) FROM ids) + {2 * tables.STEP_RECORDS}, (SELECT max(number) FROM ids) - ?)"""

Result = tuple[AppendStatus, int]
"""It is decoded as an ``Appended``. It lacks the later field, because a replay must give the first results' bytes."""


def apply(db: Connection, time_ns: int, change: Change) -> list[Result] | Position:
    match in_second_form(change) if type(change) in (FirstAppends, FirstSetCursor, Truncate) else None:
        case Appends(appends):
            return _append(db, time_ns, appends)
        case Truncate(before):
            first = tables.truncate(db, before).stop
            db.execute(_FORGET_IDS, (first, tables.IDS_KEPT))
            return Position(first, tables.head_of(db).last)
        case SetCursor() as cursor:
            return tables.set_cursor(db, cursor)
    raise ProposalRejected("this needs version 2 of the log:  fencepost cluster upgrade")


def digest_of(append: Append) -> bytes:
    return blake2b(msgpack.encode(append.records), digest_size=8).digest()


def known_ids(db: Connection, appends: list[Append]) -> dict[str, tuple[int, bytes]]:
    """The offset and the digest of each of their ids that the table has."""
    query = "SELECT id, offset, digest FROM ids WHERE id IN ({})"
    found = tables.in_groups(db, query, [(each.id,) for each in appends])
    return {name: (offset, digest) for rows in found for name, offset, digest in rows.fetchall()}


def _append(db: Connection, time_ns: int, appends: list[Append]) -> list[Result]:
    known, after = known_ids(db, appends), tables.head_of(db).last
    last, results, records, ids = after, list[Result](), list[bytes](), []
    for each in appends:
        digest = digest_of(each)
        if earlier := known.get(each.id):
            status = AppendStatus.REPLAYED if earlier[1] == digest else AppendStatus.ID_REUSED
            results.append((status, earlier[0]))
        elif each.expected is not None and each.expected != last:
            results.append((AppendStatus.CONFLICT, last))
        else:
            records += each.records
            last += len(each.records)
            known[each.id] = last, digest
            ids.append((each.id, last, digest))
            results.append((AppendStatus.APPENDED, last))
    if records:
        tables.add_records(db, records, after, time_ns)
        list(tables.in_groups(db, "INSERT INTO ids (id, offset, digest) VALUES {}", ids))
    return results
