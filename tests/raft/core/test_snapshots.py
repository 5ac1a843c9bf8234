"""Taking snapshots, compacting the log, and restarting from both (thesis section 5.1)."""

from dataclasses import replace

import pytest

from fencepost.base.units import SECOND
from fencepost.raft.core.configuration import Change, ChangeKind, Configuration, encode_configuration
from fencepost.raft.core.entry import Entry, EntryKind, HardState, Snapshot
from fencepost.raft.core.events import ChunkUnavailable, SnapshotNotTaken, SnapshotTaken, Transition
from fencepost.raft.core.log import OlderEntries
from fencepost.raft.core.messages import AppendEntries, AppendEntriesResponse, InstallSnapshotResponse
from fencepost.raft.core.options import Options
from fencepost.raft.core.progress import ProgressState
from fencepost.raft.core.step import Raft

from .single_node import THREE, SingleNode, entries, entry, label

FOUR = Configuration(("n1", "n2", "n3", "n4"))
EVERY_FIVE = Options(snapshot_entries=5, retained_entries=2)


def follower(*terms: int, options: Options = EVERY_FIVE) -> SingleNode:
    """A follower of n2 with these entries, all of them committed and applied."""
    node = SingleNode(term=1, options=options)
    node.append(max(terms), (0, 0), entries(*terms), commit=len(terms))
    node.settle()
    return node


def taken(node: SingleNode, wanted: Snapshot | None = None) -> Snapshot:
    """Report that ``wanted`` (default: the last requested snapshot) is durable."""
    snapshot = (wanted or node.wanted[-1])._replace(size_bytes=10, checksum=7)
    node.step(SnapshotTaken(node.now, snapshot))
    return snapshot


# -- when a snapshot is requested ------------------------------------------------------------------


def test_snapshot_is_requested_once_each_time_the_configured_number_of_entries_is_applied() -> None:
    node = follower(1, 1, 1, 1)
    assert node.wanted == []
    node.append(1, (4, 1), entries(1, 1, start=5), commit=6)
    node.settle()
    assert node.wanted == [label(6, 1)]
    node.append(1, (6, 1), entries(*[1] * 9, start=7), commit=15)
    node.settle()
    assert len(node.wanted) == 1
    taken(node)
    node.append(1, (15, 1), entries(1, start=16), commit=16)
    node.settle()
    assert [wanted.last_index for wanted in node.wanted] == [6, 16]
    taken(node)
    node.append(1, (16, 1), entries(*[1] * 4, start=17), commit=20)
    node.settle()
    assert len(node.wanted) == 2
    node.append(1, (20, 1), entries(1, start=21), commit=21)
    node.settle()
    assert node.wanted[2].last_index == 21


def test_snapshot_is_requested_at_the_byte_threshold() -> None:
    node = SingleNode(term=1, options=Options(snapshot_bytes=100, retained_entries=0))
    node.append(1, (0, 0), [entry(1, 1, b"x" * 99)], commit=1)
    node.settle()
    assert node.wanted == []
    node.append(1, (1, 1), [entry(2, 1, b"x")], commit=2)
    node.settle()
    assert node.wanted == [label(2, 1)]
    node.append(1, (2, 1), [entry(3, 1, b"x" * 60)], commit=3)
    node.settle()
    taken(node)  # The 60 bytes after the snapshot's index 2 count toward the next snapshot.
    node.append(1, (3, 1), [entry(4, 1, b"x" * 39)], commit=4)
    node.settle()
    assert len(node.wanted) == 1
    node.append(1, (4, 1), [entry(5, 1, b"x")], commit=5)
    node.settle()
    assert node.wanted[1:] == [label(5, 1)]


def test_no_snapshot_is_requested_by_default() -> None:
    node = follower(*[1] * 100, options=Options())
    assert node.wanted == []


def test_failed_snapshot_is_retried_after_a_delay() -> None:
    node = follower(*[1] * 5)
    node.step(SnapshotNotTaken(node.now))
    node.append(1, (5, 1), entries(1, start=6), commit=6)
    node.settle()
    assert len(node.wanted) == 1
    node.now += SECOND
    node.append(1, (6, 1), entries(1, start=7), commit=7)
    node.settle()
    assert [wanted.last_index for wanted in node.wanted] == [5, 7]
    assert node.raft.log.first_index == 1


