"""Receiving a snapshot: first a single follower, then whole clusters (thesis section 5.3)."""

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.raft.core.configuration import Configuration, encode_configuration
from fencepost.raft.core.entry import Entry, EntryKind, Snapshot
from fencepost.raft.core.events import (
    Accepted,
    ChunkStored,
    Role,
    SnapshotReached,
    SnapshotReceived,
    SnapshotTaken,
    SnapshotUnusable,
    StateWanted,
    StoreChunk,
)
from fencepost.raft.core.messages import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    RequestVoteResponse,
    SnapshotWanted,
)
from fencepost.raft.core.options import Options

from .cluster import Cluster
from .single_node import THREE, SingleNode, entries, entry, label

FIVE_FOUR = Configuration(("n1", "n4", "n5"))
GIVEN = label(10, 3, FIVE_FOUR, configuration_index=8, size_bytes=10, checksum=7)
PLAIN = GIVEN._replace(configuration=Configuration(THREE), configuration_index=0)
"""A snapshot of a cluster whose membership has never changed."""


def part(
    node: SingleNode, offset: int, data: bytes, snapshot: Snapshot = GIVEN, *, term: int = 3, sent_at: int = 7
) -> list[Message]:
    return node.receive("n2", InstallSnapshot(term, snapshot, offset, data, sent_at))


def stored(node: SingleNode, offset: int, snapshot: Snapshot = GIVEN) -> list[Message]:
    start = len(node.visible)
    node.step(ChunkStored(node.now, snapshot, offset))
    return [send.message for send in node.visible[start:]]


def received(node: SingleNode, snapshot: Snapshot = GIVEN) -> list[Message]:
    start = len(node.visible)
    node.step(SnapshotReceived(node.now, snapshot))
    return [send.message for send in node.visible[start:]]


def partial(offset: int, sent_at: int = 7, term: int = 3, last_index: int = 10) -> InstallSnapshotResponse:
    return InstallSnapshotResponse(term, last_index, offset, False, sent_at, SECOND)


def behind(*terms: int, commit_index: int = 0, options: Options | None = None) -> SingleNode:
    return SingleNode(term=3, log=entries(*terms), commit_index=commit_index, options=options)


def test_chunks_are_stored_in_order_and_acknowledged_once_stored() -> None:
    node = behind()
    assert part(node, 0, b"0123") == []
    assert stored(node, 4) == [partial(4)]
    assert part(node, 4, b"4567", sent_at=8) == []
    assert stored(node, 8) == [partial(8, sent_at=8)]
    assert part(node, 8, b"89", sent_at=9) == []
    assert node.stores == [
        StoreChunk(GIVEN, 0, b"0123", False),
        StoreChunk(GIVEN, 4, b"4567", False),
        StoreChunk(GIVEN, 8, b"89", True),
    ]
    assert received(node) == [InstallSnapshotResponse(3, 10, 10, True, 9, SECOND)]
    assert node.restored == [GIVEN]
    raft = node.raft
    assert (raft.commit_index, raft.apply_reported, raft.durable_index) == (10, 10, 10)
    assert (raft.log.previous_index, raft.log.last_index, raft.configuration) == (10, 10, FIVE_FOUR)
    assert node.configurations == [FIVE_FOUR]
    assert node.writes[-1].reset == GIVEN
    assert raft.incoming is None


def test_unexpected_chunk_is_answered_with_the_expected_offset() -> None:
    node = behind()
    assert part(node, 4, b"4567") == [partial(0)]  # The transfer began before this node started.
    assert node.stores == []
    part(node, 0, b"0123")
    # The chunk is still being stored. One response will cover both copies.
    assert part(node, 0, b"0123", sent_at=8) == []
    assert stored(node, 4) == [partial(4, sent_at=8)]
    assert part(node, 0, b"0123", sent_at=9) == [partial(4, sent_at=9)]
    assert part(node, 8, b"89", sent_at=10) == [partial(4, sent_at=10)]
    assert len(node.stores) == 1


def test_new_leader_resumes_the_same_snapshot() -> None:
    node = behind()
    part(node, 0, b"0123")
    node.receive("n3", InstallSnapshot(4, GIVEN, 0, b"0123", 70))
    node.settle()
    assert stored(node, 4) == [partial(4, sent_at=70, term=4)]
    assert node.visible[-1].to == "n3"


