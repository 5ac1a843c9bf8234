"""How a new cluster gets its feature level, when the level may rise, and how nodes treat an unsupported level."""

import pytest
from msgspec import structs

from fencepost.base.errors import HandshakeRefused
from fencepost.jepsen.sim import node as sim_node
from fencepost.jepsen.sim.net import transport as sim_transport
from fencepost.raft.core import level as level_module
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.level import FIRST_VERSIONS, FLOOR_LEVEL, SUPPORTED_LEVEL, LevelUnsupported
from fencepost.raft.node.apply.cluster import RaiseLevel, encode_change, level_entry
from fencepost.raft.node.apply.machines import Applier
from fencepost.raft.node.apply.plain_log import PlainLog
from fencepost.raft.node.snapshot_format import decode_snapshot, encode_snapshot
from fencepost.server.ports import Settings
from fencepost.storage.directory.identity import DataDirectory
from fencepost.transport.peers import identities
from fencepost.transport.wire.codec import Welcome
from fencepost.transport.wire.handshake import CLIENT_VERSION, check_welcome_to_client

from ..floor import without_floor
from ..raft.node.snapshots_helpers import SMALL, work
from ..world import World
from .members_helpers import add

pytestmark = pytest.mark.slow

NEXT_LEVEL = SUPPORTED_LEVEL + 1
LATER = f"feature level {NEXT_LEVEL}, which needs fencepost 9.9"


@pytest.fixture
def initial_level(monkeypatch):
    return lambda level: monkeypatch.setattr(
        sim_node, "Settings", lambda **given: Settings(**{**given, "initial_level": level})
    )


@pytest.fixture
def announced(monkeypatch):
    """Return a dict in which a test can override, by node id, the fields of a node's handshake."""
    fields = {}
    for module, name in ((identities, "hello_to_peer"), (sim_transport, "welcome_to_peer")):

        def altered(local, *others, real=getattr(module, name), **named):  # noqa: B008
            return structs.replace(real(local, *others, **named), **fields.get(local.node_id, {}))

        monkeypatch.setattr(module, name, altered)
    return fields


@pytest.fixture(autouse=True)
def voter_may_miss_the_founding(majority_founds):
    """That still happens if the first candidate dies, and its successor has never met it."""


def without_n3():
    world = World()
    world.voters = ("n1", "n2")
    return world


def levels(world):
    world.advance(0.5)
    return {node.levels.level for node in world.up()}


@pytest.mark.parametrize(("configured", "make"), [(0, World), (SUPPORTED_LEVEL, without_n3)])
def test_new_cluster_records_its_feature_level_in_its_first_log_entry(initial_level, configured, make):
    initial_level(configured)
    with make() as world:
        leader = world.leader()
        assert leader.applier.cluster.state.level_index == 1
        assert world.reply(leader, "status")["feature_level"] == SUPPORTED_LEVEL
        assert levels(world) == {node.directory.level for node in world.up()} == {SUPPORTED_LEVEL}


@pytest.mark.parametrize(("configured", "make"), [(1, World), (0, without_n3)])
def test_new_cluster_starts_at_the_floor_if_it_asks_for_less_or_a_voter_is_unknown(initial_level, configured, make):
    initial_level(configured)
    with make() as world:
        assert world.leader().applier.cluster.state.level_index == 1
        assert levels(world) == {FLOOR_LEVEL}


@pytest.mark.parametrize("level", range(1, FLOOR_LEVEL))
def test_leader_raises_an_older_cluster_to_the_floor_just_before_its_no_op(initial_level, level):
    initial_level(level)
    with World() as world:
        with without_floor():
            first = world.active_leader()
            assert levels(world) == {level}
        world.kill(first.name)  # The raise needs only a majority, unlike ``cluster upgrade``.
        leader = world.active_leader()
        assert levels(world) == {node.directory.level for node in world.up()} == {FLOOR_LEVEL}
        assert leader.applier.cluster.state.level_index == leader.raft.term_start_index - 1
        world.start(first.name)
        world.settle_log()
        raft = world.lead(first.name).raft
        assert raft.log.term_at(raft.term_start_index - 1) < raft.current_term
        assert levels(world) == {FLOOR_LEVEL}


def test_node_older_than_the_previous_release_is_refused_and_stops_nobody(announced):
    announced["n3"] = {"supported_level": FLOOR_LEVEL - 1}
    with without_n3() as world:
        leader = world.active_leader()
        old = world.start("n3")
        world.advance(2)
        assert (old.raft.current_term, old.raft.log.last_index) == (0, 0)
        assert "runs a release before 0.9.0" in world.reply(leader, "status")["peers"]["n3"]["last_error"]
        assert not any(node.loop.failed.done() for node in world.up())


def test_client_refuses_a_node_older_than_the_previous_release():
    welcome = Welcome(CLIENT_VERSION, "c", 1, "n1", "i", "n1:1", supported_level=FLOOR_LEVEL)
    check_welcome_to_client("c", welcome)
    with pytest.raises(HandshakeRefused, match="node n1 runs a release before") as refused:
        check_welcome_to_client("c", structs.replace(welcome, supported_level=FLOOR_LEVEL - 1))
    assert "upgrade every node to 0.9.0 first" in refused.value.next_step


@pytest.mark.requirement(109)
def test_feature_level_and_membership_never_change_at_the_same_time(initial_level):
    initial_level(FLOOR_LEVEL)
    calls = [("cluster.upgrade", {}), ("member.add", {"node": "n4", "address": "n4:1"})]
    for (first, second), reason in ((calls, "being raised"), (calls[::-1], "a membership change is in progress")):
        with World() as world:
            leader = world.active_leader()
            for node in world.up():
                node.stall_log()
            assert world.error(leader, first[0], **first[1], timeout_s=0.01).code == "OUTCOME_UNKNOWN"
            assert reason in world.error(leader, second[0], **second[1]).message


