"""The failure scenarios of tests/scenarios.md in which a write of the Raft core is late, lost or overwritten."""

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.events import Accepted, Role, StorageFailed
from fencepost.raft.core.messages import (
    AppendEntriesResponse,
    PreVote,
    RequestVote,
    RequestVoteResponse,
)

from .scenarios_helpers import cluster, log_of, write_to
from .settling import TIMEOUT
from .single_node import SingleNode, entries

# -- writes before messages ------------------------------------------------------------------------


@pytest.mark.scenario("S05")
@pytest.mark.requirement(29)
def test_vote_response_waits_until_the_vote_is_durable() -> None:
    node = SingleNode(term=4)
    assert node.receive("n2", RequestVote(5, 0, 0, False)) == []
    assert node.receive("n2", RequestVote(5, 0, 0, False)) == []  # The response to a repeated request waits too.
    # A crash at this point loses the vote, so the node may vote for another candidate.
    again = SingleNode(term=4)
    again.receive("n3", RequestVote(5, 0, 0, False))
    assert again.durable() == [RequestVoteResponse(5, True, "")]
    # Once the vote is durable, the node refuses other candidates.
    assert node.durable() == [RequestVoteResponse(5, True, ""), RequestVoteResponse(5, True, "")]
    saved = SingleNode(term=5, voted_for="n2")
    assert saved.receive("n3", RequestVote(5, 0, 0, False)) == [RequestVoteResponse(5, False, "already-voted")]


@pytest.mark.scenario("S05")
def test_append_response_waits_until_its_entries_are_durable() -> None:
    node = SingleNode(term=1)
    assert node.append(1, (0, 0), entries(1, 1)) == []
    assert node.append(1, (2, 1), entries(1, start=3)) == []
    assert node.durable(1) == [AppendEntriesResponse(1, True, 2, 0, 0, 7, SECOND)]
    assert node.durable(1) == [AppendEntriesResponse(1, True, 3, 0, 0, 7, SECOND)]


@pytest.mark.scenario("S05")
def test_candidates_first_request_waits_for_its_own_vote() -> None:
    node = SingleNode(term=4)
    node.become_candidate()
    assert node.take() == []
    assert node.durable() == [RequestVote(5, 0, 0, False), RequestVote(5, 0, 0, False)]


@pytest.mark.scenario("S05")
def test_nothing_is_sent_before_the_term_is_durable() -> None:
    node = SingleNode(term=4, log=entries(4))
    assert node.append(9, (0, 0)) == []  # Even a heartbeat's response waits until the new term is durable.
    assert node.receive("n3", PreVote(4, 0, 0, 3)) == []
    assert [message.term for message in node.durable()] == [9, 9]


# -- stalled disks ---------------------------------------------------------------------------------


@pytest.mark.scenario("S07")
def test_leader_with_a_hung_disk_is_replaced() -> None:
    world = cluster()
    world.elect("n1")
    write_to(world, "n1", b"before")
    world.sim.hang_syncs("n1")
    stuck = world.propose("n1", b"unknown")
    assert isinstance(stuck, Accepted)
    world.run_until(lambda: world.leader() not in (None, "n1"), within=5 * TIMEOUT, what="another node leads")
    leader = world.leader()
    assert leader is not None
    assert world.raft("n1").role is Role.FOLLOWER
    assert not world.raft("n1").holds_lease(world.clock("n1"))
    write_to(world, leader, b"after")
    # n1 did not apply the entry that it could not save. n1 also no longer campaigns.
    assert world.nodes["n1"].applied < stuck.first_index
    world.run_for(20 * TIMEOUT)
    assert world.leader() == leader
    world.sim.resume_syncs("n1")
    world.run_for(5 * TIMEOUT)
    assert log_of(world, "n1") == log_of(world, leader)