def test_no_chunk_response_is_sent_after_the_leader_changed() -> None:
    node = behind()
    part(node, 0, b"0123")
    node.append(4, (0, 0), source="n3")
    node.settle()
    node.take()
    assert stored(node, 4) == []
    assert received(node) == []
    assert node.restored == [GIVEN]  # A snapshot is committed state, so it is valid from any leader.


def test_new_snapshot_replaces_a_transfer_in_progress() -> None:
    node = behind()
    newer = GIVEN._replace(last_index=20)
    part(node, 0, b"0123")
    assert part(node, 4, b"4567", newer) == [partial(0, last_index=20)]
    part(node, 0, b"abcd", newer)
    assert stored(node, 4) == []  # This completion belongs to the replaced snapshot.
    assert stored(node, 4, newer) == [partial(4, last_index=20)]


def test_finishing_one_snapshot_does_not_abort_the_transfer_of_the_next() -> None:
    node = behind()
    newer = GIVEN._replace(last_index=20)
    part(node, 0, b"0123456789")
    part(node, 0, b"abcd", newer)
    assert received(node) == []
    assert node.restored == [GIVEN]
    assert stored(node, 4, newer) == [partial(4, last_index=20)]


def test_damaged_snapshot_restarts_from_offset_zero() -> None:
    node = behind()
    part(node, 0, b"0123456789")
    node.step(SnapshotUnusable(node.now, GIVEN._replace(last_index=9)))
    assert node.raft.incoming is not None
    node.step(SnapshotUnusable(node.now, GIVEN))
    assert node.raft.incoming is None
    assert part(node, 8, b"89") == [partial(0)]
    part(node, 0, b"0123")
    assert len(node.stores) == 2


def test_late_completions_of_snapshot_chunk_writes_change_nothing() -> None:
    node = behind()
    part(node, 0, b"0123")
    node.step(SnapshotUnusable(node.now, GIVEN))
    assert stored(node, 4) == []
    node.step(SnapshotUnusable(node.now, GIVEN))
    assert (node.raft.incoming, node.restored) == (None, [])
    assert received(node) == []  # No response is sent, but the complete snapshot is still installed.
    assert node.restored == [GIVEN]


def test_late_chunk_of_an_older_snapshot_does_not_stop_the_transfer() -> None:
    node = behind(*[1] * 5, commit_index=5)
    earlier = label(4, 1, size_bytes=10)
    part(node, 0, b"0123")
    assert part(node, 4, b"4567", earlier) == [InstallSnapshotResponse(3, 4, 10, True, 7, SECOND)]
    assert stored(node, 4) == [partial(4)]
    # The transfer is dropped once the log has caught up with the snapshot.
    node.append(3, (5, 1), entries(*[3] * 6, start=6), commit=11)
    node.settle()
    part(node, 4, b"4567")
    assert node.raft.incoming is None


def test_installed_snapshot_replaces_the_local_one() -> None:
    node = SingleNode(
        term=3, snapshot=label(4, 1), previous=(4, 1), log=entries(1, 1, start=5), options=Options(snapshot_bytes=100)
    )
    node.append(3, (6, 1), [entry(7, 3, b"x" * 60)], commit=7)
    node.settle()
    part(node, 0, b"0123456789")
    received(node)
    assert (node.raft.snapshot, node.restored) == (GIVEN, [GIVEN])
    node.append(3, (10, 3), [entry(11, 3, b"x" * 60)], commit=11)
    node.settle()
    assert node.wanted == []  # Bytes applied before the install do not trigger another snapshot.


@pytest.mark.parametrize("term", [3, 4])
def test_chunk_makes_the_receiver_follow_its_sender(term: int) -> None:
    node = behind()
    node.campaign()
    part(node, 0, b"0123", term=term)
    assert (node.raft.role, node.raft.leader, node.raft.current_term) == (Role.FOLLOWER, "n2", term)
    part(node, 0, b"0123", term=term + 1)  # n2 was re-elected.
    assert (node.raft.leader, node.raft.current_term) == ("n2", term + 1)
    node.receive("n3", InstallSnapshot(term + 2, GIVEN, 0, b"0123", 7))
    assert node.raft.leader == "n3"