def test_snapshot_covers_only_locally_durable_entries() -> None:
    node = SingleNode(term=1, options=EVERY_FIVE)
    node.append(1, (0, 0), entries(1, 1, 1), commit=3)
    node.append(1, (3, 1), entries(1, 1, 1, start=4), commit=6)
    node.durable(1)
    assert (node.raft.commit_index, node.applied_to, node.wanted) == (6, 3, [])
    node.durable()
    assert node.wanted == [label(6, 1)]


def test_joining_node_takes_no_snapshot_before_it_knows_the_members() -> None:
    """The snapshot would list no voters, and any node that installed it would adopt that configuration."""
    node = SingleNode(configuration=Configuration(()), term=1, options=EVERY_FIVE)
    node.append(1, (0, 0), entries(*[1] * 7), commit=7)
    node.settle()
    assert (node.applied_to, node.wanted) == (7, [])
    joining = Configuration(THREE, learners=("n9",))
    node.append(1, (7, 1), [Entry(8, 1, EntryKind.CONFIGURATION, 0, encode_configuration(joining))], commit=8)
    node.settle()
    assert node.wanted == [label(8, 1, joining, configuration_index=8)]


# -- snapshot metadata -----------------------------------------------------------------------------


@pytest.mark.scenario("S19")
def test_snapshot_metadata_describes_the_applied_index() -> None:
    """The term, time and members may change while the state is captured. The snapshot's metadata must not change."""
    node = SingleNode(term=1, options=EVERY_FIVE)
    changed = Entry(3, 1, EntryKind.CONFIGURATION, 30, encode_configuration(FOUR))
    later = Entry(6, 2, EntryKind.CONFIGURATION, 60, encode_configuration(Configuration(THREE, retired=("n4",))))
    log = [entry(1, 1), entry(2, 1), changed, entry(4, 1), Entry(5, 2, EntryKind.EMBEDDED, 50, b"x"), later]
    node.append(2, (0, 0), log, commit=5)
    node.settle()
    assert node.applied_to == 5
    assert node.wanted == [Snapshot(5, 2, 50, FOUR, 3)]
    node.append(2, (6, 2), commit=6)
    assert node.wanted == [Snapshot(5, 2, 50, FOUR, 3)]
    snapshot = taken(node)
    assert node.raft.snapshot == snapshot
    assert node.raft.configuration == Configuration(THREE, retired=("n4",))
    assert node.raft.configuration_at(5) == (3, FOUR)


def test_snapshot_requested_in_a_step_that_commits_covers_the_entries_of_that_step() -> None:
    """The node applies a step's entries before it takes the snapshot, so it cannot capture an earlier index."""
    node = SingleNode(term=1, options=EVERY_FIVE)
    node.become_leader()
    node.acknowledge("n3", 1)
    node.propose(*[b"x"] * 4)
    node.settle()
    node.acknowledge("n2", 5)
    node.step(SnapshotTaken(node.now, node.wanted.pop(), whole=False))
    node.change(Change(ChangeKind.ADD_LEARNER, "n4"), transition=Transition.IMPLICIT)
    node.settle()
    joint = node.raft.configuration
    node.unreachable("n3")  # The next entries for n3 are compacted, and the stored snapshot cannot be sent.
    assert (node.applied_to, node.wanted) == (5, [])
    node.acknowledge("n2", 6)  # The leader commits the joint configuration, and tries to send its successor to n3.
    assert (node.applied_to, node.wanted) == (6, [label(6, 2, joint, configuration_index=6)])
    assert node.raft.out.take_whole


# -- compaction ------------------------------------------------------------------------------------


def test_compaction_keeps_the_configured_number_of_entries_before_the_snapshot() -> None:
    node = follower(1, 1, 1, 2, 2, 2)
    taken(node)
    assert (node.raft.log.first_index, node.raft.log.previous_term) == (5, 2)
    write = node.writes[-1]
    assert (write.compact_to, write.entries, write.truncate_from) == (4, [], 0)
    node.settle()
    # Committed entries always match the leader's, so compacted ones need no comparison.
    assert node.append(2, (3, 1), commit=6) == [AppendEntriesResponse(2, True, 3, 0, 0, 7, SECOND)]
    assert node.append(2, (2, 1), entries(1, 2, 2, 2, 2, start=3)) == []
    assert node.writes[-1].entries == entries(2, start=7)
    assert node.durable() == [AppendEntriesResponse(2, True, 7, 0, 0, 7, SECOND)]


