"""Compacting and resetting the log: which segments are deleted, and which damage is refused."""

import errno

import pytest

from fencepost.base.errors import StorageCorrupt, StorageError, StorageFormatUnknown, StorageFull
from fencepost.raft.core.entry import HardState
from fencepost.storage.log import segments
from fencepost.storage.log.chain import Manifest, read_manifest
from fencepost.storage.log.segments import HEADER_BYTES, decode_segment_header, segment_name
from fencepost.storage.log.state import LogState
from fencepost.storage.reader import read_log
from fencepost.testing.virtual.files.disk import SimDisk

from ..crashes import crash_at_every_step
from ..disks import LOG, TrimmedMeanwhile, format_1
from ..world import ROOT, Log, entries, label, open_log, opened, recover

SEGMENT_BYTES = 1100


def segment_files(disk: SimDisk) -> list[str]:
    return sorted(name for name in disk.list_directory(LOG) if name.endswith(".log"))


def open_stepped(disk: SimDisk, segment_bytes: int = SEGMENT_BYTES) -> Log:
    return open_log(disk, segment_bytes=segment_bytes, stepped=True)


def write_each(log: Log, first: int, last: int, term: int = 1) -> None:
    for index in range(first, last + 1):
        log.wait(log.write(entries(index, index, term=term, size=300), commit_index=index))


def trimmed() -> SimDisk:
    """A closed log of entries 1..20 whose first segments have been deleted."""
    disk = SimDisk()
    log = open_stepped(disk)
    log.wait(log.write(hard_state=HardState(1, "n2")))
    write_each(log, 1, 20)
    log.wait(log.write(compact_to=12))
    log.close()
    assert log.store.status().first_segment > 4
    return disk


# -- what is deleted ----------------------------------------------------------------------------------


@pytest.mark.scenario("S14")
def test_compaction_syncs_and_updates_the_manifest_before_deleting() -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    write_each(log, 1, 20)
    steps: list[str] = []
    disk.after_step = lambda operation: steps.append(operation)
    log.at_durable = lambda sequence: steps.append("acknowledged")
    log.wait(log.write(compact_to=12))
    deleted = steps.count("unlink")
    assert deleted > 3
    state_file = ["create", "write", "sync", "rename", "sync_directory"]
    in_order = ["write", "sync_data", "acknowledged", *state_file, "rename", *["unlink"] * deleted, "sync_directory"]
    assert steps[: len(in_order)] == in_order
    log.close()


def test_compaction_does_not_start_a_new_segment_while_the_log_is_small() -> None:
    """Compaction starts a new segment only if the active segment has reached an eighth of its full size."""
    disk = SimDisk()
    log = open_stepped(disk, segment_bytes=8 * 4096)
    write_each(log, 1, 3)
    log.wait(log.write(compact_to=3))
    assert (log.store.status().segment, log.store.status().first_segment) == (1, 1)
    write_each(log, 4, 6)
    log.wait(log.write(compact_to=6))
    assert (log.store.status().segment, log.store.status().first_segment) == (2, 2)
    # The new segment has no compacted entries, so repeating the compaction does not start another segment.
    write_each(log, 7, 14)
    log.wait(log.write(compact_to=6))
    assert log.store.status().segment == 2
    log.close()
    found = recover(disk)
    assert (found.previous_index, found.previous_term, len(found.entries)) == (6, 1, 8)


def test_a_log_that_is_compacted_as_it_grows_stays_small() -> None:
    disk = SimDisk()
    log = open_stepped(disk, segment_bytes=1 << 16)
    most = 0
    for index in range(1, 1001):
        log.wait(log.write(entries(index, index, size=400), commit_index=index))
        if index % 50 == 0:
            log.wait(log.write(compact_to=index - 10))
            most = max(most, len(segment_files(disk)))
    log.close()
    assert most <= 3
    found = recover(disk)
    assert found.entries == entries(found.previous_index + 1, 1000, size=400)
    assert found.previous_index >= 890


