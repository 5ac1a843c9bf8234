"""How an application with ``Node.single`` learns that work does not get done."""

import asyncio
import itertools
import logging
import re
import sqlite3
import threading
import time
from contextlib import ExitStack, closing
from datetime import timedelta
from functools import partial

import pytest

from fencepost import EffectContext, Ending, FencepostError, Node, Outbox, Permanent, Retry, SyncClient
from fencepost.base.units import SECOND
from fencepost.outbox.health import findings
from fencepost.server.config.cluster_files import client_address
from fencepost.sources.relay import Relay
from fencepost.sources.sqlite import SCHEMA, SqliteTable
from fencepost.testing.cluster.local import free_peer_addresses

from .. import waiting
from ..cli.running import run

pytestmark = pytest.mark.slow
eventually = partial(waiting.eventually, within_s=30, what="the expected health")


class Shop:
    def __init__(self, folder, address):
        self.folder, self.address, self.outbox = folder, address, Outbox()
        self.outbox.source("app", path=folder / "shop.db")
        self.outbox.handlers("bank", guarantee="keyed", concurrency=2)
        self.outbox.database("db", connect=self.connect, retry=Retry(max_attempts=1))

    def connect(self, file="shop.db"):
        return sqlite3.connect(self.folder / file, timeout=30)

    def single(self, **more):
        return Node.single(self.folder / "data", outbox=self.outbox, address=self.address, create_tables=True, **more)

    def order(self, effect, number, file="shop.db"):
        with closing(self.connect(file)) as database, database:
            effect.enqueue(database, number, id=f"order-{number}")

    def cli(self, *words):
        return run(*words, "--endpoints", client_address(self.address))

    def causes(self):
        return [each.cause for each in asyncio.run(self.outbox.findings())]


@pytest.fixture
def shop(tmp_path):
    with ExitStack() as stack:
        yield Shop(tmp_path, free_peer_addresses(["a"], reserved=stack)["a"])


def wait_for_source(single):
    """A claim that meets the application's write lock makes the source unavailable until its next batch has ended."""
    eventually(lambda: single.node._started.server.sources.status()["app"].state == "active", what="an active source")


def test_hung_handlers_with_a_long_timeout_fail_the_plain_check(shop):
    answer = threading.Event()

    @shop.outbox.effect(resource="bank", timeout_s=3600)
    def pay(context: EffectContext, order: int) -> None:
        answer.wait(60)

    with shop.single(stall_after_s=2), ExitStack() as stack:
        stack.callback(answer.set)
        for number in range(3):
            shop.order(pay, number)
        eventually(lambda: asyncio.run(shop.outbox.health())["bank"].state == "degraded")
        result = shop.cli("check", "health")
        assert result.exit_code == 8
        assert "fencepost command show order-0 --history" in result.stdout
        answer.set()
        eventually(lambda: shop.cli("check", "health", "--strict").exit_code == 0)


def test_rows_that_wait_for_a_rate_or_a_pause_raise_no_alarm(shop, monkeypatch):
    monkeypatch.setattr(findings, "REFILL_NS", 0)  # Within that time, no hold raises an alarm.
    shop.outbox.handlers("mail", guarantee="keyed", rate="1/m", max_pending=2)

    @shop.outbox.effect(resource="mail")
    def send(context: EffectContext, order: int) -> None:
        pass

    with shop.single():
        for number in range(6):
            shop.order(send, number)
        eventually(lambda: "due rows wait in the table" in shop.cli("status").stdout)
        assert shop.cli("check", "health", "--strict").exit_code == 0
        assert shop.cli("resource", "pause", "mail").exit_code == 0
        assert shop.cli("check", "health", "--strict", "--allow", "paused").exit_code == 0


