"""The encoding of a block of finished commands (docs/formats.md).

The head has what lookups, counts and retention need; the body has payloads and results. Each has its own checksum, so
the head can be read alone. Blocks enter the state digest: a change to these bytes needs a new feature level.
"""

from collections.abc import Sequence
from itertools import accumulate, groupby
from operator import attrgetter
from struct import Struct
from typing import Any, NamedTuple

import google_crc32c
import msgspec

from ...base.errors import StorageCorrupt
from ...base.levels import CAUSES_LEVEL
from ...raft.core.contents import REPAIR_VOLUME, Volume
from .command_state import CommandState
from .record import CommandRecord, HistoryRow, RecordOfRow, as_stored, attach_metadata, without_causes


class Run(msgspec.Struct, array_like=True, gc=False):
    """The fields that a run of consecutive commands in a block has in common."""

    length: int
    resource: str
    effect: str
    state: CommandState
    term: int
    submitted_ns: int
    finished_ns: int
    rows: msgspec.Raw
    """The encoded history rows (dispatch and success) that the run's commands share.

    It is an empty list if the run is a single command that is stored with its own history.
    """


class Head(NamedTuple):
    ids: list[str]
    indexes: list[int]
    runs: list[Run]


class _Compact(NamedTuple):
    lane: str
    payload: bytes
    result: bytes
    receipt: bytes = b""


class _Ids(msgspec.Struct, array_like=True, gc=False):
    """The beginning of a head."""

    ids: list[str]


class _Texts(msgspec.Struct, array_like=True, gc=False):
    """The beginning of a stored command, whether it is compact or full. Only a full one is long enough for an error."""

    compact_lane: str
    second: msgspec.Raw
    third: msgspec.Raw
    full_lane: Any = None
    payload: msgspec.Raw = msgspec.Raw()
    digest: Any = None
    index: int = 0
    term: int = 0
    submitted_ns: int = 0
    state: Any = None
    attempt: int = 0
    failures: int = 0
    lost_attempts: int = 0
    token: msgspec.Raw = msgspec.Raw()
    result: msgspec.Raw = msgspec.Raw()
    error: str = ""


ERRORS_KEPT = 512
"""A block's summary has its distinct errors only if they have at most this many characters in total."""

_HEADER = Struct(">IIII")
"""The header of a block: the length and checksum of the block's head, then the length and checksum of its body."""

_encode = msgspec.msgpack.Encoder().encode
_decode_head = msgspec.msgpack.Decoder(Head).decode
_decode_body = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_compact = msgspec.msgpack.Decoder(_Compact).decode
_decode_ids = msgspec.msgpack.Decoder(_Ids).decode
_decode_texts = msgspec.msgpack.Decoder(list[_Texts]).decode
_decode_rows = msgspec.msgpack.Decoder(list[HistoryRow]).decode
_decode_full = msgspec.msgpack.Decoder(RecordOfRow).decode
_plain, _of_row = attrgetter(*_Compact._fields[:-1]), attrgetter(*_Compact._fields)
_shared = attrgetter("rows", "submitted_ns", "term", "effect")
"""The fields that consecutive compact commands must have in common to form one run. Any other has its own run."""
_NO_ROWS = msgspec.Raw(_encode([]))


def encode_block(commands: list[CommandRecord], level: int) -> tuple[Head, bytes]:
    runs: list[Run] = []
    records: list[Any] = []
    if level < CAUSES_LEVEL:
        commands = list(map(without_causes, commands))
    for is_full, alike in groupby(commands, lambda each: each.stored_digest != b""):
        if is_full:
            records += (full := list(alike))
            runs += [_run(1, each, _NO_ROWS) for each in full]
            continue
        for (rows, *_), group in groupby(alike, _shared):
            run = list(group)
            records += [_of_row(each) if each.receipt else _plain(each) for each in run]
            runs.append(_run(len(run), run[0], msgspec.Raw(_encode(rows))))
    head = Head([each.operation_id for each in commands], [each.index for each in commands], runs)
    return head, _pack(head, records)


def _run(length: int, first: CommandRecord, rows: msgspec.Raw) -> Run:
    return Run(
        length, first.resource, first.effect, first.state, first.term, first.submitted_ns, first.finished_ns, rows
    )


def encode_rest(head: Head, records: list[msgspec.Raw], skipped: int) -> tuple[Head, bytes]:
    """Encode a block again without its first ``skipped`` commands. The cut must fall between two runs."""
    ends = accumulate(run.length for run in head.runs)
    runs = [run for run, end in zip(head.runs, ends, strict=True) if end > skipped]
    rest = Head(head.ids[skipped:], head.indexes[skipped:], runs)
    return rest, _pack(rest, records[skipped:])


