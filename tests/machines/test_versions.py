"""The version of an application's state machine rises at one index, once every member has it."""

import asyncio
from contextlib import aclosing

import pytest

from fencepost import Node
from fencepost.api.proposals.envelope import encode_version
from fencepost.base.errors import CommandInvalid, ConfigurationError, MachineTooOld, StateMachineMissing
from fencepost.machines.applying.program import MACHINE_VERSION_MAX

from ..embedded.upgrades import V1, V2, V3, Fleet
from ..waiting import eventually_async
from .disk.support import pass_time, simulated

pytestmark = pytest.mark.slow


def no_machine() -> None:
    return None


@simulated
async def test_the_version_rises_to_the_lowest_of_the_members_at_one_index():
    async with Fleet(V1, V1, V1) as fleet:
        await fleet.deploy(V3, "n1", "n2")
        node = fleet.nodes["n1"]
        await node.propose("a")
        await eventually_async(lambda: node.status.version_held_back_by == {"n3": "has version 1"})
        await fleet.deploy(V2, "n3")
        await fleet.reaches(2)
        await node.propose("b")
        await fleet.deploy(V3, "n3")
        await fleet.reaches(3)
        assert not node.status.version_held_back_by
        lines = await fleet.lines("n1")
        assert [line[:2] for line in lines] == [["a", 1], ["migrate", 2], ["b", 2], ["migrate", 3]]
        assert await fleet.lines("n2") == await fleet.lines("n3") == lines
        async with aclosing(node.entries()) as entries:
            assert [(await anext(entries)).command for _ in range(2)] == ["a", "b"]


@simulated
async def test_a_learner_and_a_disconnected_member_hold_the_version_back():
    async with Fleet(V2, V2, V1) as fleet:
        await fleet.transfer_leadership("n1")  # A later leader might never have heard the version of n2.
        node, fleet.programs["n4"] = fleet.nodes["n1"], V1
        await node.propose("a")
        await node.add_member("n4", await fleet.start_new("n4"), learner=True)
        await fleet.deploy(V2, "n3")
        await pass_time(3)
        assert ((await node.propose("b")).result, node.status.version_held_back_by) == (1, {"n4": "has version 1"})
        await fleet.stop("n2")
        await fleet.deploy(V2, "n4")
        await pass_time(3)
        assert ((await node.propose("c")).result, node.status.version_held_back_by) == (1, {"n2": "is not connected"})
        await node.remove_member("n2")
        await fleet.reaches(2)


@simulated
async def test_a_member_that_has_run_holds_back_a_cluster_without_commands():
    async with Fleet(V1, V1, V1) as fleet:
        await fleet.leader()
        await fleet.stop("n3")
        await fleet.deploy(V2, "n1", "n2")
        await pass_time(3)
        assert (await fleet.nodes["n1"].propose("a")).result == 1


@pytest.mark.usefixtures("majority_founds")
@pytest.mark.parametrize(("founders", "present"), [(1, 1), (3, 2), (3, 3)])
@simulated
async def test_a_new_cluster_has_its_version_before_its_first_command_and_read(founders, present):
    fleet = Fleet(*[V3] * founders)
    await fleet.start(*fleet.names[:present])
    reads = asyncio.gather(*map(fleet.lines, fleet.nodes))
    applied = await asyncio.gather(*(node.propose("a") for node in fleet.nodes.values()))
    seen = await reads
    async with fleet:
        assert {each.result for each in applied} == {3}
        assert all([line[:2] for line in lines[:2]] == [["migrate", 2], ["migrate", 3]] for lines in seen)
        await fleet.reaches(3)


@pytest.mark.parametrize("snapshot", [False, True])
@simulated
async def test_a_program_that_is_too_old_refuses_to_start(snapshot):
    async with Fleet(V1) as fleet:
        await fleet.nodes["n1"].propose("a")
        await fleet.deploy(V2, "n1")
        assert (await fleet.nodes["n1"].propose("b")).result == 2
        if snapshot:
            await fleet.nodes["n1"].snapshot()
        with pytest.raises(MachineTooOld, match="has version 2 of the state machine, and this program has version 1"):
            await fleet.deploy(V1, "n1")
        await fleet.deploy(V2, "n1")
        assert [line[0] for line in await fleet.lines("n1")] == ["a", "migrate", "b"]


@simulated
async def test_a_node_without_the_machine_holds_the_version_back():
    async with Fleet(V2, V2, no_machine) as fleet:
        await fleet.transfer_leadership("n1")
        await pass_time(3)
        assert await fleet.lines("n1") == []
        assert fleet.nodes["n1"].status.version_held_back_by == {"n3": "has no state machine"}
        await fleet.deploy(V2, "n3")
        await fleet.reaches(2)


@pytest.mark.parametrize(("program", "error"), [(V1, CommandInvalid), (no_machine, StateMachineMissing)])
@simulated
async def test_a_client_cannot_propose_a_version(program, error):
    async with Fleet(program) as fleet, fleet.client() as client:
        with pytest.raises(error):
            await client._propose(encode_version(2), "", None)


@simulated
async def test_a_machine_of_the_older_form_may_use_the_names_for_something_else():
    class Released(V2):
        def apply(self, index: int, term: int, command: str) -> None:
            self.lines.append(command)

    async with Fleet(Released) as fleet:
        await fleet.nodes["n1"].propose("a")
        assert (await fleet.lines("n1"), fleet.nodes["n1"].status.machine_version) == (["a"], 1)


@pytest.mark.parametrize("version", [0, "2", MACHINE_VERSION_MAX + 1])
def test_an_invalid_version_is_refused(version):
    machine = V2()
    machine.machine_version = version
    with pytest.raises(ConfigurationError, match="machine_version must be a whole number"):
        Node(Fleet(V2).settings_of("n1"), machine)