def test_compaction_keeps_an_earlier_segment_if_a_later_record_truncates_back_into_it() -> None:
    """A replay that started at such a segment would have to truncate entries that it has not read."""
    disk = SimDisk()
    log = open_stepped(disk)
    write_each(log, 1, 2)
    for index in range(3, 9):
        log.wait(log.write(entries(index, index, size=300)))
    crossed = log.store.status().segment
    log.wait(log.write(entries(3, 6, term=2), truncate_from=3, hard_state=HardState(2, "")))
    assert log.store.status().segment == crossed
    log.wait(log.write(commit_index=5, compact_to=5))
    # Entry 5 was originally in segment 3, but entries from 3 on were later replaced. The replay must therefore start at
    # segment 2, which follows entry 2.
    assert log.store.status().first_segment == 2
    log.wait(log.write(entries(7, 9, term=2, size=300), commit_index=9))
    log.wait(log.write(compact_to=9))
    assert log.store.status().first_segment > crossed
    log.close()
    found = recover(disk)
    assert (found.previous_index, found.previous_term, found.entries) == (9, 2, [])


def test_last_term_is_known_after_a_truncation_without_entries() -> None:
    """The header of the next segment must record the term of the last remaining entry."""
    disk = SimDisk()
    log = open_stepped(disk)
    log.wait(log.write(entries(1, 2, term=1), hard_state=HardState(3, "")))
    log.wait(log.write(entries(3, 4, term=3), commit_index=2))
    log.wait(log.write([*entries(5, 5, term=3), *entries(6, 9, term=5, size=200)], hard_state=HardState(5, "")))
    log.wait(log.write(truncate_from=6, commit_index=5))
    log.wait(log.write(compact_to=5))
    log.wait(log.write(truncate_from=6))
    log.close()
    found = recover(disk)
    assert (found.previous_index, found.previous_term, found.entries) == (5, 3, [])


def test_reset_deletes_all_earlier_segments() -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    for index in range(1, 21):
        log.wait(log.write(entries(index, index, size=300)))
    log.wait(log.write(reset=label(5, 2), hard_state=HardState(2, "")))
    log.wait(log.write(entries(6, 6, term=2)))
    assert len(segment_files(disk)) == 1
    log.close()
    assert recover(disk) == (HardState(2, ""), entries(6, 6, term=2), 5, 0, 5, 2, None)


def test_open_deletes_segments_left_by_an_interrupted_compaction() -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    write_each(log, 1, 20)
    left: list[SimDisk] = []

    def keep(operation: str) -> None:
        if operation == "unlink" and not left:
            left.append(disk.after_power_loss())

    disk.after_step = keep
    log.wait(log.write(compact_to=12))
    first = log.store.status().first_segment
    log.close()
    assert segment_name(1) in segment_files(left[0])
    recover(left[0])
    again = left[0].after_power_loss()
    assert segment_files(again)[0] == segment_name(first)


@pytest.mark.parametrize("compact_to", [5, 8])
def test_recovered_entries_stay_readable_until_the_log_is_compacted_again(compact_to: int) -> None:
    """The core sends a follower no snapshot as long as it believes that the log has the entries."""
    disk = SimDisk()
    log = open_stepped(disk)
    write_each(log, 1, 8)
    states = crash_at_every_step(disk, lambda _: log.wait(log.write(compact_to=compact_to)), torn_per_step=0)
    log.close()
    for state in states:
        log = open_stepped(state.disk)
        first = log.recovered.previous_index + 1
        write_each(log, 9, 10)
        assert log.store.read(first, 10, 1 << 20) == entries(first, 10, size=300), state.what
        log.wait(log.write(compact_to=10))
        assert segment_name(1) not in segment_files(state.disk), state.what
        log.close()


@pytest.mark.scenario("S11")
def test_compaction_frees_space_before_creating_a_segment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segments.ActiveSegment, "write_ahead", lambda self, limit: None)
    disk = SimDisk()
    log = open_stepped(disk)
    write_each(log, 1, 20)
    # Leave enough space for the compaction record and the manifest, but not for a new segment.
    disk.capacity_bytes = disk.used_bytes + 512 + 100
    log.wait(log.write(compact_to=20))
    assert log.failures == []
    assert len(segment_files(disk)) == 1
    log.close()


