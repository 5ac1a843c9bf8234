"""An ending reaches the machine once."""

import asyncio
from contextlib import aclosing
from datetime import date

import pytest
from structlog.testing import capture_logs

from fencepost import (
    Busy,
    Command,
    CommandFailed,
    CommandInvalid,
    ConfigurationError,
    Ending,
    ProposalRejected,
    ProposalRetention,
)
from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.api.proposals.envelope import Delivery, encode_envelope
from fencepost.outbox.dispatch.calls.batch import attempt_of
from fencepost.outbox.dispatch.dispatcher import Dispatcher
from fencepost.testing import Cluster

from ...waiting import eventually_async
from ..disk.support import simulated
from .support import Cancel, Pay, Payout, Settled, Shop, both, on_every_node

pytestmark = pytest.mark.slow


async def waiting_ending(shop, attempts):
    pending = shop.state(await shop.cluster.leader()).pending
    found = await eventually_async(
        lambda: [each for each in pending.get("state-machine", {}).values() if each.failures >= attempts], interval_s=1
    )
    return found[0]


@pytest.mark.usefixtures("majority_founds")
@simulated
async def test_a_new_cluster_that_lacks_a_founder_raises_its_level_for_on_end_without_a_warning():
    shop = Shop()
    cluster = shop.cluster = Cluster(3, machine=shop.machine, outbox=shop.outbox)
    with capture_logs() as logs:
        await cluster.start("n1", "n2")
        await cluster.leader()
        async with cluster:
            assert await (await shop.command(Pay("ann"))).result() == "paid ann"
            assert await shop.causes() == []
    assert [each for each in logs if each["event"] == "resource_blocked"] == []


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


@pytest.mark.parametrize("error", ["not now", "does not fit"])
@simulated
async def test_an_ending_that_the_machine_does_not_take_keeps_its_place_until_the_program_is_corrected(error):
    shop = Shop(on_disk=True, on_end=lambda ending: 7 if error == "does not fit" else Settled(ending))
    shop.error_at_ending = ProposalRejected
    async with shop.running(1) as cluster:
        await shop.propose(Pay("nobody", id="a"))
        assert error in (await waiting_ending(shop, 12)).error
        assert "errors" in await shop.causes()
        error = shop.error_at_ending = shop.declines = None
        await shop.client.redrive("a")
        await cluster.restart()
        assert await shop.endings() == [["a", "failed", "nobody"], ["a", "succeeded", "nobody"]]


@on_every_node
@simulated
async def test_a_skipped_ending_fails_and_can_be_redriven(on_disk):
    async with (shop := Shop(on_disk)).running(1, on_error="stop") as cluster:
        shop.error_at_ending = KeyError
        await shop.propose(Pay("ann", id="a"))
        await asyncio.gather((node := cluster.nodes["n1"]).stopped(), return_exceptions=True)
        cluster._options["skip_entries"] = [node._started.server.staging.failure.index]
        await cluster.restart()
        assert await shop.endings() == []
        shop.error_at_ending = None
        await cluster.restart()
        await shop.client.redrive((await shop.client.get("a")).follow_ups[0].id)
        assert await shop.endings() == [["a", "succeeded", "ann"]]


def expecting_request(ending: Ending[Payout, str]):
    return Settled(ending)


@simulated
async def test_an_ending_without_its_request_waits_unless_the_machine_expects_that():
    async with (shop := Shop(on_end=expecting_request)).running(1) as cluster:
        await shop.propose(Pay(7))
        waiting = await waiting_ending(shop, 1)
        assert "Ending[Request | None, Result]" in waiting.error
        await cluster.restart()
        await shop.client.cancel(waiting.operation_id)
        assert await shop.endings() == []


@simulated
async def test_a_resource_that_endings_have_filled_refuses_only_the_work_that_leads_there():
    shop = Shop()
    shop.outbox.handlers("mail", guarantee="keyed", max_pending=1)
    mail = shop.outbox.effect("send", resource="mail")(lambda context, text: None)
    shop.outbox.effect("ping", resource="bank", on_end=lambda _: Cancel("-"))(lambda context, payload: None)
    shop.act = lambda context, change, _: type(change) is Settled and mail.enqueue(context, "hello")
    async with shop.running(1):
        await shop.client.pause("mail")
        await shop.client.submit(Command("a", "bank", "pay", "", {"to": "ann"}))
        await eventually_async(lambda: shop.state("n1").pending.get("mail"))
        assert (await shop.client.submit(Command("b", "bank", "ping"))).state == "succeeded"
        with pytest.raises(Busy):
            await shop.client.submit(Command("c", "bank", "pay", "", {"to": "bob"}), timeout_s=1)


def test_a_command_can_hold_an_ending_with_pydantic_models():
    import pydantic

    model = pydantic.create_model("Order", day=(date, ...))
    ending = Ending(command_id="a", resource="r", effect="e", state="failed", request=model(day=date(2020, 1, 2)))
    codec = MsgpackCodec(Ending[model, str])
    assert codec.decode(codec.encode(ending)) == ending


@simulated
async def test_only_the_outbox_delivers_endings():
    async with (shop := Shop()).running(1) as cluster:
        ending = {"command_id": "a", "resource": "bank", "effect": "pay", "state": "failed"}
        assert (await shop.client.submit(Command("c", "state-machine", "bank.pay", "", ending))).state == "failed"
        command = cluster.nodes["n1"]._commands.encode(Pay("ann"))
        with pytest.raises(CommandInvalid):
            await shop.client._propose(encode_envelope(Delivery("", None, command, 1, 1, [])), "", None)
        assert await shop.endings() == []


@simulated
async def test_on_end_needs_a_machine_and_a_function_of_one_argument():
    with pytest.raises(ConfigurationError, match="on_end must be an effect"):
        Shop(on_end=lambda context, ending: None)
    with pytest.raises(ConfigurationError, match="no state machine"):
        await Shop().running(1, machine=None).__aenter__()


@simulated
async def test_a_late_attempt_is_not_applied_after_the_machine_has_forgotten_its_ending():
    async with (shop := Shop()).running(1) as cluster:
        for name in "ab":
            await shop.propose(Pay("ann", id=name))
            endings = await shop.endings()
        node, first = cluster.nodes["n1"], (await shop.client.get("a")).follow_ups[0].id
        assert first not in node._machine.ids.endings
        effects, late = node._started.server.effects, attempt_of(shop.state("n1").commands[first], 2)
        await effects.resources["state-machine"].execute(effects.token, effects.holder, [late])
        assert await shop.endings() == endings
