"""A replay that gives other results than the first ones is a finding, and the node goes on."""

import json
import sys

import pytest
from structlog.testing import capture_logs

from fencepost import ProposalRejected, SqliteMachine
from fencepost.api.machine import DismissFindings

from ...embedded.upgrades import cli
from ...processes import run_process
from ...waiting import eventually_async
from ..disk.support import simulated
from .support import Dearer, Shop, Shops

pytestmark = pytest.mark.slow


async def dismiss(fleet):
    async with fleet.client() as client:
        return sorted((await client.ask(DismissFindings())).changed_results)


@simulated
async def test_the_finding_names_the_first_entry_and_the_earlier_release_ends_it():
    async with Shops(Shop, Shop, Shop) as fleet:
        follower = await fleet.follower()
        _, first, _ = await fleet.order("free", "tea", "tea")
        await fleet.lines(follower)
        with capture_logs() as logs:
            await fleet.crash_into(Dearer, follower)
            message = f"{follower} has replayed its log with other results; first, entry {first} has another result"
            assert await fleet.findings() == {follower: message}
        assert [each["index"] for each in logs if each["event"] == "replay_differs"] == [first]
        assert await fleet.lines(follower) == [0, 3, 3]
        await fleet.deploy(Dearer, follower)  # A snapshot at this stop would make the change final.
        assert await fleet.findings() == {follower: message}
        await fleet.deploy(Shop, follower)
        assert await fleet.lines(follower) == [0, 2, 2]
        assert await fleet.findings() == {}


@simulated
async def test_the_finding_outlasts_a_snapshot_and_restarts_until_it_is_dismissed():
    async with Shops(Shop) as fleet:
        await fleet.order("tea")
        await fleet.crash_into(Dearer, "n1")
        await fleet.order("tea")
        await fleet.nodes["n1"].snapshot()
        await fleet.order("tea")
        for _ in range(2):
            await fleet.crash_into(Dearer, "n1")
            assert list(await fleet.findings()) == ["n1"]
        assert await dismiss(fleet) == ["n1"]
        assert await fleet.findings() == {}
        await fleet.crash_into(Dearer, "n1")
        assert await fleet.findings() == {}


@simulated
async def test_a_dismissal_ends_only_what_had_been_found():
    async with Shops(Shop, Shop, Shop) as fleet:
        await fleet.order("tea")
        await fleet.findings()
        await fleet.stop("n3", hand_over=False)
        await fleet.crash_into(Dearer, "n1", "n2")
        assert sorted(await fleet.findings()) == await dismiss(fleet) == ["n1", "n2"]
        assert await fleet.findings() == {}
        await fleet.crash_into(Dearer, "n1", "n3")
        assert list(await fleet.findings()) == ["n3"]
        assert await dismiss(fleet) == ["n3"]
        assert await fleet.findings() == {}


@simulated
async def test_results_from_after_a_snapshot_are_compared_too():
    async with Shops(Shop, snapshot_entries=10, retained_entries=0) as fleet:
        await fleet.order(*["free"] * 22)
        await fleet.nodes["n1"].snapshot()
        [index] = await fleet.order("tea")
        await fleet.crash_into(Dearer, "n1")
        assert f"entry {index} " in (await fleet.findings())["n1"]


@simulated
async def test_the_same_program_causes_no_finding():
    async with Shops(Shop, Shop, Shop) as fleet:
        for _ in range(2):
            await fleet.nodes["n1"].propose("tea", id="again")
            with pytest.raises(ProposalRejected):  # Its text has an address.
                await fleet.order("refused")
            await fleet.crash_into(Shop, *fleet.names)
        assert await fleet.findings() == {}


def store(*, refuses: bool):
    def apply(db, context, order: str) -> int:
        if refuses and order == "doubtful":
            raise ProposalRejected("no")
        return db.execute("INSERT INTO orders VALUES (?)", (order,)).lastrowid

    return apply


@pytest.mark.parametrize("compare", [True, False])
@simulated
async def test_an_only_node_that_rebuilds_its_file_reports_a_rejection_that_is_now_applied(compare):
    def release(**logic):
        return lambda path: SqliteMachine(
            path, schema="CREATE TABLE orders (a)", apply=store(**logic), compare=compare, apply_on="all"
        )

    async def rebuild(program):
        await fleet.stop("n1")
        for each in fleet.folder.glob("n1.state*"):
            each.unlink()
        await fleet.deploy(program, "n1")

    async with Shops(release(refuses=True), on_disk=True) as fleet:
        [index] = await fleet.order("tea")
        with pytest.raises(ProposalRejected):
            await fleet.order("doubtful")
        await fleet.order("tea")
        await fleet.deploy(release(refuses=False), "n1")
        assert await fleet.findings() == {}
        await rebuild(release(refuses=False))
        for _ in range(2):
            assert f"entry {index + 1} was rejected, and is now applied" in (await fleet.findings())["n1"]
            await fleet.restart("n1")
        await rebuild(release(refuses=True))
        assert await fleet.findings() == {}
        assert await fleet.nodes["n1"].read(lambda db: db.execute("SELECT a FROM orders").fetchall()) == [("tea",)] * 2


KILLED = """
import asyncio, json, os, sys
from fencepost import Node, NodeSettings

class Shop:
    def apply(self, context, order: str) -> int: return 2
    def snapshot(self): return []
    def restore(self, chunks): pass

async def main():
    async with Node(NodeSettings(**json.loads(sys.argv[1])), Shop()) as node:
        print((await node.propose("tea")).index, flush=True)
        await node._started.server.replays.catch_up()
        os.kill(os.getpid(), 9)

asyncio.run(main())
"""


async def test_after_a_kill_the_commands_show_the_finding_and_end_it(tmp_path):
    fleet = Shops(Dearer, folder=tmp_path)
    names = ("cluster_id", "node_id", "data_dir", "peer", "client")
    settings = json.dumps({name: str(getattr(fleet.settings_of("n1"), name)) for name in names})
    index = int(run_process([sys.executable, "-c", KILLED, settings], text=False, exits=None).stdout)
    async with fleet:
        await fleet.order("tea")
        replays = fleet.nodes["n1"]._started.server.replays
        await replays.catch_up()
        output = await cli(fleet, "check", "health", "--strict", exits=8)
        assert f"entry {index} has another result" in output
        assert "fencepost machine dismiss" in output
        await cli(fleet, "check", "health")
        assert f"entry {index} has another result" in await cli(fleet, "status")
        assert f"replay on n1: entry {index} has another result" in await cli(fleet, "machine", "status")
        assert f"dismissed replay on n1: entry {index}" in await cli(fleet, "machine", "dismiss")
        await eventually_async(lambda: replays.difference is None)
        await cli(fleet, "check", "health", "--strict")
