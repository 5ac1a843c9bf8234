"""The simulated network: how each link fault affects messages and connections."""

from collections import Counter
from random import Random

import pytest

from fencepost.base.errors import FrameInvalid
from fencepost.jepsen.sim.net.bytestream import ByteStream, damaged
from fencepost.jepsen.sim.settings import NetworkSettings
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.entry import Entry
from fencepost.raft.core.messages import AppendEntries, AppendEntriesResponse, Message, PreVote
from fencepost.raft.core.options import Options
from fencepost.testing.virtual.violation import Violation
from fencepost.transport.wire.codec import encode_message

from .observers import MILLISECOND, SECOND, Watcher, running_world

pytestmark = pytest.mark.slow

CALM = NetworkSettings(tail=0.0, encoded=0.0)


def others(world: World, name: str) -> list[str]:
    return [other for other in world.names if other != name]


def test_link_keeps_message_order() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM) as world:
        leader = world.elect().name
        follower = others(world, leader)[0]
        watcher.clear()
        world.run_for(2 * SECOND)
        sent = [message for source, to, message in watcher.sent if (source, to) == (leader, follower)]
        assert len(sent) >= 18
        assert watcher.between(leader, follower) in (sent, sent[:-1])


def test_unordered_link_reorders_messages() -> None:
    watcher = Watcher()
    wild = NetworkSettings(tail=0.3, tail_ns=200 * MILLISECOND, tail_max_ns=SECOND, ordered=False)
    with running_world(observers=[watcher]) as world:
        leader = world.elect().name
        follower = others(world, leader)[0]
        world.network.settings = wild
        watcher.clear()
        world.run_for(5 * SECOND)
        came = [m.sent_at for m in watcher.between(leader, follower) if isinstance(m, AppendEntries)]
        assert came != sorted(came)
        world.network.settings = wild._replace(ordered=True)
        world.run_for(2 * SECOND)
        # The leader may have changed.
        leader = world.elect().name
        follower = others(world, leader)[0]
        watcher.clear()
        world.run_for(5 * SECOND)
        came = [m.sent_at for m in watcher.between(leader, follower) if isinstance(m, AppendEntries)]
        assert len(came) > 10
        assert came == sorted(came)


@pytest.mark.scenario("S35")
def test_cut_link_drops_messages_in_one_direction_until_pings_time_out() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM) as world:
        leader = world.elect().name
        follower = others(world, leader)[0]
        world.network.cut(leader, follower)
        watcher.clear()
        world.run_for(1900 * MILLISECOND)
        assert watcher.between(leader, follower) == []
        assert watcher.between(follower, leader), "the other direction works"
        assert watcher.unreachable == []
        world.run_for(700 * MILLISECOND)
        assert (leader, follower) in watcher.unreachable
        assert (follower, leader) in watcher.unreachable, "its pongs do not arrive"
        assert not world.network.link(leader, follower).up
        world.network.mend(leader, follower)
        world.run_for(2500 * MILLISECOND)
        assert world.network.link(leader, follower).up
        assert watcher.between(leader, follower) or watcher.between(follower, leader)


def test_half_open_link_drops_messages_silently() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM, options=Options(check_quorum=False)) as world:
        leader = world.elect().name
        follower = others(world, leader)[0]
        term = world.node(leader).raft.current_term
        world.network.half_open(leader, follower)
        watcher.clear()
        world.run_for(10 * SECOND)
        assert [m for m in watcher.between(leader, follower) if isinstance(m, AppendEntries) and m.term == term] == []
        assert watcher.unreachable == []
        assert world.network.link(leader, follower).up
        world.network.mend(leader, follower)
        watcher.clear()
        world.run_for(5 * SECOND)
        pairs = {(source, to) for source, to, _ in watcher.delivered}
        assert (leader, follower) in pairs or (follower, leader) in pairs


def test_reset_link_drops_messages_notifies_sender_and_redials() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM) as world:
        leader = world.elect()
        follower = others(world, leader.name)[0]
        watcher.clear()
        world.run_until(lambda: (leader.name, follower) in [each[:2] for each in watcher.sent])
        world.network.break_link(leader.name, follower)
        world.run_for(1)
        assert watcher.unreachable == [(leader.name, follower)]
        assert not world.network.link(leader.name, follower).up
        world.run_for(10 * MILLISECOND)
        assert watcher.between(leader.name, follower) == [], "what was on its way is lost"
        world.run_for(SECOND)
        assert world.network.link(leader.name, follower).up
        assert watcher.between(leader.name, follower)


def test_node_in_both_halves_of_a_partition_reaches_both_halves() -> None:
    watcher = Watcher()
    with running_world(nodes=5, observers=[watcher], network=CALM) as world:
        world.network.partition(["n1", "n2", "n3"], ["n3", "n4", "n5"])
        world.run_for(50 * MILLISECOND)
        watcher.clear()
        world.run_for(20 * SECOND)
        pairs = Counter((source, to) for source, to, _ in watcher.delivered)
        assert all(not pairs[one, other] for one in ("n1", "n2") for other in ("n4", "n5"))
        assert sum(pairs["n3", other] + pairs[other, "n3"] for other in ("n1", "n2"))
        assert sum(pairs["n3", other] + pairs[other, "n3"] for other in ("n4", "n5"))
        world.network.heal()
        world.run_for(5 * SECOND)
        assert all(link.up for link in world.network.links.values())


