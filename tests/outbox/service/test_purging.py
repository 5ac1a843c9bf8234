"""Forgotten commands are erased from every file of every node."""

import dataclasses

import pytest

from fencepost.base.units import SECOND
from fencepost.outbox.state.codec import Retention

from ...world import OPTIONS, World

pytestmark = pytest.mark.slow

RETENTION_S = 6
SECRET = b"4111-1111"
RARE_SNAPSHOTS = dataclasses.replace(OPTIONS, snapshot_entries=100_000, retained_entries=10_000)
FREQUENT_SNAPSHOTS = dataclasses.replace(OPTIONS, snapshot_entries=20, retained_entries=5)


def holding(node, text=SECRET):
    disk = node.host.disk
    return [path.name for path in disk.files() if text in disk.read(path)]


def until_purged(world, within_s):
    for _ in range(round(within_s * 2)):
        world.advance(0.5)
        if not any(map(holding, world.up())):
            return
    raise AssertionError({node.name: holding(node) for node in world.up()})


def work(world, name, count, text):
    for number in range(count):
        world.done(world.active_leader(), f"{name}{number}", payload=b'"%s"' % (text * 10))


def cluster(options, **more):
    return World(options=options, retention=Retention(RETENTION_S * SECOND, 0), **more)


@pytest.mark.parametrize("options", [RARE_SNAPSHOTS, FREQUENT_SNAPSHOTS], ids=["log", "snapshots"])
@pytest.mark.parametrize("count", [2, 17])
def test_idle_cluster_erases_forgotten_commands_from_disk_and_keeps_newer_commands(options, count):
    """The newer commands are stored in the same archive block or volume as the forgotten commands."""
    with cluster(options) as world:
        world.done(world.active_leader(), *(f"old{number}" for number in range(count)), payload=b'"%s"' % SECRET)
        world.advance(RETENTION_S * 0.6)
        work(world, "new", 30, b"newer")
        assert all(holding(node) for node in world.up())
        until_purged(world, RETENTION_S * 0.9)
        for node in world.up():
            assert (node.machine.forgotten, len(node.machine.commands)) == (count, 30)
            assert holding(node, b"newer")
        assert not any("snapshot_received" in line["event"] for line in world.logs)


@pytest.mark.parametrize(
    "crash_after_s", [-1, *(pytest.param(each, marks=pytest.mark.endure) for each in (0, 0.1, 0.6)), 0.3]
)
def test_node_that_crashed_or_was_down_still_erases_forgotten_commands_from_disk(crash_after_s):
    with cluster(FREQUENT_SNAPSHOTS, seed=3) as world:
        work(world, "old", 15, SECRET)
        follower = next(node for node in world.up() if not node.leads)
        world.advance(1)
        if crash_after_s >= 0:
            world.until(lambda: follower.machine.purge.index, within_s=2 * RETENTION_S)
            world.advance(crash_after_s)
        world.crash(follower.name, keep_some=True)
        until_purged(world, 3 * RETENTION_S)
        world.start(follower.name)
        until_purged(world, 5)
        work(world, "new", 1, b"newer")
        world.settle_log()
        world.check_equal()


def test_a_running_backup_keeps_its_volumes_until_it_ends():
    with cluster(FREQUENT_SNAPSHOTS, voters=("n1",)) as world:
        work(world, "old", 30, SECRET)
        node = world.active_leader()
        session = world.reply(node, "snapshot.begin")["session"]
        world.advance(3 * RETENTION_S)
        assert node.machine.forgotten == 30
        assert SECRET in world.reply(node, "snapshot.next", session=session, sequence=0)["data"]
        world.reply(node, "snapshot.end", session=session)
        until_purged(world, 40)
