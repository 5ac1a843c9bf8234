"""Reads and writes backups: self-contained snapshot files outside any data directory.

The file is a header followed by the unmodified contents of a snapshot. The header is big-endian and padded with zeros
to a multiple of 512 bytes::

    magic "fencebak" | version u16 | header bytes u32 | length u32, body | zeros | CRC-32C u32 of all before it

The body is a msgpack map (:class:`BackupLabel`). The size and checksum of the contents are known only at the end, so
the header is written last. Until then it is all zeros, which readers reject. The file is renamed into place after it is
synced, so a file with the final name is always complete.

A pipe cannot be rewound, so a backup that is written to one has version 2. Its header comes first, with size and
checksum 0, and a trailer after the contents has their real values::

    magic "fenceend" | size u64 | CRC-32C u32
"""

import contextlib
import io
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from struct import Struct
from typing import IO, Any, NamedTuple

import google_crc32c
import msgpack

from ...base.errors import (
    NotFound,
    SnapshotDamaged,
    SnapshotExists,
    SnapshotForeign,
    StorageError,
    StorageFormatUnknown,
    UnknownEntry,
)
from ...raft.core.configuration import decode_configuration, encode_configuration
from ...raft.core.contents import CATALOG_HEAD_BYTES, Contents, Volume, catalog_bytes, decode_catalog
from ...raft.core.entry import Snapshot
from ..disk import Disk, write_fully
from ..failures import disk_errors, disk_failure
from ..log.records import SECTOR_BYTES
from ..statefiles import TEMPORARY, create_anew

MAGIC = b"fencebak"
VERSION = 1
STREAM_VERSION = 2
READ_BYTES = 1 << 20
HEADER_BYTES_MAX = 1 << 24
"""A longer header is treated as damage and is not read into memory."""

_START = Struct(">8sHII")
_CHECK = Struct(">I")
_TRAILER = Struct(">8sQI")
_TRAILER_MAGIC = b"fenceend"
_LARGEST = (1 << 64) - 1
"""The integer with the longest msgpack encoding, used to size the header."""


class BackupLabel(NamedTuple):
    """The metadata in a backup's header."""

    cluster_id: str
    incarnation: int
    """The source cluster's incarnation. A restore uses a higher one."""
    node_id: str
    """The node it was saved from."""
    program: str
    """The version of fencepost that saved it."""
    saved_ns: int
    """When the backup was saved, in nanoseconds since the Unix epoch. For display only."""
    snapshot: Snapshot


class BackupFile(NamedTuple):
    path: Path
    label: BackupLabel
    contents_at: int
    """The byte offset of the contents in the file."""
    trailer_bytes: int = 0


# -- header -----------------------------------------------------------------------------------------


def _body(label: BackupLabel) -> bytes:
    snapshot = label.snapshot
    packed: bytes = msgpack.packb(
        {
            "cluster_id": label.cluster_id,
            "incarnation": label.incarnation,
            "node_id": label.node_id,
            "program": label.program,
            "saved_ns": label.saved_ns,
            "last_index": snapshot.last_index,
            "last_term": snapshot.last_term,
            "last_time_ns": snapshot.last_time_ns,
            "configuration": encode_configuration(snapshot.configuration),
            "configuration_index": snapshot.configuration_index,
            "size_bytes": snapshot.size_bytes,
            "checksum": snapshot.checksum,
        }
    )
    return packed


def _header_bytes(label: BackupLabel) -> int:
    """The header's length, with room for any size and checksum."""
    needed = _START.size + len(_body(_sized(label, _LARGEST, _LARGEST))) + _CHECK.size
    return needed + -needed % SECTOR_BYTES


def encode_backup_header(label: BackupLabel, version: int = VERSION) -> bytes:
    body, length = _body(label), _header_bytes(label)
    start = (_START.pack(MAGIC, version, length, len(body)) + body).ljust(length - _CHECK.size, b"\0")
    return start + _CHECK.pack(google_crc32c.value(start))


def read_backup(disk: Disk, path: Path) -> BackupFile:
    """Read a backup's label without checking its contents.

    Raises NotFound, SnapshotForeign, SnapshotDamaged, StorageFormatUnknown, StorageError.
    """
    data = _read(disk, path, 0, SECTOR_BYTES)
    if not data.startswith(MAGIC):
        raise SnapshotForeign(
            f"{path} is not a saved snapshot: wrong magic number",
            next_step="use a file written by `fencepost snapshot save`",
        )
    # Check the version first, because a newer format may lay out the rest differently.
    version = int.from_bytes(data[8:10], "big")
    if version > STREAM_VERSION:
        raise StorageFormatUnknown(
            f"{path}: it has format {version} and this program reads up to {STREAM_VERSION}; nothing was changed",
            next_step="use the version of fencepost that saved it, or a newer one",
        )
    if len(data) < SECTOR_BYTES or version == 0:
        raise damaged(path, "it is shorter than a header, or has no version")
    _, _, length, body_length = _START.unpack_from(data)
    if not SECTOR_BYTES <= length <= HEADER_BYTES_MAX or length % SECTOR_BYTES:
        raise damaged(path, "the length of its header is wrong")
    if length > len(data):
        data = _read(disk, path, 0, length)
    (check,) = _CHECK.unpack_from(data.ljust(length, b"\0"), length - _CHECK.size)
    if len(data) != length or google_crc32c.value(data[: -_CHECK.size]) != check:
        raise damaged(path, "the checksum of its header is wrong")
    file = BackupFile(path, _label(path, data[_START.size : _START.size + body_length]), length)
    return _with_trailer(disk, file) if version == STREAM_VERSION else file


