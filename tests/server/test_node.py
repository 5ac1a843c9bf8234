"""Behaviour that only a fully wired, running node can show."""

import shutil
from collections.abc import Iterable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from fencepost.base.errors import ClusterExists, NoLeader
from fencepost.client.api import Client
from fencepost.outbox.state.codec import Command
from fencepost.raft.core.events import Role
from fencepost.server.config.cluster_files import client_address, node_tables
from fencepost.server.config.file import load
from fencepost.server.node import Server
from fencepost.testing.cluster.local import free_peer_addresses

from ..in_process import configured, running, start
from ..ledger import sqlite_ledger
from ..waiting import eventually_async
from .elections import CALM_S, electing

pytestmark = pytest.mark.slow

LEDGER = sqlite_ledger()


def credit(operation_id: str) -> Command:
    return Command(operation_id, "ledger", "credit", "", b'{"account":"a","cents":1}')


@pytest.mark.scenario("S49")
@pytest.mark.requirement(68)
async def test_draining_leader_refuses_new_commands_and_answers_repeats(tmp_path: Path) -> None:
    configuration = configured(tmp_path, LEDGER)
    async with running(configuration) as node, Client([configuration.node.client]) as client:
        assert not (await client.submit(credit("before"))).replayed
        await node.drain()
        with pytest.raises(NoLeader):
            await client.submit(credit("after"), timeout_s=0.5)
        assert (await client.submit(credit("before"))).replayed


async def test_nodes_on_copies_of_one_directory_are_different_fence_holders(tmp_path: Path) -> None:
    """Both nodes have the same node id, instance id and boot count, but a resource must still tell them apart."""
    Server(configured(tmp_path, LEDGER)).directory.close()
    shutil.copytree(tmp_path / "n1", tmp_path / "copy")
    nodes = [Server(configured(tmp_path, LEDGER, data_dir=data_dir)) for data_dir in ("n1", "copy")]
    try:
        assert nodes[0].directory.instance_id == nodes[1].directory.instance_id
        assert nodes[0].directory.boot == nodes[1].directory.boot
        assert nodes[0].effects.holder != nodes[1].effects.holder
    finally:
        for node in nodes:
            await node.close()


# -- several nodes in one process ---------------------------------------------------------------------


class Servers:
    """The nodes of one cluster, each with its own configuration file."""

    def __init__(self, folder: Path, *names: str) -> None:
        self.folder = folder
        self._held = AsyncExitStack()
        self.peers = free_peer_addresses(names, reserved=self._held)
        self.nodes: dict[str, Server] = {}

    def write(self, name: str, peers: Iterable[str], *, join: bool = False) -> None:
        peer, known = self.peers[name], {each: self.peers[each] for each in peers}
        (self.folder / f"{name}.toml").write_text(
            node_tables("several", name, peer, client_address(peer), known, join=join)
            + f'[raft]\nheartbeat = "50ms"\nelection_timeout = "{CALM_S}s"\n'
            + '[snapshots]\nentries = 50\nretained = 10\nchunk = "1KiB"\n[storage]\nsegment = "64KiB"\n'
            + LEDGER
        )

    async def start(self, *names: str) -> None:
        for name in names:
            self.nodes[name] = await start(load(self.folder / f"{name}.toml"), campaign=False)

    async def stop(self, *names: str) -> None:
        for name in names:
            node = self.nodes.pop(name)
            await node.drain()
            await node.close()

    def client(self) -> Client:
        return Client([node.configuration.node.client for node in self.nodes.values()], timeout_s=20)

    def leader(self) -> Server | None:
        return next((node for node in self.nodes.values() if node.loop.holds_lease()), None)

    async def __aenter__(self) -> Servers:
        await self._held.enter_async_context(electing(self.nodes.values))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._held.aclose()
        for node in self.nodes.values():
            await node.close()


def applied(node: Server) -> int:
    return node.loop.applier.last_applied


def says(node: Server, peer: str, why: str) -> bool:
    return why in node.transport.links()[peer].last_error


