"""The leader's side of replication: pipelining, probes, heartbeats, announcing commits, and size limits."""

import pytest

from fencepost.base.units import MILLISECOND
from fencepost.raft.core.entry import EntryKind
from fencepost.raft.core.events import Accepted, Propose, Role, Spare
from fencepost.raft.core.messages import AppendEntries, AppendEntriesResponse
from fencepost.raft.core.options import Options
from fencepost.raft.core.progress import Progress, ProgressState

from .single_node import SingleNode, entries

HEARTBEAT = 100 * MILLISECOND
SMALL = Options(append_bytes_max=8, in_flight_max=3)


def leader(log: int = 0, options: Options | None = None) -> SingleNode:
    """A leader of term 2 with ``log`` entries of term 1 and its no-op after them."""
    node = SingleNode(term=1, log=entries(*[1] * log), options=options)
    node.become_leader()
    return node


def appends(node: SingleNode, to: str) -> list[tuple[int, list[int]]]:
    """Return (previous index, entry indexes) for each append sent to ``to`` since the last call."""
    sent = [send.message for send in node.visible if send.to == to]
    node.visible = [send for send in node.visible if send.to != to]
    return [
        (message.prev_log_index, [item.index for item in message.entries])
        for message in sent
        if isinstance(message, AppendEntries)
    ]


def test_followers_at_the_same_index_share_one_message_object() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.acknowledge("n3", 1)
    node.take()
    node.propose(b"x")
    first, second = node.take()
    assert first is second


def test_entries_are_sent_in_parallel_with_the_leaders_write() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.propose(b"x")
    assert appends(node, "n2") == [(1, [2])]
    assert len(node.pending) == 1


def test_pipelining_stops_at_the_in_flight_limit() -> None:
    node = leader(options=SMALL)
    node.acknowledge("n2", 1)
    node.take()
    for _ in range(5):
        node.propose(b"12345678")
    assert appends(node, "n2") == [(1, [2]), (2, [3]), (3, [4])]
    node.acknowledge("n2", 3)  # One response acknowledges two messages.
    assert appends(node, "n2") == [(4, [5]), (5, [6])]


def test_messages_are_split_by_bytes_and_an_oversized_entry_is_still_sent() -> None:
    node = leader(options=SMALL)
    node.acknowledge("n2", 1)
    node.take()
    node.propose(b"1234", b"5678", b"9", b"x" * 100, b"y")
    assert appends(node, "n2") == [(1, [2, 3]), (3, [4]), (4, [5])]


def test_probing_sends_one_message_at_a_time() -> None:
    node = leader()
    node.propose(b"x")
    node.propose(b"y")
    assert appends(node, "n2") == []  # The probe, which carries the no-op, is still unanswered.
    node.acknowledge("n2", 1)
    assert appends(node, "n2") == [(1, [2, 3])]


def test_rejection_hint_lets_the_leader_find_the_matching_index_in_one_step() -> None:
    node = leader(log=1000)
    node.refuse("n2", 1000, (400, 1))
    assert appends(node, "n2")[0][0] == 400
    node.refuse("n2", 1000, (300, 1))  # A duplicate rejection, which is ignored.
    assert appends(node, "n2") == []
    assert node.raft.progress["n2"].next_index == 401


def test_leader_skips_its_entries_with_later_terms_than_the_rejection_hint() -> None:
    node = SingleNode(term=4, log=entries(1, 1, 2, 2, 4, 4))
    node.become_leader()
    node.refuse("n2", 6, (6, 1))  # The follower has only term 1 up to index 6, so later terms cannot match.
    assert appends(node, "n2")[0][0] == 2


def test_lost_append_is_detected_by_the_next_append() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.propose(b"lost")
    node.propose(b"x")
    node.take()
    node.refuse("n2", 2, (1, 2))
    assert appends(node, "n2") == [(1, [2, 3])]
    assert node.raft.progress["n2"].state is ProgressState.PROBE
    node.acknowledge("n2", 3)
    assert node.raft.progress["n2"].state is ProgressState.REPLICATE


def test_lost_message_in_a_quiet_cluster_is_found_by_the_heartbeat() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.propose(b"lost")
    node.take()
    node.advance(HEARTBEAT)
    assert appends(node, "n2") == [(2, [])]
    node.refuse("n2", 2, (1, 2))
    assert appends(node, "n2") == [(1, [2])]


