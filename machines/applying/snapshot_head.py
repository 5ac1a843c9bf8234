"""The start of an embedded machine's snapshot: a head and chunks of ids. The application's chunks follow, unchanged.

Format 2 adds the machine's version, its endings and what a machine on disk needs. Format 3 adds the commands that
a machine in memory has rejected or abandoned, and the newest forgotten index. Each is written only if it is needed.
"""

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from ...api.proposals.envelope import SNAPSHOT_MAGIC
from ...base.errors import StorageCorrupt, StorageFormatUnknown
from ...raft.node.apply.plain_log import PlainLog
from .dedupe import Ids, Remembered
from .program import Program

FORMAT_VERSION = 3
_FIELDS_OF_FORMAT = {1: 3, 2: 6, 3: 8}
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


def write_head(
    applied: int, ids: Ids, version: int, disk: DiskHead | None = None, undone: list[int] | None = None
) -> Iterator[bytes]:
    """Capture the ids now. The chunks may be read later, on another thread."""
    records = ids.records()
    starts = range(0, len(records), _IDS_IN_A_CHUNK)
    endings = dict(ids.endings) or None
    head = Head(applied, ids.forgotten_ns, len(starts), version, disk, endings, undone, ids.forgotten_index)
    number = 3 if undone or ids.forgotten_index else 1 if version == 1 and disk is None and not endings else 2

    def chunks() -> Iterator[bytes]:
        yield SNAPSHOT_MAGIC + bytes((number,)) + msgspec.msgpack.encode(head[: _FIELDS_OF_FORMAT[number]])
        for start in starts:
            yield msgspec.msgpack.encode(records[start : start + _IDS_IN_A_CHUNK])

    return chunks()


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


def read_head(chunks: Iterator[bytes], program: Program, *, on_disk: bool) -> tuple[Head | None, Ids]:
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
    try:
        for _ in range(head.id_chunks):
            records += msgspec.msgpack.decode(next(chunks, b""), type=list[Remembered])
    except msgspec.DecodeError as error:
        raise _unreadable(error) from error
    ids = Ids(records, head.forgotten_ns, head.forgotten_index)
    ids.endings = dict(head.endings or {})
    return head, ids


def _unreadable(error: Exception) -> StorageCorrupt:
    return StorageCorrupt(f"the ids in a snapshot cannot be read: {error}")