@pytest.mark.scenario("S57")
async def test_a_node_joins_from_a_snapshot_and_the_logs_membership_overrides_the_configuration_file(
    tmp_path: Path,
) -> None:
    first = ("n1", "n2", "n3")
    with capture_logs() as logs:
        async with Servers(tmp_path, *first, "n4") as cluster:
            for name in first:
                cluster.write(name, first)
            cluster.write("n4", first, join=True)
            await cluster.start(*first)
            async with cluster.client() as client:
                async for _, answer in client.submit_many([credit(f"op{number}") for number in range(120)]):
                    assert not isinstance(answer, Exception)
                await eventually_async(
                    lambda: all(node.loop.raft.log.first_index > 1 for node in cluster.nodes.values())
                )
                await cluster.start("n4")
                assert cluster.nodes["n4"].loop.raft.configuration.members == ()
                added = await client.call(
                    "member.add", {"node": "n4", "address": cluster.peers["n4"]}, leader=True, idempotent=False
                )
                assert added["configuration"]["voters"] == ["n1", "n2", "n3", "n4"]
                await eventually_async(lambda: min(map(applied, cluster.nodes.values())) >= added["index"])
                assert [line for line in logs if line["event"] == "state restored"]
                assert (await client.submit(credit("op7"))).replayed
                # After a restart with the old file, the cluster still has four members.
                leader = cluster.leader()
                assert leader is not None
                follower = next(name for name in first if cluster.nodes[name] is not leader)
                await cluster.stop(follower, "n4")
                logs.clear()
                await cluster.start(follower, "n4")
                for name in (follower, "n4"):
                    again = cluster.nodes[name]
                    assert again.loop.raft.configuration.voters == ("n1", "n2", "n3", "n4")
                (warning,) = [line for line in logs if line["event"] == "peers_differ_from_membership"]
                assert warning["cluster"] == sorted({*first, "n4"} - {follower})
                assert not (await client.submit(credit("after"))).replayed
                await eventually_async(lambda: len({applied(node) for node in cluster.nodes.values()}) == 1)
                assert len({node.machine.state_hash() for node in cluster.nodes.values()}) == 1
                # A removed node is not admitted again.
                await client.call("member.remove", {"node": "n4"}, leader=True, idempotent=False)
                await eventually_async(lambda: all("n4" not in cluster.nodes[name].transport.links() for name in first))
                rafts = [cluster.nodes[name].loop.raft for name in first]
                await eventually_async(lambda: {raft.committed_configuration().retired for raft in rafts} == {("n4",)})
                await eventually_async(lambda: "removed" in cluster.nodes["n4"].readiness({})["admitting"].detail)
                assert not (await client.submit(credit("without"))).replayed


@pytest.mark.scenario("S58")
async def test_stopping_leader_hands_over_first(tmp_path: Path) -> None:
    names = ("n1", "n2", "n3")
    async with Servers(tmp_path, *names) as cluster:
        for name in names:
            cluster.write(name, names)
        await cluster.start(*names)
        await eventually_async(cluster.leader)
        leader = cluster.leader()
        assert leader is not None
        name, term = leader.directory.node_id, leader.loop.raft.current_term
        async with cluster.client() as client:
            assert not (await client.submit(credit("before"))).replayed
            await leader.drain()
            assert leader.loop.raft.role is Role.FOLLOWER
            assert leader.loop.raft.leader not in ("", name)
            await cluster.stop(name)
            assert not (await client.submit(credit("after"))).replayed
        assert {node.loop.raft.current_term for node in cluster.nodes.values()} == {term + 1}


async def test_founders_with_different_voters_refuse_each_other_before_either_has_a_log(tmp_path: Path) -> None:
    async with Servers(tmp_path, "n1", "n2", "n3", "n4") as cluster:
        cluster.write("n3", ("n1", "n2", "n3"))
        cluster.write("n2", ("n2", "n3", "n4"))
        await cluster.start("n2", "n3")
        await eventually_async(partial(says, cluster.nodes["n3"], "n2", "n2, n3, n4, and node n3 with others"))
        await eventually_async(partial(says, cluster.nodes["n2"], "n3", "n1, n2, n3, and node n2 with others"))
        assert [node.directory.known_instances() for node in cluster.nodes.values()] == [{}, {}]


@pytest.mark.usefixtures("majority_founds")
@pytest.mark.scenario("S56")
async def test_node_with_other_initial_voters_is_refused_until_reset(tmp_path: Path) -> None:
    """The remedy: correct the node's file and remove its directory, but keep its id."""
    names = ("n1", "n2", "n3")
    async with Servers(tmp_path, *names, "n4") as cluster:
        cluster.write("n1", names)
        cluster.write("n3", names)
        cluster.write("n2", ("n2", "n3", "n4"))
        await cluster.start("n1", "n3")
        await eventually_async(cluster.leader)
        await cluster.start("n2")
        two = cluster.nodes.pop("n2")
        assert isinstance(await two.loop.failed, ClusterExists)
        await two.close()
        for name in ("n1", "n3"):
            assert "n2" not in cluster.nodes[name].directory.known_instances()
        async with cluster.client() as client:
            assert not (await client.submit(credit("before"))).replayed
            assert two.loop.raft.log.last_index == 0
            # A corrected file alone changes nothing.
            cluster.write("n2", names)
            with pytest.raises(ClusterExists, match="this member was first started with other peers"):
                await cluster.start("n2")
            shutil.rmtree(tmp_path / "n2")
            await cluster.start("n2")
            await eventually_async(lambda: len({applied(node) for node in cluster.nodes.values()}) == 1)
            assert not (await client.submit(credit("after"))).replayed
