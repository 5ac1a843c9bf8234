"""Detecting a follower that has lost acknowledged entries, and a leader that lacks committed ones."""

import pytest

from fencepost.base.errors import CommittedConflict
from fencepost.base.units import MILLISECOND
from fencepost.raft.core.entry import Entry
from fencepost.raft.core.events import LostEntries
from fencepost.raft.core.messages import AppendEntries, AppendEntriesResponse

from .single_node import FIVE, SingleNode, entries, entry

HEARTBEAT = 100 * MILLISECOND


def leader(log: int = 0) -> SingleNode:
    """A leader of term 2 with ``log`` entries of term 1 and its no-op after them."""
    node = SingleNode(term=1, log=entries(*[1] * log))
    node.become_leader()
    return node


def sent(node: SingleNode, peer: str) -> list[AppendEntries]:
    """Return the appends sent to ``peer`` since the last call."""
    found = [send.message for send in node.visible if send.to == peer and isinstance(send.message, AppendEntries)]
    node.visible = []
    return found


def question(node: SingleNode, peer: str = "n2") -> AppendEntries:
    """Advance one heartbeat interval and return the last append sent to ``peer``."""
    node.take()
    node.advance(HEARTBEAT)
    return sent(node, peer)[-1]


def refuse(node: SingleNode, message: AppendEntries, hint: tuple[int, int], peer: str = "n2") -> list[LostEntries]:
    answer = AppendEntriesResponse(2, False, message.prev_log_index, hint[0], hint[1], message.sent_at)
    node.receive(peer, answer)
    return node.raft.out.lost_entries


@pytest.mark.scenario("S21")
def test_follower_that_lost_acknowledged_entries_is_reported_and_not_counted_toward_commits() -> None:
    node = SingleNode(term=1, log=entries(1, 1, 1), voters=FIVE)
    node.become_leader()
    node.acknowledge("n2", 4)
    asked = question(node)
    assert asked.prev_log_index == 4
    assert refuse(node, asked, (2, 1)) == [LostEntries("n2", 4, 2)]
    # n1 and n3 have the no-op. Counting n2's earlier acknowledgement would wrongly make a majority of five.
    node.acknowledge("n3", 4)
    assert node.raft.commit_index == 0
    node.acknowledge("n4", 4)
    assert node.raft.commit_index == 4
    # From now on the leader ignores n2's acknowledgements below the lost index, and keeps probing that index.
    node.acknowledge("n2", 3)
    assert node.raft.progress["n2"].match_index == 0
    again = question(node)
    assert again.prev_log_index == 4
    assert refuse(node, again, (2, 1)) == [LostEntries("n2", 4, 2)]


@pytest.mark.scenario("S21")
def test_follower_counts_toward_commits_again_once_its_lost_entries_are_back() -> None:
    """The entries can come back if, for example, an operator restores the follower's data directory."""
    node = leader(log=3)
    node.acknowledge("n2", 4)
    assert refuse(node, question(node), (2, 1))
    asked = question(node)
    node.acknowledge("n2", 4, sent_at=asked.sent_at)
    assert node.raft.progress["n2"].match_index == 4
    node.propose(b"x")
    assert [item.index for item in sent(node, "n2")[-1].entries] == [5]
    node.settle()
    node.acknowledge("n2", 5)
    assert node.raft.commit_index == 5


@pytest.mark.scenario("S21")
def test_late_rejection_is_not_reported_as_loss() -> None:
    """The follower may have rejected an older message before it received the entries that it then acknowledged."""
    node = leader(log=3)
    node.acknowledge("n2", 3)
    node.propose(b"x")
    before = sent(node, "n2")
    assert before
    beat = question(node)
    node.acknowledge("n2", 5)
    for message in [*before, beat]:
        assert refuse(node, message, (2, 1)) == []
    # Only a rejection of the leader's probe proves a loss. Rejections of other messages or indexes do not.
    asked = question(node)
    assert asked.prev_log_index == 5
    assert refuse(node, asked._replace(sent_at=asked.sent_at - 1), (2, 1)) == []
    assert refuse(node, asked._replace(prev_log_index=4), (2, 1)) == []
    assert node.raft.progress["n2"].match_index == 5


@pytest.mark.scenario("S21")
def test_rejection_with_an_ambiguous_timestamp_is_not_reported_as_loss() -> None:
    """Two messages share a timestamp and a previous index, so the rejection may be for the earlier message."""
    node = leader(log=3)
    node.acknowledge("n2", 4)
    node.take()
    node.now += 1
    node.propose(b"x")
    node.propose(b"y")
    early = sent(node, "n2")[-1]
    assert early.prev_log_index == 5
    node.acknowledge("n2", 5)
    node.unreachable("n2")
    node.propose(b"z")
    later = sent(node, "n2")[-1]
    assert (later.prev_log_index, later.sent_at) == (5, early.sent_at)
    assert refuse(node, early, (4, 2)) == []
    # Rejecting a later message does prove the loss.
    assert refuse(node, question(node), (4, 2)) == [LostEntries("n2", 5, 4)]


@pytest.mark.scenario("S21")
def test_new_leader_forgets_acknowledgements_of_earlier_terms() -> None:
    node = leader(log=3)
    node.acknowledge("n2", 4)
    asked = question(node)
    node.append(3, (4, 2), source="n3")
    node.become_leader()
    for index in (4, 3, 2):
        node.refuse("n2", index, (0, 0))
        assert node.raft.out.lost_entries == []
    node.receive("n2", AppendEntriesResponse(4, False, 4, 2, 1, asked.sent_at))
    assert node.raft.out.lost_entries == []


# -- a leader that lacks committed entries ---------------------------------------------------------


@pytest.mark.scenario("S21")
@pytest.mark.parametrize(
    ("prev", "came"),
    [
        ((0, 0), [entry(1, 1), entry(2, 3)]),  # The conflict is among the entries sent.
        ((2, 3), [entry(3, 3)]),  # The conflict is at the previous index.
        ((2, 3), []),  # A heartbeat.
    ],
)
def test_follower_stops_if_its_leader_lacks_committed_entries(prev: tuple[int, int], came: list[Entry]) -> None:
    """A node that lost its data helped elect this leader. Following the leader would fork the committed history."""
    node = SingleNode(term=2, log=entries(1, 1, 2), commit_index=2)
    with pytest.raises(CommittedConflict, match="entry 2 of term 1 is committed here, and n2") as caught:
        node.append(3, prev, came)
    assert caught.value.code == "COMMITTED_CONFLICT"
    assert node.raft.log.slice(1, 3) == entries(1, 1, 2)


@pytest.mark.scenario("S21")
def test_repeated_committed_entries_do_not_conflict() -> None:
    node = SingleNode(term=2, log=entries(1, 1, 2), commit_index=3)
    for start in range(3):
        node.append(3, (start, [0, 1, 1][start]), entries(1, 1, 2)[start:])
    node.append(3, (3, 2))
    assert node.raft.log.last_index == 3