def test_chunk_of_a_later_term_deposes_a_leader() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    part(node, 0, b"0123", term=3)
    assert (node.raft.role, node.raft.leader) == (Role.FOLLOWER, "n2")
    assert len(node.stores) == 1


def test_only_current_term_chunks_count_as_leader_contact() -> None:
    node = behind()
    node.now += 5 * SECOND
    part(node, 0, b"0123")
    assert (node.raft.leader, node.raft.last_leader_contact) == ("n2", node.now)
    node.now += SECOND // 2
    assert part(node, 4, b"4567", term=2) == [partial(0)]
    assert node.raft.last_leader_contact == node.now - SECOND // 2


def test_snapshot_is_acknowledged_without_transfer_if_the_follower_has_committed_its_entries() -> None:
    node = behind(*[1] * 12, commit_index=11)
    assert part(node, 0, b"0123") == [InstallSnapshotResponse(3, 10, 10, True, 7, SECOND)]
    assert node.stores == []


def test_snapshot_that_the_follower_does_not_need_is_acknowledged_only_once_its_log_is_durable() -> None:
    node = behind()
    node.append(3, (0, 0), entries(*[1] * 9, 3), commit=10)
    node.take()
    assert part(node, 0, b"0123") == []
    assert node.durable()[-1:] == [InstallSnapshotResponse(3, 10, 10, True, 7, SECOND)]


def test_two_leaders_in_one_term_are_detected() -> None:
    node = SingleNode(term=1)
    node.become_leader()
    with pytest.raises(AssertionError, match="two leaders in term 2"):
        node.receive("n2", InstallSnapshot(2, GIVEN, 0, b"", 7))


# -- reconciling a snapshot with the log -----------------------------------------------------------


@pytest.mark.scenario("S15")
def test_conflict_at_the_snapshot_index_discards_the_log() -> None:
    node = behind(*[1] * 9, 2, 2, 2)
    part(node, 0, b"0123456789")
    assert received(node) == [InstallSnapshotResponse(3, 10, 10, True, 7, SECOND)]
    assert (node.raft.log.last_index, node.raft.log.last_term) == (10, 3)
    assert node.append(3, (10, 3), entries(3, start=11)) == []
    assert node.durable() == [AppendEntriesResponse(3, True, 11, 0, 0, 7, SECOND)]


@pytest.mark.scenario("S15")
def test_log_that_has_the_snapshots_last_entry_keeps_what_follows() -> None:
    node = behind(*[1] * 9, 3, 3, 3)
    part(node, 0, b"0123456789", PLAIN)
    assert received(node, PLAIN) == [InstallSnapshotResponse(3, 10, 10, True, 7, SECOND)]
    assert (node.raft.log.first_index, node.raft.log.last_index) == (1, 12)
    assert (node.restored, node.writes) == ([], [])
    assert (node.raft.commit_index, node.applied_to, node.raft.snapshot) == (10, 10, None)
    node.step(SnapshotReached(node.now))
    assert (node.raft.snapshot, node.raft.snapshot_ahead, node.restored) == (PLAIN, None, [])


def with_snapshot_ahead(*, whole: bool = True) -> SingleNode:
    node = behind(*[1] * 9, 3, 3, 3)
    part(node, 0, b"0123456789", PLAIN)
    node.step(SnapshotReceived(node.now, PLAIN, whole))
    return node


@pytest.mark.parametrize("whole", [False, True])
def test_snapshot_that_is_ahead_can_be_sent_on_only_if_it_is_whole(whole: bool) -> None:
    """The file of the older snapshot may be gone, and the leader's machine may be waiting for that follower."""
    node = with_snapshot_ahead(whole=whole)
    node.become_leader()
    node.receive("n3", SnapshotWanted(node.raft.current_term, 4))
    assert node.raft.progress["n3"].sending.snapshot == (PLAIN if whole else None)
    node.step(SnapshotReached(node.now))
    assert node.raft.snapshot_is_whole is whole


