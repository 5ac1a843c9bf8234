"""Sending a snapshot, one chunk at a time (thesis section 5.3)."""

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.configuration import Change, ChangeKind, Configuration, encode_configuration
from fencepost.raft.core.entry import Entry, EntryKind, Snapshot
from fencepost.raft.core.events import (
    ChunkUnavailable,
    KnownCommitted,
    Role,
    SnapshotTaken,
)
from fencepost.raft.core.messages import (
    AppendEntries,
    InstallSnapshot,
    InstallSnapshotResponse,
)
from fencepost.raft.core.options import Options
from fencepost.raft.core.progress import ProgressState

from .single_node import THREE, SingleNode, entries, entry, label

HEARTBEAT = 100 * MILLISECOND
CHUNKS = Options(chunk_bytes=4, chunk_timeout=300 * MILLISECOND, retained_entries=0)
HELD = label(6, 3, size_bytes=10, checksum=7)
"""The snapshot that replaces the leader's first six entries."""


def leader(snapshot: Snapshot = HELD, options: Options = CHUNKS) -> SingleNode:
    """n1 leads term 4. Its log holds only the no-op that follows ``snapshot``, and n2 is up to date."""
    node = SingleNode(term=3, snapshot=snapshot, previous=(snapshot.last_index, snapshot.last_term), options=options)
    node.become_leader()
    node.acknowledge("n2", snapshot.last_index + 1)
    node.take()
    return node


def sending() -> SingleNode:
    """A leader that has found n3's log empty and requested the first chunk from disk."""
    node = leader()
    node.refuse("n3", 6, (0, 0))
    return node


def answer(node: SingleNode, offset: int, *, sent_at: int | None = None, last_index: int = 6) -> None:
    """Deliver n3's response to the last chunk."""
    at = node.chunks[-1].message.sent_at if sent_at is None else sent_at
    node.receive("n3", InstallSnapshotResponse(4, last_index, offset, False, at))


def parts(node: SingleNode) -> list[tuple[int, int]]:
    """Return (offset, length) for each chunk sent since the last call."""
    found = [(chunk.message.offset, chunk.length) for chunk in node.chunks]
    node.chunks.clear()
    return found


def test_follower_gets_the_snapshot_in_chunks_and_then_the_log() -> None:
    node = sending()
    (chunk,) = node.chunks
    assert (chunk.to, chunk.length, chunk.after) == ("n3", 4, 0)
    assert chunk.message == InstallSnapshot(4, HELD, 0, b"", node.now)
    answer(node, 4)
    answer(node, 8)
    assert parts(node) == [(0, 4), (4, 4), (8, 2)]
    assert node.take("n3") == []
    node.propose(b"x")
    assert node.take("n3") == []  # The leader sends no entries during the transfer.
    node.receive("n3", InstallSnapshotResponse(4, 6, 10, True, node.now))
    progress = node.raft.progress["n3"]
    assert (progress.state, progress.match_index) == (ProgressState.REPLICATE, 6)
    (message,) = node.take("n3")
    assert isinstance(message, AppendEntries)
    assert (message.prev_log_index, message.prev_log_term) == (6, 3)
    assert [item.index for item in message.entries] == [7, 8]


def test_empty_snapshot_is_one_chunk() -> None:
    node = leader(HELD._replace(size_bytes=0))
    node.refuse("n3", 6, (0, 0))
    assert parts(node) == [(0, 0)]


def test_next_chunk_is_sent_only_after_the_response_to_the_current_one() -> None:
    node = sending()
    first = node.chunks[0].message.sent_at
    node.acknowledge("n3", 0)  # Responses to heartbeats trigger no chunk.
    node.refuse("n3", 6, (0, 0))
    answer(node, 4, last_index=5)
    answer(node, 4, sent_at=first - 1)
    assert parts(node) == [(0, 4)]
    node.now += 1
    answer(node, 4, sent_at=first)
    answer(node, 4, sent_at=first)  # A duplicate response.
    assert parts(node) == [(4, 4)]


def test_unanswered_chunk_is_resent_after_its_timeout() -> None:
    node = sending()
    answer(node, 4)
    parts(node)
    node.advance(2 * HEARTBEAT)
    node.acknowledge("n2", 7)
    assert parts(node) == []
    node.advance(2 * HEARTBEAT)
    assert parts(node) == [(4, 4)]


