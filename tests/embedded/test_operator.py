"""The methods ``machine.*``: what they refuse, who may call them, and a leader that has given way."""

import asyncio

import pytest

from fencepost import NotFound, ProposalAbandoned, WrongState
from fencepost.api.machine import DismissFindings, GetMachine, KeepState, UpgradeMachine
from fencepost.base.principal import Principal
from fencepost.raft.core.entry import EntryKind
from fencepost.raft.core.level import UpgradeRefused
from fencepost.raft.node.apply.cluster import RevokeCertificate, encode_change
from fencepost.raft.node.apply.verdicts import LISTED_MAX
from fencepost.raft.node.waiters.proposals import ProposalSink

from ..machines.disk.support import pass_time, simulated
from .notes import careless, first, propose, release, rows, three, unique

pytestmark = pytest.mark.slow


async def ask(fleet, request):
    async with fleet.client() as client:
        return await client.ask(request)


class Answer(asyncio.Future):
    def reply(self, request_id, body):
        self.set_result("ok")

    def reply_error(self, request_id, error):
        self.set_result(error.code)


def call_as(fleet, name: str, role: str, method: str, **parameters) -> Answer:
    answer, gate = Answer(), fleet.nodes[name]._running.server.gate
    gate.handler(Principal("certificate", "ada", (role,), "0A"), "127.0.0.1:1").call(answer, 1, method, parameters)
    return answer


class Unheard(ProposalSink):
    pass


async def lose_the_kept_node(fleet) -> str:
    """Returns the leader, which has given way and gets no copy."""
    await propose(fleet, "a")
    await release(fleet, first)
    kept, leader = await fleet.follower(), await fleet.leader()
    await pass_time(1)
    answer = call_as(fleet, leader, "operate", "machine.keep", node=kept)
    fleet.partition(kept)
    assert await answer == "ok"
    await pass_time(3)
    # The leader may have handed over to the third node, before that one gave way too.
    [leader] = [name for name, node in fleet.nodes.items() if name != kept and node.status.role == "leader"]
    assert "an operator has chosen" in fleet.nodes[leader].status.stalled
    return leader


@simulated
async def test_another_state_can_be_kept_while_the_leader_has_given_way():
    async with three(careless) as fleet:
        leader = await lose_the_kept_node(fleet)
        members = (await ask(fleet, GetMachine())).members
        _, other = sorted((each.node for each in members if each.difference), key=lambda name: name != leader)
        assert await call_as(fleet, leader, "operate", "machine.keep", node=other) == "ok"
        fleet.heal()
        await pass_time(10)
        await propose(fleet, "b")
        states = [await rows(fleet, name) for name in fleet.names]
        assert states == [states[0]] * 3
        assert [text for _, text, _ in states[0]] == ["a", "b"]


@simulated
async def test_a_leader_that_applies_nothing_refuses_credentials_once_one_has_been_revoked():
    async with three(careless) as fleet:
        leader = await lose_the_kept_node(fleet)
        assert await call_as(fleet, leader, "operate", "machine.dismiss") == "ok"
        loop, revocation = fleet.nodes[leader]._running.server.loop, encode_change(RevokeCertificate("0A"))
        loop.propose_internal(EntryKind.CLUSTER, (revocation,), Unheard(), (None,))
        await pass_time(1)
        assert await call_as(fleet, leader, "operate", "machine.dismiss") == "NOT_LEADER"


@simulated
async def test_the_errors_need_the_right_to_read_and_the_changes_the_right_to_operate():
    async with three(first) as fleet:
        await propose(fleet, "a")
        leader = await fleet.leader()
        assert await call_as(fleet, leader, "read", "machine.status") == "ok"
        assert await call_as(fleet, leader, "submit", "machine.status") == "PERMISSION_DENIED"
        for method in ("machine.dismiss", "machine.upgrade", "machine.keep", "machine.shrink"):
            assert await call_as(fleet, leader, "read", method, node="n1") == "PERMISSION_DENIED"


@simulated
async def test_a_state_is_not_kept_while_the_replicas_agree():
    async with three(first) as fleet:
        await propose(fleet, "a")
        await pass_time(1)
        with pytest.raises(WrongState, match="not split"):
            await ask(fleet, KeepState("n1"))