def test_partition_can_be_set_before_nodes_start() -> None:
    with World(3, 3) as world:
        world.network.partition(["n1"], ["n2", "n3"])
        world.start_all()
        world.run_for(10 * SECOND)
        assert [node.history.awaited() for node in world.up()] == [["n2", "n3"], ["n1"], ["n1"]]


def test_restarted_node_is_dialled_without_backoff() -> None:
    with running_world(network=CALM) as world:
        name = others(world, world.elect().name)[0]
        world.kill(name)
        world.run_for(20 * SECOND)  # By now the other nodes' redial backoff has reached one second.
        world.start(name)
        world.run_until(lambda: world.hosts[name].node is not None)
        world.run_for(10 * MILLISECOND)
        assert all(link.up for link in world.network.links.values())


def test_loss_and_duplication_match_configured_rates() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM._replace(loss=0.2)) as world:
        watcher.clear()
        world.run_for(30 * SECOND)
        assert len(watcher.delivered) / len(watcher.sent) == pytest.approx(0.8, abs=0.05)
        world.network.settings = CALM._replace(duplication=0.3)
        world.run_for(SECOND)
        watcher.clear()
        world.run_for(30 * SECOND)
        assert len(watcher.delivered) / len(watcher.sent) == pytest.approx(1.3, abs=0.05)


def test_stale_duplicate_reaches_restarted_node() -> None:
    watcher = Watcher()
    stale = CALM._replace(stale=0.05, stale_min_ns=60 * SECOND, stale_max_ns=120 * SECOND)
    with running_world(observers=[watcher], network=stale) as world:
        world.run_for(10 * SECOND)
        world.network.settings = CALM
        for name in world.names:
            world.kill(name)
            world.start(name)
        world.run_for(45 * SECOND)
        kept, before = world.network.counts["kept"], world.network.counts["stale"]
        assert kept > 5
        assert before == 0
        watcher.clear()
        world.run_for(100 * SECOND)
        assert world.network.counts["stale"] == kept
        old = [
            m for _, _, m in watcher.delivered if isinstance(m, AppendEntries | AppendEntriesResponse) and m.term == 1
        ]
        assert len(old) > 0


def test_corruption_breaks_connection_and_link_recovers() -> None:
    watcher = Watcher()
    with running_world(observers=[watcher], network=CALM._replace(corruption=0.02)) as world:
        world.run_for(60 * SECOND)
        counts = world.network.counts
        assert counts["damaged"] >= 10
        assert counts["refused"] >= counts["damaged"] // 2, "others end by pings: the stream waits for more bytes"
        assert len(watcher.unreachable) >= counts["refused"]
        world.network.settings = CALM
        world.run_for(5 * SECOND)
        assert all(link.up and link.stream is None for link in world.network.links.values())


MESSAGES: list[Message] = [
    AppendEntries(3, 7, 2, 6, 123, [Entry(8, 3, 2, 99, b"payload" * 20), Entry(9, 3, 3, 100, b"")]),
    AppendEntriesResponse(3, True, 9, 0, 0, 123),
    PreVote(4, 9, 3, 77),
]


def test_corruption_never_yields_different_message() -> None:
    ends: Counter[str] = Counter()
    for seed in range(600):
        chance, stream = Random(seed), ByteStream()
        message = MESSAGES[seed % 3]
        read: list[object] = []
        try:
            read += stream.feed(encode_message(MESSAGES[0]), MESSAGES[0])
            read += stream.feed(damaged(encode_message(message), chance), None)
            for _ in range(3):
                read += stream.feed(encode_message(message), message)
            ends["read on"] += 1
        except FrameInvalid:
            ends["refused"] += 1
            assert read[:1] == [MESSAGES[0]]
            assert all(each == message for each in read[1:])
    assert ends["refused"] > 500


def test_run_fails_if_a_message_decodes_to_a_different_message() -> None:
    with pytest.raises(Violation, match="corruption produced a message"):
        ByteStream().feed(encode_message(MESSAGES[1]), MESSAGES[0])


def test_some_messages_pass_through_real_codec() -> None:
    with running_world(network=CALM._replace(encoded=0.2)) as world:
        client = world.client()
        job = client.submit("a", payload=b'{"x":1}')
        world.run_until(lambda: job.done)
        world.run_for(5 * SECOND)
        assert world.network.counts["encoded"] > 20


@pytest.mark.scenario("S21")
def test_peers_reject_node_with_wiped_disk() -> None:
    """Peers remember the node's old instance id and reject the new one, because the node has forgotten its votes."""
    with running_world() as world:
        name = others(world, world.elect().name)[0]
        world.kill(name)
        world.hosts[name].disk.wipe()
        world.start(name)
        world.run_for(10 * SECOND)
        assert world.node(name).raft.leader == ""
        assert "wiped or replaced" in world.network.link(world.elect().name, name).cause
        assert not any(link.up for link in world.network.links.values() if name in (link.source, link.to))
