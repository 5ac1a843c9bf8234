"""Small files that are replaced as a whole: checksummed, and either old or new after any crash.

Layout, big-endian: magic ``fencepst``, version u16, body length u32, body (msgpack), CRC-32C u32. The checksum also
covers the file's kind, so that one state file cannot be mistaken for another. Each kind has its own version number.
"""

from contextlib import closing, suppress
from pathlib import Path
from struct import Struct
from typing import Any

import google_crc32c
import msgpack

from .disk import Disk, File, write_fully
from .failures import corrupt_file, disk_errors, format_unknown

MAGIC = b"fencepst"
VERSION = 1
TEMPORARY = ".tmp"

_HEADER = Struct(">8sHI")
_CHECK = Struct(">I")


def encode_state(kind: str, body: dict[str, Any], version: int = VERSION) -> bytes:
    packed: bytes = msgpack.packb(body)
    start = _HEADER.pack(MAGIC, version, len(packed)) + packed
    return start + _CHECK.pack(google_crc32c.value(kind.encode() + start))


def decode_state(path: Path, kind: str, data: bytes, newest: int = VERSION) -> dict[str, Any]:
    """Decode a state file of this kind. ``newest`` is the highest format version that the caller can read.

    Raises StorageFormatUnknown for a newer version, StorageCorrupt for anything else that is wrong.
    """
    if len(data) < _HEADER.size + _CHECK.size:
        raise corrupt_file(path, f"{len(data)} bytes are too few")
    magic, version, length = _HEADER.unpack_from(data)
    if magic != MAGIC:
        raise corrupt_file(path, "it is not a fencepost file")
    # Check the version first, because a newer format may lay out the rest differently.
    if version > newest:
        raise format_unknown(path, f"it has format {version} and this program reads up to {newest}")
    if version == 0 or len(data) != _HEADER.size + length + _CHECK.size:
        raise corrupt_file(path, "its length or version is wrong")
    (check,) = _CHECK.unpack_from(data, len(data) - _CHECK.size)
    if google_crc32c.value(kind.encode() + data[: -_CHECK.size]) != check:
        raise corrupt_file(path, "its checksum is wrong")
    body = msgpack.unpackb(data[_HEADER.size : -_CHECK.size], use_list=False, strict_map_key=True)
    if not isinstance(body, dict):
        raise corrupt_file(path, "its body is not a table")
    return body


def read_state(disk: Disk, path: Path, kind: str, newest: int = VERSION) -> dict[str, Any]:
    """Read and check a state file. A missing one is StorageCorrupt."""
    data = read_optional(disk, path)
    if data is None:
        raise corrupt_file(path, "it is missing")
    return decode_state(path, kind, data, newest)


def read_optional(disk: Disk, path: Path) -> bytes | None:
    with disk_errors("reading", path), suppress(FileNotFoundError):
        return disk.read(path)
    return None


def write_state(disk: Disk, path: Path, kind: str, body: dict[str, Any], version: int = VERSION) -> None:
    """Replace a state file atomically and durably: sync the contents, rename, then sync the directory."""
    temporary = path.with_name(path.name + TEMPORARY)
    with disk_errors("writing", path):
        write_new_file(disk, temporary, encode_state(kind, body, version))
        disk.rename(temporary, path)
        disk.sync_directory(path.parent)


def write_new_file(disk: Disk, path: Path, content: bytes) -> None:
    """Make a file with this content and sync it. A leftover of the same name is replaced."""
    with closing(create_anew(disk, path)) as file:
        write_fully(file, 0, [content])
        file.sync()


def create_anew(disk: Disk, path: Path) -> File:
    """Create an empty file and open it for writing, replacing any leftover with the same name."""
    try:
        return disk.open(path, create=True)
    except FileExistsError:
        disk.unlink(path)
        return disk.open(path, create=True)
