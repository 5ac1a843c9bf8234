"""A node that could not apply the log does not become a voter, and the remedy of the refusal works."""

import asyncio
import re

import pytest

from fencepost import Log, SqliteMachine
from fencepost.api.members import AddMember, PromoteMember
from fencepost.base.errors import ChangeRefused, ConfigurationError, NotCaughtUp

from ..embedded.upgrades import V1, V2, Fleet
from .disk.support import Account, Files, pass_time, simulated
from .verdicts.support import Stores, corrected, faulty

pytestmark = pytest.mark.slow


def note(db, context, text: str) -> None:
    db.execute("INSERT INTO notes VALUES (?)", (text,))


PROGRAMS = {
    "no state machine": lambda path: None,
    "a state machine in memory": lambda path: V1(),
    "a state machine on disk": lambda path: Account(Files()),
    "a SqliteMachine": lambda path: SqliteMachine(f"{path}.notes", schema="CREATE TABLE notes (text)", apply=note),
    "a Log": Log,
}
NONE, MEMORY, DISK, SQLITE, LOG = PROGRAMS


def fleet_of(*kinds):
    return Fleet(*(PROGRAMS[kind] for kind in kinds), on_disk=True)


async def write(fleet, kind):
    if kind == LOG:
        await fleet.machines["n1"].append(b"text")
    elif kind != NONE:
        await fleet.nodes["n1"].propose("text")


async def start_new(fleet, program):
    fleet.programs["new"] = program
    return await fleet.start_new("new")


async def parts(fleet):
    async with fleet.client() as client:
        return {each.node: each.part for each in await client.members()}


@pytest.mark.parametrize("has_written", [False, True])
@pytest.mark.parametrize(
    ("usual", "other"),
    [(LOG, NONE), (MEMORY, NONE), (NONE, MEMORY), (LOG, SQLITE), (SQLITE, LOG), (SQLITE, MEMORY), (MEMORY, DISK)],
)
@simulated
async def test_a_node_of_another_kind_is_not_added_until_it_runs_the_program(usual, other, has_written):
    async with fleet_of(usual) as fleet, fleet.client() as client:
        await write(fleet, usual if has_written else NONE)
        address = await start_new(fleet, PROGRAMS[other])
        await pass_time(1)
        for request in AddMember("new", address, dry_run=True), AddMember("new", address, learner=True):
            with pytest.raises(ChangeRefused, match=f"new was started with {other}, and the cluster runs {usual}") as e:
                async with asyncio.timeout(5):
                    await client.ask(request, timeout_s=60)
            assert e.value.next_step.endswith(f"fencepost member add new {address}")
        assert await parts(fleet) == {"n1": "voter"}
        await fleet.deploy(PROGRAMS[usual], "new")
        await client.add_member("new", address)
        await write(fleet, usual)
        assert await parts(fleet) == {"n1": "voter", "new": "voter"}


@pytest.mark.parametrize("other", [NONE, SQLITE])
@simulated
async def test_a_node_that_starts_after_it_was_added_stays_a_learner_and_disturbs_nothing(other):
    async with fleet_of(LOG) as fleet, fleet.client() as client:
        await write(fleet, LOG)
        address = await start_new(fleet, PROGRAMS[LOG])
        await fleet.stop("new")
        await fleet.restart("n1")
        adding = asyncio.create_task(client.add_member("new", address, timeout_s=60))
        await pass_time(2)
        await fleet.deploy(PROGRAMS[other], "new")
        with pytest.raises(
            NotCaughtUp, match=f"added as a learner and is not a voter yet: new was started with {other}"
        ):
            async with asyncio.timeout(5):
                await adding
        for request in PromoteMember("new", dry_run=True), PromoteMember("new"):
            with pytest.raises(ChangeRefused) as refused:
                await client.ask(request)
            assert refused.value.next_step.endswith("fencepost member promote new")
        await write(fleet, LOG)
        await fleet.deploy(PROGRAMS[LOG], "new")
        await client.promote_member("new")
        await write(fleet, LOG)


@simulated
async def test_a_refused_node_gets_no_entries_and_holds_no_first_version_back():
    async with Fleet(V2) as fleet:
        await fleet.nodes["n1"].add_member("new", "127.0.0.1:1", learner=True)
        await start_new(fleet, lambda: None)
        await pass_time(2)
        assert (await fleet.nodes["n1"].propose("a")).result == 2
        await pass_time(2)
        assert fleet.nodes["new"].status.commit_index == 0


