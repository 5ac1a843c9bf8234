"""An ending reaches the machine once."""

from __future__ import annotations

import asyncio
from contextlib import aclosing

import pytest

from fencepost import Command, CommandFailed, CommandInvalid, ConfigurationError, ProposalRejected, ProposalRetention
from fencepost.outbox.dispatch.dispatcher import Dispatcher
from fencepost.runtime.embedding.envelope import Delivery, encode_envelope

from ....waiting import eventually_async
from ..disk.support import simulated
from .support import Cancel, Pay, Settled, Shop, both


async def dead_ending(shop):
    state = shop.state(await shop.cluster.leader())
    dead = await eventually_async(lambda: state.dead.get("state-machine"), interval_s=1)
    return next(iter(dead.values()))


@both
@simulated
async def test_each_ending_of_a_redriven_command_arrives_in_order(on_disk):
    async with (shop := Shop(on_disk)).running() as cluster:
        with pytest.raises(CommandFailed, match="declined"):
            await (await shop.command(Pay("nobody", id="a"))).result()
        shop.declines = False
        await shop.client.redrive("a")
        assert await shop.endings() == [["a", "failed", "nobody"], ["a", "succeeded", "nobody"]]
        async with aclosing(cluster.nodes["n1"].entries()) as entries:
            assert [type((await anext(entries)).command) for _ in range(3)] == [Pay, Settled, Settled]


@both
@pytest.mark.parametrize("snapshot", [False, True])
@simulated
async def test_an_ending_whose_outcome_was_lost_is_not_applied_again(on_disk, snapshot, monkeypatch):
    original, lost = Dispatcher._propose_outcomes, []

    def lose(self, *arguments):
        return lost.append(1) if self._resource.name == "state-machine" else original(self, *arguments)

    monkeypatch.setattr(Dispatcher, "_propose_outcomes", lose)
    async with (shop := Shop(on_disk)).running(retention=ProposalRetention(ids=1, seconds=1)) as cluster:
        for count, name in enumerate("ab", 1):
            await shop.propose(Pay("ann", id=name), id=name)
            await eventually_async(lambda count=count: len(lost) == count)
        for name, node in cluster.nodes.items():
            await node.propose(Cancel("-"), id=name)
            if snapshot:
                await node.read(lambda *_: None)
                await node.snapshot()
        monkeypatch.undo()
        await cluster.restart()
        assert await shop.endings() == [["a", "succeeded", "ann"], ["b", "succeeded", "ann"]]
        await shop.propose(Pay("ann"))
        assert (len(await shop.endings()), len(cluster.nodes["n1"]._machine.ids.endings)) == (3, 1)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["rejected", "not made", "skipped"])
@simulated
async def test_an_ending_that_the_machine_does_not_take_is_a_dead_letter_until_it_is_redriven(fault):
    shop = Shop(on_disk=True, on_end=lambda ending: 7 if fault == "not made" else Settled(ending))
    shop.error_at_ending = {"rejected": ProposalRejected, "skipped": KeyError}.get(fault)
    async with shop.running(1) as cluster:
        await shop.propose(Pay("ann", id="a"))
        if fault == "skipped":
            await asyncio.gather((node := cluster.nodes["n1"]).stopped(), return_exceptions=True)
            cluster._options["skip_entries"] = [node._started.server.applier.failure.index]
            await cluster.restart()
        dead = await dead_ending(shop)
        assert {"rejected": "not now", "not made": "does not fit", "skipped": "skip_entries"}[fault] in dead.error
        assert (await shop.endings(), "dead" in await shop.causes()) == ([], True)
        fault = shop.error_at_ending = None
        await cluster.restart()
        await shop.client.redrive(dead.operation_id)
        assert await shop.endings() == [["a", "succeeded", "ann"]]


@simulated
async def test_only_the_outbox_delivers_endings():
    async with (shop := Shop()).running(1) as cluster:
        ending = {"command_id": "a", "resource": "bank", "effect": "pay", "state": "failed"}
        assert (await shop.client.submit(Command("c", "state-machine", "bank.pay", "", ending))).state == "failed"
        command = cluster.nodes["n1"]._commands.encode(Pay("ann"))
        with pytest.raises(CommandInvalid):
            await shop.client.propose(encode_envelope(Delivery("", None, command, 1, 1, [])))
        assert await shop.endings() == []


@simulated
async def test_on_end_needs_a_machine_and_a_function_of_one_argument():
    with pytest.raises(ConfigurationError, match="on_end must be an effect"):
        Shop(on_end=lambda context, ending: None)
    with pytest.raises(ConfigurationError, match="no state machine"):
        await Shop().running(1, machine=None).__aenter__()
