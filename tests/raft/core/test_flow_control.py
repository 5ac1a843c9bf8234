"""The leader's view of each follower's log, and its limits on messages in flight (thesis section 10.2.1)."""

import random

import pytest

from fencepost.base.units import MILLISECOND
from fencepost.raft.core.configuration import Change, ChangeKind
from fencepost.raft.core.entry import Entry
from fencepost.raft.core.log import ENTRIES_PER_MESSAGE_MAX, RaftLog
from fencepost.raft.core.messages import AppendEntries
from fencepost.raft.core.options import Options
from fencepost.raft.core.progress import Progress, ProgressState

from .single_node import SingleNode, entries, entry, label

HEARTBEAT = 100 * MILLISECOND
PROBE, REPLICATE, SNAPSHOT = ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT


def replicating(match: int = 5) -> Progress:
    progress = Progress(match + 1, 0)
    progress.acknowledged(match)
    return progress


def appends(node: SingleNode, to: str) -> list[tuple[int, list[int]]]:
    """Return (previous index, entry indexes) for each append sent to ``to`` since the last call."""
    sent = [send.message for send in node.visible if send.to == to and isinstance(send.message, AppendEntries)]
    node.visible = [send for send in node.visible if send.to != to]
    return [(message.prev_log_index, [item.index for item in message.entries]) for message in sent]


# -- progress -------------------------------------------------------------------------------------------


def test_acknowledgement_frees_all_in_flight_messages_up_to_its_index() -> None:
    progress = replicating()
    for last in (6, 8, 9):
        progress.sent(last, 10)
    assert (progress.next_index, progress.in_flight_bytes) == (10, 30)
    assert progress.acknowledged(8)
    assert (list(progress.in_flight), progress.in_flight_bytes) == ([(9, 10)], 10)
    assert not progress.acknowledged(7)  # An older acknowledgement changes nothing.
    assert progress.match_index == 8


def test_return_to_probing_clears_messages_in_flight() -> None:
    progress = replicating()
    progress.sent(9, 10)
    progress.become_probe()
    assert (progress.state, progress.next_index, progress.in_flight_bytes, progress.probe_sent) == (PROBE, 6, 0, False)


def test_leader_stops_sending_a_snapshot_once_the_followers_match_index_reaches_it() -> None:
    for match, state in ((0, SNAPSHOT), (9, SNAPSHOT), (10, REPLICATE), (12, REPLICATE)):
        progress = replicating()
        progress.sent(9, 10)
        progress.become_snapshot(label(10, 1, size_bytes=5), 0)
        progress.snapshot_offset, progress.chunk_sent_at = 3, 7
        assert (progress.next_index, progress.in_flight_bytes) == (11, 0)
        progress.acknowledged(match)
        assert progress.state is state
        if state is REPLICATE:
            assert (progress.snapshot, progress.snapshot_offset, progress.chunk_sent_at) == (None, 0, 0)
            assert progress.next_index == match + 1
        else:
            assert progress.snapshot_offset == 3


def test_rejection_during_a_snapshot_is_ignored() -> None:
    progress = replicating()
    progress.become_snapshot(label(10, 1), 0)
    for rejected in (8, 10, 11):
        assert not progress.refused(rejected, 0)
    assert (progress.state, progress.next_index) == (SNAPSHOT, 11)


def test_probing_reacts_only_to_rejection_of_the_current_probe() -> None:
    progress = Progress(10, 0)
    assert not progress.refused(8, 0)
    assert progress.refused(9, 4)
    assert progress.next_index == 5
    assert not progress.refused(9, 3)
    assert progress.refused(4, 9)  # A hint above the rejected index is ignored.
    assert progress.next_index == 4


def test_random_responses_keep_progress_consistent() -> None:
    """For any order of events, match_index stays below next_index, and entries in flight lie between those indexes."""
    for seed in range(200):
        chance = random.Random(seed)
        progress, last = Progress(chance.randint(1, 20), 0), 20
        for _ in range(60):
            match chance.randint(0, 6):
                case 0 | 1:
                    progress.acknowledged(chance.randint(0, last))
                case 2 | 3:
                    progress.refused(chance.randint(0, last), chance.randint(0, last))
                case 4 if progress.state is REPLICATE and progress.next_index <= last:
                    progress.sent(chance.randint(progress.next_index, last), chance.randint(0, 9))
                case 5 if progress.match_index < last:
                    progress.become_snapshot(label(chance.randint(progress.match_index + 1, last), 1), 0)
                case 6:
                    progress.become_probe()
                    last += 1
            assert progress.match_index < progress.next_index <= last + 1
            assert progress.in_flight_bytes == sum(size for _, size in progress.in_flight)
            indexes = [index for index, _ in progress.in_flight]
            assert indexes == sorted(set(indexes))
            assert all(progress.match_index < index < progress.next_index for index in indexes)
            assert (progress.snapshot is not None) is (progress.state is SNAPSHOT)
            assert not indexes or progress.state is REPLICATE


# -- windows --------------------------------------------------------------------------------------------


def leader(log: int = 0, options: Options | None = None) -> SingleNode:
    """A leader of term 2 with ``log`` entries of term 1, followed by its no-op."""
    node = SingleNode(term=1, log=entries(*[1] * log), options=options)
    node.become_leader()
    return node