@simulated
async def test_a_call_waits_for_the_program_that_replaces_a_refused_process():
    async with fleet_of(MEMORY) as fleet:
        node, address = fleet.nodes["n1"], await start_new(fleet, PROGRAMS[NONE])
        await pass_time(1)
        await fleet.stop("new")
        with pytest.raises(ChangeRefused, match="new was started with no state machine"):
            await node.add_member("new", address, timeout_s=3)
        adding = asyncio.create_task(node.add_member("new", address, timeout_s=60))
        await pass_time(10)
        await fleet.deploy(PROGRAMS[MEMORY], "new")
        assert list((await adding).voters) == ["n1", "new"]


@pytest.mark.parametrize(("program", "why"), [(lambda: None, "no state machine"), (V1, "version 1 of the state")])
@simulated
async def test_a_learner_that_comes_back_with_another_program_is_not_promoted(program, why):
    async with Fleet(V2) as fleet:
        node, address = fleet.nodes["n1"], await start_new(fleet, V2)
        await pass_time(1)
        await fleet.stop("new")
        await node.propose("a")
        await node.add_member("new", address, learner=True)
        await fleet.deploy(program, "new")
        async with fleet.client() as client:
            with pytest.raises(ChangeRefused, match=why):
                await client.promote_member("new", timeout_s=5)
            await node.propose("b")
            await fleet.deploy(V2, "new")
            await client.promote_member("new")
        assert await fleet.lines("new") == await fleet.lines("n1")


@pytest.mark.parametrize(("usual", "odd"), [(MEMORY, NONE), (NONE, MEMORY)])
@simulated
async def test_most_voters_decide_and_not_the_leader(usual, odd):
    async with fleet_of(odd, usual, usual) as fleet:
        await fleet.transfer_leadership("n1")
        node, address = fleet.nodes["n1"], await start_new(fleet, PROGRAMS[odd])
        await pass_time(1)
        with pytest.raises(ChangeRefused, match=re.escape(f"the cluster runs {usual}")):
            await node.add_member("new", address)
        await fleet.deploy(PROGRAMS[usual], "new")
        await node.add_member("new", address)


@simulated
async def test_a_cluster_takes_the_refused_node_once_its_voters_have_the_machine():
    async with fleet_of(NONE, NONE, NONE) as fleet:
        address = await start_new(fleet, PROGRAMS[MEMORY])
        await pass_time(1)
        with pytest.raises(ChangeRefused) as refused:
            await fleet.nodes["n1"].add_member("new", address)
        assert refused.value.next_step.startswith("restart the voters with your program first")
        await fleet.deploy(PROGRAMS[MEMORY], "n1", "n2", "n3")
        await fleet.nodes["n1"].add_member("new", address)
        await fleet.nodes["new"].propose("a")


@simulated
async def test_a_learner_without_a_usable_state_is_promoted_only_once_it_has_one():
    async with Stores(corrected) as fleet, fleet.client() as client:
        await fleet.nodes["n1"].propose("tea")
        await client.add_member("new", await start_new(fleet, fleet.release(faulty)), learner=True)
        for _ in range(30):  # Its copies do not help, so it pauses for ever longer before the next.
            await fleet.nodes["n1"].propose("Tea")
            await pass_time(1)
        with pytest.raises(NotCaughtUp, match="new has no usable state: entry"):
            await client.ask(PromoteMember("new"), timeout_s=1)
        await fleet.deploy(fleet.release(corrected), "new")
        await client.ask(PromoteMember("new"))
        assert await parts(fleet) == {"n1": "voter", "new": "voter"}


@pytest.mark.parametrize(("usual", "other"), [(SQLITE, LOG), (MEMORY, LOG), (LOG, SQLITE)])
@simulated
async def test_a_log_and_another_machine_refuse_each_others_data_directory_and_leave_it_usable(usual, other):
    async with fleet_of(usual) as fleet:
        await write(fleet, usual)
        with pytest.raises(ConfigurationError, match=f"n1 belongs to {LOG if usual == LOG else 'a state machine'}"):
            await fleet.deploy(PROGRAMS[other], "n1")
        await fleet.deploy(PROGRAMS[usual], "n1")
        await write(fleet, usual)
