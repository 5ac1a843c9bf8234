"""The window of entries kept in memory: evicting entries, remembering their terms, and reading them from disk."""

from itertools import pairwise

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.raft.core.configuration import Configuration, encode_configuration
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.events import SnapshotTaken
from fencepost.raft.core.log import OlderEntries, RaftLog
from fencepost.raft.core.messages import AppendEntries
from fencepost.raft.core.options import Options
from fencepost.raft.core.progress import ProgressState

from .single_node import SingleNode, entries, entry, label

SMALL = Options(window_entries=4, append_bytes_max=9)
"""Each payload from :func:`entry` has three bytes, so three entries fit into one message."""


def leader(*terms: int, options: Options = SMALL) -> SingleNode:
    """A leader that has committed these entries and its no-op with n3. n2 has not responded yet."""
    node = SingleNode(term=max(terms), log=entries(*terms), options=options)
    node.become_leader()
    node.acknowledge("n3", node.raft.log.last_index)
    node.propose(b"and")
    node.settle()
    node.acknowledge("n3", node.raft.log.last_index)
    node.settle()
    node.take()
    return node


def stands_at(node: SingleNode, index: int) -> None:
    """Make n2 reject the leader's first probe and then acknowledge ``index``."""
    node.refuse("n2", node.raft.progress["n2"].next_index - 1, (index, 1))
    node.acknowledge("n2", index)
    node.take()


def sent(node: SingleNode, to: str) -> list[tuple[int, int, list[int]]]:
    """Return (previous index, previous term, entry indexes) for each append sent to ``to``."""
    return [
        (message.prev_log_index, message.prev_log_term, [item.index for item in message.entries])
        for message in node.take(to)
        if isinstance(message, AppendEntries)
    ]


# -- the log alone --------------------------------------------------------------------------------


@pytest.mark.parametrize("shed", range(1, 9))
def test_terms_of_evicted_entries_are_known(shed: int) -> None:
    terms = (1, 1, 2, 4, 4, 4, 7, 7, 9)
    whole, log = RaftLog(entries(*terms)), RaftLog(entries(*terms))
    gone = log.shed(shed, 1, 0)
    assert [item.index for item in gone] == list(range(1, shed + 1))
    assert (log.window_start, log.first_index, log.last_index, log.last_term) == (shed + 1, 1, 9, 9)
    for index in range(-1, 12):
        assert log.term_at(index) == whole.term_at(index)
        for term in range(10):
            assert log.last_index_with_term_at_most(index, term) == whole.last_index_with_term_at_most(index, term)
    with pytest.raises(AssertionError, match="in memory from"):
        log.entry(shed)
    with pytest.raises(AssertionError, match="in memory from"):
        log.slice(shed, 9)
    with pytest.raises(AssertionError, match="in memory from"):
        log.truncate_from(shed)


@pytest.mark.parametrize("compacted", range(10))
@pytest.mark.parametrize("shed", range(10))
def test_log_can_be_compacted_to_an_index_before_inside_or_after_the_entries_held_in_memory(
    shed: int, compacted: int
) -> None:
    terms = (3, 3, 5, 5, 5, 6, 8, 8, 8)
    whole, log = RaftLog(entries(*terms)), RaftLog(entries(*terms))
    log.shed(shed, 1, 0)
    whole.compact_to(compacted)
    log.compact_to(compacted)
    assert (log.previous_index, log.previous_term) == (whole.previous_index, whole.previous_term)
    assert log.window_start == max(min(shed, 8), compacted) + 1
    assert [log.term_at(index) for index in range(11)] == [whole.term_at(index) for index in range(11)]
    assert (log.last_time_ns, log.last_term) == (whole.last_time_ns, whole.last_term)
    for index, term in ((10, 8), (11, 9)):
        log.append([entry(index, term)])
    assert [item.index for item in log.slice(10, 11)] == [10, 11]


def test_eviction_from_memory_stops_at_the_given_index_and_is_skipped_if_only_slightly_over_the_limit() -> None:
    log = RaftLog(entries(*[1] * 20))
    assert log.shed(20, 18, 0) == []
    assert [item.index for item in log.shed(3, 10, 0)] == [1, 2, 3]
    assert [item.index for item in log.shed(20, 10, 0)] == list(range(4, 11))
    assert log.shed(20, 0, 0) == []
    assert (log.window_start, log.last_index) == (11, 20)


def test_entries_held_in_memory_are_limited_by_bytes_as_well_as_by_count() -> None:
    log = RaftLog([entry(index, 1, b"x" * 10) for index in range(1, 11)])
    assert log.shed(10, 0, 95) == []
    assert [item.index for item in log.shed(10, 0, 55)] == [1, 2, 3, 4, 5]
    log.truncate_from(8)
    log.append([entry(8, 2, b"y" * 100)])
    assert [item.index for item in log.shed(8, 0, 100)] == [6, 7]
    log.append([entry(9, 2, b"z" * 300)])
    assert [item.index for item in log.shed(9, 0, 100)] == [8, 9], "one entry may be larger than the window"
    assert (log.last_index, log.last_term, log.term_at(8), log.term_at(7)) == (9, 2, 2, 1)