def large(first: int, count: int, size: int = 10) -> list[Entry]:
    return [entry(index, 1, b"x" * size) for index in range(first, first + count)]


@pytest.mark.parametrize(
    ("retained_entries", "retained_bytes", "first_index"),
    [
        (4, 0, 17),
        (4, 1000, 17),  # The byte limit alone would keep all entries.
        (4, 25, 19),  # The byte limit keeps two entries.
        (4, 40, 17),
        (4, 5, 21),
        (0, 1000, 21),
        (1000, 50, 16),
    ],
)
def test_smaller_of_the_entry_and_byte_retention_limits_applies(
    retained_entries: int, retained_bytes: int, first_index: int
) -> None:
    options = Options(snapshot_entries=20, retained_entries=retained_entries, retained_bytes=retained_bytes)
    node = SingleNode(term=1, options=options)
    for first in range(1, 21):
        node.append(1, (first - 1, int(first > 1)), large(first, 1), commit=first)
        node.settle()
    node.append(1, (20, 1), large(21, 9), commit=29)  # Entries after the snapshot do not count as retained.
    node.settle()
    taken(node)
    assert node.raft.snapshot is not None
    assert node.raft.snapshot.last_index == 20
    assert node.raft.log.first_index == first_index


def test_entries_loaded_at_start_count_toward_retained_bytes() -> None:
    options = Options(snapshot_entries=5, retained_entries=100, retained_bytes=55)
    log = large(3, 8)
    node = SingleNode(term=1, snapshot=label(7, 1), previous=(2, 1), log=log, commit_index=7, options=options)
    node.append(1, (10, 1), large(11, 2), commit=12)
    node.settle()
    taken(node)
    assert node.raft.log.first_index == 8  # Five entries are retained, 8 to 12.


@pytest.mark.parametrize(("retained_bytes", "goes_to"), [(75, 0), (45, 4), (25, 6), (9, 7)])
def test_compaction_keeps_or_drops_entries_not_loaded_at_start_in_whole_groups(
    retained_bytes: int, goes_to: int
) -> None:
    raft = Raft(
        node_id="n1",
        configuration=Configuration(THREE),
        hard_state=HardState(1, ""),
        entries=large(7, 4),
        commit_index=7,
        options=Options(retained_bytes=retained_bytes),
        between=lambda low, high: low,
        now=0,
        snapshot=label(7, 1),
        previous_index=2,
        previous_term=1,
        older=OlderEntries(6, 0, [(3, 1)], [], [(4, 20), (6, 20)]),
    )
    assert raft.sizes.cut(7) == goes_to


def test_no_compaction_before_the_snapshot_is_durable() -> None:
    node = follower(*[1] * 8)
    assert node.wanted
    assert node.raft.log.first_index == 1
    assert all(write.compact_to == 0 for write in node.writes)


def test_log_can_be_compacted_completely() -> None:
    node = follower(*[1] * 5, options=Options(snapshot_entries=5, retained_entries=0))
    taken(node)
    node.settle()
    assert (node.raft.log.first_index, node.raft.log.last_index, node.raft.log.last_term) == (6, 5, 1)
    assert node.raft.log.slice(6, 5) == []
    with pytest.raises(AssertionError, match="entries from 5 on"):
        node.raft.log.slice(5, 5)


def test_older_snapshot_is_ignored() -> None:
    node = follower(*[1] * 9)
    first = node.wanted[-1]
    newest = taken(node)
    taken(node, first._replace(last_index=5))
    assert node.raft.snapshot == newest


