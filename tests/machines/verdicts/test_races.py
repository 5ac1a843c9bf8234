"""Votes and records that come late, and settings that only one node has."""

import asyncio
from itertools import count

import pytest

from fencepost import ApplyContext, ProposalAbandoned
from fencepost.raft.node.apply.verdicts import Abandoned

from ...embedded.upgrades import V1, Fleet, cli
from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from .support import Stores, add, corrected, faulty, stock

pytestmark = pytest.mark.slow


def needing_idle(db, context: ApplyContext, item: str) -> int:
    if item == "x" and not db.execute("SELECT * FROM idle").fetchall():
        raise KeyError(item)
    return add(db, item)


async def begin(fleet):
    await fleet.transfer_leadership("n1")
    await fleet.nodes["n1"].propose("tea")
    await pass_time(3)
    return fleet.nodes["n1"]


@simulated
async def test_one_quick_failure_does_not_abandon_a_command_that_takes_the_others_long():
    async with Stores(*[needing_idle] * 3) as fleet:
        node = await begin(fleet)
        fleet.alter("n3", "DELETE FROM idle")
        ends = [fleet.delay(name, 5) for name in ("n1", "n2")]
        proposing = asyncio.ensure_future(node.propose("x", id="a"))
        await pass_time(0.1)
        for end in ends:
            end()
        assert (await proposing).result == 1
        await fleet.copied("n3")
        assert await fleet.stocks() == {"tea": 1, "x": 1}


@simulated
async def test_votes_that_were_cast_before_an_abandonment_do_not_overturn_it():
    async with Stores(*[corrected] * 3) as fleet:
        node = await begin(fleet)
        judge, ends = node._started.server.verdicts.decider, [fleet.delay(name, 0.001) for name in fleet.names]
        judge._is_deciding = True  # The ballots gather.
        proposing = asyncio.ensure_future(node.propose("x"))
        await pass_time(0.05)
        for end in ends:
            end()
        judge._follow(Abandoned(node._started.server.staging.reached_index, "Error: forced"), judge._tally())
        judge._is_deciding = False
        judge.look()
        await pass_time(0.01)
        assert not proposing.done()
        proposing.cancel()


@simulated
async def test_a_record_that_arrives_during_a_batch_is_noticed_without_marks():
    async with Stores(corrected, faulty, faulty) as fleet:
        for name, apply in zip(fleet.names, (corrected, faulty, faulty), strict=True):
            await fleet.deploy(fleet.release(apply, compare=False), name)
        node = await begin(fleet)
        end = fleet.delay("n1", 0.3)
        with pytest.raises(ProposalAbandoned):
            await node.propose("Tea", id="a")
        end()
        await fleet.copied("n1")
        assert await fleet.stocks() == {"tea": 1}


@simulated
async def test_skip_entries_on_one_node_stall_that_node_and_abandon_nothing():
    async with Fleet(V1, V1, V1, on_error="abandon") as fleet:
        fleet._options["skip_entries"] = range((await fleet.nodes["n1"].propose("first")).index + 1, 20)
        await fleet.restart("n3")
        await fleet.nodes["n1"].propose("a", id="a")
        await pass_time(5)
        assert "remove it if others have applied it" in fleet.nodes["n3"].status.stalled
        assert (await fleet.nodes["n3"].propose("a", id="a")).replayed
        del fleet._options["skip_entries"]
        await fleet.restart("n3")
        assert [line[0] for line in await fleet.lines("n3")] == ["first", "a"]


@simulated
async def test_a_success_that_only_one_of_two_equal_programs_has_is_reported():
    async with Stores(*[needing_idle] * 3) as fleet:
        node = await begin(fleet)
        await fleet.stop("n3")
        fleet.alter("n2", "DELETE FROM idle")
        assert (await node.propose("x", id="a")).result == 1
        await fleet.copied("n2")
        await pass_time(2)
        assert "apply has raised at entry" in (await fleet.findings())["overruled"]