def test_heartbeat_detects_the_loss_of_all_in_flight_appends() -> None:
    node = leader(options=SMALL)
    node.acknowledge("n2", 1)
    for _ in range(6):
        node.propose(b"12345678")
    assert len(appends(node, "n2")) == 3
    node.advance(HEARTBEAT)
    assert appends(node, "n2") == [(4, [])]
    node.refuse("n2", 4, (1, 2))
    assert appends(node, "n2") == [(1, [2])]
    node.acknowledge("n2", 2)
    assert appends(node, "n2") == [(2, [3]), (3, [4]), (4, [5])]


def test_heartbeat_response_unblocks_the_pipeline_after_all_responses_were_lost() -> None:
    node = leader(options=SMALL)
    node.acknowledge("n2", 1)
    for _ in range(6):
        node.propose(b"12345678")
    node.advance(HEARTBEAT)
    node.take()
    node.acknowledge("n2", 4)
    assert appends(node, "n2") == [(4, [5]), (5, [6]), (6, [7])]


def test_rejected_pipelined_append_makes_the_leader_resend_from_the_hint_not_from_the_match_index() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    for _ in range(5):
        node.propose(b"x")
    node.take()
    node.refuse("n2", 6, (4, 2))  # n2 has entry 4, which is not yet durable, and never received entry 5.
    assert appends(node, "n2") == [(4, [5, 6])]


def test_rejection_at_or_below_the_match_is_ignored() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.propose(b"x")
    node.acknowledge("n2", 2)
    node.take()
    for rejected in (1, 2):
        node.refuse("n2", rejected, (0, 0))
    assert (node.take(), node.raft.progress["n2"].state) == ([], ProgressState.REPLICATE)


def test_follower_that_lost_its_log_is_probed_at_heartbeats_only() -> None:
    """A node that lost its log may not rejoin under its old id.

    If it tries, the leader must not flood it with retries.
    """
    node = leader()
    node.acknowledge("n2", 1)
    node.unreachable("n2")
    node.take()
    for _ in range(10):
        node.refuse("n2", 1, (0, 0))
    assert node.take() == []
    node.advance(3 * HEARTBEAT)
    assert appends(node, "n2") == [(1, [])] * 3


def test_broken_link_resends_entries_in_flight() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.propose(b"x")
    node.propose(b"y")
    node.unreachable("n2")
    node.take()
    node.propose(b"z")
    assert appends(node, "n2") == [(1, [2, 3, 4])]


def test_broken_link_while_probing_does_not_make_the_leader_resend_the_whole_log() -> None:
    node = leader(log=1000)
    for _ in range(3):
        node.unreachable("n2")
    node.take()
    node.propose(b"x")
    assert appends(node, "n2") == []
    node.advance(HEARTBEAT)
    assert appends(node, "n2") == [(1000, [])]