def test_leader_keeps_the_entries_after_a_snapshot_being_sent() -> None:
    """Without those entries, the follower would need a second snapshot as soon as it had installed the first."""
    node = SingleNode(term=1, log=entries(*[1] * 10), previous=(0, 0), commit_index=10, options=EVERY_FIVE)
    node.become_leader()
    node.acknowledge("n2", 11)
    taken(node)
    assert node.raft.log.previous_index == 8
    node.refuse("n3", 10, (0, 0))
    assert node.raft.progress["n3"].state is ProgressState.SNAPSHOT
    for _ in range(3):
        node.now += 5 * SECOND  # n3's transfer is stalled, but n3 responds to heartbeats.
        for peer, match in (("n2", node.raft.log.last_index), ("n3", 0)):
            node.acknowledge(peer, match)
        node.propose(*[b"x"] * 5)
        node.settle()
        node.acknowledge("n2", node.raft.log.last_index)
        taken(node)
        node.settle()
    assert node.raft.snapshot is not None
    assert (node.raft.snapshot.last_index, node.raft.log.previous_index) == (26, 10)
    node.take()
    node.acknowledge("n3", 10)
    (message,) = node.take("n3")
    assert isinstance(message, AppendEntries)
    assert message.prev_log_index == 10
    node.propose(*[b"x"] * 5)
    node.settle()
    node.acknowledge("n2", 31)
    taken(node)
    assert node.raft.log.previous_index == 10  # n3 has yet to receive the entries after its snapshot.
    node.propose(*[b"x"] * 5)
    node.settle()
    node.acknowledge("n3", 36)
    taken(node)
    assert node.raft.log.previous_index == 34


def loading(options: Options = EVERY_FIVE) -> SingleNode:
    """A leader that has sent the last chunk of its snapshot of index 10 to n3."""
    node = SingleNode(term=1, log=entries(*[1] * 10), commit_index=10, options=options)
    node.become_leader()
    node.acknowledge("n2", 11)
    taken(node)
    node.settle()
    node.refuse("n3", 10, (0, 0))
    return node


def compact_after(node: SingleNode, seconds: int) -> int:
    node.now += seconds * SECOND
    node.acknowledge("n2", node.raft.log.last_index)
    node.propose(*[bytes(100)] * 5)
    node.settle()
    node.acknowledge("n2", node.raft.log.last_index)
    taken(node)
    node.settle()
    return node.raft.log.previous_index


def test_log_is_kept_for_a_loading_follower_until_it_is_too_long_or_the_follower_too_silent() -> None:
    node = loading()
    assert [compact_after(node, seconds) for seconds in (60, 60, 300)] == [10, 10, 24]
    node = loading(replace(EVERY_FIVE, catch_up_bytes=1500))
    assert [compact_after(node, 10) for _ in range(3)] == [10, 10, 24]


def test_no_log_is_kept_for_a_follower_that_stops_after_it_has_caught_up() -> None:
    node = loading()
    node.receive("n3", InstallSnapshotResponse(node.raft.current_term, 10, 0, True, node.now))
    node.acknowledge("n3", 11)
    assert compact_after(node, 10) == 14


def test_a_deleted_snapshot_is_sent_anew_only_if_the_follower_lacks_its_last_chunk() -> None:
    node = loading()
    compact_after(node, 10)
    node.step(ChunkUnavailable(node.now, "n3"))
    compact_after(node, 10)
    probe = node.chunks[-1]
    assert (probe.message.snapshot.last_index, probe.length) == (10, 0)
    node.receive("n3", InstallSnapshotResponse(node.raft.current_term, 10, 0, False, probe.message.sent_at))
    node.step(ChunkUnavailable(node.now, "n3"))
    assert node.raft.progress["n3"].state is ProgressState.PROBE


