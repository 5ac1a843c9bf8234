"""An entry that only some programs can apply never takes the cluster down. One that none can apply stops it."""

import asyncio
from contextlib import suppress

import msgspec
import pytest

from fencepost import Busy, CommandInvalid, FencepostError, MachineTooOld, NoLeader, OutcomeUnknown

from ..embedded.upgrades import V1, V2, Fleet, Journal
from ..waiting import eventually_async
from .disk.support import pass_time, simulated

pytestmark = pytest.mark.slow


class Add(msgspec.Struct, tag=True):
    pass


class Reset(msgspec.Struct, tag=True):
    pass


class OldTyped(Journal):
    def apply(self, index: int, term: int, command: Add) -> None:
        self.lines.append(type(command).__name__)


class NewTyped(OldTyped):
    def apply(self, index: int, term: int, command: Add | Reset) -> None:
        super().apply(index, term, command)


class Old(Journal):
    known = ("add",)

    def apply(self, index, term, command):
        self.lines.append(command["op"])
        if command["op"] not in self.known:
            raise KeyError(command["op"])


class New(Old):
    known = ("add", "reset")


ADD, RESET = {"op": "add"}, {"op": "reset"}


async def stall(fleet: Fleet, *names: str) -> None:
    await eventually_async(lambda: all(fleet.nodes[name].status.stalled for name in names))


@simulated
async def test_a_new_kind_is_refused_until_every_connected_member_knows_it():
    async with Fleet(NewTyped, NewTyped, OldTyped) as fleet:
        await fleet.transfer_leadership("n1")
        for name in ("n1", "n2"):
            with pytest.raises(CommandInvalid, match="on n3 does not know proposals of the kind Reset"):
                await fleet.nodes[name].propose(Reset(), id="r")
        await fleet.nodes["n1"].propose(Add())
        await fleet.deploy(NewTyped, "n3")
        assert await fleet.lines("n3") == ["Add"]
        await fleet.nodes["n1"].propose(Reset(), id="r")
        assert await fleet.lines("n3") == ["Add", "Reset"]


@simulated
async def test_a_new_kind_waits_for_a_member_that_is_absent_also_under_a_leader_that_has_never_met_it():
    async with Fleet(NewTyped, NewTyped, OldTyped) as fleet:
        await fleet.nodes["n3"].propose(Add())
        await fleet.stop("n3")
        await fleet.restart("n1", "n2")
        with pytest.raises(Busy, match="does not admit proposals of the kind Reset yet; n3 is not connected"):
            await fleet.nodes["n1"].propose(Reset(), timeout_s=3)
        waiting = asyncio.ensure_future(fleet.nodes["n1"].propose(Reset()))
        await fleet.deploy(NewTyped, "n3")
        await waiting
        assert await fleet.lines("n3") == ["Add", "Reset"]


@pytest.mark.parametrize("leader", ["n1", "n2"])
@simulated
async def test_older_nodes_stall_at_an_untyped_command_and_the_cluster_goes_on(leader):
    async with Fleet(New, Old, Old) as fleet, fleet.client() as client:
        await fleet.transfer_leadership(leader)
        await fleet.nodes["n1"].propose(RESET, id="r")
        await stall(fleet, "n2", "n3")
        await fleet.restart("n1", hand_over=False)
        await pass_time(3)
        older = fleet.nodes["n2"]
        await older.propose(ADD, id="a")
        assert not older.status.ready
        assert "upgrade the program on this node" in older.status.stalled
        assert "skip_entries" not in older.status.stalled
        for consistency in ("stale", "linearizable"):  # Its state holds a part of the command.
            with pytest.raises(NoLeader, match="upgrade the program"):
                await older.read(lambda: None, consistency=consistency, timeout_s=0.2)
        assert [each.message[:13] for each in (await client.status()).findings] == ["n2 is stalled", "n3 is stalled"]
        await fleet.deploy(New, "n2", "n3")
        assert await fleet.lines("n2") == await fleet.lines("n3") == ["reset", "add"]
        assert not (await client.status()).findings