def test_rows_that_a_fast_resource_takes_one_by_one_raise_no_alarm(shop):
    shop.outbox.handlers("mail", guarantee="keyed", max_pending=1)

    @shop.outbox.effect(resource="mail")
    def send(context: EffectContext, order: int) -> None:
        pass

    with shop.single() as single:
        wait_for_source(single)
        for number in range(200):
            shop.order(send, number)
        until = time.monotonic() + findings.REFILL_NS / SECOND + 2
        while time.monotonic() < until:
            assert shop.cli("check", "health", "--strict").exit_code == 0
        with closing(shop.connect()) as database:
            assert 0 < database.execute("SELECT count(*) FROM fencepost_outbox").fetchone()[0] < 200


def test_hold_that_has_ended_is_no_longer_reported_while_another_backlog_is_relayed(shop, monkeypatch):
    async def step(relay, step=Relay.step):
        if relay.progress.relayed > 20 and "mail" not in relay._submitter.window.paused and len(sent) == 3:
            holding.append(relay.progress.holding)
        return await step(relay)

    sent, holding = [], []
    monkeypatch.setattr(Relay, "step", step)
    monkeypatch.setattr(SqliteTable, "batch_rows", 5)
    shop.outbox.handlers("mail", guarantee="keyed", max_pending=2)

    @shop.outbox.effect(resource="mail")
    def send(context: EffectContext, order: int) -> None:
        sent.append(order)

    @shop.outbox.effect(resource="bank")
    def pay(context: EffectContext, order: int) -> None:
        pass

    with shop.single():
        with closing(shop.connect()) as database, database:
            for number in range(3000):
                (send if number < 3 else pay).enqueue(database, number, id=str(number))
        assert eventually(lambda: holding)[0] == {}


def test_rows_that_wait_for_room_for_their_follow_ups_are_judged_by_that_resource(shop, monkeypatch):
    monkeypatch.setattr(findings, "REFILL_NS", 0)
    shop.outbox.handlers("mail", guarantee="keyed", max_pending=1)

    @shop.outbox.effect(resource="mail")
    def tell(context: EffectContext, ending: Ending[int, None]) -> None:
        pass

    @shop.outbox.effect(resource="bank", on_end=tell)
    def pay(context: EffectContext, order: int) -> None:
        pass

    with shop.single(stall_after_s=2):
        assert shop.cli("resource", "pause", "mail").exit_code == 0
        shop.order(pay, 0)
        eventually(lambda: "tell" in shop.cli("command", "list", "--resource", "mail", "-o", "json").stdout)
        for number in range(1, 100):
            shop.order(pay, number)
        eventually(lambda: "follow-up has no room" in shop.cli("status").stdout)
        until = time.monotonic() + 4
        while time.monotonic() < until:
            assert shop.cli("check", "health", "--strict", "--allow", "paused").exit_code == 0


def test_rows_that_wait_because_doubt_fills_their_resource_fail_the_plain_check(shop, monkeypatch):
    monkeypatch.setattr(findings, "REFILL_NS", 2 * SECOND)
    shop.outbox.handlers("mail", guarantee="naked", allow_duplicates=True, max_pending=1)

    @shop.outbox.effect(resource="mail")
    def send(context: EffectContext, order: int) -> None:
        raise OSError("reset")

    @shop.outbox.effect(resource="bank")
    def pay(context: EffectContext, order: int) -> None:
        pass

    def fails_while_other_rows_flow():
        shop.order(pay, number := next(orders))
        eventually(lambda: "succeeded" in shop.cli("command", "show", f"order-{number}").stdout)
        return shop.cli("check", "health").exit_code == 8

    orders = itertools.count(2)
    with shop.single():
        for number in range(2):
            shop.order(send, number)
        eventually(lambda: "in-doubt" in shop.causes())
    with shop.single():  # The new leader has seen no failed call.
        eventually(lambda: shop.causes() == ["held-rows", "in-doubt"])
        eventually(lambda: all(fails_while_other_rows_flow() for _ in range(5)))


