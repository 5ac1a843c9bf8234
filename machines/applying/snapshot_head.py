"""The start of an embedded machine's snapshot: a head and chunks of ids. The application's chunks follow, unchanged.

Format 2 adds the machine's version, its endings and what a machine on disk needs. Format 3 adds the commands that
a machine in memory has rejected or abandoned, and the newest forgotten index. Format 4 adds the two indexes of ids,
which exist only under version 4 of the rules. Each is written only if it is needed.
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import NamedTuple

import msgspec

from ...api.proposals.envelope import SNAPSHOT_MAGIC
from ...base.errors import StorageCorrupt, StorageFormatUnknown
from ...raft.core.contents import Contents, Volume
from ...raft.core.id_index import StoredIndex, StoredShard
from ...raft.node.apply.plain_log import PlainLog
from .dedupe import Ids, Remembered
from .dropped_ids import Span
from .program import Program

FORMAT_VERSION = 4
_FIELDS_OF_FORMAT = {1: 3, 2: 6, 3: 8, 4: 10}
_IDS_IN_A_CHUNK = 1000


class Position(NamedTuple):
    """The last entry that reached a machine on disk."""

    index: int = 0  # type: ignore[assignment]  # shadows tuple.index, which is not used
    term: int = 0
    time_ns: int = 0


class DiskHead(NamedTuple):
    position: Position
    whole: bool
    """Whether the application's chunks follow. Otherwise its files are durable up to ``position``."""
    tracked_from: int
    unapplied: list[int]
    """The proposals from ``tracked_from`` on that had no effect. The ids alone would not show rejections."""


class IndexHead(NamedTuple):
    floor: int
    next_volume: int
    shards: int
    """Each shard has a chunk of ids, after those of the records."""


class Head(NamedTuple):
    applied: int
    forgotten_ns: int
    id_chunks: int
    version: int = 1
    disk: DiskHead | None = None
    endings: dict[str, int] | None = None
    undone: list[int] | None = None
    """The first item is the index from which the list is complete. The rest are rejected or abandoned entries."""
    forgotten_index: int = 0
    spans: list[Span] | None = None
    indexes: tuple[IndexHead, IndexHead] | None = None
    """Those of the dropped ids, and of the commands' ids."""


def write_head(
    applied: int, ids: Ids, version: int, disk: DiskHead | None = None, undone: list[int] | None = None
) -> Contents:
    """Capture the ids now. The chunks may be read later, on another thread."""
    records = ids.records()
    starts = range(0, len(records), _IDS_IN_A_CHUNK)
    endings = dict(ids.endings) or None
    head = Head(applied, ids.forgotten_ns, len(starts), version, disk, endings, undone, ids.forgotten_index)
    number = 3 if undone or ids.forgotten_index else 1 if version == 1 and disk is None and not endings else 2
    shards: list[StoredShard] = []
    if ids.dropped.count or ids.dropped.floor or ids.commands.count:
        stored = ids.dropped.capture(), ids.commands.capture()
        dropped, commands = (IndexHead(each.floor, each.next_volume, len(each.shards)) for each in stored)
        number, shards = 4, stored[0].shards + stored[1].shards
        head = head._replace(
            id_chunks=len(starts) + len(shards), spans=list(ids.dropped.spans), indexes=(dropped, commands)
        )

    def chunks() -> Iterator[bytes]:
        yield SNAPSHOT_MAGIC + bytes((number,)) + msgspec.msgpack.encode(head[: _FIELDS_OF_FORMAT[number]])
        for start in starts:
            yield msgspec.msgpack.encode(records[start : start + _IDS_IN_A_CHUNK])
        yield from map(msgspec.msgpack.encode, shards)

    return Contents(ids.volumes, chunks())


def decode_head(chunk: bytes) -> Head:
    """Raises :class:`StorageCorrupt` or :class:`StorageFormatUnknown`."""
    if len(chunk) < 4 or not 1 <= chunk[3] <= FORMAT_VERSION:
        raise StorageFormatUnknown(
            f"the state machine snapshot has format {chunk[3] if len(chunk) > 3 else '-'}; this version reads up to "
            f"{FORMAT_VERSION}",
            next_step="install the version that wrote it",
        )
    try:
        return msgspec.msgpack.decode(chunk[4:], type=Head)
    except msgspec.DecodeError as error:
        raise _unreadable(error) from error


def without_files(chunk: bytes) -> bytes:
    """The head of a whole snapshot of a machine on disk, changed to say that the application's chunks do not follow."""
    head = decode_head(chunk)
    head = head._replace(disk=head.disk and head.disk._replace(whole=False))
    return chunk[:4] + msgspec.msgpack.encode(head[: _FIELDS_OF_FORMAT[chunk[3]]])


def read_head(
    chunks: Iterator[bytes], volumes: Iterable[Volume], program: Program, *, on_disk: bool
) -> tuple[Head | None, Ids]:
    """Read up to the application's chunks. There is no head if the snapshot is from before the first command.

    Raises :class:`StorageCorrupt`, :class:`StorageFormatUnknown` or :class:`MachineTooOld`.
    """
    first = next(chunks, b"")
    if not first.startswith(SNAPSHOT_MAGIC):
        if PlainLog.prepare([first, *chunks]):
            raise StorageFormatUnknown(
                "the snapshot covers entries that were proposed while the node had no state machine",
                next_step="start it without one, or with a new data directory",
            )
        return None, Ids()
    head = decode_head(first)
    if (head.disk is not None) != on_disk:
        theirs, own = ("in memory", "on disk") if on_disk else ("on disk", "in memory")
        raise StorageFormatUnknown(
            f"the snapshot is of a state machine {theirs}, and this program has one {own}",
            next_step=f"start the node with its machine {theirs}; to change the kind, copy the state to a new cluster",
        )
    program.require(head.version, "the snapshot")
    records: list[Remembered] = []
    count = sum([each.shards for each in head.indexes or ()])
    try:
        for _ in range(head.id_chunks - count):
            records += msgspec.msgpack.decode(next(chunks, b""), type=list[Remembered])
        shards = iter([msgspec.msgpack.decode(next(chunks, b""), type=StoredShard) for _ in range(count)])
    except msgspec.DecodeError as error:
        raise _unreadable(error) from error
    ids, volumes = Ids(records, head.forgotten_ns, head.forgotten_index), list(volumes)
    for index, stored in zip((ids.dropped, ids.commands), head.indexes or (), strict=False):
        index.restore(StoredIndex(stored.floor, stored.next_volume, list(islice(shards, stored.shards))), volumes)
    ids.dropped.continue_with(head.spans or ())
    ids.endings = dict(head.endings or {})
    return head, ids


def _unreadable(error: Exception) -> StorageCorrupt:
    return StorageCorrupt(f"the ids in a snapshot cannot be read: {error}")