def _pack(head: Head, records: list[Any]) -> bytes:
    front, body = _encode(head), _encode(records)
    return _HEADER.pack(len(front), google_crc32c.value(front), len(body), google_crc32c.value(body)) + front + body


def decode_record(operation_id: str, index: int, run: Run, record: msgspec.Raw) -> CommandRecord:
    rows = _decode_rows(run.rows)
    if not rows:
        return as_stored(_decode_full(record))
    lane, payload, result, receipt = _decode_compact(record)
    command = CommandRecord(
        *(operation_id, run.resource, run.effect, lane, payload, b"", index, run.term, run.submitted_ns, run.state),
        attempt=1,
        token=rows[-1].token,
        result=result,
        finished_ns=run.finished_ns,
        rows=rows,
        lane_position=index,
    )
    return attach_metadata(command, {}, receipt)


def packed(numbers: list[int]) -> Sequence[int]:
    """The same numbers in eight bytes each."""
    return memoryview(Struct(f"{len(numbers)}Q").pack(*numbers)).cast("Q")


def _marks(lanes: list[str]) -> bytes:
    return memoryview(Struct(f"{len(lanes)}q").pack(*map(hash, lanes))).cast("H")[::4].tobytes()


class Block:
    """A block's location, and enough metadata to skip it in a listing. Reads raise :class:`StorageError`."""

    __slots__ = ("header", "indexes", "lane_marks", "offset", "size", "summary", "volume")
    indexes: Sequence[int]
    """The log indexes of the block's commands, sorted."""
    summary: dict[str, tuple[Any, ...]]
    """For some fields, the distinct values that the commands have. Of the times it has the lowest and the highest."""

    def __init__(self, volume: Volume, offset: int) -> None:
        self.volume = volume
        self.offset = offset
        self.lane_marks = b""
        """Two bytes of the hash of each command's lane. It is empty until :meth:`note_texts` is called."""
        self.header = volume.read(offset, _HEADER.size).ljust(_HEADER.size)
        head_bytes, _, body_bytes, _ = _HEADER.unpack(self.header)
        self.size: int = _HEADER.size + head_bytes + body_bytes
        if not head_bytes or offset + self.size > volume.name.size:
            raise self._damaged("length")

    @property
    def hash(self) -> int:
        """The block's contribution to the state digest."""
        return int(google_crc32c.value(self.header)) ** 2

    def note_head(self, head: Head) -> None:
        self.indexes = packed(sorted(head.indexes))
        self.summary = {name: tuple(set(map(attrgetter(name), head.runs))) for name in ("state", "resource", "effect")}
        times = [run.submitted_ns for run in head.runs]
        self.summary["submitted_ns"] = min(times), max(times)

    def note_texts(self, lanes: list[str], errors: list[str]) -> None:
        """Remember a little of what only the body has, so that a later search seldom needs to read the payloads."""
        self.lane_marks = _marks(lanes)
        if sum(map(len, distinct := set(errors))) <= ERRORS_KEPT:
            self.summary["error"] = tuple(distinct)

    def maybe_in_lane(self, lane: str) -> list[int]:
        """The positions of the lane's commands, and seldom of others. :meth:`note_texts` must have been called."""
        if (mark := _marks([lane])) not in self.lane_marks:
            return []
        [wanted], marks = memoryview(mark).cast("H"), memoryview(self.lane_marks).cast("H")
        return [at for at, each in enumerate(marks) if each == wanted]

    def encoded_head(self) -> bytes:
        head_bytes, checksum, _, _ = _HEADER.unpack(self.header)
        return self._read(0, head_bytes, checksum)

    def head(self) -> Head:
        return _decode_head(self.encoded_head())

    def records(self) -> list[msgspec.Raw]:
        return _decode_body(self._body())

    def ids(self) -> list[str]:
        return _decode_ids(self.encoded_head()).ids

    def errors(self) -> list[str]:
        """The error of each command. This also calls :meth:`note_texts`, if the block was loaded from a snapshot."""
        texts = _decode_texts(self._body())
        errors = [each.error for each in texts]
        if not self.lane_marks:
            self.note_texts([each.full_lane if each.index else each.compact_lane for each in texts], errors)
        return errors

    def _body(self) -> bytes:
        head_bytes, _, body_bytes, checksum = _HEADER.unpack(self.header)
        return self._read(head_bytes, body_bytes, checksum)

    def _read(self, start: int, length: int, checksum: int) -> bytes:
        data = self.volume.read(self.offset + _HEADER.size + start, length)
        if google_crc32c.value(data) != checksum:
            raise self._damaged("checksum")
        return data

    def _damaged(self, what: str) -> StorageCorrupt:
        return StorageCorrupt(
            f"{self.volume.location} is damaged at offset {self.offset}: the {what} of a block is wrong",
            next_step=REPAIR_VOLUME,
        )