def test_dead_follow_up_is_logged_with_its_exception_and_fails_the_strict_check(shop, caplog):
    @shop.outbox.effect(resource="db")
    def settle(context: EffectContext, ending: Ending[int, None], db: object) -> None:
        raise KeyError("fee")

    @shop.outbox.effect(resource="bank", on_end=settle)
    def pay(context: EffectContext, order: int) -> None:
        pass

    with shop.single():
        shop.order(pay, 1)
        [line] = eventually(lambda: [each for each in caplog.records if each.name == "fencepost.commands"])
    assert (line.levelno, line.fencepost["follows"]) == (logging.ERROR, "order-1")
    assert 'raise KeyError("fee")' in line.getMessage()
    with shop.single():
        assert [shop.cli("check", "health", *more).exit_code for more in (("--strict",), ())] == [8, 0]
        assert shop.causes() == ["dead"]
        assert "follows" in shop.cli("command", "list", "--state", "dead").stdout.lower()
        assert shop.cli("command", "discard", line.fencepost["id"], "--yes").exit_code == 0
        assert shop.cli("check", "health", "--strict").exit_code == 0


def test_health_includes_a_source_and_an_undefined_resource_that_are_not_ok(shop):
    @shop.outbox.effect(resource="bank")
    def pay(context: EffectContext, order: int) -> None:
        pass

    with shop.single() as single:
        with closing(shop.connect()) as database, database:
            database.execute("INSERT INTO fencepost_outbox (resource, effect) VALUES ('bank', 'typo')")
        shop.cli("submit", "gone", "pay", "1", "--wait", "committed", "--allow-undefined")
        eventually(lambda: "refused-rows" in shop.causes())
        wait_for_source(single)
        unwell = {name for name, each in asyncio.run(shop.outbox.health()).items() if each.state != "ok"}
        assert unwell == {"gone", "source app"}
        check = ("check", "health", "--allow", "degraded")
        assert (shop.cli(*check).exit_code, shop.cli(*check, "--strict").exit_code) == (0, 8)


def test_source_that_a_release_has_lost_fails_the_check_until_that_is_accepted(shop):
    @shop.outbox.effect(resource="bank")
    def pay(context: EffectContext, order: int) -> None:
        pass

    with shop.single():
        shop.order(pay, 1)
        assert shop.cli("wait", "--for", "command=order-1:done").exit_code == 0
    shop.outbox = Outbox()
    with shop.single():
        result = shop.cli("check", "health")
        assert (result.exit_code, "fencepost cluster accept app" in result.stdout) == (8, True)
        assert shop.cli("cluster", "accept", "app").exit_code == 0
        assert shop.cli("check", "health", "--strict").exit_code == 0


@pytest.mark.parametrize(("file", "errors"), [("shop.db", 0), ("other.db", 1)])
def test_rows_that_go_to_another_file_are_logged_once(shop, caplog, file, errors):
    @shop.outbox.effect(resource="bank")
    def pay(context: EffectContext, order: int) -> None:
        pass

    with closing(shop.connect("other.db")) as other, shop.single():
        other.executescript(SCHEMA)
        for number in range(3):
            shop.order(pay, number, file)
    assert caplog.text.count(f"{file}, which no source of this outbox reads") == errors