def test_response_after_the_chunk_timeout_still_counts() -> None:
    """The first chunk may be slow, because the whole snapshot is verified first.

    If only the response to the latest resend counted, each resend would invalidate the previous one and the transfer
    would never advance.
    """
    node = sending()
    for _ in range(8):
        node.advance(HEARTBEAT)
        node.acknowledge("n2", 7)
    asked = [chunk.message.sent_at for chunk in node.chunks]
    assert parts(node) == [(0, 4)] * 3
    answer_to_first, *late = asked
    answer(node, 4, sent_at=answer_to_first)
    assert parts(node) == [(4, 4)]
    for sent_at in late:
        answer(node, 4, sent_at=sent_at)  # Responses to the resends trigger no more chunks.
    assert parts(node) == []


def test_follower_chooses_the_next_offset() -> None:
    """The follower may have restarted, or received chunks of the same snapshot from another leader."""
    node = sending()
    answer(node, 8)
    answer(node, 0)
    answer(node, 99)
    assert parts(node) == [(0, 4), (8, 2), (0, 4), (10, 0)]


def test_heartbeats_continue_with_previous_index_zero_during_a_snapshot_transfer() -> None:
    node = sending()
    for _ in range(5):
        node.advance(HEARTBEAT)
        node.acknowledge("n2", 7)
    heartbeats = [message for message in node.take("n3") if isinstance(message, AppendEntries)]
    assert [(message.prev_log_index, message.prev_log_term, message.entries) for message in heartbeats] == [
        (0, 0, [])
    ] * 5


def test_broken_link_resends_only_the_chunk_in_flight() -> None:
    node = sending()
    answer(node, 4)
    parts(node)
    node.unreachable("n3")
    node.advance(HEARTBEAT)
    assert parts(node) == [(4, 4)]


def test_transfer_switches_to_the_newest_snapshot_if_the_snapshot_being_sent_is_deleted() -> None:
    node = sending()
    newer = label(7, 4, size_bytes=6)
    node.step(SnapshotTaken(node.now, newer))
    node.settle()
    answer(node, 4)
    assert node.chunks[-1].message.snapshot == HELD  # A transfer continues while its snapshot exists.
    node.step(ChunkUnavailable(node.now, "n3"))
    node.step(ChunkUnavailable(node.now, "n9"))
    node.step(ChunkUnavailable(node.now, "n2"))
    assert [progress.state for progress in node.raft.progress.values()] == [
        ProgressState.REPLICATE,
        ProgressState.PROBE,
    ]
    parts(node)
    node.propose(b"x")
    assert parts(node) == []  # The leader waits until n3 responds again.
    node.advance(HEARTBEAT)
    node.acknowledge("n3", 0)
    assert node.chunks[-1].message.snapshot == newer
    assert parts(node) == [(0, 4)]


def test_response_for_a_snapshot_not_being_sent_is_ignored() -> None:
    node = leader()
    node.acknowledge("n3", 7)
    node.receive("n3", InstallSnapshotResponse(4, 6, 4, False, node.now))
    assert (node.chunks, node.raft.progress["n3"].state) == ([], ProgressState.REPLICATE)


def test_snapshot_transfer_ends_if_the_follower_turns_out_to_have_the_log() -> None:
    node = sending()
    node.acknowledge("n3", 5)
    assert node.raft.progress["n3"].state is ProgressState.SNAPSHOT
    node.acknowledge("n3", 7)  # n3 turns out to have the whole log.
    progress = node.raft.progress["n3"]
    assert (progress.state, progress.next_index, progress.snapshot) == (ProgressState.REPLICATE, 8, None)


def test_chunk_response_counts_as_contact_and_may_raise_the_term() -> None:
    node = sending()
    node.now += SECOND - 1
    asked = node.now
    node.acknowledge("n2", 7, sent_at=asked - SECOND)
    node.receive("n3", InstallSnapshotResponse(4, 6, 4, False, asked))
    assert node.raft.quorum_contact == asked
    node.receive("n3", InstallSnapshotResponse(9, 6, 0, False, asked))
    assert (node.raft.role, node.raft.current_term) == (Role.FOLLOWER, 9)
    node.receive("n3", InstallSnapshotResponse(4, 6, 10, True, asked))


def test_missing_snapshot_of_compacted_entries_stops_the_leader() -> None:
    node = leader()
    node.raft.snapshot = label(5, 3)
    with pytest.raises(AssertionError, match="entries up to 6 are gone"):
        node.refuse("n3", 6, (0, 0))


