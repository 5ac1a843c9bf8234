"""The manual's procedures, one after another, on one three-node cluster with TLS that is serving commands."""

import itertools
import shutil
from collections import Counter
from contextlib import asynccontextmanager

import pytest

from fencepost.raft.core.level import FLOOR_LEVEL
from fencepost.server.config.certificates import describe
from fencepost.server.config.cluster_files import client_address

from .support import LEDGER, Load, audit, command, credit, on_every_node, unfinished

pytestmark = pytest.mark.endure

NEW_HOST = "127.0.0.7"


class Operator:
    """Each method carries out one procedure of the manual."""

    def __init__(self, cluster):
        self.cluster, self.folder = cluster, cluster.folder
        self.submitted, self.acknowledged = [], []

    async def run(self, line, code=0):
        return await command(self.cluster, f"{line} --timeout 60s", code)

    def commands(self):
        for number in itertools.count(len(self.submitted)):
            self.submitted.append(credit(f"op-{number}", "paced"))
            yield self.submitted[-1]

    @asynccontextmanager
    async def under_load(self):
        async with self.cluster.client(timeout_s=120) as client, Load(client, self.commands(), window=2) as load:
            self.load = load
            await self.serves()
            yield
        self.acknowledged += load.answers
        assert not load.errors

    async def serves(self):
        await self.load.answered(len(self.load.answers) + 10)

    async def stop(self, node):
        await self.run(f"check quorum-critical {node}")
        assert await self.cluster.stop(node) == {node: 0}
        await self.serves()

    async def start(self, node):
        self.cluster.start(node)
        await self.run(f"wait --for node={node}:caught-up")

    def forget(self, node):
        self.cluster.nodes = tuple(each for each in self.cluster.nodes if each != node)

    async def transfer_leadership(self, node):
        if (await self.cluster.leader())["node_id"] != node:
            await self.run(f"cluster transfer-leader {node}")
        await self.serves()
        # One follower is enough to serve, but a node can be spared only once both have answered the new leader.
        for each in self.cluster.nodes:
            await self.run(f"wait --for node={each}:caught-up")

    async def rolling_restart(self):
        for node in self.cluster.nodes:
            await self.stop(node)
            await self.start(node)

    async def add_node(self, node):
        address = self.cluster.prepare(node)
        for name in (f"{node}.toml", f"tls/{node}.crt", f"tls/{node}.key"):
            (self.folder / name).unlink()
        await self.run(f"member config {node} {address} --like {self.folder}/n1.toml --out {self.folder}/{node}.toml")
        self.cluster.start(node)
        await self.run(f"member add {node} {address}")

    async def replace_healthy_node(self, old, new):
        await self.add_node(new)
        await self.run(f"member remove {old} --yes")
        await self.cluster.stop(old)
        self.forget(old)

    async def replace_lost_node(self, old, new):
        self.cluster.kill(old)
        shutil.rmtree(self.cluster.data_path(old))
        self.forget(old)
        await self.serves()
        assert f"{old} does not answer: none may be lost" in await self.run("member list")
        await self.run(f"member remove {old} --yes")
        await self.add_node(new)

    async def change_address(self, node):
        await self.stop(node)
        file, old = self.folder / f"{node}.toml", self.cluster.peers[node]
        new = old.replace("127.0.0.1", NEW_HOST)
        file.write_text(file.read_text().replace(old, new).replace(client_address(old), client_address(new)))
        self.cluster.peers[node], self.cluster.endpoints[node] = new, client_address(new)
        assert f"not valid for {NEW_HOST}" in await self.run(f"node check-config {file}")
        await self.run(f"cert renew {node} --host {NEW_HOST}")
        assert "not valid" not in await self.run(f"node check-config {file}")
        await self.start(node)
        await self.transfer_leadership(node)
        listed = await self.run("member list")
        assert (new in listed, old in listed) == (True, False)

    async def renew(self, *nodes):
        await self.run(f"cert renew {' '.join(nodes)} admin")
        serials = {node: describe(self.folder / f"tls/{node}.crt")["serial"] for node in self.cluster.nodes}
        await on_every_node(self.cluster, lambda status: status["tls"]["serial"] == serials[status["node_id"]])

    async def replace_authority(self):
        await self.run("cert renew ca")
        await on_every_node(self.cluster, lambda status: len(status["tls"]["authorities"]) == 2)
        await self.renew(*(path.stem for path in (self.folder / "tls").glob("n*.crt")))
        await self.run("cert renew ca --finish")
        await on_every_node(self.cluster, lambda status: len(status["tls"]["authorities"]) == 1)

    async def revoke_certificate(self, node):
        old = shutil.copy(self.folder / f"tls/{node}.crt", self.folder / "stolen.crt")
        await self.renew(node)
        await self.run(f"cert revoke {old}")
        await self.run(f"wait --for node={node}:caught-up")

    async def restore(self, backup):
        await self.cluster.stop()
        for node in self.cluster.nodes:
            data = self.cluster.data_path(node)
            data.rename(data.with_suffix(".old"))
            await self.run(f"snapshot restore {backup} {data} --node {node}")
        self.cluster.start()
        await self.cluster.release()
        await self.resubmit()

    async def recover_lost_quorum(self, *new):
        for node in self.cluster.nodes[1:]:
            self.cluster.kill(node)
            self.forget(node)
        await self.cluster.stop()
        await self.run(f"cluster recover --unsafe --data-dir {self.cluster.data_path('n1')} --yes")
        await self.start("n1")
        await self.cluster.release()
        async with self.under_load():
            for node in new:
                await self.add_node(node)
        await self.resubmit()

    async def resubmit(self):
        async with self.cluster.client(timeout_s=120) as client, Load(client, self.submitted, window=256) as load:
            await load.finished()
        assert Counter(answer.state for answer in load.answers.values()) == {"succeeded": len(self.submitted)}


async def test_the_manuals_procedures_never_lose_the_majority_or_a_command(make_cluster):
    cluster = make_cluster(tls=True, initial_level=FLOOR_LEVEL, definitions=LEDGER)
    cluster.start()
    await cluster.all_ready(within_s=60)
    operator, backup = Operator(cluster), cluster.folder / "backup.snapshot"
    run = operator.run
    async with operator.under_load():
        await operator.rolling_restart()
        assert "raised the feature level" in await run("cluster upgrade")
        await run("cluster step-down")
        await operator.replace_healthy_node("n2", "n4")
        # After n3 and n4 have both moved, neither has the other's new address in its configuration file.
        await operator.change_address("n3")
        await operator.change_address("n4")
        await operator.stop("n1")
        await operator.start("n1")
        await operator.replace_authority()
        await operator.revoke_certificate("n3")
        await operator.replace_lost_node("n4", "n5")
        assert "1 may be lost" in await run("member list")
        await run("resource claim ledger")
        await run(f"snapshot save {backup}")
        await operator.serves()
    await operator.restore(backup)
    await operator.recover_lost_quorum("n6", "n7")

    await cluster.all_ready(within_s=60)
    await cluster.stop()
    found = audit(cluster, operator.acknowledged)
    assert (found.problems, unfinished(found.machine)) == ([], [])
    assert sorted(row[0] for row in found.entries) == sorted(each.operation_id for each in operator.submitted)
