"""Sending a snapshot, one chunk at a time (thesis section 5.3)."""

from __future__ import annotations

import pytest

from fencepost.raft.core.entry import Snapshot
from fencepost.raft.core.events import (
    ChunkUnavailable,
    Role,
    SnapshotTaken,
)
from fencepost.raft.core.messages import (
    AppendEntries,
    InstallSnapshot,
    InstallSnapshotResponse,
)
from fencepost.raft.core.options import MILLISECOND, SECOND, Options
from fencepost.raft.core.progress import ProgressState

from .lone import Lone, label

HEARTBEAT = 100 * MILLISECOND
CHUNKS = Options(chunk_bytes=4, chunk_timeout=300 * MILLISECOND, retained_entries=0)
HELD = label(6, 3, size_bytes=10, checksum=7)
"""The snapshot that replaces the leader's first six entries."""


def leader(snapshot: Snapshot = HELD, options: Options = CHUNKS) -> Lone:
    """n1 leads term 4. Its log holds only the no-op that follows ``snapshot``, and n2 is up to date."""
    lone = Lone(term=3, snapshot=snapshot, previous=(snapshot.last_index, snapshot.last_term), options=options)
    lone.become_leader()
    lone.acknowledge("n2", snapshot.last_index + 1)
    lone.take()
    return lone


def sending() -> Lone:
    """A leader that has found n3's log empty and requested the first chunk from disk."""
    lone = leader()
    lone.refuse("n3", 6, (0, 0))
    return lone


def answer(lone: Lone, offset: int, *, sent_at: int | None = None, last_index: int = 6) -> None:
    """Deliver n3's response to the last chunk."""
    at = lone.chunks[-1].message.sent_at if sent_at is None else sent_at
    lone.receive("n3", InstallSnapshotResponse(4, last_index, offset, False, at))


def parts(lone: Lone) -> list[tuple[int, int]]:
    """Return (offset, length) for each chunk sent since the last call."""
    found = [(chunk.message.offset, chunk.length) for chunk in lone.chunks]
    lone.chunks.clear()
    return found


def test_follower_gets_the_snapshot_in_chunks_and_then_the_log() -> None:
    lone = sending()
    (chunk,) = lone.chunks
    assert (chunk.to, chunk.length, chunk.after) == ("n3", 4, 0)
    assert chunk.message == InstallSnapshot(4, HELD, 0, b"", lone.now)
    answer(lone, 4)
    answer(lone, 8)
    assert parts(lone) == [(0, 4), (4, 4), (8, 2)]
    assert lone.take("n3") == []
    lone.propose(b"x")
    assert lone.take("n3") == []  # No entries meanwhile.
    lone.receive("n3", InstallSnapshotResponse(4, 6, 10, True, lone.now))
    progress = lone.raft.progress["n3"]
    assert (progress.state, progress.match_index) == (ProgressState.REPLICATE, 6)
    (message,) = lone.take("n3")
    assert isinstance(message, AppendEntries)
    assert (message.prev_log_index, message.prev_log_term) == (6, 3)
    assert [item.index for item in message.entries] == [7, 8]


def test_empty_snapshot_is_one_chunk() -> None:
    lone = leader(HELD._replace(size_bytes=0))
    lone.refuse("n3", 6, (0, 0))
    assert parts(lone) == [(0, 0)]


def test_next_chunk_is_sent_only_after_the_response_to_the_current_one() -> None:
    lone = sending()
    first = lone.chunks[0].message.sent_at
    lone.acknowledge("n3", 0)  # Answers to heartbeats.
    lone.refuse("n3", 6, (0, 0))
    answer(lone, 4, last_index=5)
    answer(lone, 4, sent_at=first - 1)
    assert parts(lone) == [(0, 4)]
    lone.now += 1
    answer(lone, 4, sent_at=first)
    answer(lone, 4, sent_at=first)  # A duplicate response.
    assert parts(lone) == [(4, 4)]


def test_unanswered_chunk_is_resent_after_its_timeout() -> None:
    lone = sending()
    answer(lone, 4)
    parts(lone)
    lone.advance(2 * HEARTBEAT)
    lone.acknowledge("n2", 7)
    assert parts(lone) == []
    lone.advance(2 * HEARTBEAT)
    assert parts(lone) == [(4, 4)]


def test_response_after_the_chunk_timeout_still_counts() -> None:
    """The first chunk may be slow, because the whole snapshot is verified first.

    If only the response to the latest resend counted, each resend would invalidate the previous one and the transfer
    would never advance.
    """
    lone = sending()
    for _ in range(8):
        lone.advance(HEARTBEAT)
        lone.acknowledge("n2", 7)
    asked = [chunk.message.sent_at for chunk in lone.chunks]
    assert parts(lone) == [(0, 4)] * 3
    answer_to_first, *late = asked
    answer(lone, 4, sent_at=answer_to_first)
    assert parts(lone) == [(4, 4)]
    for sent_at in late:
        answer(lone, 4, sent_at=sent_at)  # Responses to the resends trigger no more chunks.
    assert parts(lone) == []