@pytest.mark.scenario("S12")
@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
@pytest.mark.parametrize("operation", ["create", "write", "sync", "rename", "sync_directory", "unlink"])
def test_failure_at_any_step_of_deleting_segments_stops_the_store(operation: str, code: int) -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    write_each(log, 1, 20)
    disk.fail(operation, 2 if operation == "write" else 1, code)
    log.wait(log.write(compact_to=12))
    assert [type(failure) for failure in log.failures] == [StorageFull if code == errno.ENOSPC else StorageError]
    log.write(entries(21, 21))
    assert not log.store.step()
    log.close()
    for left in (disk, disk.after_power_loss()):
        found = recover(left)
        assert found.previous_index <= 12
        assert found.entries == entries(found.previous_index + 1, 20, size=300)


# -- what is refused ----------------------------------------------------------------------------------


def test_reader_and_recovery_agree_on_a_compacted_log() -> None:
    disk = trimmed()
    found = read_log(ROOT, disk)
    assert found == recover(disk) == read_log(ROOT, disk)
    assert found.hard_state == HardState(1, "n2")
    assert found.entries == entries(found.previous_index + 1, 20, size=300)
    assert (found.commit_index, found.previous_term) == (20, 1)


@pytest.mark.scenario("S10")
@pytest.mark.endure
def test_every_bit_flip_in_the_first_header_of_a_compacted_log_is_refused() -> None:
    """After compaction, the first segment's header is the only record of the term, vote and start index."""
    disk = trimmed()
    path = LOG / segment_files(disk)[0]
    whole = disk.read(path)
    for position in range(HEADER_BYTES):
        for bit in range(8):
            flipped = bytearray(whole)
            flipped[position] ^= 1 << bit
            disk.poke(path, bytes(flipped))
            with pytest.raises((StorageCorrupt, StorageFormatUnknown), match=path.name):
                read_log(ROOT, disk)


def test_reader_tolerates_concurrent_compaction() -> None:
    disk = SimDisk()
    log = open_stepped(disk)
    write_each(log, 1, 20)
    before = disk.after_kill()
    log.wait(log.write(compact_to=12))
    log.close()
    found = read_log(ROOT, TrimmedMeanwhile(before, disk, segment_name(1)))
    assert found == read_log(ROOT, disk)
    assert found.previous_index > 0


@pytest.mark.scenario("S10")
@pytest.mark.parametrize("which", [0, 1, -1])
def test_a_segment_that_is_missing_from_a_trimmed_log_is_refused(which: int) -> None:
    disk = trimmed()
    name = segment_files(disk)[which]
    disk.unlink(LOG / name)
    with pytest.raises(StorageCorrupt, match=name):
        recover(disk)


@pytest.mark.scenario("S10")
def test_header_that_contradicts_the_previous_segment_is_refused() -> None:
    """The forged header has valid checksums and a valid length."""
    disk = SimDisk()
    with opened(disk, segment_bytes=SEGMENT_BYTES) as log:
        write_each(log, 1, 8)
    path = LOG / segment_name(2)
    data = disk.read(path)
    header = decode_segment_header(path, data, 1)
    assert header.state is not None
    for state in (
        header.state._replace(last_index=header.state.last_index + 1),
        header.state._replace(hard_state=HardState(9, "n9")),
        header.state._replace(last_term=0),
        header.state._replace(commit_index=0),
    ):
        disk.poke(path, segments.encode_segment_header(header._replace(state=state)) + data[HEADER_BYTES:])
        with pytest.raises(
            StorageCorrupt, match=r"0000000000000002\.log is damaged at offset 0, .*it starts at log state"
        ):
            read_log(ROOT, disk)


@pytest.mark.scenario("S10")
def test_compacted_log_without_its_compaction_record_is_refused() -> None:
    """The compaction record is durable before any segment is deleted, so its absence means that data was lost."""
    disk = SimDisk()
    log = open_stepped(disk)
    for index in range(1, 9):
        log.wait(log.write(entries(index, index, size=300)))
    log.wait(log.write(commit_index=8, compact_to=8))
    log.write(commit_index=8)
    log.close()
    path = LOG / segment_files(disk)[0]
    data = disk.read(path)
    header = decode_segment_header(path, data, 1)
    assert header.state is not None
    state = header.state._replace(commit_index=3)
    disk.poke(path, segments.encode_segment_header(header._replace(state=state)))
    with pytest.raises(StorageCorrupt, match="it starts after index 8, with 3 the last known committed"):
        read_log(ROOT, disk)