def test_time_of_the_last_evicted_entry_is_known() -> None:
    log = RaftLog([Entry(index, 1, EntryKind.EMBEDDED, 10 * index, b"") for index in range(1, 6)])
    log.shed(5, 2, 0)
    assert [log.time_at(index) for index in (3, 4, 5)] == [30, 40, 50]
    log.compact_to(5)
    assert log.last_time_ns == 50


def test_negative_limit_for_entries_held_in_memory_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="window"):
        Options(window_entries=-1)
    with pytest.raises(ConfigurationError, match="window"):
        Options(window_bytes=-1)


# -- eviction --------------------------------------------------------------------------------------


def test_only_durable_committed_and_applied_entries_are_evicted() -> None:
    node = SingleNode(term=1, options=SMALL)
    node.append(1, (0, 0), entries(*[1] * 20), commit=20)
    assert node.raft.log.window_start == 1, "nothing is durable"
    node.settle()
    assert (node.applied_to, node.raft.log.window_start) == (20, 1), "it is being applied from memory"
    node.append(1, (20, 1), entries(*[1] * 10, start=21), commit=22)
    node.settle()
    assert (node.applied_to, node.raft.log.window_start) == (22, 21)
    node.append(1, (30, 1), commit=23)
    assert node.raft.log.window_start == 23, "eight that are not committed stay, whatever the bound"
    node.append(2, (30, 1), commit=30)
    node.append(2, (30, 1), entries(2, start=31), commit=31)
    node.settle()
    assert node.raft.log.window_start == 28


def test_late_append_of_evicted_entries_is_acknowledged() -> None:
    node = SingleNode(term=1, options=SMALL)
    node.append(1, (0, 0), entries(*[1] * 20), commit=20)
    node.settle()
    node.append(1, (20, 1), entries(*[1] * 3, start=21), commit=23)
    node.settle()
    writes = len(node.writes)
    answers = node.append(1, (2, 1), entries(*[1] * 5, start=3), commit=23)
    assert [answer.match_index for answer in answers] == [7]
    assert (len(node.writes), node.raft.log.last_index) == (writes, 23)


def test_snapshot_can_be_taken_at_the_boundary_between_evicted_and_in_memory_entries() -> None:
    node = SingleNode(term=1, options=Options(window_entries=1, snapshot_entries=5, retained_entries=0))
    node.append(1, (0, 0), entries(*[1] * 4), commit=4)
    node.settle()
    node.append(1, (4, 1), entries(1, start=5), commit=5)
    node.settle()
    assert node.wanted == [label(5, 1)]


# -- read back for a follower ---------------------------------------------------------------------


def test_slow_follower_is_sent_entries_read_from_disk() -> None:
    node = leader(*[1] * 20)
    assert node.raft.log.window_start > 18
    stands_at(node, 2)
    (reading,) = node.readings
    assert (reading.to, reading.term, reading.start, reading.bytes_max) == ("n2", 2, 3, 9)
    assert reading.end == node.raft.log.window_start - 1
    assert sent(node, "n2") == []
    node.acknowledge("n2", 2)
    assert len(node.readings) == 1, "one reading at a time"
    node.answer(reading, entries(*[1] * 3, start=3))
    assert sent(node, "n2") == [(2, 1, [3, 4, 5])]
    assert node.readings[1][2] == 6, "and the next, without waiting for the answer"
    assert list(node.raft.progress["n2"].in_flight) == [(5, 9)]


def test_follower_is_sent_the_in_memory_entries_after_the_entries_read_from_disk() -> None:
    node = leader(*[1] * 20)
    start = node.raft.log.window_start
    stands_at(node, start - 3)
    node.answer(node.readings[0], entries(1, 1, start=start - 2))
    found = sent(node, "n2")
    assert found[0] == (start - 3, 1, [start - 2, start - 1])
    assert [index for _, _, indexes in found for index in indexes] == list(range(start - 2, 23))
    assert all(before[2][-1] == behind[0] for before, behind in pairwise(found))
    assert len(node.readings) == 1


def test_flow_control_counts_entries_read_from_disk() -> None:
    node = leader(*[1] * 20, options=Options(window_entries=4, append_bytes_max=3, in_flight_max=2))
    stands_at(node, 0)
    for index in (1, 2):
        node.answer(node.readings[-1], entries(1, start=index))
    assert (len(node.readings), sent(node, "n2")) == (2, [(0, 0, [1]), (1, 1, [2])])
    node.acknowledge("n2", 1)
    assert node.readings[2].start == 3


