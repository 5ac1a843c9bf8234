"""Reads and writes snapshot files.

A file is named after the snapshot's last index and last term, such as ``0000000000000042-0000000000000003.snapshot``.
It holds a header followed by the unmodified contents. The header is big-endian and padded with zeros to a multiple of
512 bytes::

    magic "fencesnp" | version u16 | group u32 | header bytes u32 | incarnation u64 | instance id 16 bytes |
    last index u64 | last term u64 | last time ns u64 | configuration index u64 |
    size u64 | CRC-32C of the contents u32 | length u32, configuration |
    zeros | CRC-32C u32 of all before it

The size and checksum are known only at the end, so the header is written last. Until then it is all zeros, which
readers reject. The file is renamed into place after it is synced.

Version 2 is written for contents with volumes, which lie in files of their own (:mod:`.volumes`). The size counts them.
The checksum covers only what is in this file: the catalog, which has the volumes' checksums, and the body.
"""

import contextlib
from pathlib import Path
from struct import Struct
from typing import NamedTuple

import google_crc32c

from ...base.errors import UnknownEntry
from ...raft.core.configuration import decode_configuration, encode_configuration
from ...raft.core.contents import CATALOG_HEAD_BYTES, VolumeName, catalog_bytes, decode_catalog
from ...raft.core.entry import Snapshot
from ..disk import Disk, write_fully
from ..failures import corrupt_file, disk_errors, disk_failure, format_unknown
from ..log.records import GROUP, SECTOR_BYTES
from ..statefiles import create_anew

MAGIC = b"fencesnp"
VERSION = 2
SUFFIX = ".snapshot"

HEADER_BYTES_MAX = 1 << 24
"""A longer header is treated as corruption and is not read into memory."""

UNSYNCED_BYTES_MAX = 16 << 20
"""A large snapshot is synced as it is written. One long sync at its end would stall the log's writes to that disk."""

_HEADER = Struct(">8sHIIQ16sQQQQQII")
_CHECK = Struct(">I")


class Owner(NamedTuple):
    """Identifies the data directory of a snapshot file."""

    instance: bytes
    """The directory's instance id, which exposes files copied from another directory."""
    incarnation: int


class SnapshotFile(NamedTuple):
    """A snapshot on disk. ``contents_at`` is the byte offset of its contents in the file."""

    path: Path
    label: Snapshot
    contents_at: int
    volumes: tuple[VolumeName, ...] = ()

    @property
    def own_bytes(self) -> int:
        """The size of the contents without the volumes."""
        return self.label.size_bytes - sum(name.size for name in self.volumes)


# -- names ------------------------------------------------------------------------------------------


def snapshot_name(label: Snapshot) -> str:
    return f"{label.last_index:016d}-{label.last_term:016d}{SUFFIX}"


def parse_snapshot_name(name: str) -> tuple[int, int] | None:
    """Last index and last term in a snapshot's name; None if it is not one."""
    index, dash, term = name.removesuffix(SUFFIX).partition("-")
    if not (name.endswith(SUFFIX) and dash and len(index) >= 16 and len(term) >= 16):
        return None
    if not all(part.isascii() and part.isdigit() for part in (index, term)):
        return None
    return int(index), int(term)


# -- header -----------------------------------------------------------------------------------------


def header_bytes(label: Snapshot) -> int:
    """The length of the header for this label, which does not depend on its size or checksum."""
    needed = _HEADER.size + len(encode_configuration(label.configuration)) + _CHECK.size
    return needed + -needed % SECTOR_BYTES


def encode_header(label: Snapshot, owner: Owner, version: int = 1) -> bytes:
    configuration = encode_configuration(label.configuration)
    length = header_bytes(label)
    start = _HEADER.pack(
        MAGIC,
        version,
        GROUP,
        length,
        owner.incarnation,
        owner.instance,
        label.last_index,
        label.last_term,
        label.last_time_ns,
        label.configuration_index,
        label.size_bytes,
        label.checksum,
        len(configuration),
    )
    start = (start + configuration).ljust(length - _CHECK.size, b"\0")
    return start + _CHECK.pack(google_crc32c.value(start))


def read_header(disk: Disk, path: Path, owner: Owner) -> SnapshotFile:
    """Read a snapshot file's header without checking its contents.

    Raises StorageCorrupt, StorageFormatUnknown, StorageError; FileNotFoundError is left to the caller.
    """
    data = read_part(disk, path, 0, SECTOR_BYTES)
    if not data.startswith(MAGIC):
        raise corrupt_file(path, "it is not a snapshot")
    # Check the version first, because a newer format may lay out the rest differently.
    version = int.from_bytes(data[8:10], "big")
    if version > VERSION:
        raise format_unknown(path, f"it has format {version} and this program reads up to {VERSION}")
    if len(data) < SECTOR_BYTES:
        raise corrupt_file(path, "it is shorter than the header of a snapshot")
    length = int(_HEADER.unpack_from(data)[3])
    if version == 0 or not SECTOR_BYTES <= length <= HEADER_BYTES_MAX:
        raise corrupt_file(path, "the header's version or length is wrong")
    if length > len(data):
        data = read_part(disk, path, 0, length)
    file = _decode_header(path, data, length, owner)
    return file if version == 1 else _with_catalog(disk, file)


