"""A node whose replay differs serves nothing, and each remedy that it prints ends in a cluster that works."""

import asyncio
import io
import json
import sys

import pytest
from structlog.testing import capture_logs

from fencepost import Busy, FencepostError, ProposalRejected, SqliteMachine, WrongState

from ...embedded.upgrades import cli
from ...processes import run_process
from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from .support import Dearer, Raising, Shop, Shops, Stricter

pytestmark = pytest.mark.slow

CHANGES = pytest.mark.parametrize(
    ("release", "on_error", "change", "accepted"),
    [
        (Dearer, "stop", "has another result", [0, 3, 3, 3]),
        (Dearer, "abandon", "has another result", [0, 3, 3, 3]),
        (Stricter, "stop", "was applied, and is now rejected", [0, 2, 2]),
        (Raising, "abandon", "was applied, and now raises", [0, 2, 2]),
    ],
)


@CHANGES
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("accepts", [False, True])
@simulated
async def test_nothing_is_served_until_the_operator_has_chosen(nodes, accepts, release, on_error, change, accepted):
    async with Shops(*[Shop] * nodes, on_error=on_error) as fleet:
        _, loan, _ = await fleet.order("free", "loan", "tea")
        for name in fleet.names:
            await fleet.lines(name)
        for _ in range(2):  # A planned stop does not make the change final.
            await fleet.crash_into(release, *fleet.names)
            for name in fleet.names:
                await fleet.serves_nothing(name)
            with pytest.raises(FencepostError):
                await asyncio.wait_for(fleet.nodes["n1"].backup(io.BytesIO()), 100)
            message = f"has replayed its log with other results; first, entry {loan} {change}"
            assert await fleet.findings() == {name: f"{name} {message}" for name in fleet.names}
            await fleet.stop(*fleet.names)
        await fleet.crash_into(release if accepts else Shop, *fleet.names)
        if accepts:
            assert list(await fleet.findings()) == await fleet.dismiss() == list(fleet.names)
        await fleet.order("tea")
        for _ in range(2):
            for name in fleet.names:
                assert await fleet.lines(name) == (accepted if accepts else [0, 2, 2, 2])
            assert await fleet.findings() == {}
            await fleet.crash_into(release if accepts else Shop, *fleet.names)


@CHANGES
@pytest.mark.parametrize("remedy", ["earlier release", "keep"])
@simulated
async def test_the_others_go_on_without_one_such_node(remedy, release, on_error, change, accepted):
    async with Shops(Shop, Shop, Shop, on_error=on_error) as fleet:
        name = await fleet.leader()
        _, loan, _ = await fleet.order("free", "loan", "tea")
        with capture_logs() as logs:
            await fleet.crash_into(release, name)
            await fleet.serves_nothing(name, others_serve=True)
        assert [each["index"] for each in logs if each["event"] == "replay_differs"] == [loan]
        await fleet.order("free")
        with pytest.raises(WrongState, match=f"differs on {name}, but not on") as refusal:
            await fleet.findings() and await fleet.dismiss()
        if remedy == "keep":
            await fleet.keep(refusal.value.next_step.split("fencepost machine keep ")[1])
        else:
            await fleet.deploy(Shop, name)
        for _ in range(2):
            await fleet.order("free")
            assert await fleet.findings() == {}
            for each in fleet.names:
                assert [fee for fee in await fleet.lines(each) if fee] == [2, 2]
            await fleet.restart(name, hand_over=False)


@pytest.mark.parametrize("release", [Shop, Dearer])
@simulated
async def test_a_member_that_was_absent_gets_what_the_operator_has_accepted(release):
    async with Shops(Shop, Shop, Shop) as fleet:
        await fleet.order("tea")
        await fleet.findings()
        await fleet.stop("n3", hand_over=False)
        await fleet.crash_into(Dearer, "n1", "n2")
        assert sorted(await fleet.findings()) == await fleet.dismiss() == ["n1", "n2"]
        await fleet.crash_into(release, "n3")
        assert await fleet.findings() == {}
        assert [await fleet.lines(name) for name in fleet.names] == [[3]] * 3


@simulated
async def test_an_acceptance_does_not_cover_the_next_release():
    async with Shops(Shop) as fleet:
        await fleet.order("tea")
        for release in (Dearer, Shop):
            await fleet.crash_into(release, "n1")
            await fleet.serves_nothing("n1")
            assert list(await fleet.findings()) == await fleet.dismiss() == ["n1"]
            assert await fleet.lines("n1") == [release.fee]


@simulated
async def test_each_entry_that_raises_is_accepted_by_itself():
    async with Shops(Shop, on_error="abandon") as fleet:
        loans = await fleet.order("loan", "tea", "loan")
        await fleet.crash_into(Raising, "n1")
        for index in loans[::2]:
            assert f"entry {index} " in (await fleet.findings())["n1"]
            await fleet.dismiss()
        assert await fleet.lines("n1") == [2]


@simulated
async def test_no_read_slips_into_a_long_replay_and_it_needs_no_quorum():
    async with Shops(Shop, Shop, Shop) as fleet:
        await fleet.order(*["free"] * 1100, "tea")
        await fleet.lines("n1")
        await fleet.stop("n2", "n3", hand_over=False)
        await fleet.crash_into(Dearer, "n1")
        await fleet.serves_nothing("n1")
        await fleet.crash_into(Shop, "n1")
        assert await fleet.nodes["n1"].read(lambda: len(fleet.machines["n1"].lines), consistency="stale") == 1101


