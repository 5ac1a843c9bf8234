"""Replaying the log: entries must be contiguous, terms must not fall, and votes must not change."""

from pathlib import Path
from typing import Any

import msgpack
import pytest
import structlog
from msgspec.structs import astuple

from fencepost.base.errors import StorageCorrupt
from fencepost.raft.core.entry import Entry, HardState
from fencepost.storage.log import progress, recovery
from fencepost.storage.log.chain import Manifest
from fencepost.storage.log.records import Record, RecordType
from fencepost.storage.log.recovery import Replay
from fencepost.storage.log.segments import segment_number
from fencepost.storage.log.state import LogState
from fencepost.storage.reader import read_log
from fencepost.testing.virtual.files.disk import SimDisk

from ..world import ROOT, entries, open_directory, opened, recover

PATH = Path("/x.log")

Write = tuple[Any, ...]


def write(
    rows: list[Entry] | None = None,
    *,
    hard_state: tuple[int, str] | None = None,
    truncate_from: int = 0,
    commit_index: int = 0,
    reset: tuple[Any, ...] | None = None,
    compact_to: int = 0,
) -> Write:
    return (1, hard_state, truncate_from, rows or [], commit_index, reset, compact_to)


def replay(*bodies: object, kind: RecordType = RecordType.WRITES) -> Replay:
    made = Replay()
    for offset, body in enumerate(bodies):
        made.apply(PATH, Record(offset, kind, msgpack.packb(body, default=astuple), offset + 1))
    return made


def test_a_replay_keeps_what_was_written_in_order() -> None:
    found = replay(
        [write(entries(1, 3), hard_state=(1, "n1"))],
        [
            write(entries(2, 2, term=2), hard_state=(2, ""), truncate_from=2),
            write(hard_state=(2, "n3"), commit_index=1),
        ],
    )
    assert found.entries == [*entries(1, 1), *entries(2, 2, term=2)]
    assert found.tracker.hard_state == HardState(2, "n3")
    assert found.tracker.commit_index == 1


@pytest.mark.parametrize(
    ("writes", "complaint"),
    [
        ([write(entries(2, 2))], "found entry 2, expected 1"),
        ([write(entries(1, 3)), write(entries(3, 4))], "found entry 3, expected 4"),
        ([write(entries(1, 1, term=2)), write(entries(2, 2, term=1))], "the term of entry 2 is 1, below 2"),
        ([write(entries(1, 3), commit_index=4)], "index 4 was known to be committed and the log ends at 3"),
        ([write(entries(1, 3), commit_index=2), write(truncate_from=2)], r"deletes from index 2, which is committed"),
        ([write(entries(1, 3)), write(truncate_from=5)], "deletes from index 5 and the log ends at 3"),
        ([write(hard_state=(2, "")), write(hard_state=(1, ""))], "the term goes back from 2 to 1"),
        ([write(hard_state=(2, "n1")), write(hard_state=(2, "n2"))], "the vote of term 2 changes from 'n1' to 'n2'"),
        ([write(hard_state=(2, "n1")), write(hard_state=(2, ""))], "the vote of term 2 changes from 'n1' to ''"),
        ([write(hard_state=(-1, ""))], "a malformed"),
        ([write(hard_state=(1, b"n1"))], "a vote that is not a string"),
        ([write([Entry(1, 1, 2, 3, "text")])], "a malformed entry"),
        ([write([Entry(1, 1.0, 2, 3, b"")])], "a malformed entry"),
        ([write([(1, 1)])], "a malformed"),
        ([write([7])], "a malformed"),
        ([(1, 2)], "a malformed"),
        ([(1, None, 0, [], 0, None)], "a malformed"),
        ([(1, None, 0, [], 0, None, 0, 0)], "a malformed"),
        ([write(entries(1, 3), commit_index=2), write(reset=(1, 1))], "resets to index 1, but the commit index is 2"),
        ([write(reset=(5, 1)), write(truncate_from=5)], "deletes from index 5, which is committed"),
        ([write(reset=(5, 1)), write(entries(5, 5))], "found entry 5, expected 6"),
        ([write(reset=(5, 2)), write(entries(6, 6))], "the term of entry 6 is 1, below 2"),
        ([write(reset=(5, -1))], "a malformed"),
        ([write(reset=(5,))], "a malformed"),
        ([write(reset=())], "a malformed"),
        ([write(entries(1, 3), commit_index=2, compact_to=3)], "up to 3 were compacted, but the commit index is 2"),
        ([write(compact_to=-1)], "a malformed"),
        ([write(commit_index=True)], "a malformed"),
        ([{"a": 1}], "a malformed"),
        ([None], "a malformed"),
    ],
)
def test_inconsistent_write_is_refused_with_its_position(writes: list[object], complaint: str) -> None:
    with pytest.raises(
        StorageCorrupt, match=rf"/x\.log is damaged at offset {len(writes) - 1}, log index \d+: .*{complaint}"
    ):
        replay(*([one] for one in writes))


def test_format_1_writes_lack_the_reset_and_compaction_fields() -> None:
    found = replay([write(entries(1, 3), hard_state=(1, "n1"))[:5], write(commit_index=2)[:5]])
    assert found.entries == entries(1, 3)
    assert found.tracker.commit_index == 2