def _with_trailer(disk: Disk, file: BackupFile) -> BackupFile:
    with disk_errors("reading", file.path):
        end = disk.size(file.path) - _TRAILER.size
    magic, size_bytes, checksum = _TRAILER.unpack(_read(disk, file.path, end, _TRAILER.size).ljust(_TRAILER.size))
    if magic != _TRAILER_MAGIC or file.contents_at + size_bytes != end:
        raise damaged(file.path, "it is incomplete, or has extra bytes")
    return file._replace(label=_sized(file.label, size_bytes, checksum), trailer_bytes=_TRAILER.size)


def _sized(label: BackupLabel, size_bytes: int, checksum: int) -> BackupLabel:
    return label._replace(snapshot=label.snapshot._replace(size_bytes=size_bytes, checksum=checksum))


def _label(path: Path, body: bytes) -> BackupLabel:
    try:
        found: dict[str, Any] = msgpack.unpackb(body, use_list=False, strict_map_key=True)
        configuration = decode_configuration(found["configuration"])
        snapshot = Snapshot(
            int(found["last_index"]),
            int(found["last_term"]),
            int(found["last_time_ns"]),
            configuration,
            int(found["configuration_index"]),
            int(found["size_bytes"]),
            int(found["checksum"]),
        )
        texts = [str(found[name]) for name in ("cluster_id", "node_id", "program")]
        return BackupLabel(texts[0], int(found["incarnation"]), texts[1], texts[2], int(found["saved_ns"]), snapshot)
    except UnknownEntry as error:
        raise StorageFormatUnknown(f"{path}: {error.message}", next_step=error.next_step) from error
    except (KeyError, TypeError, ValueError, AttributeError, msgpack.UnpackException) as error:
        raise damaged(path, f"its header cannot be read ({error!r})") from error


# -- contents ---------------------------------------------------------------------------------------


def backup_contents(disk: Disk, file: BackupFile) -> Iterator[bytes]:
    """Yield the contents in chunks. The last chunk is withheld until size and checksum are verified.

    Raises SnapshotDamaged, StorageError, NotFound.
    """
    snapshot = file.label.snapshot
    check = 0
    held: bytes | None = None
    for offset in range(0, snapshot.size_bytes, READ_BYTES):
        wanted = min(READ_BYTES, snapshot.size_bytes - offset)
        data = _read(disk, file.path, file.contents_at + offset, wanted)
        if len(data) != wanted:
            raise damaged(file.path, f"it ends before its {snapshot.size_bytes} bytes of contents")
        check = google_crc32c.extend(check, data)
        if held is not None:
            yield held
        held = data
    if check != snapshot.checksum:
        raise damaged(file.path, "the checksum of its contents is wrong")
    if _read(disk, file.path, file.contents_at + snapshot.size_bytes + file.trailer_bytes, 1):
        raise damaged(file.path, f"it is longer than its {snapshot.size_bytes} bytes of contents")
    if held is not None:
        yield held


def verified_backup(disk: Disk, file: BackupFile) -> Contents:
    """Verify the whole file and return its contents. Volumes are read lazily, since they may not fit in memory."""
    for _ in backup_contents(disk, file):
        pass

    def read(start: int, offset: int, length: int) -> bytes:
        length = max(0, min(length, file.label.snapshot.size_bytes - start - offset))
        return _read(disk, file.path, file.contents_at + start + offset, length)

    end = catalog_bytes(read(0, 0, CATALOG_HEAD_BYTES))
    volumes = [Volume(name) for name in decode_catalog(read(0, 0, end))]
    for volume in volumes:
        volume.read = partial(read, end)
        end += volume.name.size
    return Contents(volumes, (read(at, 0, READ_BYTES) for at in range(end, file.label.snapshot.size_bytes, READ_BYTES)))


def _read(disk: Disk, path: Path, offset: int, length: int) -> bytes:
    try:
        return disk.read_at(path, offset, length)
    except FileNotFoundError as error:
        raise NotFound(f"there is no file {path}", next_step="check the path") from error
    except OSError as error:
        raise disk_failure(error, "reading", path) from error