@pytest.mark.parametrize("remedy", ["redrive", "discard", "discard by filter"])
def test_a_failed_follow_up_fails_the_strict_check_until_its_remedy_is_followed(shop, remedy):
    is_repaired, recorded = threading.Event(), []

    @shop.outbox.effect(resource="bank")
    def record(context: EffectContext, ending: Ending[int, None]) -> None:
        if not is_repaired.is_set():
            raise Permanent("the reference is too long")
        recorded.append(ending.request)

    @shop.outbox.effect(resource="bank", on_end=record)
    def pay(context: EffectContext, order: int) -> None:
        if order == 2:
            raise Permanent("declined")

    with shop.single():
        shop.order(pay, 1)
        eventually(lambda: shop.causes() == ["failed-follow-up"])
    with shop.single() as single:
        is_repaired.set()
        shop.order(pay, 2)
        eventually(lambda: recorded == [2])
        wait_for_source(single)
        result = shop.cli("check", "health", "--strict")
        assert (result.exit_code, shop.cli("check", "health").exit_code) == (8, 0)
        assert "the follow-up of 'order-1' has failed: withheld" in result.stdout
        assert shop.cli("command", "discard", "order-2").exit_code == 6
        printed = re.search(rf"fencepost (command {remedy.split()[0]} on-end-\w+)", result.stdout)[1].split()
        words = ["command", "discard", "--state", "failed", "--yes"] if "filter" in remedy else printed
        assert shop.cli(*words, "--dry-run").stdout.count("on-end-") == 1
        assert shop.cli(*words).exit_code == 0
        eventually(lambda: shop.cli("check", "health", "--strict").exit_code == 0)
        eventually(lambda: recorded == ([2, 1] if remedy == "redrive" else [2]))
        assert shop.cli(*printed).exit_code == 6


def test_rows_that_cannot_be_counted_fail_the_strict_check(shop, monkeypatch):
    async def refuse(*_):
        raise sqlite3.OperationalError("too many connections")

    with shop.single():
        with monkeypatch.context() as patch:
            patch.setattr(SqliteTable, "survey", refuse)
            eventually(lambda: shop.causes() == ["uncounted"])
            result = shop.cli("check", "health", "--strict")
            assert (result.exit_code, shop.cli("check", "health").exit_code) == (8, 0)
            assert "would go unnoticed: OperationalError" in result.stdout
        eventually(lambda: shop.causes() == [])


def test_a_refused_reload_of_a_node_without_a_file_leaves_no_finding(shop):
    with shop.single(), SyncClient([client_address(shop.address)]) as client:
        with pytest.raises(FencepostError, match="cannot reload"):
            client.call("node.reload", {})
        assert shop.causes() == []


def test_the_last_rows_of_a_backlog_that_just_fill_their_resource_raise_no_alarm(shop):
    shop.outbox.handlers("mail", guarantee="keyed", rate="1/m", max_pending=2)

    @shop.outbox.effect(resource="mail")
    def send(context: EffectContext, order: int) -> None:
        pass

    with shop.single() as single:
        for number in range(2):
            shop.order(send, number)
        eventually(lambda: single.node._started.server.sources.status()["app"].relayed == 2)
        wait_for_source(single)
        assert shop.causes() == []
        assert shop.cli("submit", "mail", "send", "3", "--timeout", "300ms").exit_code
        assert shop.causes() == ["full"]


@pytest.mark.parametrize("few_lanes", [2000, 0], ids=["skipped by the database", "skipped by the relay"])
def test_due_rows_pass_the_lanes_that_wait_for_scheduled_ones_and_those_go_on_in_order(shop, few_lanes, monkeypatch):
    monkeypatch.setattr("fencepost.sources.relay.FEW_LANES", few_lanes)
    shop.outbox.handlers("mail", guarantee="keyed", max_pending=6)
    sent = []

    @shop.outbox.effect(resource="mail")
    def send(context: EffectContext, number: int) -> None:
        sent.append(number)

    with shop.single(stall_after_s=2), closing(shop.connect()) as database:
        with database:
            send.enqueue(database, 0, id="first", lane="course", not_before=timedelta(days=1))
            for number in range(1, 21):
                send.enqueue(database, number, lane="course")
        shop.order(send, 100)
        eventually(lambda: sent == [100])
        could_stall_at = time.monotonic() + 2.2
        with database:
            send.enqueue(database, 21, lane="course")
            send.enqueue(database, 101)
        eventually(lambda: sent == [100, 101] and time.monotonic() > could_stall_at)
        assert "degraded" not in shop.cli("status").stdout
        assert shop.cli("check", "health", "--strict").exit_code == 0
        assert shop.cli("command", "cancel", "first").exit_code == 0
        eventually(lambda: sent == [100, 101, *range(1, 22)])