def test_in_flight_bytes_are_limited_but_one_message_is_always_allowed() -> None:
    node = leader(options=Options(append_bytes_max=8, in_flight_bytes_max=16))
    node.acknowledge("n2", 1)
    for _ in range(4):
        node.propose(b"12345678")
    assert appends(node, "n2") == [(1, [2]), (2, [3])]
    node.acknowledge("n2", 2)
    assert appends(node, "n2") == [(3, [4])]
    node.acknowledge("n2", 5)
    node.propose(b"x" * 100)
    assert appends(node, "n2")[-1] == (5, [6])
    node.propose(b"y")
    assert appends(node, "n2") == []


def test_catch_up_respects_the_in_flight_limit() -> None:
    node = leader(options=Options(append_bytes_max=10, in_flight_max=3))
    for _ in range(50):
        node.propose(b"1234567890")
    node.acknowledge("n2", 1)
    assert len(appends(node, "n2")) == 3
    for match in range(2, 49):
        node.acknowledge("n2", match)
        assert len(appends(node, "n2")) == 1
    for match in (49, 50, 51):
        node.acknowledge("n2", match)
        assert appends(node, "n2") == []
    assert node.raft.progress["n2"].match_index == 51


def test_messages_of_empty_entries_are_limited_by_entry_count() -> None:
    log = RaftLog([Entry(index, 1, 3, 0, b"") for index in range(1, ENTRIES_PER_MESSAGE_MAX + 10)])
    found, size = log.slice_bytes(1, 1 << 20)
    assert (len(found), size) == (ENTRIES_PER_MESSAGE_MAX, 0)
    assert len(log.slice_bytes(ENTRIES_PER_MESSAGE_MAX, 1 << 20)[0]) == 10


@pytest.mark.parametrize("start", [4, 5, 7])
def test_slice_of_a_compacted_log_starts_at_the_requested_log_index(start: int) -> None:
    log = RaftLog([entry(index, 1, b"12") for index in range(4, 9)], 3, 1)
    found, size = log.slice_bytes(start, 4)
    assert ([item.index for item in found], size) == ([start, start + 1], 4)


# -- after compaction ------------------------------------------------------------------------------


def compacted_leader() -> SingleNode:
    """A leader of term 3 whose log starts at index 7. It is probing n2 and n3 with its no-op at index 10."""
    node = SingleNode(term=2, snapshot=label(8, 2, size_bytes=5), previous=(6, 2), log=entries(2, 2, 2, start=7))
    node.become_leader()
    return node


def test_follower_matching_the_compaction_point_needs_no_snapshot() -> None:
    node = compacted_leader()
    node.refuse("n2", 9, (6, 2))
    assert appends(node, "n2") == [(6, [7, 8, 9, 10])]
    assert node.raft.progress["n2"].state is PROBE
    node.refuse("n2", 6, (6, 1))  # n2's entry 6 has a different term.
    assert (appends(node, "n2"), node.raft.progress["n2"].state) == ([], SNAPSHOT)
    assert [chunk.to for chunk in node.chunks] == ["n2"]


@pytest.mark.parametrize("hint", [(0, 0), (3, 1), (5, 2)])
def test_follower_lacking_compacted_entries_gets_the_snapshot(hint: tuple[int, int]) -> None:
    node = compacted_leader()
    node.refuse("n2", 9, hint)
    assert node.raft.progress["n2"].state is SNAPSHOT
    assert node.raft.progress["n2"].next_index == 9


def test_heartbeat_has_previous_index_zero_if_the_followers_last_matching_entry_is_compacted() -> None:
    node = compacted_leader()
    node.acknowledge("n2", 0)
    node.unreachable("n2")
    node.advance(HEARTBEAT)
    assert appends(node, "n2")[-1] == (0, [])
    # Index 0 always matches, so the response shows that n2 is alive but says nothing about its log.
    node.acknowledge("n2", 0)
    assert node.raft.progress["n2"].state is SNAPSHOT


# -- members --------------------------------------------------------------------------------------------


def test_new_member_is_probed_and_old_members_keep_their_progress() -> None:
    node = leader()
    for peer in ("n2", "n3"):
        node.acknowledge(peer, 1)
    node.propose(b"x")
    progress = node.raft.progress["n2"]
    node.change(Change(ChangeKind.ADD_LEARNER, "n4"))
    assert node.raft.progress["n2"] is progress
    assert (progress.state, progress.next_index) == (REPLICATE, 4)
    new = node.raft.progress["n4"]
    assert (new.state, new.next_index, new.probe_sent, new.heard) == (PROBE, 3, True, False)
    node.propose(b"y")
    assert appends(node, "n4") == [(2, [3])]


def test_promoted_learner_keeps_its_progress() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.change(Change(ChangeKind.ADD_LEARNER, "n4"))
    node.settle()
    node.acknowledge("n2", 2)
    node.refuse("n4", 1, (0, 0))
    node.acknowledge("n4", 2)
    progress = node.raft.progress["n4"]
    node.change(Change(ChangeKind.ADD_VOTER, "n4"))
    assert node.raft.progress["n4"] is progress
    assert appends(node, "n4")[-1] == (2, [3])