@simulated
async def test_only_a_connected_voter_with_a_state_is_kept():
    async with three(careless) as fleet:
        await propose(fleet, "a")
        leader, follower = await fleet.leader(), await fleet.follower()
        fleet.programs["n4"] = careless
        await fleet.nodes[leader].add_member("n4", await fleet.start_new("n4"), learner=True)
        with pytest.raises(NotFound, match="no member 'n5'"):
            await ask(fleet, KeepState("n5"))
        with pytest.raises(WrongState, match="not a voter"):
            await ask(fleet, KeepState("n4"))
        assert len((await ask(fleet, KeepState(follower, dry_run=True))).replaced) == 3

        staging = fleet.nodes[follower]._running.server.staging
        staging.give_way("its files are missing", 0, wants_copy=False)
        await pass_time(1)
        with pytest.raises(WrongState, match="its files are missing"):
            await ask(fleet, KeepState(follower))
        await fleet.stop(follower)
        await pass_time(1)
        with pytest.raises(WrongState, match="not connected"):
            await ask(fleet, KeepState(follower))
        assert (await ask(fleet, GetMachine())).findings.split


@simulated
async def test_dismissing_counts_more_commands_than_it_lists():
    async with three(first) as fleet:
        for number in range(LISTED_MAX + 2):
            with pytest.raises(ProposalAbandoned):
                await propose(fleet, f"bad-{number}")
        found = await ask(fleet, DismissFindings())
        assert (found.abandoned_count, len(found.abandoned)) == (LISTED_MAX + 2, LISTED_MAX)
        assert (await ask(fleet, DismissFindings())).abandoned_count == 0


@simulated
async def test_a_split_without_a_majority_stays_while_the_other_findings_are_dismissed():
    async with three(careless) as fleet:
        await propose(fleet, "a")
        await release(fleet, first)
        with pytest.raises(WrongState, match="the table notes differs on n1 and on n2 and on n3"):
            await ask(fleet, DismissFindings())
        with pytest.raises(ProposalAbandoned):
            await propose(fleet, "bad")
        found = await ask(fleet, DismissFindings())
        assert (found.abandoned_count, found.split) == (1, "")
        found = (await ask(fleet, GetMachine())).findings
        assert (found.abandoned_count, "differs on n1 and on" in found.split) == (0, True)


@pytest.mark.parametrize("kept", ["n1", "n2"])
@simulated
async def test_a_choice_says_which_state_has_what_the_callers_were_told(kept):
    async with three(careless) as fleet:
        await fleet.transfer_leadership("n2")
        first_index = (await fleet.nodes["n1"].propose("a")).index
        await asyncio.gather(*(fleet.nodes["n3"].propose("b") for _ in range(49)))
        await release(fleet, first)
        with pytest.raises(ProposalAbandoned):
            await propose(fleet, "bad")
        await ask(fleet, DismissFindings())  # It must not end the later finding when a restarted node reads it again.
        lost = f"has other rows for at least 50 acknowledged proposals, from entry {first_index} on"
        plan = await ask(fleet, KeepState(kept, dry_run=True))
        assert plan.differences == (
            "the table notes differs on n1 and on n2 and on n3",
            f"the state of n1 {lost}",
            f"the state of n2 matches every proposal that was acknowledged since entry {first_index}",
            f"the state of n3 {lost}",
        )
        assert plan.loss == plan.differences[int(kept[1])] == (await ask(fleet, KeepState(kept))).loss
        await pass_time(5)
        await release(fleet, first)
        await pass_time(6)
        overruled = (await ask(fleet, GetMachine())).findings.overruled
        assert {node: lost in each.reason for node, each in overruled.items()} == ({"n1": True} if kept == "n1" else {})


@simulated
async def test_the_version_is_not_allowed_while_a_member_is_away_or_its_migration_has_failed():
    async with three(first, hold_version=True) as fleet:
        await propose(fleet, "a", "a")
        await release(fleet, unique)
        await fleet.stop(away := await fleet.follower())
        await pass_time(1)
        with pytest.raises(UpgradeRefused, match=f"{away} is not connected"):
            await ask(fleet, UpgradeMachine())
        await fleet.start(away)
        await pass_time(2)
        assert (await ask(fleet, UpgradeMachine())).version == 2
        await pass_time(2)
        with pytest.raises(UpgradeRefused, match="migration to version 2 that failed"):
            await ask(fleet, UpgradeMachine())