def test_unresponsive_follower_does_not_block_compaction() -> None:
    node = SingleNode(term=1, log=entries(*[1] * 10), commit_index=10, options=replace(EVERY_FIVE, chunk_bytes=4))
    node.become_leader()
    node.acknowledge("n2", 11)
    taken(node)
    node.settle()
    node.refuse("n3", 10, (0, 0))
    for _ in range(12):
        node.advance(SECOND // 10)
        node.acknowledge("n2", 11)
    node.propose(*[b"x"] * 9)
    node.settle()
    node.acknowledge("n2", 20)
    taken(node)
    assert node.raft.log.previous_index == 18
    node.step(ChunkUnavailable(node.now, "n3"))  # The snapshot for n3 may be deleted too.
    assert node.raft.progress["n3"].state is ProgressState.PROBE


# -- starting -------------------------------------------------------------------------------------------


def test_node_starts_from_its_snapshot_and_the_following_log() -> None:
    snapshot = label(6, 2, FOUR, last_time_ns=60, configuration_index=3)
    node = SingleNode(term=2, snapshot=snapshot, previous=(4, 1), log=entries(2, 2, 2, start=5), commit_index=5)
    raft = node.raft
    assert (raft.commit_index, raft.apply_reported, raft.configuration) == (6, 6, FOUR)
    assert raft.configuration_index == 3
    node.append(2, (7, 2), commit=7)
    assert node.applied_to == 7
    assert node.writes == []


def test_start_prefers_a_configuration_newer_than_the_snapshot() -> None:
    old = Entry(5, 1, EntryKind.CONFIGURATION, 0, encode_configuration(Configuration(("n1", "n2"))))
    new = Entry(7, 2, EntryKind.CONFIGURATION, 0, encode_configuration(FOUR))
    snapshot = label(6, 1, Configuration(("n1", "n2")), configuration_index=5)
    node = SingleNode(term=2, snapshot=snapshot, previous=(4, 1), log=[old, entry(6, 1), new], commit_index=6)
    assert (node.raft.configuration, node.raft.configuration_index) == (FOUR, 7)
    assert node.raft.committed_configuration() == Configuration(("n1", "n2"))
    node.append(3, (6, 1), [entry(7, 3)], source="n3")
    assert (node.raft.configuration, node.raft.configuration_index) == (Configuration(("n1", "n2")), 5)


def test_cluster_time_continues_from_a_snapshot_with_an_empty_log() -> None:
    node = SingleNode(term=2, snapshot=label(6, 2, last_time_ns=600), previous=(6, 2))
    assert node.raft.log.last_time_ns == 600
    node.become_leader()
    node.propose(b"x")
    assert [item.time_ns for item in node.raft.log.slice(7, 8)] == [600, 600]


@pytest.mark.scenario("S15")
@pytest.mark.parametrize("terms", [(1,) * 4, (1,) * 8])
def test_start_resets_a_log_that_does_not_match_the_snapshot(
    terms: tuple[int, ...],
) -> None:
    """A crash came between saving the snapshot and resetting the log, so the log is too short or conflicts."""
    snapshot = label(6, 2, FOUR, last_time_ns=60, configuration_index=5)
    node = SingleNode(term=2, snapshot=snapshot, log=entries(*terms), commit_index=4)
    raft = node.raft
    assert (raft.log.previous_index, raft.log.last_index, raft.log.last_term) == (6, 6, 2)
    assert (raft.commit_index, raft.apply_reported, raft.configuration) == (6, 6, FOUR)
    assert node.writes == []
    assert node.append(3, (6, 2), entries(3, start=7), commit=7) == []
    (write,) = node.writes
    assert (write.reset, write.hard_state, write.entries) == (snapshot, HardState(3, ""), entries(3, start=7))
    assert node.durable() == [AppendEntriesResponse(3, True, 7, 0, 0, 7, SECOND)]
    assert node.applied_to == 7


@pytest.mark.parametrize(("previous", "commit_index"), [((8, 2), 8), ((0, 0), 8), ((7, 2), 7)])
def test_start_with_an_outdated_snapshot_is_refused(previous: tuple[int, int], commit_index: int) -> None:
    """The newest snapshot was lost or damaged, so the node finds only the previous snapshot."""
    log = entries(*[2] * 4, start=previous[0] + 1) if previous[0] else entries(*[1] * 8)
    with pytest.raises(AssertionError, match="the newest one must have been lost"):
        SingleNode(term=2, snapshot=label(6, 2), previous=previous, log=log, commit_index=commit_index)


def test_compacted_log_without_a_snapshot_is_refused() -> None:
    with pytest.raises(AssertionError, match="entries up to 4 are gone"):
        SingleNode(term=2, previous=(4, 1), log=entries(2, start=5), commit_index=4)


def test_snapshot_during_a_change_has_the_members_of_the_applied_index() -> None:
    node = SingleNode(term=1, options=EVERY_FIVE)
    node.become_leader()
    node.acknowledge("n2", 1)
    node.propose(*[b"x"] * 4)
    node.change(Change(ChangeKind.ADD_LEARNER, "n4"))
    node.settle()
    node.acknowledge("n2", 5)
    assert node.wanted == [label(5, 2)]
    node.acknowledge("n2", 6)
    taken(node)
    assert node.raft.configuration == Configuration(THREE, learners=("n4",))
    assert node.raft.configuration_at(5)[1] == Configuration(THREE)