def test_replay_can_start_after_a_compacted_prefix() -> None:
    found = Replay(LogState(HardState(3, "n2"), 10, 2, 8), number=4)
    assert found.next_index == 11
    rows = [write(entries(11, 13, term=3), commit_index=11), write(entries(13, 13, term=4), truncate_from=13)]
    found.apply(PATH, Record(0, RecordType.WRITES, msgpack.packb(rows, default=astuple), 1))
    assert found.entries == [*entries(11, 12, term=3), *entries(13, 13, term=4)]
    assert (found.tracker.previous_index, found.tracker.previous_term) == (10, 2)
    assert found.start_state() == HardState(5, "")
    behind = Replay(LogState(HardState(3, "n2"), 10, 2, 8), number=4)
    body = msgpack.packb([write(truncate_from=10)])
    with pytest.raises(StorageCorrupt, match="deletes from index 10 and the log starts after 10"):
        behind.apply(PATH, Record(0, RecordType.WRITES, body, 1))


@pytest.mark.parametrize(
    "body", [b"", b"\xc1", b"\x91", b"\x90\x90", b"\x81\x01\x02", b"\xc7\x01\x05x", b"\xdd\xff\xff\xff\xff"]
)
def test_malformed_record_body_is_refused(body: bytes) -> None:
    """The malformed bodies include some whose length fields exceed the data."""
    with pytest.raises(StorageCorrupt, match="a malformed"):
        Replay().apply(PATH, Record(0, RecordType.WRITES, body, 1))


def test_end_record_that_contradicts_the_log_is_refused() -> None:
    made = replay([write(entries(1, 3), hard_state=(1, "n1"), commit_index=2)])
    made.apply(PATH, Record(1, RecordType.SEAL, msgpack.packb((1, "n1", 3, 2)), 2))
    assert made.sealed
    for seal in ((1, "n1", 4, 2), (2, "n1", 3, 2), (1, "", 3, 2), (1, "n1", 3, 3), (1, "n1", 3)):
        with pytest.raises(StorageCorrupt):
            made.apply(PATH, Record(1, RecordType.SEAL, msgpack.packb(seal), 2))


@pytest.mark.scenario("S03")
@pytest.mark.parametrize(
    ("hard_state", "start"),
    [
        ((5, "n1"), HardState(5, "n1")),
        ((7, "n1"), HardState(7, "n1")),
        ((4, "n1"), HardState(6, "")),
        (None, HardState(6, "")),
    ],
)
def test_start_term_is_never_below_the_last_entrys_term(hard_state: tuple[int, str] | None, start: HardState) -> None:
    """If the vote in the last entry's term is unknown, the node starts in the next term to avoid voting twice."""
    found = replay([write(entries(1, 3, term=5), hard_state=hard_state)])
    assert found.start_state() == start


@pytest.mark.scenario("S03")
def test_term_raised_by_recovery_is_durable_and_not_raised_again() -> None:
    disk = SimDisk()
    with opened(disk) as log:
        log.write(entries(1, 3, term=5))
    for _ in range(3):
        found = recover(disk)
        assert found.hard_state == HardState(6, "")
        assert found.entries == entries(1, 3, term=5)
        disk = disk.after_power_loss()
    assert read_log(ROOT, disk).hard_state == HardState(6, "")


def test_opening_and_closing_does_not_make_the_log_grow() -> None:
    disk = SimDisk()
    with opened(disk) as log:
        log.write(entries(1, 3))
    recover(disk)
    size = disk.used_bytes
    for _ in range(3):
        recover(disk)
    assert disk.used_bytes == size


def test_reader_tolerates_a_concurrent_writer() -> None:
    """A record that is being written may look damaged, so the reader reads again."""

    class Racing(SimDisk):
        """On the first read only, shows zeros in the second of three records."""

        hole = b"2:1:"

        def read(self, path: Path) -> bytes:
            data = super().read(path)
            if path.name.endswith(".log") and self.hole in data:
                data = data.replace(self.hole, b"\0\0\0\0", 1)
                self.hole = b"never"
            return data

    quiet = SimDisk()
    with opened(quiet) as log:
        for index in range(1, 4):
            log.wait(log.write(entries(index, index)))
    racing = Racing()
    racing.top = quiet.top
    assert read_log(ROOT, racing).entries == entries(1, 3)
    assert racing.hole == b"never"


def test_reader_tolerates_a_growing_manifest() -> None:
    """The writer starts a new segment after the reader has read the manifest and before it lists the folder."""
    disk = SimDisk()
    directory = open_directory(disk)
    instance = bytes.fromhex(directory.instance_id)
    directory.close()
    grown = iter([Manifest(1, 1), Manifest(1, 2), Manifest(1, 2)])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(recovery, "read_manifest", lambda *arguments: next(grown))
        assert recovery._count_segments(disk, ROOT / "log", instance) == (Manifest(1, 2), 1)


@pytest.mark.parametrize(
    "name", ["1.log", "0000000000000001.log.tmp", "000000000000000x.log", "manifest", "0000000000000001"]
)
def test_other_file_names_are_not_segments(name: str) -> None:
    assert segment_number(name) is None


def test_long_recovery_logs_its_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    disk = SimDisk()
    with opened(disk, segment_bytes=1100) as log:
        for index in range(1, 9):
            log.wait(log.write(entries(index, index, size=200)))
    monkeypatch.setattr(progress, "PROGRESS_EVERY_S", 0.0)
    with structlog.testing.capture_logs() as lines:
        recover(disk)
    told = [line for line in lines if line["event"] == "log_recovering"]
    assert [line["last_index"] for line in told[:8]] == list(range(1, 9))
    percents = [line["percent"] for line in told]
    assert percents == sorted(percents)
    assert 0 < percents[0] < 50
    assert 80 <= percents[-1] <= 100
