"""A cluster keeps serving while one node's disk is corrupt or full."""

import pytest

from fencepost.base.errors import StorageCorrupt
from fencepost.jepsen.sim.world import World
from fencepost.testing.virtual.files.disk import NO_LIMIT

from .observers import SECOND, running_world


def submit(world: World, *ids: str, payload: bytes = b"{}") -> None:
    for each in ids:
        job = world.client().submit(each, payload=payload)
        world.run_until(lambda job=job: job.done)


def serve(world: World, ids: list[str]) -> None:
    """Assert that each command was executed once, and has succeeded on every running node."""
    world.run_for(2 * SECOND)
    (resource,) = world.resources.values()
    assert sorted(each.operation_id for each in resource.store.operations) == sorted(ids)
    for node in world.up():
        assert {each: node.machine.commands[each].state.value for each in ids} == dict.fromkeys(ids, "succeeded")


@pytest.mark.scenario("S10")
def test_cluster_serves_while_corrupt_node_refuses_to_start() -> None:
    ids = [f"op{number}" for number in range(20)]
    with running_world() as world:
        leader = world.elect().name
        name = next(other for other in world.names if other != leader)
        submit(world, *ids)
        world.run_for(SECOND)
        world.kill(name)
        host = world.hosts[name]
        (log,) = [path for path in host.disk.files() if path.suffix == ".log"]
        # Find the records, which start on sector boundaries after the header, and damage the fifth.
        places = [at for at in range(512, host.disk.size(log), 512) if host.disk.read_at(log, at, 4) == b"fpR1"]
        host.disk.rot(log, places[4] + 40)
        world.start(name)
        world.run_for(2 * SECOND)
        refused = host.refused
        assert host.node is None
        assert isinstance(refused, StorageCorrupt)
        assert f"{log.name}" in str(refused)
        assert f"{places[4]}" in str(refused), "the offset"
        assert "index" in str(refused)
        serve(world, ids)
        # The cluster survives a failover without the node. A second start is refused too, and changes no file.
        before = host.disk.read(log)
        world.kill(leader)
        world.start(leader)
        assert world.elect().name != name
        submit(world, "after")
        world.start(name)
        world.run_for(2 * SECOND)
        assert host.node is None
        assert host.disk.read(log) == before
        serve(world, [*ids, "after"])


@pytest.mark.scenario("S11")
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_node_with_full_disk_exits_and_rejoins_after_space_is_freed(role: str) -> None:
    with running_world() as world:
        leader = world.elect().name
        name = leader if role == "leader" else next(other for other in world.names if other != leader)
        submit(world, "before")
        host = world.hosts[name]
        host.disk.capacity_bytes = host.disk.used_bytes
        ids = ["before"]
        while host.node is not None:
            ids.append(f"op{len(ids)}")
            assert len(ids) < 400, "space written in advance has to be used up first"
            submit(world, ids[-1], payload=b'{"x":"%s"}' % (b"y" * 60_000))
        assert "STORAGE_FULL" in host.ends[-1][1]
        assert world.elect().name != name
        serve(world, ids)
        submit(world, "full")
        host.disk.capacity_bytes = NO_LIMIT
        world.start(name)
        world.run_for(3 * SECOND)
        assert world.node(name).raft.commit_index == world.elect().raft.commit_index
        serve(world, [*ids, "full"])