def test_a_vote_for_a_name_too_long_for_a_header_is_refused_before_it_is_written() -> None:
    with opened(SimDisk()) as log:
        log.wait(log.write(hard_state=HardState(1, "n" * 255)))
        with pytest.raises(AssertionError, match="over 255 bytes"):
            log.write(hard_state=HardState(2, "n" * 256))


def test_invalid_reset_or_compaction_is_refused_at_once() -> None:
    with opened(SimDisk()) as log:
        log.wait(log.write(entries(1, 9), commit_index=6))
        with pytest.raises(AssertionError, match="reset to index 5; committed up to 6"):
            log.write(reset=label(5))
        with pytest.raises(AssertionError, match="compaction up to 7; committed up to 6"):
            log.write(compact_to=7)
        with pytest.raises(AssertionError, match=r"entries 10\.\.10 do not follow index 20"):
            log.write(entries(10, 10), reset=label(20))
        with pytest.raises(AssertionError, match="commit index 21"):
            log.write(reset=label(20), commit_index=21)
        log.wait(log.write(entries(21, 22), reset=label(20), commit_index=21, compact_to=21))
        with pytest.raises(AssertionError, match="truncation from 20; committed up to 21"):
            log.write(truncate_from=20)


# -- format 1 --------------------------------------------------------------------------------------


HELD = [*entries(1, 3, size=100), *entries(4, 6, term=2, size=100), *entries(7, 8, term=2, size=300)]
HELD += entries(9, 9, term=2, size=40)


def assert_as_version_1_left_it(disk: SimDisk) -> None:
    assert read_log(ROOT, disk) == (HardState(2, ""), HELD, 8, 0, 0, 0, None)


@pytest.mark.scenario("S55")
def test_format_1_log_is_read_and_continued() -> None:
    disk = format_1()
    assert_as_version_1_left_it(disk)
    written = {name: disk.read(LOG / name) for name in segment_files(disk)}
    assert recover(disk) == (HardState(2, ""), HELD, 8, 0, 0, 0, None)
    # The format 1 files are unchanged. New records go into a format 2 segment, which older releases refuse.
    assert {name: disk.read(LOG / name) for name in written} == written
    instance = decode_segment_header(LOG / segment_name(4), disk.read(LOG / segment_name(4)), 10).instance
    assert read_manifest(disk, LOG, instance) == Manifest(1, 4)
    assert disk.read(LOG / segment_name(4))[8:10] == b"\0\2"
    assert recover(disk) == (HardState(2, ""), HELD, 8, 0, 0, 0, None)
    assert len(segment_files(disk)) == 4
    log = open_stepped(disk)
    write_each(log, 10, 12, term=2)
    log.wait(log.write(compact_to=9))
    log.close()
    assert segment_files(disk)[0] == segment_name(4)
    found = recover(disk)
    assert found == (HardState(2, ""), entries(10, 12, term=2, size=300), 12, 0, 9, 2, None)


@pytest.mark.scenario("S55")
def test_compacted_log_never_starts_at_a_format_1_segment() -> None:
    """A format 1 header does not record the log's state at the start of the segment."""
    disk = format_1()
    log = open_stepped(disk)
    log.wait(log.write(compact_to=8))
    assert log.store.status().first_segment == 1
    log.close()
    assert len(recover(disk).entries) == 9


@pytest.mark.scenario("S14")
def test_upgrade_from_format_1_is_crash_safe() -> None:
    disk = format_1()
    states = crash_at_every_step(disk, lambda acknowledge: _go_on(disk))
    assert len(states) >= 10
    for left, _, what in states:
        found = recover(left)
        assert found.entries == HELD, what
        assert (found.hard_state, found.commit_index) == (HardState(2, ""), 8), what


def _go_on(disk: SimDisk) -> None:
    recover(disk, stepped=True)


def test_segment_header_round_trips() -> None:
    state = LogState(HardState(7, "nœud-1"), 2**40, 6, 2**40 - 1)
    header = segments.SegmentHeader(9, 4096, b"s" * 16, b"i" * 16, state)
    for one in (header, header._replace(state=None)):
        assert decode_segment_header(LOG / segment_name(9), segments.encode_segment_header(one), 1) == one
    with pytest.raises(ValueError, match="a node id of 256 bytes"):
        segments.encode_segment_header(header._replace(state=state._replace(hard_state=HardState(1, "n" * 256))))
