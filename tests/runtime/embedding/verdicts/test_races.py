"""Votes and records that come late, and settings that only one node has."""

from __future__ import annotations

import asyncio
from itertools import count

import pytest

from fencepost import ApplyContext, ProposalAbandoned
from fencepost.raft.node.apply.verdicts import Abandoned
COPIES_MAX = 3

from ..disk.support import pass_time, simulated
from ..upgrades import V1, Fleet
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
        fleet._options["skip_entries"] = [(await fleet.nodes["n1"].propose("a", id="a")).index]
        await fleet.restart("n3")
        await pass_time(5)
        assert "remove it if others have applied it" in fleet.nodes["n3"].status.stalled
        assert (await fleet.nodes["n3"].propose("a", id="a")).replayed
        del fleet._options["skip_entries"]
        await fleet.restart("n3")
        assert [line[0] for line in await fleet.lines("n3")] == ["a"]


@simulated
async def test_a_success_that_only_one_of_two_equal_programs_has_is_reported():
    async with Stores(*[needing_idle] * 3) as fleet:
        node = await begin(fleet)
        await fleet.stop("n3")
        fleet.alter("n2", "DELETE FROM idle")
        assert (await node.propose("x", id="a")).result == 1
        await fleet.copied("n2")
        assert "differs on n1 and on n2" in (await fleet.findings())["split"]


@pytest.mark.parametrize("n1_is_older", [True, False])
@simulated
async def test_a_mark_from_before_a_release_does_not_split_the_replicas(n1_is_older):
    def doubling(db, context: ApplyContext, item: str) -> int:
        return add(db, item, 2)

    applies = (corrected, doubling) if n1_is_older else (doubling, corrected)
    async with Stores(*applies, corrected) as fleet:
        await fleet.transfer_leadership("n1")
        await pass_time(3)
        fleet.nodes["n1"]._started.server.verdicts.decider._is_deciding = True  # Nothing is settled.
        await fleet.stop("n3")
        proposing = asyncio.ensure_future(fleet.nodes["n1"].propose("tea", timeout_s=0.1))
        await asyncio.gather(proposing, return_exceptions=True)
        await fleet.stop("n1", "n2", hand_over=False)
        fleet.programs = dict.fromkeys(fleet.names, fleet.release(doubling))
        await fleet.start("n1", "n2")
        await fleet.nodes["n1"].propose("jam", id="jam")
        await fleet.start("n3")
        await pass_time(10)
        assert "split" not in await fleet.findings()
        assert await fleet.stocks() in ({"tea": 1, "jam": 2}, {"tea": 2, "jam": 2})


@simulated
async def test_a_learner_of_a_program_that_stores_chance_serves_in_the_end():
    chance = count()

    def apply(db, context: ApplyContext, item: str) -> None:
        add(db, item, next(chance))

    async with Stores(apply) as fleet:
        node, fleet.programs["n2"] = await begin(fleet), fleet.programs["n1"]
        await node.add_member("n2", await fleet.start_new("n2"), learner=True)
        for _ in range(COPIES_MAX + 2):
            await node.propose("tea")
            await pass_time(2)
        assert (fleet.nodes["n2"].status.ready, list(await fleet.findings())) == (True, ["split"])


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


@simulated
async def test_a_node_that_has_used_up_its_copies_heals_after_a_rollback_while_another_is_down():
    def doubling(db, context: ApplyContext, item: str) -> int:
        return add(db, item, 2)

    async with Stores(corrected, corrected, doubling) as fleet:
        node = await begin(fleet)
        for _ in range(COPIES_MAX + 1):
            await node.propose("tea")
            await pass_time(2)
        assert "copies have not helped" in fleet.nodes["n3"].status.stalled
        await fleet.stop("n2")
        await fleet.deploy(fleet.release(corrected), "n3")
        await fleet.copied("n3", COPIES_MAX + 1)
        assert await fleet.stocks() == {"tea": COPIES_MAX + 2}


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
