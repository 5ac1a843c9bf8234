"""Nodes whose finished commands are on disk."""

import pytest

from fencepost.base.errors import StorageCorrupt
from fencepost.outbox.requests import AnswerStatus
from fencepost.raft.core.messages import InstallSnapshot

from ...api.backup_helpers import draw, state_of
from ...raft.node.snapshots_helpers import SMALL, Network, work
from ...world import World


def archived(world, start=0, end=60):
    leader = world.active_leader()
    for first in range(start, end, 10):
        work(world, leader, first, 10)
    world.advance(0.2)
    return leader


def volumes(node):
    return sorted(path for path in node.host.disk.files() if path.suffix == ".volume")


def test_a_follower_is_not_sent_the_volumes_that_it_wrote_itself():
    with World(seed=1, options=SMALL) as world:
        leader = archived(world)
        follower = next(node for node in world.up() if node is not leader)
        own = sum(map(follower.host.disk.size, volumes(follower)))
        assert own
        world.crash(follower.name)
        archived(world, 60, 120)
        network, follower = Network(world), world.start(follower.name)
        world.settle_log()
        sent = {each.offset: len(each.data) for *_, each in network.seen if isinstance(each, InstallSnapshot)}
        assert sum(sent.values()) == leader.raft.snapshot.size_bytes - own
        assert all(answer.replayed for answer in world.done(follower, "op0", "op70"))
        history = world.reply(follower, "command.get", id="op0")["history"]
        assert [row["state"] for row in history] == ["committed", "dispatched", "succeeded"]
        begun = world.reply(follower, "snapshot.begin")
        saved = state_of(draw(world, follower, begun["session"]), begun["last_index"])
        assert [each.operation_id for each in saved.commands.values()] == [f"op{number}" for number in range(120)]


def test_backup_logs_a_damaged_volume():
    with World(seed=2, options=SMALL) as world:
        leader = archived(world)
        leader.host.disk.rot(volumes(leader)[0], 7, 1)
        session = world.reply(leader, "snapshot.begin")["session"]
        assert isinstance(world.error(leader, "snapshot.next", session=session, sequence=0), StorageCorrupt)
        (line,) = world.logged("backup_failed")
        assert volumes(leader)[0].name in str(line)


@pytest.mark.parametrize("how", ["submit", "query"])
def test_node_that_cannot_read_an_archived_command_stops_and_another_node_answers(how):
    with World(seed=2, options=SMALL) as world:
        leader = archived(world)
        leader.host.disk.unlink(volumes(leader)[0])
        if how == "submit":
            assert world.answer(*world.submit(leader, "op0")).status == AnswerStatus.RETRY
        else:
            assert isinstance(world.error(leader, "command.get", id="op0"), StorageCorrupt)
        world.until(leader.loop.failed.done)
        assert isinstance(leader.loop.failed.result(), StorageCorrupt)
        assert world.done(world.active_leader(other_than=leader.name), "op0")[0].replayed
        assert len(world.specs[0].store.operations) == 60
