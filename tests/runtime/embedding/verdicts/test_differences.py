"""A replica that differs is found, tells nobody its results, and is healed or reported."""

from __future__ import annotations

import asyncio
from itertools import count, pairwise

import msgspec
import pytest

from fencepost import ApplyContext, NoLeader, ProposalRejected, ResultLost
from fencepost.api.proposals.envelope import Retention
from fencepost.base.errors import StorageFull
from fencepost.raft.node.apply.verdicts import Keep
from fencepost.runtime.embedding.verdicts import repair, scans
COPIES_MAX = 3

from ....waiting import eventually_async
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


def taking_anew(db, context: ApplyContext, item: str) -> int:
    return taking(db, context, item)


@pytest.mark.parametrize("sound", [taking, taking_anew])
@simulated
async def test_a_copy_and_its_source_do_not_outvote_a_sound_node(sound):
    async with Stores(taking, sound, taking, retained_entries=0) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("give")
        await pass_time(3)
        await lose_files(fleet, "n3")
        await fleet.stop("n2")
        fleet.alter("n1", ALTER)
        await fleet.start("n3")
        await fleet.copied("n3")
        await pass_time(3)
        await fleet.start("n2")
        await pass_time(5)
        assert "table stock" in (await fleet.findings())["split"]
        assert (await fleet.nodes["n2"].read(stock), fleet.copies["n2"]) == ({"tea": 5}, 0)
        await fleet.record(Keep("n2"))
        await fleet.copied("n1")
        await fleet.copied("n3", 2)
        await pass_time(5)
        assert (await fleet.stocks(), await fleet.findings()) == ({"tea": 5}, {})


async def lose_files(fleet, name):
    await fleet.nodes[name].snapshot()
    await fleet.stop(name)
    for path in fleet.folder.glob(f"{name}.state*"):
        path.unlink()


@pytest.mark.parametrize("meanwhile", ["restart", "handover"])
@simulated
async def test_a_copy_is_known_by_its_source_whatever_happens_during_its_install(monkeypatch, meanwhile):
    monkeypatch.setattr(scans, "SLICE_EVERY_NS", 10**13)
    async with Stores(*[taking] * 5, retained_entries=0) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("give")
        await pass_time(3)
        await fleet.stop("n5")
        fleet.alter("n1", ALTER)
        await lose_files(fleet, "n2")
        await fleet.start("n2")
        await fleet.copied("n2")
        await lose_files(fleet, "n3")
        await fleet.start("n3")
        hurry = fleet.delay("n3", 2)
        await eventually_async(lambda: fleet.copies["n3"])
        hurry()
        await (fleet.restart("n3") if meanwhile == "restart" else fleet.transfer_leadership("n4"))
        await fleet.copied("n3")
        await fleet.nodes["n1"].propose("give", id="a")
        await pass_time(15)
        assert "split" in await fleet.findings()
        assert (await fleet.nodes["n4"].read(stock), fleet.copies["n4"]) == ({"tea": 10}, 0)


@simulated
async def test_a_copy_that_is_refused_during_an_install_does_not_hide_the_source_of_the_first(monkeypatch):
    monkeypatch.setattr(scans, "SLICE_EVERY_NS", 10**13)
    async with Stores(taking, taking, taking, retained_entries=0) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("give")
        await pass_time(3)
        await lose_files(fleet, "n3")
        await fleet.start("n3")
        hurry = fleet.delay("n3", 20)
        await eventually_async(lambda: fleet.copies["n3"])
        hurry()
        fleet.partition("n3")
        await fleet.nodes["n1"].propose("give")
        await pass_time(3)
        await fleet.nodes["n1"].snapshot()
        await pass_time(3)
        fleet.heal()
        await pass_time(4)
        await fleet.stop("n1")
        await pass_time(30)
        assert (await fleet.stocks(), fleet.copies) == ({"tea": 10}, {"n3": 1})
        assert fleet.nodes["n3"]._started.server.verdicts.checker.ballot(0).source == "n1"


@simulated
async def test_a_node_without_room_to_record_the_source_waits_with_the_copy(monkeypatch):
    def full(*arguments):
        raise StorageFull("full")

    async with Stores(taking, taking, taking, retained_entries=0) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("give")
        await pass_time(3)
        await lose_files(fleet, "n3")
        fleet.partition("n3")
        await fleet.start("n3")
        with monkeypatch.context() as patch:
            patch.setattr(repair, "write_state", full)
            fleet.heal()
            await pass_time(10)
            assert not fleet.copies
        await fleet.copied("n3")
        assert await fleet.stocks() == {"tea": 5}


@pytest.mark.parametrize(
    ("rounds", "altered"),
    [
        ({"n1": ["n2", "n3"]}, "n5"),
        ({"n5": ["n3", "n4", "n2", "n1"], "n2": ["n5", "n1"]}, "n2"),
        ({"n5": ["n3", "n4", "n2", "n1"], "n2": ["n5", "n1"]}, "n4"),
    ],
)
@simulated
async def test_an_altered_node_is_healed_although_no_scan_has_confirmed_the_latest_copies(monkeypatch, rounds, altered):
    monkeypatch.setattr(scans, "SLICE_EVERY_NS", 10**13)
    async with Stores(*[taking] * 5, retained_entries=0) as fleet:
        tea = 0
        for source, names in rounds.items():
            await fleet.transfer_leadership(source)
            for name in names:
                tea = (await fleet.nodes[source].propose("give")).result
                await pass_time(3)
                await lose_files(fleet, name)
                await fleet.start(name)
                await fleet.copied(name, fleet.copies[name] + 1)
        await pass_time(3)
        fleet.copies.clear()
        fleet.alter(altered, ALTER)
        assert (await fleet.nodes[source].propose("give", id="a")).result == tea + 5
        await pass_time(10)
        assert (await fleet.findings(), fleet.copies) == ({}, {altered: 1})
        assert await fleet.stocks() == {"tea": tea + 5}


