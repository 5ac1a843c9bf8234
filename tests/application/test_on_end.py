"""Follow-ups of the effects of an embedded outbox. These run on virtual time."""

import asyncio
from contextlib import ExitStack
from datetime import timedelta

import pytest

from fencepost import Client, ConfigurationError, Ending, Node, OnEnd, Outbox, Permanent, Retry
from fencepost.server.config.cluster_files import client_address
from fencepost.testing import Cluster, simulate
from fencepost.testing.cluster.local import free_peer_addresses

from ..waiting import eventually_async


def test_follow_up_handler_is_told_how_each_command_ended():
    outbox, endings = Outbox(), asyncio.Queue()
    outbox.handlers("shop", guarantee="keyed")

    @outbox.effect("settle", resource="shop", payload=Ending)
    async def settle(context, ending) -> None:
        endings.put_nowait(ending)

    @outbox.effect("charge", resource="shop", payload=int, on_end=settle)
    async def charge(context, cents) -> str:
        if cents < 0:
            raise Permanent("declined")
        return "ch_1"

    async def main():
        async with Cluster(1, outbox=lambda: outbox):
            await outbox.submit(charge, 5, id="a", lane="x")
            await outbox.submit(charge, -5, id="b", lane="x")
            return [await endings.get(), await endings.get()]

    received = simulate(main())
    assert [(each.command_id, each.state, each.request, each.result, bool(each.error)) for each in received] == [
        ("a", "succeeded", 5, "ch_1", False),
        ("b", "failed", -5, None, True),
    ]


def test_a_declared_follow_up_is_sent_even_if_no_node_has_the_commands_resource():
    outbox, endings = Outbox(), asyncio.Queue()
    outbox.handlers("shop", guarantee="keyed")

    @outbox.effect("settle", resource="shop", payload=Ending)
    async def settle(context, ending) -> None:
        endings.put_nowait(ending)

    charge = outbox.declare("charge", resource="bank", payload=int, on_end=settle)

    async def main():
        async with Cluster(1, outbox=lambda: outbox), asyncio.timeout(60):
            await outbox.submit(charge, 5, id="a", deadline=timedelta(seconds=5))
            return await endings.get()

    assert simulate(main()).command_id == "a"


@pytest.mark.parametrize(
    ("on_end", "message"),
    [
        (OnEnd("shop", "charge"), "shop.charge -> shop.charge"),
        (OnEnd("shop", "settle"), "has no effect 'settle'"),
        (OnEnd("shop", "charge", ("done",)), "is not one of succeeded"),
        ("shop.settle", "must be an effect"),
    ],
)
def test_a_wrong_on_end_is_refused_before_the_node_starts(on_end, message):
    async def main():
        outbox = Outbox()
        outbox.handlers("shop", guarantee="keyed")
        outbox.effect("charge", resource="shop", payload=int, on_end=on_end)(lambda context, cents: None)
        async with Cluster(1, outbox=lambda: outbox):
            pass

    with pytest.raises(ConfigurationError) as raised:
        simulate(main())
    assert message in " ".join((raised.value.message, *raised.value.tried))


@pytest.mark.slow
async def test_follow_ups_of_a_lane_wait_for_a_corrected_result_and_name_a_dropped_one(tmp_path):
    outbox, endings = Outbox(), []
    outbox.handlers("provider", guarantee="naked", allow_duplicates=True)
    outbox.handlers("shop", guarantee="keyed")

    @outbox.effect(resource="shop", retry=Retry(backoff_s=3600, backoff_max_s=3600))
    def record(context, ending: Ending[str, str]) -> None:
        endings.append((ending.request, ending.result, ending.omitted))

    @outbox.effect(resource="provider", on_end=OnEnd("shop", "record", ("succeeded",)), on_end_in_lane=True)
    def change(context, plan: str) -> str:
        if plan == "gold":
            raise OSError("no answer")
        return "x" * 70_000

    with ExitStack() as stack:
        [address] = free_peer_addresses(["a"], reserved=stack).values()
        node = Node.single(tmp_path, outbox=outbox, address=address, http=False)
        async with node, Client([client_address(address)]) as client:

            async def reaches(name, state):
                async def look():
                    return (await client.get(name)).state == state

                await eventually_async(look, what=f"{name} is {state}")

            for plan in ("gold", "free"):
                await (await outbox.submit(change, plan, id=plan, lane="ada")).committed()
            await reaches("gold", "in-doubt")
            await client.resolve("gold", "done", note="looked", result="7")
            [link] = (await client.get("gold")).follow_ups
            await reaches(link.id, "retry-wait")
            await reaches("free", "succeeded")
            await client.resolve("gold", "done", note="a typo", result='"7"')
            await client.retry(link.id)
            await eventually_async(lambda: len(endings) == 2)
    assert endings == [("gold", "7", ()), ("free", None, ("result",))]


def test_on_end_in_lane_needs_on_end():
    with pytest.raises(ConfigurationError, match="needs on_end"):
        Outbox().declare("charge", resource="bank", payload=int, on_end_in_lane=True)