async def test_no_proposal_slips_into_a_long_replay():
    class Slow(Dearer):
        def apply(self, context, order: str) -> int:
            sum(range(50_000))
            return super().apply(context, order)

    async with Shops(Shop) as fleet:
        await asyncio.gather(*(fleet.nodes["n1"].propose("free") for _ in range(2000)))
        await fleet.order("tea")
        await fleet.crash_into(Slow, "n1")
        with pytest.raises(Busy):
            await fleet.nodes["n1"].propose("tea", timeout_s=3)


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


def store(*, suffix="", doubtful="applied", compare=True):
    """With another ``suffix``, it writes other rows and returns the same, as it might with a newer SQLite."""

    def apply(db, context, order: str) -> None:
        if order == "doubtful" and doubtful != "applied":
            raise ProposalRejected("no") if doubtful == "rejected" else KeyError
        db.execute("INSERT INTO orders VALUES (?)", (order + suffix,))

    schema = "CREATE TABLE orders (a)"
    return lambda path: SqliteMachine(path, schema=schema, apply=apply, compare=compare, apply_on="all")


async def rebuild(fleet, program, *names):
    await fleet.stop(*names)
    for each in [each for name in names for each in fleet.folder.glob(f"{name}.state*")]:
        each.unlink()
    await fleet.crash_into(program, *names)


async def rows(fleet):
    found = [await each.read(lambda db: db.execute("SELECT a FROM orders").fetchall()) for each in fleet.nodes.values()]
    assert all(each == found[0] for each in found)
    return [each for (each,) in found[0]]


@pytest.mark.parametrize(
    ("logic", "accepted"),
    [
        ({"suffix": "!"}, ["tea!", "doubtful!", "tea!"]),
        ({"doubtful": "rejected"}, ["tea", "tea"]),
        ({"doubtful": "rejected", "compare": False}, ["tea", "tea"]),
        ({"doubtful": "raises"}, ["tea", "tea"]),
    ],
)
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("accepts", [False, True])
@simulated
async def test_files_that_are_rebuilt_with_other_rows_are_not_served(accepts, nodes, logic, accepted):
    first, second = store(compare=logic.get("compare", True)), store(**logic)
    async with Shops(*[first] * nodes, on_disk=True) as fleet:
        await fleet.order("tea", "doubtful")
        await rows(fleet)
        await fleet.deploy(second, *fleet.names)
        assert await fleet.findings() == {}
        await rebuild(fleet, second, *fleet.names)
        for _ in range(2):
            for name in fleet.names:
                await fleet.serves_nothing(name)
            assert list(await fleet.findings()) == list(fleet.names)
            await fleet.crash_into(second, *fleet.names)
        if accepts:
            assert list(await fleet.findings()) == await fleet.dismiss()
        else:
            await rebuild(fleet, first, *fleet.names)
        await fleet.order("tea")
        for _ in range(2):
            assert await rows(fleet) == (accepted if accepts else ["tea", "doubtful", "tea"])
            assert await fleet.findings() == {}
            async with fleet.client() as client:
                assert not (await client.status()).findings
            await fleet.crash_into(second if accepts else first, *fleet.names)


@pytest.mark.parametrize("logic", [{"suffix": "!"}, {"doubtful": "rejected"}, {"doubtful": "raises"}])
@simulated
async def test_a_rebuilt_file_with_sound_peers_is_replaced_by_a_copy(logic):
    async with Shops(*[store()] * 3, on_disk=True) as fleet:
        await fleet.order("tea", "doubtful")
        await rows(fleet)
        await rebuild(fleet, store(**logic), "n1")

        def query(db):
            return db.execute("SELECT a FROM orders").fetchall()

        assert await fleet.nodes["n1"].read(query, consistency="stale") == [("tea",), ("doubtful",)]
        await pass_time(1)
        assert await fleet.findings() == {}


KILLED = """
import asyncio, json, os, sys
from fencepost import Node, NodeSettings

class Shop:
    def apply(self, context, order: str) -> int: return 0 if order == "free" else 2

async def main():
    async with Node(NodeSettings(**json.loads(sys.argv[1])), Shop()) as node:
        await node.propose("free")
        print((await node.propose("tea")).index, flush=True)
        os.kill(os.getpid(), 9)

asyncio.run(main())
"""


async def test_the_last_result_before_a_kill_counts_and_the_commands_show_it_and_accept_it(tmp_path):
    fleet = Shops(Dearer, folder=tmp_path)
    names = ("cluster_id", "node_id", "data_dir", "peer", "client")
    settings = json.dumps({name: str(getattr(fleet.settings_of("n1"), name)) for name in names})
    index = int(run_process([sys.executable, "-c", KILLED, settings], text=False, exits=None).stdout.split()[-1])
    async with fleet:
        await eventually_async(lambda: fleet.nodes["n1"].status.role == "leader")
        output = await cli(fleet, "check", "health", "--strict", exits=8)
        assert f"entry {index} has another result" in output
        assert "fencepost machine dismiss" in output
        assert f"replay on n1: entry {index} has another result" in await cli(fleet, "machine", "status")
        assert f"dismissed replay on n1: entry {index}" in await cli(fleet, "machine", "dismiss")
        assert await fleet.lines("n1") == [0, 3]
        await cli(fleet, "check", "health", "--strict")
