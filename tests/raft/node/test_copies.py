"""Reading a copy from a capture, and changing one as it arrives."""

import google_crc32c
import pytest

from fencepost.base.errors import NotFound
from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.contents import Contents, Volume, VolumeName, encode_catalog
from fencepost.raft.core.entry import Snapshot
from fencepost.raft.node.apply.staging import Captured
from fencepost.raft.node.copies import Copy
from fencepost.raft.node.snapshot_format import Rewriter, encode_snapshot

NAMES = [VolumeName(number, 10, 0) for number in (1, 2)]
CATALOG, BODY = encode_catalog(NAMES), [b"abc", b"", b"defgh"]
STREAM = CATALOG + b"1" * 10 + b"2" * 10 + b"abcdefgh"


def copy_of(body, volumes=None):
    volumes = volumes or [Volume(name, b"%d" % name.number * 10) for name in NAMES]
    checksum = google_crc32c.value(CATALOG + b"".join(BODY))
    label = Snapshot(1, 1, 1, Configuration(("n1",)), 0, len(STREAM), checksum)
    return Copy(label, Captured(Contents(volumes, body)), 0)


def read_all(copy, step):
    return b"".join(copy.read(offset, min(step, len(STREAM) - offset)) for offset in range(0, len(STREAM), step))


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_a_copy_has_the_bytes_of_a_stored_snapshot(step):
    assert read_all(copy_of(BODY), step) == STREAM


def test_a_volume_that_the_follower_has_is_not_read_and_only_the_latest_chunk_can_be_repeated():
    volumes = [Volume(NAMES[0]), Volume(NAMES[1], b"2" * 10)]
    del volumes[0].read
    copy = copy_of(BODY, volumes)
    assert copy.read(0, len(CATALOG)) == CATALOG
    assert copy.read(len(CATALOG) + 10, 12) == copy.read(len(CATALOG) + 10, 12) == b"2" * 10 + b"ab"
    with pytest.raises(NotFound):
        copy.read(0, 5)
    assert not copy.differs


@pytest.mark.parametrize("body", [[b"abcdefg"], [b"abcdefgh", b"i"], [b"abcdefgX"]])
def test_a_capture_that_is_not_the_measured_one_is_never_sent_to_its_end(body):
    copy = copy_of(body)
    with pytest.raises(NotFound):
        read_all(copy, 7)
    assert copy.differs


def encoded(*chunks):
    return b"".join(encode_snapshot([(4, [b"drop"]), (5, chunks), (6, [b"last"])]))


def rewritten(data, step):
    rewriter = Rewriter(5, lambda chunk: None if chunk == b"drop" else chunk.upper())
    return b"".join(rewriter.feed(data[at : at + step]) for at in range(0, len(data), step)), rewriter.is_intact


@pytest.mark.parametrize("step", [1, 13, 1000])
@pytest.mark.parametrize("catalog", [b"", CATALOG], ids=["plain", "with volumes"])
def test_only_the_chunks_of_one_machine_are_rewritten(catalog, step):
    assert rewritten(catalog + encoded(b"a", b"drop", b"", b"b"), step) == (catalog + encoded(b"A", b"", b"B"), True)


@pytest.mark.parametrize("data", [encoded(b"a")[:-1], encoded(b"a") + b"x", encoded(b"a").replace(b"last", b"lost")])
def test_a_new_tail_does_not_hide_damage(data):
    assert not rewritten(data, 1000)[1]


def test_a_newer_format_passes_unchanged():
    newer = encoded(b"a").replace(b"fencepsn\0\1", b"fencepsn\0\7")
    assert rewritten(newer, 5) == (newer, True)