@pytest.mark.parametrize(
    ("event", "other", "wins"),
    [
        (SnapshotTaken, label(9, 1), False),
        (SnapshotTaken, label(10, 3), True),  # Its file has replaced that of the received one.
        (SnapshotReceived, label(9, 1), False),
        (SnapshotReceived, label(11, 3), True),
        (SnapshotReceived, label(20, 3), True),
    ],
)
def test_snapshot_that_is_ahead_gives_way_to_any_but_an_older_one(event, other: Snapshot, wins: bool) -> None:
    node = with_snapshot_ahead()
    node.step(event(node.now, other))
    node.step(SnapshotReached(node.now))
    assert node.raft.snapshot == (other if wins else PLAIN)


def test_node_takes_no_snapshot_of_what_it_has_just_received() -> None:
    node = behind(*[1] * 9, 3, 3, options=Options(snapshot_entries=5))
    part(node, 0, b"0123456789", PLAIN)
    received(node, PLAIN)
    assert (node.applied_to, node.wanted) == (10, [])


def test_node_that_loses_its_state_wants_no_copy_older_than_the_snapshot_that_is_ahead() -> None:
    node = with_snapshot_ahead()
    node.step(StateWanted(node.now, 4))
    node.advance(SECOND // 2)
    assert SnapshotWanted(3, 10) in node.append(3, (11, 3))
    part(node, 0, b"0123456789", PLAIN)
    received(node, PLAIN)
    assert (node.raft.snapshot, node.raft.snapshot_ahead, node.restored) == (PLAIN, None, [PLAIN])


@pytest.mark.scenario("S15", "S18")
def test_writes_from_before_a_snapshot_do_not_make_later_entries_durable() -> None:
    """Writes that were issued before the snapshot was installed complete after it."""
    node = behind()
    node.append(3, (0, 0), entries(*[1] * 15))
    part(node, 0, b"0123456789")
    received(node)
    node.append(3, (10, 3), entries(3, start=11))
    node.durable(1)
    assert node.raft.durable_index == 10
    assert node.append(3, (11, 3)) == [AppendEntriesResponse(3, True, 10, 0, 0, 7, SECOND)]
    node.durable(1)
    assert node.durable(1) == [AppendEntriesResponse(3, True, 11, 0, 0, 7, SECOND)]


@pytest.mark.scenario("S16")
def test_follower_commits_no_stale_entries_after_a_snapshot() -> None:
    node = behind(*[1] * 19, *[2] * 6)
    snapshot = label(20, 3, size_bytes=1)
    part(node, 0, b"x", snapshot)
    received(node, snapshot)
    node.append(3, (20, 3), commit=26)
    node.settle()
    assert (node.raft.commit_index, node.applied_to, node.raft.log.last_index) == (20, 0, 20)


@pytest.mark.scenario("S16")
def test_installing_a_snapshot_does_not_commit_the_entries_after_it() -> None:
    node = SingleNode(term=4, log=[*entries(*[1] * 19, 3), *entries(*[3] * 5, start=21)], commit_index=1)
    snapshot = label(20, 3, size_bytes=1)
    part(node, 0, b"x", snapshot, term=4)
    received(node, snapshot)
    assert node.raft.log.last_index == 25
    node.append(4, (20, 3), commit=26)
    assert (node.raft.commit_index, node.applied_to) == (20, 20)


@pytest.mark.scenario("S27")
def test_snapshot_replaces_every_configuration_that_it_covers() -> None:
    """n1 has the uncommitted configuration {1,2,3} at index 12, then installs a snapshot in which it is a learner."""
    own = Entry(12, 2, EntryKind.CONFIGURATION, 0, encode_configuration(Configuration(THREE)))
    real = Configuration(("n2", "n4", "n5"), learners=("n1",))
    node = SingleNode(configuration=Configuration(("n1", "n2")), term=2, log=[*entries(*[1] * 11), own])
    assert node.raft.configuration == Configuration(THREE)
    snapshot = label(15, 4, real, configuration_index=13, size_bytes=1)
    part(node, 0, b"x", snapshot, term=4)
    received(node, snapshot)
    node.settle()
    assert (node.raft.configuration, node.raft.configuration_index) == (real, 13)
    node.take()
    node.campaign()
    node.advance(60 * SECOND)
    assert node.take() == []
    # n1 does not campaign after a restart either.
    again = SingleNode(
        configuration=Configuration(("n1", "n2")), term=4, snapshot=snapshot, log=[*entries(*[1] * 11), own]
    )
    assert again.raft.configuration == real
    again.campaign()
    assert again.raft.role is Role.FOLLOWER


@pytest.mark.scenario("S27")
@pytest.mark.parametrize("role", [Role.PRE_CANDIDATE, Role.CANDIDATE])
def test_candidate_that_installs_a_snapshot_becomes_a_follower(role: Role) -> None:
    """The disk now holds the received snapshot. A core that ignored it would later offer a deleted older snapshot."""
    node = behind()
    part(node, 0, b"0123456789")
    if role is Role.CANDIDATE:
        node.become_candidate()
    else:
        node.advance(2 * SECOND)
    assert node.raft.role is role
    assert received(node) == []
    assert (node.raft.role, node.raft.snapshot, node.restored) == (Role.FOLLOWER, GIVEN, [GIVEN])
    node.receive("n3", RequestVoteResponse(node.raft.current_term, True, ""))
    assert node.raft.role is Role.FOLLOWER


def test_node_elected_during_a_transfer_keeps_its_log_and_commit_index() -> None:
    node = behind(*[1] * 9, 3)
    part(node, 0, b"0123456789", PLAIN)
    node.become_leader()
    received(node, PLAIN)
    assert (node.raft.role, node.raft.commit_index, node.raft.snapshot) == (Role.LEADER, 0, None)
    assert (node.raft.log.first_index, node.restored) == (1, [])
    node.acknowledge("n2", 11)
    assert (node.raft.commit_index, node.applied_to) == (11, 11)
    node.step(SnapshotReached(node.now))
    assert node.raft.snapshot == PLAIN


def test_joining_node_learns_the_members_from_a_snapshot_despite_a_matching_log() -> None:
    """The cluster still has its initial members, so no log entry lists them."""
    node = SingleNode(configuration=Configuration(()), term=3, log=entries(*[1] * 9, 3, 3))
    part(node, 0, b"0123456789", PLAIN)
    received(node, PLAIN)
    assert (node.raft.log.last_index, node.raft.commit_index) == (11, 10)
    node.step(SnapshotReached(node.now))
    assert node.raft.configuration == Configuration(THREE)
    assert node.configurations == [Configuration(THREE)]


def test_newer_local_snapshot_is_kept() -> None:
    node = behind(*[1] * 9, 3, 3, commit_index=9, options=Options(snapshot_entries=5))
    part(node, 0, b"0123456789")
    node.append(3, (11, 3), commit=11)
    newest = node.wanted[-1]
    assert newest.last_index == 9
    node.step(SnapshotTaken(node.now, newest))
    node.append(3, (11, 3), entries(*[3] * 3, start=12), commit=14)
    node.settle()
    newest = node.wanted[-1]
    assert newest.last_index == 14
    node.step(SnapshotTaken(node.now, newest))
    received(node)
    assert (node.raft.snapshot, node.restored) == (newest, [])


# -- whole clusters --------------------------------------------------------------------------------

TIMEOUT = 150 * MILLISECOND
QUICK = Options(
    election_timeout=TIMEOUT,
    heartbeat_interval=40 * MILLISECOND,
    stall_bound=TIMEOUT,
    commit_notice_delay=5 * MILLISECOND,
    chunk_timeout=TIMEOUT,
    chunk_bytes=1,
    snapshot_entries=20,
    retained_entries=0,
)


def behind_a_snapshot(chunk_ns: int = 0) -> Cluster:
    """n1 leads and has compacted its log. n3 missed all of the compacted entries and has just reconnected."""
    world = Cluster(seed=1, options=QUICK)
    world.elect("n1")
    world.isolate("n3")
    for number in range(30):
        assert isinstance(world.propose("n1", b"%d" % number), Accepted)
        world.run_for(5 * MILLISECOND)
    world.run_for(TIMEOUT)
    assert world.raft("n1").log.first_index > world.raft("n3").log.last_index + 1
    world.sim.hosts["n3"].sync_extra_ns = chunk_ns
    world.heal()
    return world


@pytest.mark.slow
def test_follower_gets_a_snapshot_and_the_entries_after_it() -> None:
    world = behind_a_snapshot()
    world.propose("n1", b"after")
    world.run_until(
        lambda: world.nodes["n3"].applied == world.raft("n1").log.last_index, within=40 * TIMEOUT, what="n3 has all"
    )
    assert world.nodes["n3"].node.state_hash() == world.nodes["n1"].node.state_hash()
    assert world.raft("n3").snapshot == world.raft("n1").snapshot


@pytest.mark.slow
@pytest.mark.scenario("S36")
def test_slow_snapshot_stops_no_heartbeats() -> None:
    """Each chunk is one byte and takes two thirds of an election timeout to store."""
    world = behind_a_snapshot(2 * TIMEOUT // 3)
    term = world.raft("n1").current_term
    heard = {"n2": world.now, "n3": world.now}
    gaps: list[int] = []
    offsets: list[int] = []

    def watch(source: str, to: str, message: Message) -> None:
        if source == "n1" and isinstance(message, AppendEntries):
            gaps.append(world.now - heard[to])
            heard[to] = world.now
        if isinstance(message, InstallSnapshot):
            offsets.append(message.offset)

    world.on_message = watch
    world.run_until(lambda: world.nodes["n3"].applied > 20, within=400 * TIMEOUT, what="n3 has the snapshot")
    assert offsets == list(range(len(offsets)))
    assert len(offsets) > 10
    assert max(gaps) < 2 * QUICK.heartbeat_interval
    assert (world.leader(), world.raft("n1").current_term) == ("n1", term)
    assert len(world.sim.leaders) == 1


@pytest.mark.slow
@pytest.mark.scenario("S36")
def test_interrupted_snapshot_transfer_resumes() -> None:
    """After the link is cut and restored, only the chunk in flight is sent again."""
    world = behind_a_snapshot()
    offsets: list[int] = []
    world.on_message = lambda source, to, message: (
        offsets.append(message.offset) if isinstance(message, InstallSnapshot) else None
    )
    world.run_until(lambda: len(offsets) == 5, within=5 * TIMEOUT, what="some parts are sent")
    world.cut("n1", "n3")
    world.run_for(TIMEOUT // 2)
    world.heal()
    world.run_until(lambda: world.nodes["n3"].applied > 20, within=40 * TIMEOUT, what="n3 has the snapshot")
    size = world.raft("n3").snapshot
    assert size is not None
    assert sorted(set(offsets)) == list(range(size.size_bytes))
    assert len(offsets) - len(set(offsets)) <= 2


@pytest.mark.slow
@pytest.mark.scenario("S15")
def test_transfer_finishes_even_if_new_snapshots_become_due_faster_than_one_can_be_sent() -> None:
    """Only two snapshots are kept, so taking a third during the transfer would delete the snapshot being sent."""
    world = Cluster(seed=1, options=QUICK)
    world.elect("n1")
    world.isolate("n3")

    def write() -> None:
        if world.leader() is not None:
            world.propose(world.leader() or "", b"x")
        world.after(4 * MILLISECOND, write)

    write()
    world.run_for(4 * TIMEOUT)
    world.heal()
    world.run_until(lambda: world.snapshots_installed == 1, within=40 * TIMEOUT, what="n3 has a snapshot")
    world.run_for(2 * TIMEOUT)
    assert world.raft("n1").log.last_index - world.nodes["n3"].applied < 20
    assert world.snapshots_installed == 1
    taken = world.snapshots_taken
    world.run_for(2 * TIMEOUT)
    assert world.snapshots_taken > taken + 3  # Snapshots resume after the transfer.


@pytest.mark.slow
@pytest.mark.scenario("S15")
def test_lagging_follower_is_sent_exactly_one_snapshot() -> None:
    world = behind_a_snapshot()
    sent: set[tuple[str, Snapshot]] = set()
    installed: list[Message] = []

    def watch(source: str, to: str, message: Message) -> None:
        if isinstance(message, InstallSnapshot):
            sent.add((to, message.snapshot))
        if isinstance(message, InstallSnapshotResponse) and message.installed:
            installed.append(message)

    world.on_message = watch
    world.run_for(30 * TIMEOUT)
    assert len(sent) == len(installed) == 1
    assert world.raft("n3").log.last_index == world.raft("n1").log.last_index
