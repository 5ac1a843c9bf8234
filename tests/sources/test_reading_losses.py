"""``cluster losses`` and ``cluster redo`` answer as soon as the databases are read, and soon if one of them fails."""

import asyncio

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.base.units import SECOND
from fencepost.jepsen.sim.effects import ResourceClient
from fencepost.outbox.dispatch import ledger_check

from .recovering import working_shop

pytestmark = pytest.mark.slow

METHODS = ("cluster.check_losses", "cluster.redo")


class Ledger:
    """Records the look-ups in the ledger of ``db``, and makes them slow."""

    def __init__(self, monkeypatch):
        self.sizes, self.delay_s, self.is_down = [], 0, False
        answer = ResourceClient._look_up_successes

        async def look_up(client, successes, server=""):
            self.sizes.append(len(successes))
            await asyncio.sleep(self.delay_s)
            if self.is_down:
                raise ResourceUnavailable("the database is down")
            return await answer(client, successes, server)

        monkeypatch.setattr(ResourceClient, "_look_up_successes", look_up)


@pytest.fixture
def shop():
    """Its successes at ``db`` are spread over many blocks of the archive."""
    with working_shop() as shop:
        for block in range(12):
            shop.order(f"refund-{block}")
            for each in range(12):
                shop.order(f"mail-{block}-{each}", "mail", lane="")
            shop.work(0.5)
        shop.work(3)
        assert len(shop.node("n1").machine.archive.blocks) >= 8
        yield shop


@pytest.fixture
def ledger(shop, monkeypatch):
    return Ledger(monkeypatch)


def ask(shop, method, timeout_s):
    """Returns the leader's error, if any, and the seconds until its answer."""
    replies, began_ns, node = [], shop.now_ns, shop.node("n1")

    class Connection:
        def reply(self, request_id, body):
            replies.append(None)

        def reply_error(self, request_id, error):
            replies.append(error)

    node.process.loop.call_soon(node.service.call, Connection(), 1, method, {"resource": "db", "timeout_s": timeout_s})
    while not replies:
        shop.work(0.1)
    return replies[0], (shop.now_ns - began_ns) / SECOND


def test_one_look_up_covers_many_blocks(shop, ledger):
    assert ask(shop, "cluster.check_losses", 30)[0] is None
    assert (len(ledger.sizes) <= 3, sum(ledger.sizes)) == (True, 13)


def test_losses_in_all_blocks_are_found_in_full_look_ups(shop, ledger, monkeypatch):
    monkeypatch.setattr(ledger_check, "PAGE", 4)
    saved = shop.resources["db"].backup()
    for block in range(9):
        shop.order(f"lost-{block}")
        for each in range(20):
            shop.order(f"more-{block}-{each}", "mail", lane="")
        shop.work(0.5)
    shop.work(3)
    shop.resources["db"].restore(saved)
    assert ask(shop, "cluster.check_losses", 30)[0] is None
    assert shop.losses() == [("effect", f"lost-{block}") for block in range(9)]


@pytest.mark.parametrize("method", METHODS)
def test_slow_database_is_awaited_until_the_callers_timeout(shop, ledger, method):
    ledger.delay_s = 4
    error, took_s = ask(shop, method, 30)
    assert (error, took_s > 7) == (None, True)


@pytest.mark.parametrize("method", METHODS)
def test_request_builds_on_the_one_that_has_timed_out(shop, ledger, method):
    ledger.delay_s = 4
    error, took_s = ask(shop, method, 7)
    assert (error.code, round(took_s), "--timeout" in error.next_step) == ("BUSY", 7, True)
    shop.work(6)
    assert ask(shop, method, 7)[0] is None


def test_request_that_builds_on_an_earlier_one_finds_what_was_lost_in_between(shop, ledger):
    saved = shop.resources["db"].backup()
    shop.order("lost")
    shop.work(4)
    ledger.delay_s = 1
    assert ask(shop, "cluster.check_losses", 0.5)[0].code == "BUSY"
    shop.work(6)
    shop.resources["db"].restore(saved)
    assert ask(shop, "cluster.check_losses", 30)[0] is None
    assert [each.operation_id for each in shop.node("n1").machine.losses.by_number.values()] == ["lost"]


@pytest.mark.parametrize("has_work", [False, True])
def test_database_that_fails_is_reported_long_before_the_timeout(shop, ledger, has_work):
    ledger.is_down = True
    if has_work:
        shop.order("next")
    for _ in range(2):
        error, took_s = ask(shop, "cluster.check_losses", 600)
        assert (error.code, "'db'" in error.message, took_s < 6) == ("BUSY", True, True)


def test_resource_that_cannot_be_claimed_is_reported_long_before_the_timeout(shop, monkeypatch):
    async def claim(client, token, holder):
        raise ResourceUnavailable("the database is down")

    monkeypatch.setattr(ResourceClient, "claim", claim)
    shop.kill("n1")
    shop.work(1)
    error, took_s = ask(shop, "cluster.check_losses", 600)
    assert (error.code, took_s < 6) == ("BUSY", True)
