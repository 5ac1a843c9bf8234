"""Cancelling a command that is still a row."""

import pytest

from fencepost.api.commands import CancelCommand, GetCommand
from fencepost.base.errors import NotFound

from ..waiting import eventually_async
from .support import BOOKS, only_sqlite


async def test_scheduled_row_is_cancelled_at_the_backlog_limit_and_its_lane_goes_on(shop):
    shop.execute("CREATE TABLE books(id text)")
    for name in ("taken", "renewal", "renewal"):
        shop.insert("{}", resource="books", operation_id=name, lane=name, not_before="2099-01-01 00:00:00+00:00")
    shop.insert("{}", resource="books", operation_id="behind", lane="renewal")
    async with shop.node(BOOKS.format(keys=shop.keys + "\nmax_pending = 1")):
        await shop.status(backlog=3, relayed=1)
        for _ in range(2):
            decision = await shop.client.ask(CancelCommand(id="renewal", note="ordered twice"))
            assert (decision.did, decision.definite) == ("cancelled", True)
            assert not shop.execute("SELECT id FROM fencepost_outbox WHERE operation_id = 'renewal'").fetchall()
        shown = await shop.client.ask(GetCommand("renewal"))
        assert (shown.state, shown.attempt, shown.error) == ("cancelled", 0, "ordered twice")
        await eventually_async(lambda: shop.execute("SELECT id FROM books").fetchall() == [("behind",)])


@pytest.fixture
def held_up(shop):
    """A row for a fenced resource, behind a refused row."""
    shop.execute("CREATE TABLE books(id text)")
    shop.insert("{}", resource="books", effect="chrage", operation_id="misspelt")
    shop.insert("{}", resource="books", operation_id="renewal")
    return shop.node(BOOKS.format(keys=shop.keys))


@only_sqlite
async def test_row_that_cannot_become_a_command_is_named_and_not_cancelled(shop, held_up):
    async with held_up:
        await shop.status(refused=1)
        with pytest.raises(NotFound, match=r"was not cancelled.* row 1 of source 'shop'") as raised:
            await shop.client.ask(CancelCommand(id="misspelt"))
        assert "DELETE FROM fencepost_outbox WHERE id = 1" in raised.value.next_step
        with pytest.raises(NotFound, match="no command 'other' is known"):
            await shop.client.ask(CancelCommand(id="other"))
    assert shop.errors() == ["NOT_FOUND", None]