@pytest.mark.scenario("S07")
def test_short_stall_causes_no_election() -> None:
    world = cluster()
    world.elect("n1")
    world.sim.hang_syncs("n1")
    assert isinstance(world.propose("n1", b"x"), Accepted)
    world.run_for(3 * TIMEOUT // 10)
    world.sim.resume_syncs("n1")
    world.run_for(5 * TIMEOUT)
    assert (world.leader(), world.raft("n1").current_term) == ("n1", 1)
    assert world.nodes["n1"].applied == 2


# -- storage failures ------------------------------------------------------------------------------


@pytest.mark.scenario("S12")
def test_first_storage_failure_stops_the_node_for_good() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    node.propose(b"x")
    node.take()
    node.storage_failed()
    assert node.raft.role is Role.FOLLOWER
    for peer in ("n2", "n3"):
        node.acknowledge(peer, 2)
    node.durable()  # A later sync reports success, which must not undo the failure.
    node.receive("n3", RequestVote(9, 9, 9, False))
    node.advance(100 * SECOND)
    assert node.propose(b"y")[:2] == ("NOT_LEADER", "")
    assert node.take() == []
    assert (node.applied_to, node.raft.current_term) == (0, 2)
    assert not node.raft.holds_lease(node.now)


@pytest.mark.scenario("S12")
def test_leader_with_failed_storage_is_replaced_and_rejoins_after_restart() -> None:
    world = cluster()
    world.elect("n1")
    world.sim.hang_syncs("n1")
    assert isinstance(world.propose("n1", b"x"), Accepted)
    world.run_for(MILLISECOND // 2)  # The entry has not reached any follower yet.
    world.step("n1", StorageFailed)
    world.isolate("n1")
    leader = world.elect()
    assert leader != "n1"
    write_to(world, leader, b"y")
    world.crash("n1")
    world.heal()
    world.sim.resume_syncs("n1")
    world.start("n1")
    world.run_for(5 * TIMEOUT)
    assert [log_of(world, name) for name in world.nodes] == [[b"y"]] * 3


# -- durability ------------------------------------------------------------------------------------


@pytest.mark.scenario("S13")
def test_acknowledged_entry_survives_power_loss_and_a_pause() -> None:
    world = cluster()
    world.elect("n1")
    world.cut("n1", "n3")
    write_to(world, "n1", b"X")
    world.crash("n2")
    world.start("n2")
    world.isolate("n1")
    world.run_until(lambda: world.leader() == "n2", within=10 * TIMEOUT, what="n2 leads, n3 cannot")
    world.run_for(TIMEOUT)
    assert log_of(world, "n3") == [b"X"]


@pytest.mark.scenario("S13")
def test_leaders_own_copy_counts_only_when_durable() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    node.propose(b"x")
    node.acknowledge("n2", 2)
    assert node.raft.commit_index == 1  # n1's copy is not durable yet, so only n2 counts.
    node.durable()
    assert (node.raft.commit_index, node.applied_to) == (2, 2)


@pytest.mark.scenario("S13")
def test_heartbeat_response_acknowledges_only_durable_entries() -> None:
    node = SingleNode(term=1)
    node.append(1, (0, 0), entries(1, 1, 1))
    assert node.append(1, (3, 1)) == [AppendEntriesResponse(1, True, 0, 0, 0, 7, SECOND)]
    node.durable()
    assert node.append(1, (3, 1)) == [AppendEntriesResponse(1, True, 3, 0, 0, 7, SECOND)]


@pytest.mark.scenario("S13")
def test_committed_entry_is_applied_only_when_locally_durable() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    node.propose(b"x")
    node.acknowledge("n2", 2)
    node.acknowledge("n3", 2)
    assert (node.raft.commit_index, node.applied_to) == (2, 1)
    node.durable()
    assert node.applied_to == 2


# -- overwritten writes ----------------------------------------------------------------------------


@pytest.mark.scenario("S18")
def test_completing_an_overwritten_write_does_not_make_its_replacement_durable() -> None:
    node = SingleNode(term=1)
    node.append(1, (0, 0), entries(1, 1, 1))
    node.append(2, (0, 0), entries(2, 2, 2), source="n3")
    first = node.durable(1)
    assert node.raft.durable_index == 0
    # The term 1 response may still be sent, because its entries were on disk at that moment.
    assert first == [AppendEntriesResponse(1, True, 3, 0, 0, 7, SECOND)]
    assert node.append(2, (3, 2), source="n3") == []  # Term 2 is not saved yet.
    assert node.durable(1) == [
        AppendEntriesResponse(2, True, 3, 0, 0, 7, SECOND),
        AppendEntriesResponse(2, True, 0, 0, 0, 7, SECOND),
    ]
    assert node.raft.durable_index == 3
    assert node.writes[1].truncate_from == 1


@pytest.mark.scenario("S18")
def test_partly_overwritten_write_is_durable_only_up_to_the_conflict() -> None:
    node = SingleNode(term=1)
    node.append(1, (0, 0), entries(1, 1, 1))
    node.append(2, (1, 1), entries(2, start=2), source="n3")
    node.durable(1)
    assert node.raft.durable_index == 1
    node.durable(1)
    assert node.raft.durable_index == 2
