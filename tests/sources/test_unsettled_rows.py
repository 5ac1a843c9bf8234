"""Rows that the relay has submitted but cannot delete or mark, as when the application has locked them."""

import asyncio
from types import SimpleNamespace

import pytest

from fencepost.sources.relay import Relay
from fencepost.sources.submitter import Outcome, Submission
from fencepost.sources.table import Owner, Skipped, qualified

from .support import only_sqlite

OWNER, EFFECTS = Owner("c", 1, 1), {qualified("cards", "charge")}


class Log:
    """Plays the submitter and its window. Commits every valid row, and does not recognise a repeat."""

    def __init__(self):
        self.window, self.skipped, self.waiting, self.ids = self, Skipped(), {}, []

    def now_ns(self):
        return 0

    async def submit(self, batch, more):
        committed = [row for row, each in batch if isinstance(each, Submission)]
        self.ids += [row.id for row in committed]
        return Outcome(committed, [(row, "refused") for row, _ in batch if row not in committed])


class NoStamps:
    def interrupted(self):
        pass

    def receipts(self, table):
        return lambda row_id, created_s: b""

    async def offer(self, table, rows, undeleted):
        pass

    async def issue(self, table, rows, deferred):
        return None

    async def settle(self, table, done, refused, stamp):
        return await table.settle(done, refused)


class NoLosses:
    async def sort(self, rows):
        return [], {}


@pytest.fixture
async def table(shop):
    async with shop.table() as table:
        await table.claim(OWNER, EFFECTS)
        yield table


def relay_of(table, log):
    no_cancellations = SimpleNamespace(notes={}, awaited_since=None)
    helpers = log, no_cancellations, NoStamps(), NoLosses()
    return Relay("shop", lambda: table, OWNER, EFFECTS, *helpers, asyncio.get_running_loop())


async def settle_nothing(done, refused):
    return set()


@only_sqlite
async def test_row_that_could_not_be_deleted_is_deleted_later_and_not_submitted_again(shop, table, monkeypatch):
    relay = relay_of(table, log := Log())
    shop.insert(1, operation_id="a")
    with monkeypatch.context() as patch:
        patch.setattr(table, "settle", settle_nothing)
        await relay.step()
    table.rewind()
    await relay.step()
    assert (log.ids, shop.errors()) == ([1], [])


@only_sqlite
async def test_stopped_relay_leaves_the_rows_that_it_may_no_longer_submit(shop, table):
    relay = relay_of(table, log := Log())

    async def lose_leadership(batch, more):
        assert not relay.stop.cancelled()
        relay.stop.cancel()

    log.submit = lose_leadership
    shop.insert(1, operation_id="a")
    assert (await relay.step(), shop.errors()) == ((0, False, False), [None])


@only_sqlite
async def test_refused_row_that_could_not_be_marked_still_blocks_its_lane(shop, table, monkeypatch):
    relay = relay_of(table, log := Log())
    monkeypatch.setattr(table, "settle", settle_nothing)
    shop.insert(1, operation_id="a", effect="chrage")
    await relay.step()
    shop.insert(2, operation_id="b")
    shop.insert(3, operation_id="c", lane="other")
    await relay.step()
    assert log.ids == [3]


@only_sqlite
async def test_row_does_not_overtake_a_scheduled_row_that_stays_in_the_table(shop, table):
    relay = relay_of(table, log := Log())
    log.skipped = Skipped(deferred=["cards"], horizon_ns=1)
    shop.insert(1, operation_id="a")
    shop.insert(2, operation_id="b", not_before="2099-01-01 00:00:00+00:00")
    shop.insert(3, operation_id="c")
    shop.insert(4, operation_id="d", lane="other")
    await relay.step()
    assert log.ids == [1, 4]
