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
from ...raft.core.contents import REPAIR_VOLUME, Volume
from .command_state import CommandState
from .record import CommandRecord, HistoryRow, RecordOfRow, as_stored, attach_metadata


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


_HEADER = Struct(">IIII")
"""The header of a block: the length and checksum of the block's head, then the length and checksum of its body."""

_encode = msgspec.msgpack.Encoder().encode
_decode_head = msgspec.msgpack.Decoder(Head).decode
_decode_body = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_compact = msgspec.msgpack.Decoder(_Compact).decode
_decode_rows = msgspec.msgpack.Decoder(list[HistoryRow]).decode
_decode_full = msgspec.msgpack.Decoder(RecordOfRow).decode
_plain, _of_row = attrgetter(*_Compact._fields[:-1]), attrgetter(*_Compact._fields)
_shared = attrgetter("rows", "submitted_ns", "term", "effect")
"""The fields that consecutive commands must have in common to form one run.

A command with its own full history is always alone in its run, because its first history row holds its log index.
"""


def encode_block(commands: list[CommandRecord]) -> tuple[Head, bytes]:
    runs = []
    records: list[Any] = []
    for (rows, submitted_ns, term, effect), group in groupby(commands, _shared):
        run = list(group)
        first = run[0]
        records += run if first.stored_digest else [_of_row(each) if each.receipt else _plain(each) for each in run]
        shared = msgspec.Raw(_encode([] if first.stored_digest else rows))
        runs.append(Run(len(run), first.resource, effect, first.state, term, submitted_ns, first.finished_ns, shared))
    head = Head([each.operation_id for each in commands], [each.index for each in commands], runs)
    return head, _pack(head, records)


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


class Block:
    """A block's location, and enough metadata to skip it in a listing. Reads raise :class:`StorageError`."""

    __slots__ = ("header", "indexes", "offset", "size", "states", "volume")
    indexes: Sequence[int]
    """The log indexes of the block's commands, sorted."""
    states: tuple[CommandState, ...]

    def __init__(self, volume: Volume, offset: int) -> None:
        self.volume = volume
        self.offset = offset
        self.header = volume.read(offset, _HEADER.size).ljust(_HEADER.size)
        head_bytes, _, body_bytes, _ = _HEADER.unpack(self.header)
        self.size: int = _HEADER.size + head_bytes + body_bytes
        if not head_bytes or offset + self.size > volume.name.size:
            raise self._damaged("length")

    @property
    def hash(self) -> int:
        """The block's contribution to the state digest."""
        return int(google_crc32c.value(self.header)) ** 2

    def head(self) -> Head:
        head_bytes, checksum, _, _ = _HEADER.unpack(self.header)
        return _decode_head(self._read(0, head_bytes, checksum))

    def records(self) -> list[msgspec.Raw]:
        head_bytes, _, body_bytes, checksum = _HEADER.unpack(self.header)
        return _decode_body(self._read(head_bytes, body_bytes, checksum))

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
