"""The follower's side of AppendEntries. test_scenarios.py covers conflicts and commitment."""

from fencepost.base.units import SECOND
from fencepost.raft.core.events import Role
from fencepost.raft.core.messages import AppendEntriesResponse
from fencepost.raft.core.turns import turn_delay

from .single_node import SingleNode, entries, entry


def test_entries_after_the_logs_end_are_appended_in_one_write() -> None:
    node = SingleNode(term=1, log=entries(1))
    node.append(1, (1, 1), entries(1, 1, start=2), commit=1)
    (write,) = node.writes
    assert (write.hard_state, write.truncate_from, write.commit_index) == (None, 0, 1)
    assert [item.index for item in write.entries] == [2, 3]
    assert node.durable() == [AppendEntriesResponse(1, True, 3, 0, 0, 7, SECOND)]


def test_append_that_leaves_a_gap_is_refused_with_the_followers_last_index_as_hint() -> None:
    node = SingleNode(term=2, log=entries(1, 2))
    assert node.append(2, (9, 2), entries(2, start=10)) == [AppendEntriesResponse(2, False, 9, 2, 2, 7, SECOND)]
    assert (node.writes, node.raft.log.last_index) == ([], 2)


def test_conflict_hint_is_the_last_index_that_may_match() -> None:
    node = SingleNode(term=5, log=entries(1, 1, 3, 3, 3))
    # The leader has term 2 at index 4, so none of this node's term 3 entries can match.
    assert node.append(5, (4, 2)) == [AppendEntriesResponse(5, False, 4, 2, 1, 7, SECOND)]


def test_rejected_append_still_resets_the_election_timer() -> None:
    node = SingleNode(term=2, log=entries(1))
    node.now += SECOND // 2
    node.append(2, (9, 2))
    assert (node.raft.leader, node.raft.last_leader_contact) == ("n2", node.now)
    assert node.raft.deadline() == node.now + SECOND + turn_delay(node.raft, 1)


def test_stale_term_append_is_rejected_and_resets_no_timer() -> None:
    node = SingleNode(term=5, log=entries(5))
    deadline = node.raft.deadline()
    node.now += SECOND // 2
    answers = node.append(4, (1, 5), entries(4, start=2), commit=1)
    assert answers == [AppendEntriesResponse(5, False, 1, 1, 5, 7, SECOND)]
    assert (node.raft.leader, node.raft.commit_index, node.raft.deadline()) == ("", 0, deadline)


def test_leader_of_the_same_term_ends_a_candidacy() -> None:
    node = SingleNode(term=1)
    node.become_candidate()
    node.append(2, (0, 0), source="n3")
    assert (node.raft.role, node.raft.leader, node.raft.voted_for) == (Role.FOLLOWER, "n3", "n1")


def test_non_consecutive_entries_are_ignored() -> None:
    node = SingleNode(term=1)
    assert node.append(3, (0, 0), [entry(2, 3)]) == []
    assert node.append(3, (0, 0), [entry(1, 3), entry(3, 3)]) == []
    assert (node.raft.current_term, node.writes) == (1, [])


def test_repeated_entries_are_acknowledged_when_their_first_write_is_durable() -> None:
    node = SingleNode(term=1)
    assert node.append(1, (0, 0), entries(1, 1)) == []
    assert node.append(1, (0, 0), entries(1, 1)) == []
    assert len(node.writes) == 1
    assert node.durable() == [AppendEntriesResponse(1, True, 2, 0, 0, 7, SECOND)] * 2


def test_previous_entry_below_the_commit_index_is_accepted_without_a_term_check() -> None:
    node = SingleNode(term=2, log=entries(1, 1, 2), commit_index=3)
    node.append(2, (1, 1), entries(1, 2, 2, start=2))
    (write,) = node.writes
    assert write.entries == entries(2, start=4)


def test_heartbeat_moves_the_commit_index_and_apply_waits_for_the_disk() -> None:
    node = SingleNode(term=1)
    node.append(1, (0, 0), entries(1, 1))
    node.append(1, (2, 1), commit=2)
    assert (node.raft.commit_index, node.applied_to) == (2, 0)
    node.durable()
    assert node.applied_to == 2


def test_recovered_commit_index_is_applied_at_once() -> None:
    node = SingleNode(term=1, log=entries(1, 1, 1), commit_index=2)
    node.tick()
    assert node.applied_to == 2
