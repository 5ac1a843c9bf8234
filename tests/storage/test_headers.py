"""Each check of a file's header refuses by itself. The spoiled headers have right checksums, which would hide it."""

import io
from pathlib import Path

import msgpack
import pytest
from google_crc32c import extend, value

from fencepost.base.drills import DRILL_ORIGIN
from fencepost.base.errors import SnapshotDamaged, SnapshotForeign, StorageCorrupt, StorageFormatUnknown
from fencepost.base.holds import HOLD_ORIGIN
from fencepost.raft.core.contents import VolumeName, encode_catalog
from fencepost.raft.core.level import SUPPORTED_LEVEL, LevelUnsupported
from fencepost.storage.backup.files import BackupStream, backup_contents, read_backup
from fencepost.storage.directory.formatting import IDENTITY, Identity, decode_identity, write_identity
from fencepost.storage.log.records import UnknownRecord, encode_record, record_at
from fencepost.storage.log.segments import SegmentHeader, decode_segment_header, encode_segment_header
from fencepost.storage.snapshots.files import Owner, encode_header, read_header, snapshot_name
from fencepost.storage.statefiles import decode_state, encode_state
from fencepost.testing.virtual.files.disk import SimDisk

from . import saved
from .world import label

PATH = saved.FILE
OWNER = Owner(bytes(16), 1)


def changed(data: bytes, at: int, new: bytes) -> bytes:
    return data[:at] + new + data[at + len(new) :]


def sealed(data: bytes, at: int, new: bytes, *, seed: int = 0) -> bytes:
    """Change a header whose last four bytes are its checksum, and correct that."""
    checked = changed(data[:-4], at, new)
    return checked + extend(seed, checked).to_bytes(4)


def disk_with(data: bytes, path: Path = PATH) -> SimDisk:
    disk = saved.saved()
    if path != PATH:
        disk.rename(PATH, path)
    disk.poke(path, data)
    return disk


@pytest.mark.parametrize(
    ("at", "new", "says"),
    [
        (0, b"x", "not a fencepost file"),
        (8, bytes(2), "length or version"),
        (10, (2).to_bytes(4), "length or version"),
        (14, msgpack.packb([]), "not a table"),
    ],
)
def test_state_file(at, new, says):
    data = encode_state("boot", {})
    assert decode_state(PATH, "boot", sealed(data, 0, b"", seed=value(b"boot"))) == {}
    with pytest.raises(StorageCorrupt, match=says):
        decode_state(PATH, "boot", sealed(data, at, new, seed=value(b"boot")))


def test_state_file_of_another_kind_or_with_a_changed_value():
    data = encode_state("boot", {"count": 1})
    for kind, spoiled in (("identity", data), ("boot", changed(data, len(data) - 5, b"\2"))):
        with pytest.raises(StorageCorrupt, match="checksum"):
            decode_state(PATH, kind, spoiled)


@pytest.mark.parametrize(
    ("origin", "released", "is_held", "number"),
    [(HOLD_ORIGIN, False, True, 4), (HOLD_ORIGIN, True, False, 1), (DRILL_ORIGIN, False, False, 3)],
)
def test_identity_has_a_format_that_releases_without_holds_or_drills_refuse(origin, released, is_held, number):
    identity = Identity("c1", 1, "n1", "ab" * 16, ("n1",), origin=f"{origin}backup", released=released)
    write_identity(disk := saved.saved(), PATH, identity)
    read = decode_identity(PATH, data := disk.read(PATH))
    assert (read, read.is_held, int.from_bytes(data[8:10])) == (identity, is_held, number)


def test_identity_of_a_newer_feature_level():
    with pytest.raises(LevelUnsupported, match="fencepost 99 or later"):
        decode_identity(PATH, encode_state(IDENTITY, {"level": SUPPORTED_LEVEL + 1, "needs": "99"}, 2))