@pytest.mark.scenario("S55")
@pytest.mark.requirement(109)
def test_feature_level_rises_only_on_request_if_the_cluster_had_a_member_of_an_older_release(initial_level, announced):
    initial_level(0)
    announced["n3"] = {"supported_level": FLOOR_LEVEL}
    with without_n3() as world:
        leader = world.leader()
        world.start("n3")
        assert levels(world) == {FLOOR_LEVEL}
        assert f"n3 supports only level {FLOOR_LEVEL}" in world.error(leader, "cluster.upgrade").message
        world.crash("n3")
        del announced["n3"]
        world.start("n3")
        world.join("n4")
        add(world, leader, "n4")
        leader = world.lead("n4")
        world.reply(leader, "cluster.upgrade", dry_run=True)
        assert levels(world) == {FLOOR_LEVEL}
        assert world.reply(leader, "cluster.upgrade") == {
            "previous_level": FLOOR_LEVEL,
            "feature_level": SUPPORTED_LEVEL,
        }
        assert levels(world) == {SUPPORTED_LEVEL}


def test_a_learner_that_is_down_prevents_the_upgrade(initial_level):
    initial_level(FLOOR_LEVEL)
    with World() as world:
        leader = world.leader()
        world.join("n4")
        add(world, leader, "n4", learner=True)
        world.settle_log()
        world.kill("n4")
        world.advance(0.5)
        error = world.error(leader, "cluster.upgrade")
        assert (error.code, error.message.partition(": ")[2]) == ("UPGRADE_REFUSED", "n4 is not connected")


def test_a_level_that_arrives_in_a_snapshot_is_recorded_at_once():
    with World(options=SMALL) as world:
        leader = world.active_leader()
        work(world, leader, 0, 40)
        world.until(lambda: leader.raft.log.previous_index)
        node = world.join("n4")
        node.levels.applied = lambda entries, results: None  # An idle cluster sends no entries after the snapshot.
        assert node.directory.level == 1
        add(world, leader, "n4", learner=True)
        world.settle_log()
        assert (node.directory.level, node.levels.known.level) == (SUPPORTED_LEVEL, SUPPORTED_LEVEL)


def test_old_node_cannot_be_added_after_the_level_was_raised(announced):
    announced["n4"] = {"supported_level": FLOOR_LEVEL}
    with World() as world:
        leader = world.leader()
        old = world.join("n4")
        world.advance(0.2)
        message = world.error(leader, "member.add", node="n4", address="n4:1").message
        assert f"needs fencepost {FIRST_VERSIONS[SUPPORTED_LEVEL]}" in message
        assert (old.raft.log.last_index, leader.raft.configuration.learners) == (0, ())


def test_node_stops_when_its_peers_use_a_feature_level_that_it_does_not_support(announced):
    announced["n1"] = {"supported_level": NEXT_LEVEL, "level": NEXT_LEVEL, "level_needs": "9.9"}
    with without_n3() as world:
        node = world.nodes["n2"]
        world.until(node.loop.failed.done)
        assert LATER in node.loop.failed.result().message
        assert (node.raft.current_term, node.directory.known_instances()) == (0, {})
        assert not world.nodes["n1"].loop.failed.done()


@pytest.mark.scenario("S55")
def test_unsupported_level_in_the_log_or_a_snapshot_leaves_the_state_unchanged():
    applier = Applier({EntryKind.EMBEDDED: PlainLog()})
    with pytest.raises(LevelUnsupported, match=LATER):
        applier.apply([Entry(1, 1, EntryKind.CLUSTER, 0, encode_change(RaiseLevel(NEXT_LEVEL, "9.9")))])
    for unknown_machines in ([], [(9, [b"?"])]):
        state = b'{"level":%d,"needs":"9.9","tokens":7}' % NEXT_LEVEL
        later = [(4, [state]), (3, PlainLog().snapshot()), *unknown_machines]
        with pytest.raises(LevelUnsupported, match=LATER):
            applier.prepare(encode_snapshot(later))
    assert (applier.last_applied, applier.cluster.level) == (0, 1)


def test_data_directory_with_an_unsupported_feature_level_is_left_untouched(tmp_path, monkeypatch):
    def open_directory():
        return DataDirectory.open(tmp_path, cluster_id="c", node_id="n1", voters=["n1"], reserve_bytes=0)

    def files():
        return {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file() and path.name != "lock"}

    monkeypatch.setitem(level_module.FIRST_VERSIONS, NEXT_LEVEL, "9.9")
    directory = open_directory()
    directory.record_level(NEXT_LEVEL)
    directory.close()
    before = files()
    with pytest.raises(LevelUnsupported, match=LATER):
        open_directory()
    assert files() == before


def test_state_machines_are_enabled_at_their_feature_level_and_notified_when_the_level_rises():
    raised = []

    class Aware(PlainLog):
        def level_raised(self, level, index):
            raised.append((level, index, self.entries))

    applier = Applier({EntryKind.EMBEDDED: Aware()})
    assert set(applier.digests()) == set(decode_snapshot(applier.capture(), {3: list})) == {3}
    applier.apply([Entry(index, 1, kind, 0, level_entry(2)) for index, kind in enumerate((3, 4, 3, 4), 1)])
    assert raised == [(2, 2, 1)]
    restored = Applier({EntryKind.EMBEDDED: PlainLog()})
    restored.adopt(restored.prepare(applier.capture()), 4)
    assert EntryKind.CLUSTER in restored.digests()
    assert restored.digests() == applier.digests()