def test_stalled_transfer_does_not_block_new_snapshots() -> None:
    options = Options(chunk_bytes=4, chunk_timeout=100 * MILLISECOND, retained_entries=0, snapshot_entries=1)
    node = leader(options=options)
    newest = HELD

    def taken() -> bool:
        """Commit one entry. If the core then requests a snapshot, complete it and return True."""
        nonlocal newest
        node.propose(b"x")
        node.settle()
        node.acknowledge("n2", node.raft.log.last_index)
        if not node.wanted:
            return False
        newest = node.wanted.pop()._replace(size_bytes=10)
        node.step(SnapshotTaken(node.now, newest))
        node.settle()
        return True

    node.acknowledge("n2", 7)
    node.wanted.clear()
    node.raft.snapshot_wanted = False
    node.refuse("n3", 6, (0, 0))
    assert node.chunks[-1].message.snapshot == HELD
    assert taken()  # The leader may take one new snapshot while it sends the old one.
    assert not taken()
    node.now += 350 * MILLISECOND
    answer(node, 4)
    node.now += 350 * MILLISECOND
    node.acknowledge("n2", node.raft.log.last_index)
    assert not taken()  # The transfer has made progress, so it holds back new snapshots again.
    answer(node, 0)  # n3 starts over, which does not count as progress.
    node.now += 50 * MILLISECOND
    answer(node, 4)
    assert taken()
    node.step(ChunkUnavailable(node.now, "n3"))
    assert taken()


@pytest.mark.parametrize("older", [None, label(1, 1, size_bytes=3)], ids=["whole log", "snapshot from before"])
def test_after_a_forced_recovery_a_joining_node_never_sees_the_old_configuration(older: Snapshot | None) -> None:
    old, alone = Configuration(THREE), Configuration(("n1",), learners=("n2",))
    log = [
        entry(1, 1),
        Entry(2, 1, EntryKind.CONFIGURATION, 0, encode_configuration(old)),
        Entry(3, 2, EntryKind.CONFIGURATION, 0, encode_configuration(alone)),
    ]
    start = 1 if older else 0
    node = SingleNode(term=2, log=log[start:], snapshot=older, previous=(start, start), commit_index=2)
    node.become_leader()
    node.refuse("n2", 3, (0, 0))
    node.acknowledge("n2", 0)
    assert (node.take("n2"), node.chunks) == ([], [])
    refused = node.change(Change(ChangeKind.ADD_VOTER, "n2"))
    assert refused == ("NOT_CAUGHT_UP", "n1", "n2 is behind by 4, and needs a snapshot")
    node.advance(HEARTBEAT)
    [wanted] = node.wanted
    assert (wanted.last_index, wanted.configuration) == (4, alone)
    node.step(SnapshotTaken(node.now, wanted._replace(size_bytes=3)))
    node.acknowledge("n2", 0)
    assert [chunk.message.snapshot.last_index for chunk in node.chunks] == [4]
    assert not any(message.entries for message in node.take("n2"))


# -- a follower that waits for a copy -------------------------------------------------------------------


def test_follower_that_is_behind_the_log_is_not_chosen_to_lead() -> None:
    node = sending()
    node.advance(2 * SECOND // 3)
    answer(node, 4, sent_at=node.now)
    node.advance(2 * SECOND // 3)  # Only n3 has responded within the election timeout.
    answer(node, 8, sent_at=node.now)
    assert node.transfer().detail == "the voters that respond wait for a copy of the state"


@pytest.mark.parametrize("keeps_up", [True, False])
def test_commit_needs_a_copy_once_the_other_follower_no_longer_keeps_up(keeps_up: bool) -> None:
    node = leader()
    node.raft.snapshot_is_whole = False
    node.refuse("n3", 6, (0, 0))
    node.propose(b"x")
    node.settle()
    assert node.raft.whole_wanted
    for _ in range(3):
        assert not node.raft.commit_needs_copy
        node.advance(SECOND // 3 + 1)
        node.acknowledge("n2", 8 if keeps_up else 7)  # A follower whose disk hangs still answers heartbeats.
        node.refuse("n3", 6, (0, 0))
    assert node.raft.commit_needs_copy is not keeps_up


@pytest.mark.parametrize(("index", "term", "committed"), [(2, 1, 2), (2, 2, 0), (4, 1, 0)])
def test_executed_entry_counts_as_committed_only_if_this_log_has_it(index: int, term: int, committed: int) -> None:
    node = SingleNode(term=2, log=entries(1, 1, 2))
    assert node.step(KnownCommitted(node.now, index, term)).apply_to == committed