async def copy_to_both_followers(fleet, monkeypatch):
    """After one scan, no other confirms the copies. No ancestry can then show that n1 or n2 is at fault."""
    await fleet.transfer_leadership("n1")
    await fleet.nodes["n1"].propose("give")
    await pass_time(5)
    monkeypatch.setattr(scans, "SLICE_EVERY_NS", 10**13)
    for name in ("n2", "n3"):
        await fleet.nodes["n1"].propose("look")
        await pass_time(3)
        await lose_files(fleet, name)
        await fleet.start(name)
        await fleet.copied(name)
    await pass_time(3)
    fleet.copies.clear()


@pytest.mark.parametrize("state", ["running", "stopped", "absent"])
@pytest.mark.parametrize("edited", ["n1", "n2"])
@simulated
async def test_a_node_that_knows_of_an_edit_gives_way_to_unconfirmed_copies(monkeypatch, edited, state):
    async with Stores(taking, taking, taking, retained_entries=0) as fleet:
        await copy_to_both_followers(fleet, monkeypatch)
        if state != "running":
            await fleet.stop(edited)
        fleet.alter(edited, ALTER)
        if state == "stopped":
            (fleet.folder / f"{edited}.state-sums").unlink()
            await fleet.start(edited)
        assert (await fleet.nodes["n3"].propose("give", id="a")).result == 10
        if state == "absent":  # It then differs from an outcome that no independent majority has settled.
            (fleet.folder / f"{edited}.state-sums").unlink()
            await fleet.start(edited)
        await pass_time(15)
        assert (await fleet.findings(), fleet.copies) == ({}, {edited: 1})
        assert await fleet.stocks() == {"tea": 10}


@pytest.mark.parametrize("is_scanned", [False, True])
@simulated
async def test_missing_checksums_say_nothing_before_the_first_scan_or_after_the_next(monkeypatch, is_scanned):
    if not is_scanned:
        monkeypatch.setattr(scans, "SLICE_EVERY_NS", 10**13)
    async with Stores(taking, taking, taking, retained_entries=0) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("give")
        await pass_time(5)
        await fleet.stop("n2")
        (fleet.folder / "n2.state-sums").unlink()
        await fleet.start("n2")
        await fleet.nodes["n1"].propose("look")
        await pass_time(5)
        monkeypatch.setattr(scans, "SLICE_EVERY_NS", 10**13)
        await lose_files(fleet, "n3")
        fleet.partition("n2")
        fleet.alter("n1", ALTER)
        await fleet.start("n3")
        await fleet.copied("n3")
        await fleet.nodes["n1"].propose("give", id="a")
        fleet.heal()
        await pass_time(15)
        assert "split" in await fleet.findings()
        assert (await fleet.nodes["n2"].read(stock), fleet.copies["n2"]) == ({"tea": 10}, 0)


@pytest.mark.parametrize("down", [(), ("n3",)])
@simulated
async def test_a_program_that_stores_chance_keeps_running_and_is_reported(down):
    chance = count()

    def apply(db, context: ApplyContext, item: str) -> None:
        add(db, item, next(chance) if item == "code" else 1)

    async with Stores(apply, apply, apply) as fleet:
        await fleet.nodes["n3"].propose("tea")
        await fleet.stop(*down)
        first = await fleet.nodes["n1"].propose("code", id="a")
        await fleet.start()
        for node in fleet.nodes.values():
            await node.propose("code")
            assert (await node.read(stock))["tea"] == 1
        assert f"the outcome of entry {first.index} differs" in (await fleet.findings())["split"]
        await pass_time(3)
        assert not fleet.copies


@simulated
async def test_a_node_that_differs_on_each_fresh_copy_ends_the_copying_and_serves_again():
    def storing(clock):
        def apply(db, context: ApplyContext, item: str) -> None:
            add(db, item, clock)

        return apply

    async with Stores(storing(1), storing(1), storing(2)) as fleet:
        await fleet.transfer_leadership("n1")
        for _ in range(COPIES_MAX + 3):
            await fleet.nodes["n1"].propose("tea")
            await pass_time(2)
        assert (fleet.copies, list(await fleet.findings())) == ({"n3": COPIES_MAX}, ["split"])
        assert fleet.nodes["n3"].status.ready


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
            assert max(fleet.copies.values()) <= 3 * COPIES_MAX
        assert await fleet.stocks() == {"tea": told[-1]}
        assert {after - before for before, after in pairwise(told)} == {1, 2}
        assert [(await fleet.nodes["n1"].propose("tea", id=str(at))).result for at in range(len(told))] == told
        assert await fleet.findings() == {}


@simulated
async def test_if_every_voter_differs_from_the_log_they_go_on_and_say_so():
    async with Stores(corrected, corrected, corrected) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await pass_time(1)
        await fleet.stop(*fleet.names)
        for path in fleet.folder.glob("*.state*"):
            path.unlink()
        await fleet.deploy(fleet.release(doubling), *fleet.names)
        assert await fleet.stocks() == {"tea": 2}
        assert "no voter has a state that matches the log" in (await fleet.findings())["split"]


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
    async with Stores(corrected, corrected, corrected, retention=Retention(result_bytes=2000)) as fleet:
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
