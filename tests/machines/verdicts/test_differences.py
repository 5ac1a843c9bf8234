"""A replica that differs is found, tells nobody its results, and is healed or reported."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from itertools import count, pairwise, repeat

import msgspec
import pytest

from fencepost import ApplyContext, NoLeader, ProposalRejected, ResultLost
from fencepost.api.machine import DismissFindings, GetMachine
from fencepost.api.proposals.envelope import ProposalRetention
from fencepost.machines.verdicts import scans
from fencepost.raft.node.apply.verdicts import Keep

from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from .support import Stores, add, corrected, stock

pytestmark = pytest.mark.slow

ALTER = "UPDATE stock SET count = 0"


def taking(db, context: ApplyContext, item: str) -> int:
    if item == "look":
        return stock(db)["tea"]
    if item == "take" and not stock(db)["tea"]:
        raise ProposalRejected("none left")
    return add(db, "tea", -1 if item == "take" else 5)


@pytest.mark.parametrize(("command", "result"), [("take", 4), ("give", 10), ("look", 5)])
@pytest.mark.parametrize("altered", ["n1", "n2"])
@simulated
async def test_no_caller_gets_the_result_of_an_altered_node(altered, command, result):
    async with Stores(taking, taking, taking) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("give")
        await pass_time(3)
        fleet.alter(altered, ALTER)
        assert (await fleet.nodes["n1"].propose(command, id="a")).result == result
        await fleet.copied(altered)
        assert await fleet.stocks() == {"tea": result}
        await pass_time(3)
        assert (fleet.copies, await fleet.findings()) == ({altered: 1}, {})


@simulated
async def test_a_scan_finds_rows_that_no_command_touches_and_the_verdict_outlasts_a_restart(monkeypatch):
    monkeypatch.setattr(scans, "SCAN_EVERY_NS", 10**10)
    async with Stores(corrected, corrected, corrected) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("tea")
        await pass_time(3)
        fleet.alter("n3", "DELETE FROM idle")
        await eventually_async(lambda: fleet.nodes["n3"].status.stalled)
        fleet.partition("n3")
        await fleet.restart("n3")
        assert "the table idle at entry" in fleet.nodes["n3"].status.stalled
        with pytest.raises(NoLeader):
            await fleet.nodes["n3"].read(stock, consistency="stale", timeout_s=1)
        fleet.heal()
        await fleet.copied("n3")
        assert await fleet.nodes["n3"].read(lambda db: db.execute("SELECT * FROM idle").fetchall()) == [("kept",)]


async def lose_files(fleet, name):
    await fleet.nodes[name].snapshot()
    await fleet.stop(name)
    for path in fleet.folder.glob(f"{name}.state*"):
        path.unlink()


@pytest.mark.parametrize("winner", ["tie", "copy"])
@simulated
async def test_a_sound_node_that_loses_to_an_edit_names_the_entry_until_that_is_dismissed(monkeypatch, winner):
    async with Stores(taking, taking, taking, retained_entries=0) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("give")
        await pass_time(3)
        monkeypatch.setattr(scans.Scans, "_begin_if_due", lambda self: None)
        await lose_files(fleet, "n3")
        fleet.machines["n1"]._notice_edit = lambda: False  # Damage in memory leaves no trace either.
        fleet.alter("n1", ALTER)
        if winner == "copy":
            await fleet.start("n3")
            await fleet.copied("n3")
        applied = await fleet.nodes["n1"].propose("give", id="a")
        await fleet.start()
        await fleet.copied("n2")
        await fleet.restart("n2")
        await pass_time(3)
        assert (applied.result, await fleet.stocks(), list(await fleet.findings())) == (5, {"tea": 5}, ["overruled"])
        assert f"entry {applied.index} is not the cluster's" in (await fleet.findings())["overruled"]
        assert (await fleet.ask(GetMachine())).findings.overruled["n2"].entry == applied.index
        await fleet.ask(DismissFindings())
        await fleet.restart("n2")
        await pass_time(3)
        assert await fleet.findings() == {}


@simulated
async def test_a_leader_that_notices_an_edit_has_it_scanned_and_loses_the_tie():
    async with Stores(corrected, corrected, corrected) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("tea")
        await pass_time(3)
        await fleet.stop("n3")
        fleet.alter("n1", "DELETE FROM idle")
        await fleet.nodes["n1"].propose("tea")
        await fleet.copied("n1")
        assert await fleet.nodes["n1"].read(lambda db: db.execute("SELECT * FROM idle").fetchall()) == [("kept",)]


@simulated
async def test_a_harmless_edit_causes_one_scan_and_no_copy():
    async with Stores(corrected, corrected, corrected) as fleet:
        passes = []
        for sql in ("SELECT 1", "INSERT INTO idle VALUES (1); DELETE FROM idle WHERE note = 1", "SELECT 1"):
            await fleet.nodes["n1"].propose("tea")
            await pass_time(5)
            for each in sql.split(";"):
                fleet.alter("n2", each)
            await fleet.nodes["n1"].propose("tea")
            await pass_time(5)
            passes.append((await fleet.ask(GetMachine())).comparison)
        assert (passes[0] != passes[1] == passes[2], fleet.copies) == (True, {})


@simulated
async def test_a_copy_that_a_scan_has_confirmed_outvotes_a_node_without_a_finding():
    async with Stores(taking, taking, taking, retained_entries=0) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("give")
        for name in ("n2", "n3"):
            fleet.alter(name, ALTER)
            await fleet.nodes["n1"].propose("give")
            await fleet.copied(name)
            await pass_time(3)
        assert (await fleet.stocks(), await fleet.findings()) == ({"tea": 15}, {})


def storing(value):
    """Each release has the same build, as if an imported module had the value."""

    def apply(db, context: ApplyContext, item: str) -> int:
        return add(db, item, value())

    return apply


@asynccontextmanager
async def under_load(fleet, name):
    """Gives the results that the callers are told."""
    told, ids = [], count()

    async def call():
        while True:
            told.append((await fleet.nodes[name].propose("tea", id=str(next(ids)))).result)
            await pass_time(0.1)

    hurry = fleet.delay(name, 0.1)  # Some entry is always on its way.
    async with asyncio.TaskGroup() as group:
        callers = [group.create_task(call()) for _ in range(2)]
        yield told
        for each in callers:
            each.cancel()
    hurry()


@pytest.mark.parametrize("down", [(), ("n3",)])
@simulated
async def test_a_program_that_stores_chance_keeps_running_and_is_split_once_every_voter_is_up(down):
    async with Stores(*[storing(count(1).__next__)] * 3) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.stop(*down)
        async with under_load(fleet, "n1") as told:
            await pass_time(20)
            assert (len(told) > 50, "split" in await fleet.findings()) == (True, not down)
            await fleet.start()
            await pass_time(5)
            assert "differs on n1 and on n2 and on n3" in (await fleet.findings())["split"]
            assert all([await node.read(stock) for node in fleet.nodes.values()])
        assert bool(fleet.copies) == bool(down)


@pytest.mark.parametrize("hand_over", [True, False])
@simulated
async def test_such_a_program_goes_on_if_its_leader_restarts_during_a_tie_while_a_voter_is_down(hand_over):
    async with Stores(*[storing(count(1).__next__)] * 3) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.stop("n3")
        proposing = asyncio.ensure_future(fleet.nodes["n2"].propose("tea", id="a"))
        await pass_time(1)
        own = await fleet.nodes["n1"].read(stock, consistency="stale")
        await fleet.stop("n1", hand_over=hand_over)
        await fleet.start("n1")
        assert {"tea": (await proposing).result} == own


@simulated
async def test_a_canary_stays_out_ever_longer_and_two_nodes_with_its_release_take_over():
    old, new = storing(repeat(1).__next__), storing(repeat(1000).__next__)
    async with Stores(old, old, new) as fleet:
        await fleet.transfer_leadership("n1")
        async with under_load(fleet, "n1") as told:
            await pass_time(15)
            earlier = fleet.copies["n3"]
            await pass_time(15)
            assert (earlier > 3, fleet.copies["n3"] - earlier <= 1) == (True, True)
            assert "pauses before it takes another" in fleet.nodes["n3"].status.stalled
            assert (list(await fleet.findings()), told[-1]) == (["node-stalled"], len(told))
            await fleet.deploy(fleet.release(new), "n2")
            await pass_time(5)
            assert [node.status.stalled != "" for _, node in sorted(fleet.nodes.items())][1:] == [False, False]
            assert told[-1] > 1000
            assert "split" not in await fleet.findings()


@simulated
async def test_two_nodes_whose_copies_take_long_hardly_hold_the_leader_up():
    async with Stores(*[storing(count(1).__next__)] * 3) as fleet:
        await fleet.transfer_leadership("n1")
        for name, seconds in (("n2", 2), ("n3", 3)):
            host = fleet.nodes[name]._started.server.staging.host
            later = partial(asyncio.get_running_loop().call_later, seconds + 2)
            host.install = lambda *a, install=host.install, later=later, **k: later(partial(install, *a, **k))
        await fleet.record(Keep("n1"))
        async with under_load(fleet, "n1") as told:
            await pass_time(60)
        assert len(told) > 400  # Without any hold, the callers get 600 results.
        assert max(fleet.copies.values()) <= 6


@pytest.mark.parametrize("restarted", ["n3", "n2"])
@simulated
async def test_the_pause_of_a_canary_ends_when_a_member_restarts(restarted):
    async with Stores(corrected, corrected, doubling) as fleet:
        await fleet.transfer_leadership("n1")
        async with under_load(fleet, "n1"):
            await pass_time(25)
        await fleet.restart(restarted)
        await pass_time(2)
        assert fleet.nodes["n3"].status.ready
        await fleet.stocks()


def doubling(db, context: ApplyContext, item: str) -> int:
    return add(db, item, 2)


@simulated
async def test_changed_logic_without_a_version_can_be_rolled_out_under_load():
    async with Stores(corrected, corrected, corrected) as fleet:
        told = []

        async def load(times):
            for _ in range(times):
                node = fleet.nodes[await fleet.leader()]
                told.append((await node.propose("tea", id=str(len(told)))).result)
                await pass_time(0.5)

        await load(1)
        for name in fleet.names:
            await fleet.deploy(fleet.release(doubling), name)
            await load(12)
        assert await fleet.stocks() == {"tea": told[-1]}
        assert {after - before for before, after in pairwise(told)} == {1, 2}
        assert [(await fleet.nodes["n1"].propose("tea", id=str(at))).result for at in range(len(told))] == told
        assert await fleet.findings() == {}


@simulated
async def test_if_every_voter_differs_from_the_log_they_wait_for_the_operator():
    async with Stores(corrected, corrected, corrected) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await pass_time(1)
        await fleet.stop(*fleet.names)
        for path in fleet.folder.glob("*.state*"):
            path.unlink()
        await fleet.deploy(fleet.release(doubling), *fleet.names)
        with pytest.raises(NoLeader):
            await fleet.stocks()
        assert sorted((await fleet.ask(DismissFindings())).changed_results) == list(fleet.names)
        assert await fleet.stocks() == {"tea": 2}


class Larger(msgspec.Struct):
    count: int
    note: str


def reworded(db, context: ApplyContext, item: str) -> Larger:
    count = stock(db).get(item, 0) + 1
    if not db.execute("UPDATE stock SET count = ? WHERE item = ?", (count, item)).rowcount:
        db.execute("INSERT INTO stock (count, item) VALUES (?, ?)", (count, item))
    return Larger(count, "x" * 100)


@simulated
async def test_other_sql_a_larger_result_and_a_new_digest_are_no_difference():
    async with Stores(corrected, corrected, corrected, retention=ProposalRetention(result_bytes=2000)) as fleet:
        await fleet.deploy(fleet.release(reworded, digest=lambda db: b"%d" % len(stock(db))), "n3")
        await fleet.transfer_leadership("n1")
        await asyncio.gather(*(fleet.nodes["n1"].propose("tea", id=str(at)) for at in range(1100)))
        assert (await fleet.nodes["n1"].propose("tea", id="1000")).replayed
        await fleet.transfer_leadership("n3")
        with pytest.raises(ResultLost, match="result_bytes"):
            await fleet.nodes["n3"].propose("tea", id="1000")
        await pass_time(6)
        assert (await fleet.stocks(), fleet.copies, await fleet.findings()) == ({"tea": 1100}, {}, {})


@simulated
async def test_a_leader_goes_on_if_the_only_other_voter_hangs_and_stale_reads_need_no_votes():
    async with Stores(corrected, corrected, corrected) as fleet:
        await fleet.transfer_leadership("n1")
        await (node := fleet.nodes["n1"]).propose("tea")
        await fleet.stop("n3")
        fleet.nodes["n2"]._started.server.staging.host._runner.duration_ns = lambda: 20 * 10**9
        proposing = asyncio.ensure_future(node.propose("tea"))
        await pass_time(0.3)
        assert (proposing.done(), await node.read(stock, consistency="stale")) == (False, {"tea": 2})
        assert (await asyncio.wait_for(proposing, 2)).result == 2
        assert (await node.propose("tea", timeout_s=0.2)).result == 3
        fleet.nodes["n2"]._started.server.staging.host._runner.duration_ns = int
