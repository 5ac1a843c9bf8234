"""Bit rot is injected only where recovery can tell it from a torn write."""

from pathlib import Path

from fencepost.jepsen.proof.damage import rot_somewhere
from fencepost.storage.log.records import RecordType, encode_record, salt_seed
from fencepost.storage.log.segments import HEADER_BYTES, SegmentHeader, encode_segment_header
from fencepost.testing.virtual.files.disk import SimDisk


def test_rot_spares_the_last_record_of_a_recycled_segment() -> None:
    salt, old_salt = bytes(16), b"\1" * 16
    content = encode_segment_header(SegmentHeader(1, 0, salt, bytes(16), None))
    for each in (salt, salt, old_salt):
        content += b"".join(encode_record(salt_seed(each), len(content), RecordType.WRITES, b"body"))
    path, last = Path("/0000000000000001.log"), HEADER_BYTES + 512
    for place in range(0, 6000, 30):
        disk = SimDisk()
        disk.open(path, create=True).write_at(0, [content])
        assert rot_somewhere(disk, place, 1)
        assert disk.read(path)[last:] == content[last:]
