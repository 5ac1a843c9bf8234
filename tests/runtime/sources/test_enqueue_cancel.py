"""Cancelling from the application's transaction."""

from contextlib import contextmanager
from datetime import timedelta

from fencepost import enqueue, enqueue_cancel
from fencepost.api.commands import GetCommand

from ...waiting import eventually_async

MONTH = timedelta(days=30)


@contextmanager
def transaction(shop):
    shop.execute("BEGIN" if shop.url else "BEGIN IMMEDIATE")
    yield shop.connection
    shop.execute("COMMIT")


async def emptied(shop):
    await eventually_async(lambda: not shop.errors(), what="an empty table")


async def states(shop, *names):
    return [(await shop.client.ask(GetCommand(name))).state for name in names]


async def test_command_is_cancelled_in_the_cluster_and_as_a_row_and_other_ids_are_ignored(shop):
    async with shop.node():
        with transaction(shop) as connection:
            enqueue(connection, "cards", "charge", 1, id="later", not_before=MONTH)
            enqueue(connection, "cards", "charge", 2, id="done")
        await emptied(shop)
        await eventually_async(lambda: shop.charged == [2])
        with transaction(shop) as connection:
            enqueue(connection, "cards", "charge", 3, id="row", lane="a")
            enqueue(connection, "cards", "charge", 4, id="behind", lane="a")
            for name in ("later", "done", "row", "unknown", "later"):
                enqueue_cancel(connection, name)
        await emptied(shop)
        await eventually_async(lambda: shop.charged == [2, 4])
        assert await states(shop, "later", "done", "row") == ["cancelled", "succeeded", "cancelled"]
        assert (await shop.client.ask(GetCommand("later"))).error == "cancelled through source 'shop'"