def test_segment_header():
    data = encode_segment_header(header := SegmentHeader(1, 0, bytes(16), bytes(16), None))
    assert decode_segment_header(PATH, sealed(data, 0, b""), 1) == header
    for spoiled, error, says in [
        (sealed(data, 0, b"x"), StorageCorrupt, "not a log segment"),
        (sealed(data, 8, b"\0\3"), StorageFormatUnknown, "format 3"),
        (sealed(data, 8, b"\0\0"), StorageCorrupt, "checksum"),
        (changed(data, 12, b"x"), StorageCorrupt, "checksum"),
        (data[:-1], StorageCorrupt, "shorter"),
    ]:
        with pytest.raises(error, match=says):
            decode_segment_header(PATH, spoiled, 1)


def record_with(at: int, new: bytes) -> bytes:
    head, *rest = encode_record(7, 0, 1, b"body")
    return b"".join([sealed(head, at, new, seed=extend(7, bytes(8))), *rest])


@pytest.mark.parametrize("at", [4, 5, 7, 11], ids=["version", "type", "flags", "group"])
def test_record_of_a_newer_format(at):
    with pytest.raises(UnknownRecord):
        record_at(record_with(at, b"\x09"), 7, 0)


def test_record_that_is_foreign_or_cut_short():
    assert record_at(record_with(0, b""), 7, 0).body == b"body"
    assert record_at(record_with(0, b"x"), 7, 0) is None
    assert record_at(record_with(0, b"")[:10], 7, 0) is None
    assert record_at(record_with(16, value(b"bo").to_bytes(4))[:26], 7, 0) is None


@pytest.mark.parametrize(
    ("at", "new", "says"),
    [(0, b"x", "not a snapshot"), (8, bytes(2), "version or length"), (14, bytes(4), "version or length")],
)
def test_snapshot_header(at, new, says):
    data, path = encode_header(label(7), OWNER), PATH.with_name(snapshot_name(label(7)))
    assert read_header(disk_with(sealed(data, 0, b""), path), path, OWNER).label == label(7)
    with pytest.raises(StorageCorrupt, match=says):
        read_header(disk_with(sealed(data, at, new), path), path, OWNER)


@pytest.mark.parametrize("volumes", [[], [VolumeName(1, 90, 0)]], ids=["none", "larger than the snapshot"])
def test_snapshot_catalog(volumes):
    data = encode_header(label(7)._replace(size_bytes=100), OWNER, 2) + encode_catalog(volumes).ljust(100)
    path = PATH.with_name(snapshot_name(label(7)))
    with pytest.raises(StorageCorrupt, match="catalog"):
        read_header(disk_with(data, path), path, OWNER)


@pytest.mark.parametrize(
    ("at", "new", "error", "says"),
    [
        (0, b"x", SnapshotForeign, "magic"),
        (8, bytes(2), SnapshotDamaged, "no version"),
        (10, bytes(4), SnapshotDamaged, "length of its header"),
        (10, (513).to_bytes(4), SnapshotDamaged, "length of its header"),
    ],
)
def test_backup_header(at, new, error, says):
    data = saved.saved().read(PATH)
    assert sealed(data[:512], 0, b"") == data[:512]
    with pytest.raises(error, match=says):
        read_backup(disk_with(sealed(data[:512], at, new) + data[512:]), PATH)


def test_backup_that_is_cut_short_says_so():
    disk = disk_with(saved.saved().read(PATH)[:-1])
    with pytest.raises(SnapshotDamaged, match="ends before"):
        list(backup_contents(disk, read_backup(disk, PATH)))


def test_trailer_of_a_streamed_backup():
    stream = BackupStream(pipe := io.BytesIO(), PATH, saved.backup_label())
    stream.append(b"contents")
    stream.publish()
    data = pipe.getvalue()
    assert read_backup(disk_with(data), PATH).label.snapshot.size_bytes == 8
    for spoiled in (data.replace(b"fenceend", b"fenceenx"), data.replace(b"contents", b"content")):
        with pytest.raises(SnapshotDamaged, match="incomplete"):
            read_backup(disk_with(spoiled), PATH)