async def lose_the_leader_after_it_has_answered(fleet):
    """Only n2 has the outcome that the caller is told, and it does not know that. Returns that result."""
    await fleet.transfer_leadership("n1")
    await (node := fleet.nodes["n1"]).propose("tea")
    await fleet.stocks()
    fleet.machines["n3"]._annotated_apply = lambda db, context, item: add(db, item, 2)
    verdicts = node._started.server.verdicts
    verdicts.members.send = verdicts.decider._record = lambda *_: None  # The leader dies before these go out.
    applied = await node.propose("jam")
    await eventually_async(lambda: fleet.nodes["n3"]._started.server.staging.reached_index >= applied.index)
    await fleet.stop("n1", hand_over=False)
    return applied.result


@simulated
async def test_a_new_leader_does_not_break_a_tie_against_what_a_caller_was_told():
    async with Stores(corrected, corrected, corrected) as fleet:
        told = await lose_the_leader_after_it_has_answered(fleet)
        await pass_time(30)
        assert not any(each.status.ready or fleet.copies for each in fleet.nodes.values())
        await fleet.start("n1")
        await fleet.copied("n3")
        assert await fleet.stocks() == {"tea": 1, "jam": told}


async def test_such_a_tie_ends_with_the_removal_of_the_lost_leader(tmp_path):
    async def has(cause, text):
        return text in (await fleet.findings()).get(cause, "")

    async with Stores(corrected, corrected, corrected, folder=tmp_path) as fleet:
        await lose_the_leader_after_it_has_answered(fleet)
        await eventually_async(lambda: not any(each.status.ready for each in fleet.nodes.values()))
        assert "start or remove absent voters" in await cli(fleet, "check", "health", "--strict", exits=8)
        await cli(fleet, "member", "remove", "n1", "--yes")
        await eventually_async(lambda: has("split", "differs on n2 and on n3"))
        assert "could not be compared" in await cli(fleet, "machine", "keep", "n3", "--dry-run")


@simulated
async def test_a_program_that_stores_chance_can_get_a_second_voter():
    chance = count()

    def apply(db, context: ApplyContext, item: str) -> None:
        add(db, item, next(chance))

    async with Stores(apply) as fleet:
        node, fleet.programs["n2"] = await begin(fleet), fleet.programs["n1"]
        await node.add_member("n2", await fleet.start_new("n2"))
        for _ in range(3):
            await node.propose("tea")
            await pass_time(2)
        assert (fleet.nodes["n2"].status.ready, "split" in await fleet.findings()) == (True, True)


@simulated
async def test_a_query_does_not_raise_because_of_a_state_that_is_outvoted():
    def emptying(db, context: ApplyContext, item: str) -> int:
        return add(db, "tea", -1 if item == "x" else 1)

    async with Stores(emptying, corrected, corrected) as fleet:
        node = await begin(fleet)
        for name in ("n2", "n3"):
            fleet.delay(name, 0.2)
        reads = node._started.server.staging.host.reads
        reads.ask = lambda query, ask=reads.ask: asyncio.get_running_loop().call_later(0.05, ask, query)
        reading = asyncio.ensure_future(node.read(lambda db: 1 / stock(db)["tea"]))
        await pass_time(0.02)
        await node.propose("x", id="a")
        assert await reading == 1


@pytest.mark.parametrize("command", ["tea", "Tea"])
@pytest.mark.parametrize("lost", ["n1", "n2"])
@simulated
async def test_a_voter_that_needs_a_snapshot_gets_one_although_the_last_entries_lack_its_vote(lost, command):
    async with Stores(faulty, faulty, faulty, retained_entries=0) as fleet:
        node = await begin(fleet)
        await fleet.stop("n3")
        await node.propose("tea")
        await asyncio.gather(*(each.snapshot() for each in fleet.nodes.values()))
        fleet.delay(lost, 0.2)
        proposing = asyncio.ensure_future(node.propose(command, id="a", timeout_s=0.05))
        await asyncio.gather(proposing, return_exceptions=True)
        await fleet.stop(lost, hand_over=False)
        await fleet.start("n3")
        assert (await fleet.nodes["n3"].propose("tea", id="b")).result == 3 + (command == "tea")
        await fleet.start()
        await fleet.stocks()
        assert set(await fleet.findings()) <= {"abandoned"}
