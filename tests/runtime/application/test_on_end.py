"""Follow-ups of the effects of an embedded outbox. These run on virtual time."""

import asyncio
from datetime import timedelta

import pytest

from fencepost import ConfigurationError, Ending, OnEnd, Outbox, Permanent
from fencepost.testing import Cluster, simulate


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