def test_unreachable_follower_gets_heartbeats_but_no_entries() -> None:
    node = leader()
    node.acknowledge("n3", 1)
    node.take()
    for _ in range(20):
        node.propose(b"x")
        node.acknowledge("n3", node.raft.log.last_index)
        node.advance(HEARTBEAT // 2)
    assert all(indexes == [] for _, indexes in appends(node, "n2"))
    node.acknowledge("n2", 0)  # n2 is back and responds to a heartbeat.
    assert appends(node, "n2") == [(0, list(range(1, 22)))]


def test_late_success_while_probing_is_corrected_by_the_next_refusal() -> None:
    node = leader(log=100)
    node.refuse("n2", 100, (50, 1))
    node.acknowledge("n2", 10)  # A late response, below the index being probed.
    node.take()
    node.refuse("n2", 101, (40, 1))
    assert appends(node, "n2")[0][0] == 40


def test_idle_leader_sends_a_heartbeat_each_interval() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.acknowledge("n3", 1)
    node.advance(HEARTBEAT)
    node.take()
    node.advance(3 * HEARTBEAT)
    assert appends(node, "n2") == [(1, [])] * 3


def test_busy_leader_skips_heartbeats() -> None:
    node = leader()
    for _ in range(100):
        node.acknowledge("n2", node.raft.log.last_index)
        node.acknowledge("n3", node.raft.log.last_index)
        node.advance(HEARTBEAT // 20)
        node.propose(b"x")
    assert all(indexes for _, indexes in appends(node, "n2"))


def test_gap_between_messages_is_at_most_one_and_a_half_heartbeat_intervals() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.advance(HEARTBEAT + HEARTBEAT // 2 + 1)
    node.propose(b"x")  # This append is just late enough to make the leader skip the next heartbeat.
    sent = node.now
    node.take()
    node.advance(HEARTBEAT // 2)
    assert appends(node, "n2") == []
    node.advance(HEARTBEAT)
    assert appends(node, "n2") == [(2, [])]
    assert node.raft.progress["n2"].sent_at - sent <= 3 * HEARTBEAT // 2


def test_idle_follower_is_told_of_a_new_commit_index_promptly_and_only_once() -> None:
    node = leader()
    for peer in ("n2", "n3"):
        node.acknowledge(peer, 1)
    node.advance(HEARTBEAT)
    node.propose(b"x")
    node.durable()
    node.take()
    for peer in ("n2", "n3"):
        node.acknowledge(peer, 2)
    assert node.raft.commit_index == 2
    assert node.take() == []  # The leader delays announcing the commit, in case a new append can carry it.
    node.advance(10 * MILLISECOND)
    (notice,) = node.take("n2")
    assert isinstance(notice, AppendEntries)
    assert (notice.leader_commit, notice.prev_log_index, notice.entries) == (2, 2, [])
    node.advance(50 * MILLISECOND)
    assert node.take() == []


@pytest.mark.parametrize("last", ["leader", "follower"])
def test_without_a_delay_the_step_that_commits_tells_all_but_the_spare_followers(last) -> None:
    node = leader(options=Options(commit_notice_delay=0))
    for peer in ("n2", "n3"):
        node.acknowledge(peer, 1)
    node.advance(HEARTBEAT)
    node.raft.step(Spare(node.now, frozenset({"n3"})))
    node.propose(b"x")
    if last == "follower":
        node.durable()
    node.take()
    node.acknowledge("n2", 2)
    node.durable()
    assert [(each.leader_commit, each.entries) for each in node.take("n2")] == [(2, [])]
    node.acknowledge("n3", 2)
    assert node.take() == []
    assert node.raft.deadline() == node.now + 10 * MILLISECOND
    node.advance(10 * MILLISECOND)
    assert [each.leader_commit for each in node.take("n3")] == [2]


def test_tick_at_the_timer_deadline_sets_a_later_deadline() -> None:
    node = leader()
    node.acknowledge("n2", 1)
    node.propose(b"x")
    node.acknowledge("n2", 2)
    for _ in range(200):
        node.now = node.raft.deadline()
        node.tick()
        assert node.raft.deadline() > node.now


def test_proposal_over_the_uncommitted_bytes_limit_is_refused() -> None:
    node = leader(options=Options(uncommitted_bytes_max=10))
    assert isinstance(node.propose(b"x" * 50), Accepted)  # The first proposal is accepted whatever its size.
    last = node.raft.log.last_index
    assert node.propose(b"y")[:2] == ("BUSY", "n1")
    assert (node.raft.is_busy, node.raft.log.last_index) == (True, last)
    internal = Propose(node.now, 0, [(int(EntryKind.OUTBOX), b"outcome")], internal=True)
    assert isinstance(node.step(internal).proposed, Accepted)
    node.settle()
    node.acknowledge("n2", last + 1)
    assert not node.raft.is_busy
    assert isinstance(node.propose(b"y"), Accepted)


def test_follower_refuses_proposals_and_names_its_leader() -> None:
    node = SingleNode(term=1)
    assert node.propose(b"x")[:2] == ("NOT_LEADER", "")
    node.append(1, (0, 0), source="n3")
    assert node.propose(b"x")[:2] == ("NOT_LEADER", "n3")
    assert node.raft.log.last_index == 0


def test_response_of_an_earlier_term_is_ignored_and_a_later_term_deposes() -> None:
    node = leader()
    node.receive("n2", AppendEntriesResponse(1, True, 1, 0, 0, node.now))
    assert node.raft.progress["n2"].match_index == 0
    node.receive("n9", AppendEntriesResponse(2, True, 1, 0, 0, node.now))
    assert node.raft.commit_index == 0
    node.receive("n2", AppendEntriesResponse(5, False, 1, 0, 0, node.now))
    assert (node.raft.role, node.raft.current_term) == (Role.FOLLOWER, 5)


@pytest.mark.parametrize("rejected", [0, 3, 9])
def test_next_index_never_falls_below_the_match_index(rejected: int) -> None:
    progress = Progress(next_index=10, contact_at=0)
    progress.acknowledged(3)
    progress.refused(rejected, 0)
    assert progress.next_index >= 4