def test_follower_chooses_the_next_offset() -> None:
    """The follower may have restarted, or received chunks of the same snapshot from another leader."""
    lone = sending()
    answer(lone, 8)
    answer(lone, 0)
    answer(lone, 99)
    assert parts(lone) == [(0, 4), (8, 2), (0, 4), (10, 0)]


def test_heartbeats_continue_at_index_zero_during_a_snapshot() -> None:
    lone = sending()
    for _ in range(5):
        lone.advance(HEARTBEAT)
        lone.acknowledge("n2", 7)
    heartbeats = [message for message in lone.take("n3") if isinstance(message, AppendEntries)]
    assert [(message.prev_log_index, message.prev_log_term, message.entries) for message in heartbeats] == [
        (0, 0, [])
    ] * 5


def test_broken_link_resends_only_the_chunk_in_flight() -> None:
    lone = sending()
    answer(lone, 4)
    parts(lone)
    lone.unreachable("n3")
    lone.advance(HEARTBEAT)
    assert parts(lone) == [(4, 4)]


def test_transfer_switches_to_the_newest_snapshot_if_its_own_is_deleted() -> None:
    lone = sending()
    newer = label(7, 4, size_bytes=6)
    lone.step(SnapshotTaken(lone.now, newer))
    lone.settle()
    answer(lone, 4)
    assert lone.chunks[-1].message.snapshot == HELD  # A transfer continues while its snapshot exists.
    lone.step(ChunkUnavailable(lone.now, "n3"))
    lone.step(ChunkUnavailable(lone.now, "n9"))
    lone.step(ChunkUnavailable(lone.now, "n2"))
    assert [progress.state for progress in lone.raft.progress.values()] == [
        ProgressState.REPLICATE,
        ProgressState.PROBE,
    ]
    parts(lone)
    lone.propose(b"x")
    assert parts(lone) == []  # The leader waits until n3 responds again.
    lone.advance(HEARTBEAT)
    lone.acknowledge("n3", 0)
    assert lone.chunks[-1].message.snapshot == newer
    assert parts(lone) == [(0, 4)]


def test_response_for_a_snapshot_not_being_sent_is_ignored() -> None:
    lone = leader()
    lone.acknowledge("n3", 7)
    lone.receive("n3", InstallSnapshotResponse(4, 6, 4, False, lone.now))
    assert (lone.chunks, lone.raft.progress["n3"].state) == ([], ProgressState.REPLICATE)


def test_a_follower_that_catches_up_otherwise_needs_no_snapshot() -> None:
    lone = sending()
    lone.acknowledge("n3", 5)
    assert lone.raft.progress["n3"].state is ProgressState.SNAPSHOT
    lone.acknowledge("n3", 7)  # n3 turns out to have the whole log.
    progress = lone.raft.progress["n3"]
    assert (progress.state, progress.next_index, progress.snapshot) == (ProgressState.REPLICATE, 8, None)


def test_chunk_response_counts_as_contact_and_may_raise_the_term() -> None:
    lone = sending()
    lone.now += SECOND - 1
    asked = lone.now
    lone.acknowledge("n2", 7, sent_at=asked - SECOND)
    lone.receive("n3", InstallSnapshotResponse(4, 6, 4, False, asked))
    assert lone.raft.quorum_contact == asked
    lone.receive("n3", InstallSnapshotResponse(9, 6, 0, False, asked))
    assert (lone.raft.role, lone.raft.current_term) == (Role.FOLLOWER, 9)
    lone.receive("n3", InstallSnapshotResponse(4, 6, 10, True, asked))


def test_missing_snapshot_of_compacted_entries_stops_the_leader() -> None:
    lone = leader()
    lone.raft.snapshot = label(5, 3)
    with pytest.raises(AssertionError, match="entries up to 6 are gone"):
        lone.refuse("n3", 6, (0, 0))


def test_stalled_transfer_does_not_block_new_snapshots() -> None:
    options = Options(chunk_bytes=4, chunk_timeout=100 * MILLISECOND, retained_entries=0, snapshot_entries=1)
    lone = leader(options=options)
    newest = HELD

    def taken() -> bool:
        """Commit one entry. If the core then requests a snapshot, complete it and return True."""
        nonlocal newest
        lone.propose(b"x")
        lone.settle()
        lone.acknowledge("n2", lone.raft.log.last_index)
        if not lone.wanted:
            return False
        newest = lone.wanted.pop()._replace(size_bytes=10)
        lone.step(SnapshotTaken(lone.now, newest))
        lone.settle()
        return True

    lone.acknowledge("n2", 7)
    lone.wanted.clear()
    lone.raft.snapshot_wanted = False
    lone.refuse("n3", 6, (0, 0))
    assert lone.chunks[-1].message.snapshot == HELD
    assert taken()  # One snapshot may be kept besides the one being sent.
    assert not taken()
    lone.now += 350 * MILLISECOND
    answer(lone, 4)
    lone.now += 350 * MILLISECOND
    lone.acknowledge("n2", lone.raft.log.last_index)
    assert not taken()  # The transfer has made progress.
    answer(lone, 0)  # n3 starts over, which does not count as progress.
    lone.now += 50 * MILLISECOND
    answer(lone, 4)
    assert taken()
    lone.step(ChunkUnavailable(lone.now, "n3"))
    assert taken()