def _with_catalog(disk: Disk, file: SnapshotFile) -> SnapshotFile:
    size = catalog_bytes(read_part(disk, file.path, file.contents_at, CATALOG_HEAD_BYTES))
    if size <= min(file.label.size_bytes, HEADER_BYTES_MAX):
        file = file._replace(volumes=tuple(decode_catalog(read_part(disk, file.path, file.contents_at, size))))
    if not file.volumes or file.own_bytes < size:
        raise corrupt_file(file.path, "its catalog of volumes is invalid")
    return file


def _decode_header(path: Path, data: bytes, length: int, owner: Owner) -> SnapshotFile:
    (check,) = _CHECK.unpack_from(data.ljust(length, b"\0"), length - _CHECK.size)
    if len(data) != length or google_crc32c.value(data[: -_CHECK.size]) != check:
        raise corrupt_file(path, "the header's checksum is wrong")
    _, _, group, _, incarnation, instance, index, term, time_ns, configured_at, size, checksum, configuration_length = (
        _HEADER.unpack_from(data)
    )
    if group != GROUP:
        raise format_unknown(path, f"it is of group {group}")
    if instance != owner.instance or incarnation > owner.incarnation:
        raise corrupt_file(path, "it belongs to another data directory")
    try:
        configuration = decode_configuration(data[_HEADER.size : _HEADER.size + configuration_length])
    except UnknownEntry as error:
        raise format_unknown(path, error.message) from error
    label = Snapshot(index, term, time_ns, configuration, configured_at, size, checksum)
    if parse_snapshot_name(path.name) != (index, term):
        raise corrupt_file(path, f"it is of index {index}, term {term} but has another file name")
    return SnapshotFile(path, label, length)


def read_part(disk: Disk, path: Path, offset: int, length: int) -> bytes:
    try:
        return disk.read_at(path, offset, length)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise disk_failure(error, "reading", path) from error


# -- writing ----------------------------------------------------------------------------------------


class Draft:
    """A snapshot being written under a temporary name. Not thread-safe. Methods raise StorageError."""

    def __init__(self, disk: Disk, path: Path, label: Snapshot, owner: Owner) -> None:
        self.label = label
        self.size_bytes = 0
        """The size of the contents written so far."""
        self.checksum = 0
        self.volumes: tuple[VolumeName, ...] = ()
        self._disk = disk
        self._path = path
        self._owner = owner
        self._contents_at = self._end = self._synced = header_bytes(label)
        with disk_errors("creating", path):
            self._file = create_anew(disk, path)

    def append(self, data: bytes) -> None:
        with disk_errors("writing", self._path):
            self._end += write_fully(self._file, self._end, [data])
            if self._end - self._synced >= UNSYNCED_BYTES_MAX:
                self._file.sync()
                self._synced = self._end
        self.size_bytes += len(data)
        self.checksum = int(google_crc32c.extend(self.checksum, data))

    def refer_to(self, volumes: list[VolumeName]) -> None:
        """Add the volumes that this snapshot refers to. The volumes must be durable before :meth:`publish`."""
        self.volumes = tuple(volumes)
        self.size_bytes += sum(name.size for name in volumes)

    def publish(self) -> SnapshotFile:
        """Write the header, sync, rename, then sync the directory. Crash safety depends on this order."""
        label = self.label._replace(size_bytes=self.size_bytes, checksum=self.checksum)
        path = self._path.with_name(snapshot_name(label))
        doing, place = "writing", self._path
        try:
            write_fully(self._file, 0, [encode_header(label, self._owner, 2 if self.volumes else 1)])
            doing = "syncing"
            self._file.sync()
            self._file.close()
            doing, place = "naming", path
            self._disk.rename(self._path, path)
            self._disk.sync_directory(path.parent)
        except OSError as error:
            raise disk_failure(error, doing, place) from error
        return SnapshotFile(path, label, self._contents_at, self.volumes)

    def discard(self) -> None:
        """Remove the temporary file if possible. The next open removes a leftover."""
        with contextlib.suppress(OSError):
            self._file.close()
        with contextlib.suppress(OSError):
            self._disk.unlink(self._path)