@simulated
async def test_a_command_that_fails_everywhere_stops_all_nodes_and_can_be_skipped():
    async with Fleet(Old, Old, Old) as fleet:
        node = fleet.nodes[await fleet.leader()]
        with pytest.raises(OutcomeUnknown):
            await node.propose(RESET)
        index = node.status.applied_index + 1
        for error in await fleet.failures():
            assert isinstance(error.__cause__, KeyError)
            assert f"skip_entries=[{index}]" in error.next_step
        fleet._options["skip_entries"] = [index]
        await fleet.start()
        await fleet.nodes["n1"].propose(ADD)
        assert await fleet.lines("n2") == ["add"]


@simulated
async def test_a_command_that_was_applied_can_be_skipped_once_it_has_stopped_the_node():
    async with Fleet(New) as fleet:
        index = (await fleet.nodes["n1"].propose(RESET)).index
        await fleet.stop("n1", hand_over=False)
        fleet.programs["n1"] = Old
        with suppress(FencepostError):
            await fleet.start()
        [error] = await fleet.failures()
        assert f"skip_entries=[{index}]), which discards the proposal" in error.next_step
        fleet._options["skip_entries"] = [index]
        await fleet.start()
        await fleet.nodes["n1"].propose(ADD)
        assert await fleet.lines("n1") == ["add"]


@simulated
async def test_a_command_that_fails_on_its_leader_and_all_running_nodes_stops_them_although_a_voter_is_down():
    async with Fleet(Old, Old, Old) as fleet:
        await fleet.stop(await fleet.follower())
        with pytest.raises(OutcomeUnknown):
            await fleet.nodes[await fleet.leader()].propose(RESET)
        assert [type(error.__cause__) for error in await fleet.failures()] == [KeyError, KeyError]


@simulated
async def test_nobody_advises_skipping_a_command_that_a_node_applied_before_its_downgrade():
    async with Fleet(New, Old, Old) as fleet:
        await fleet.nodes["n1"].propose(RESET, id="r")
        await fleet.stop("n1", hand_over=False)  # After a planned stop, it would keep what it has applied.
        await pass_time(3)
        assert all(node.status.role != "stopped" for node in fleet.nodes.values())
        await fleet.deploy(Old, "n1")
        for error in await fleet.failures():
            assert "skip_entries" not in error.next_step
            assert "deploy the one that made the proposal" in error.next_step
        await fleet.deploy(New, *fleet.names)
        assert await fleet.lines("n2") == ["reset"]


@pytest.mark.parametrize("compacted", [False, True])
@simulated
async def test_a_joining_program_that_is_too_old_applies_nothing_beyond_the_version(compacted):
    async with Fleet(V1, retained_entries=0) as fleet:
        await fleet.nodes["n1"].propose("a")
        await fleet.deploy(V2, "n1")
        node, fleet.programs["n2"] = fleet.nodes["n1"], V1
        await node.propose("b")
        if compacted:
            await node.snapshot()
        await node.add_member("n2", await fleet.start_new("n2"), learner=True)
        if compacted:
            with pytest.raises(MachineTooOld, match="the snapshot has version 2"):
                await asyncio.wait_for(fleet.nodes["n2"].stopped(), 30)
        else:
            await stall(fleet, "n2")
            assert "this program has version 1; upgrade" in fleet.nodes["n2"].status.stalled
        assert [line[0] for line in fleet.machines["n2"].lines] == ([] if compacted else ["a"])
        await fleet.deploy(V2, "n2")
        assert await fleet.lines("n2") == await fleet.lines("n1")


@simulated
async def test_a_failing_migration_stops_the_nodes_until_it_is_corrected():
    class Faulty(V2):
        def migrate(self, context):
            raise ValueError("no such column")

    async with Fleet(Faulty, Faulty, Faulty) as fleet:
        for error in await fleet.failures():
            assert "no such column" in error.message
            assert "the migration to version 2 failed" in error.next_step
            assert "skip_entries" not in error.next_step
        await fleet.deploy(V2, *fleet.names)
        await fleet.reaches(2)
