"""What the proposals do from version 2 of a ``Log`` on. It is a stored format (docs/formats.md)."""

from collections.abc import Callable, Iterator
from itertools import chain, islice, repeat
from sqlite3 import Connection

from msgspec.msgpack import encode
from xxhash import xxh3_64_intdigest as hash_of

from ...api.records import Append, Appended, AppendStatus
from ...base.errors import ProposalRejected
from . import delivery_rows, first_version, tables
from .changes import Appends, Change, Convert, DeliveryChange, Position, SetCursor, Truncate, in_second_form
from .ids import AppendIds, Earlier
from .queries import A_CURSOR_EACH, shared_cursor
from .streams import Stream, Tips

_APPENDED = AppendStatus.APPENDED


class State:
    """The indexes in memory, which follow the tables. Discard it if a proposal or a batch is rolled back."""

    def __init__(self, db: Connection, read_volume: Callable[[int, int, int], bytes]) -> None:
        self._db = db
        self.ids, self.tips = AppendIds(db, read_volume), Tips(db)
        self._incarnation: int = db.execute("SELECT coalesce(max(incarnation), 0) FROM eras").fetchone()[0]

    def apply(self, time_ns: int, change: Change) -> list[Appended] | Position:
        db = self._db
        match change := in_second_form(change):
            case Appends():
                return self._append(time_ns, change)
            case SetCursor():
                return self._set_cursor(change)
            case Truncate():
                delivery_rows.check_truncation(db, change.before)
                self.tips.forget(gone := tables.truncate(db, change.before))
                self.ids.forget(gone.stop)
            case Convert():
                self.ids.convert()
            case _ if isinstance(change, DeliveryChange):
                return delivery_rows.apply(db, change)
        return Position(*tables.head_of(db)[:2])

    def stream(self, name: str, first: int) -> Stream:
        return Stream(self._db, name, first, self.tips.glimpse(name).tip)

    def _set_cursor(self, change: SetCursor) -> Position:
        db, version = self._db, 0
        for (stream,) in db.execute("SELECT stream FROM cursors WHERE name = ?", (change.name,)).fetchall():
            if stream and change.stream not in ("", stream):
                raise ProposalRejected(f"{shared_cursor(change.name, stream)}; {A_CURSOR_EACH}")
        if (position := tables.set_cursor(db, change)).offset is not None and not change.confirms:
            if change.stream:
                first = tables.head_of(db).first
                version = self.stream(change.stream, first).last_before(max(position.offset + 1, first)).version
            db.execute(
                "UPDATE cursors SET stream = ?, version = ? WHERE name = ?", (change.stream, version, change.name)
            )
        return position

    def _append(self, time_ns: int, change: Appends) -> list[Appended]:
        db, tips, known = self._db, self.tips, self.ids.known(change.appends)
        after = last = tables.head_of(db).last
        if names := _streams_in(change.appends):
            tips.begin(names)
        results, records, ids = list[Appended](), list[bytes](), dict[str, Earlier]()
        for each in change.appends:
            name, streams, digest = each.id, each.streams, hash_of(encode((each.records, each.streams)))
            if earlier := ids.get(name) or known.get(name):
                is_old = type(earlier[1]) is bytes and streams is None
                is_same = earlier[1] == (first_version.digest_of(each) if is_old else digest)
                results.append(Appended(AppendStatus.REPLAYED if is_same else AppendStatus.ID_REUSED, earlier[0]))
            elif (each.expected or each.expected == 0) and (conflict := self._conflict(each, last)):
                results.append(conflict)
            else:
                if type(streams) is str and len(each.records) == 1:  # This is by far the most common case.
                    tips.add(streams, last + 1)
                elif names:
                    for offset, stream in enumerate(_stream_of_each(each), last + 1):
                        tips.add(stream, offset)
                records += each.records
                last += len(each.records)
                ids[name] = last, digest
                results.append(Appended(_APPENDED, last))
        if records:
            if change.incarnation > self._incarnation:
                self._incarnation = change.incarnation
                db.execute("INSERT INTO eras VALUES (?, ?, ?)", (after + 1, change.incarnation, change.salt))
            tables.add_records(db, records, after, time_ns)
            self.ids.keep(ids, last)
            tips.end(last)
        return results

    def _conflict(self, append: Append, last: int) -> Appended | None:
        if not isinstance(append.expected, dict):
            return None if append.expected == last else Appended(AppendStatus.CONFLICT, last)
        for stream, expected in append.expected.items():
            if (version := self.tips.version_of(stream)) != expected:
                return Appended(AppendStatus.CONFLICT, version, stream)
        return None


def _streams_in(appends: list[Append]) -> list[str]:
    names = list[str]()
    for each in appends:
        if type(streams := each.streams) is str:
            names.append(streams)
        elif streams:
            names += streams
        if each.expected and type(each.expected) is dict:
            names += each.expected
    return names


def _stream_of_each(append: Append) -> Iterator[str]:
    """A node refuses a list of another length than the records. If one gets into the log anyway, it does no harm."""
    streams = append.streams or ""
    if isinstance(streams, str):
        return repeat(streams, len(append.records))
    return islice(chain(streams, repeat("")), len(append.records))