def damaged(path: Path, what: str) -> SnapshotDamaged:
    return SnapshotDamaged(
        f"{path} is damaged: {what}; nothing was changed",
        next_step="use another copy of it, or an older one: fencepost snapshot inspect FILE",
    )


# -- writing ----------------------------------------------------------------------------------------


class BackupDraft:
    """A backup that is being written to a temporary file next to ``path``. Used by one thread at a time.

    The file is renamed to ``path`` only after it is durable. Every method raises StorageFull or StorageError;
    :meth:`publish` also raises SnapshotExists.
    """

    def __init__(self, disk: Disk, path: Path, label: BackupLabel, *, overwrite: bool = False) -> None:
        self._disk = disk
        self._path = path
        self._temporary = path.with_name(path.name + TEMPORARY)
        self._label = label
        self._overwrite = overwrite
        self._contents_at = _header_bytes(label)
        self._size_bytes = 0
        self._checksum = 0
        self._ours = True
        refuse_existing(disk, path, overwrite=overwrite)
        with disk_errors("creating", self._temporary):
            self._file = create_anew(disk, self._temporary)

    def append(self, data: bytes) -> None:
        with disk_errors("writing", self._temporary):
            write_fully(self._file, self._contents_at + self._size_bytes, [data])
        self._size_bytes += len(data)
        self._checksum = int(google_crc32c.extend(self._checksum, data))

    def publish(self) -> BackupFile:
        """Write the header, sync, rename, then sync the directory. Crash safety depends on this order."""
        label = _sized(self._label, self._size_bytes, self._checksum)
        doing, place = "writing", self._temporary
        try:
            write_fully(self._file, 0, [encode_backup_header(label)])
            doing = "syncing"
            self._file.sync()
            self._file.close()
            # The file may have been created in the meantime.
            refuse_existing(self._disk, self._path, overwrite=self._overwrite)
            self._check_ours(label)
            doing, place = "naming", self._path
            self._disk.rename(self._temporary, self._path)
            self._disk.sync_directory(self._path.parent)
        except OSError as error:
            raise disk_failure(error, doing, place) from error
        return BackupFile(self._path, label, self._contents_at)

    def _check_ours(self, label: BackupLabel) -> None:
        """A concurrent save to the same name replaces our temporary file with its own, possibly incomplete one."""
        try:
            self._ours = read_backup(self._disk, self._temporary).label == label
        except NotFound, SnapshotForeign, SnapshotDamaged, StorageFormatUnknown:
            self._ours = False
        if not self._ours:
            raise SnapshotExists(
                f"{self._path} is also being saved by another process; this copy was discarded",
                next_step="wait for the other one, or name another file",
            )

    def discard(self) -> None:
        """Remove the temporary file if possible. The next save replaces a leftover."""
        with contextlib.suppress(OSError):
            self._file.close()
        if self._ours:
            with contextlib.suppress(OSError):
                self._disk.unlink(self._temporary)


class BackupStream:
    """A backup that is being written to a pipe or another open file.

    :meth:`publish` ends the backup with a trailer. Readers refuse a backup without the trailer as incomplete.
    """

    def __init__(self, stream: IO[bytes], path: Path, label: BackupLabel) -> None:
        self._stream = stream
        self._path = path
        self._label = label
        self._size_bytes = 0
        self._checksum = 0
        self._write(encode_backup_header(_sized(label, 0, 0), STREAM_VERSION))

    def append(self, data: bytes) -> None:
        self._write(data)
        self._size_bytes += len(data)
        self._checksum = int(google_crc32c.extend(self._checksum, data))

    def publish(self) -> BackupFile:
        self._write(_TRAILER.pack(_TRAILER_MAGIC, self._size_bytes, self._checksum))
        label = _sized(self._label, self._size_bytes, self._checksum)
        return BackupFile(self._path, label, _header_bytes(label), _TRAILER.size)

    def _write(self, data: bytes) -> None:
        try:
            while data:
                written = self._stream.write(data)
                # A raw stream may accept only part of the data.
                data = data[written:] if isinstance(self._stream, io.RawIOBase) else b""
            self._stream.flush()
        except OSError as error:
            raise StorageError(
                f"writing to {self._path} failed: {error.strerror or error}; the backup is incomplete",
                next_step="check the program or device that receives it",
            ) from error


def refuse_existing(disk: Disk, path: Path, *, overwrite: bool) -> None:
    """Raises SnapshotExists if ``path`` exists without ``overwrite``, StorageError if its directory is missing."""
    with disk_errors("listing", path.parent):
        names = disk.list_directory(path.parent)
    if path.name in names and not overwrite:
        raise SnapshotExists(f"{path} exists; nothing was written", next_step="name another file, or add --force")