def test_no_disk_read_while_probing() -> None:
    node = leader(*[1] * 20)
    node.refuse("n2", 20, (5, 1))
    assert node.raft.progress["n2"].state is ProgressState.PROBE
    assert (node.readings, sent(node, "n2")) == ([], [(5, 1, [])])
    node.acknowledge("n2", 5)
    assert node.readings[0].start == 6


def test_disk_read_from_an_earlier_term_is_discarded() -> None:
    node = leader(*[1] * 20)
    stands_at(node, 2)
    node.step_down()
    node.become_leader()
    stands_at(node, 2)
    node.take()
    first, second = node.readings
    assert (first.term, second.term) == (2, 3)
    node.answer(first, entries(*[1] * 3, start=3))
    assert sent(node, "n2") == []
    node.answer(second, entries(*[1] * 3, start=3))
    assert sent(node, "n2") == [(2, 1, [3, 4, 5])]


def test_disk_read_for_an_outdated_index_is_discarded() -> None:
    node = leader(*[1] * 20)
    stands_at(node, 2)
    node.acknowledge("n2", 4)  # n2 already had these entries from another leader.
    node.answer(node.readings[0], entries(*[1] * 3, start=3))
    assert sent(node, "n2") == []
    assert [reading.start for reading in node.readings] == [3, 5]


def test_disk_read_is_discarded_after_the_link_breaks() -> None:
    node = leader(*[1] * 20)
    stands_at(node, 2)
    node.unreachable("n2")
    node.answer(node.readings[0], entries(*[1] * 3, start=3))
    assert sent(node, "n2") == [(2, 1, [])]


def test_snapshot_is_sent_if_entries_are_compacted_during_the_read() -> None:
    for read in (entries(*[1] * 3, start=3), []):
        node = leader(*[1] * 20, options=Options(window_entries=4, snapshot_entries=10, retained_entries=0))
        stands_at(node, 2)
        (reading,) = node.readings
        snapshot = node.wanted[0]
        node.step(SnapshotTaken(node.now, snapshot))
        assert node.raft.log.previous_index == snapshot.last_index > 2
        node.answer(reading, read)
        assert sent(node, "n2") == []
        assert [chunk.message.snapshot for chunk in node.chunks] == [snapshot]


def test_failed_disk_read_is_retried_after_the_next_response() -> None:
    node = leader(*[1] * 20)
    stands_at(node, 2)
    node.answer(node.readings[0], [])
    assert len(node.readings) == 1
    node.acknowledge("n2", 2)
    assert [reading.start for reading in node.readings] == [3, 3]


@pytest.mark.parametrize("found", [entries(1, 1, start=4), entries(2, 2, start=3), entries(1, 2, start=3)])
def test_wrong_entries_from_disk_stop_the_node(found: list[Entry]) -> None:
    node = leader(*[1] * 20)
    stands_at(node, 2)
    with pytest.raises(AssertionError, match="read entries"):
        node.answer(node.readings[0], found)
    assert sent(node, "n2") == []


# -- after a start --------------------------------------------------------------------------------

ALONE = Configuration(("n1",))
CHANGED = Entry(3, 1, EntryKind.CONFIGURATION, 0, encode_configuration(ALONE))
OLDER = OlderEntries(6, 60, [(1, 1), (5, 2)], [CHANGED], [(3, 30), (6, 40)])


def started(options: Options = SMALL) -> SingleNode:
    """A node whose log ends at index 8, with only the last two entries loaded into memory."""
    return SingleNode(term=2, log=entries(2, 2, start=7), commit_index=7, older=OLDER, options=options)


def test_start_knows_terms_and_configurations_of_unloaded_entries() -> None:
    node = started()
    log = node.raft.log
    assert [log.term_at(index) for index in range(10)] == [0, 1, 1, 1, 1, 2, 2, 2, 2, -1]
    assert (log.first_index, log.window_start, log.last_index, log.time_at(6)) == (1, 7, 8, 60)
    assert (node.raft.configuration, node.raft.configuration_index) == (ALONE, 3)
    node.tick()
    assert node.applied_to == 7, "what is before it is for the node to read"


def test_unloaded_entries_count_toward_the_next_snapshot() -> None:
    assert (OLDER.bytes_after(0), OLDER.bytes_after(3), OLDER.bytes_after(4), OLDER.bytes_after(6)) == (70, 40, 40, 0)
    for bytes_, wanted in ((73, [7]), (74, [])):
        node = started(Options(snapshot_bytes=bytes_))
        node.tick()
        assert [item.last_index for item in node.wanted] == wanted


def test_start_must_load_all_uncommitted_entries() -> None:
    with pytest.raises(AssertionError, match="left on disk"):
        SingleNode(term=2, log=entries(2, 2, start=7), commit_index=5, older=OLDER)
