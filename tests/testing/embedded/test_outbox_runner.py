"""``OutboxRunner``, and test after test on one database."""

import asyncio
import sqlite3
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial

import psycopg
import pytest

from fencepost import ConfigurationError, Ending, Outbox, Retry, Retryable, enqueue, enqueue_cancel
from fencepost.testing import Cluster, OutboxRunner, Stuck, enqueued

from ...servers.postgres import postgres, postgres_server  # noqa: F401 - fixtures
from ...waiting import eventually_async

pytestmark = pytest.mark.slow

MONTH = timedelta(days=30)


class App:
    """Each payment is settled in the database, and settling it schedules the next one."""

    def __init__(self, connect, **source):
        self.connect, self.source = connect, source
        self.paid, self.settled, self.error = [], [], None
        self.outbox = self.define()

    def define(self):
        outbox = Outbox()
        outbox.source("app", **self.source)
        outbox.database("db", connect=self.connect)
        outbox.handlers("bank", guarantee="keyed", retry=Retry(backoff_s=3600, backoff_max_s=3600))

        @outbox.effect(resource="db")
        def settle(context, ending: Ending[int, None], db) -> None:
            self.settled.append((ending.request, ending.state))
            if ending.state == "succeeded":
                pay.enqueue(db, ending.request + 1, id=f"pay-{ending.request + 1}", not_before=MONTH)

        @outbox.effect(resource="bank", on_end=settle)
        def pay(context, number: int) -> None:
            if self.error:
                raise self.error
            self.paid.append(datetime.now(UTC))

        return outbox

    def write(self, work, *arguments, **options):
        with closing(self.connect()) as db:
            result = work(db, *arguments, **options)
            db.commit()
            return result

    def pay(self, number=1, **options):
        self.write(enqueue, "bank", "pay", number, id=f"pay-{number}", **options)


@pytest.fixture
def app(tmp_path):
    return App(partial(sqlite3.connect, tmp_path / "app.db", timeout=30), path=tmp_path / "app.db")


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.endure)])
def any_app(request, app):
    if request.param == "sqlite":
        return app
    server = request.getfixturevalue("postgres")
    return App(partial(psycopg.connect, server.url), url=server.url)


def test_a_drain_runs_what_is_due_and_advancing_stops_at_each_due_time(any_app, outbox_runner):
    app, runner, start = any_app, outbox_runner(any_app.outbox), datetime.now(UTC)
    app.pay()
    assert [(each.effect, each.state) for each in runner.drain()] == [("pay", "succeeded"), ("settle", "succeeded")]
    assert runner.drain() == []
    assert len(runner.advance(timedelta(days=75))) == 4
    assert [(each - start).days for each in [*app.paid, datetime.now(UTC)]] == [0, 30, 60, 75]
    app.write(enqueue_cancel, "pay-4")
    runner.advance(start + 12 * MONTH)
    assert app.settled == [(1, "succeeded"), (2, "succeeded"), (3, "succeeded"), (4, "cancelled")]
    with pytest.raises(ConfigurationError, match="only moves forward"):
        runner.advance(start)
    runner.close()
    assert (datetime.now(UTC) - start).days == 0


async def test_an_async_test_must_use_the_async_methods(app):
    with OutboxRunner(app.outbox) as runner:
        app.pay(not_before=MONTH)
        with pytest.raises(ConfigurationError, match="an event loop is running"):
            runner.drain()
        assert await runner.drain_async() == []
        await runner.advance_async(MONTH + timedelta(minutes=1))
    assert app.settled == [(1, "succeeded")]


def test_a_failing_command_is_named_and_can_recover(app, outbox_runner):
    runner, app.error = outbox_runner(app.outbox, attempts=3), KeyError("cents")
    app.pay(1, lane="ada")
    app.pay(5, lane="ada")
    with pytest.raises(Stuck, match=r"stuck \(1\):\n  command 'pay-1' \(bank.pay\) is retry-wait.*KeyError: 'cents'"):
        runner.drain()
    app.error = None
    runner.drain()
    assert sorted(app.settled) == [(1, "succeeded"), (5, "succeeded")]


@pytest.mark.parametrize(("error", "state"), [(Retryable("closed"), "dead"), (OSError("closed"), "in-doubt")])
def test_a_command_that_needs_an_operator_is_reported_after_its_follow_up(app, outbox_runner, error, state):
    app.outbox.handlers("post", guarantee="keyed", retry=Retry(max_attempts=1))

    @app.outbox.effect(resource="post", on_end=app.outbox._effects["db"]["settle"])
    def send(context, number: int) -> None:
        raise error

    runner = outbox_runner(app.outbox)
    app.write(send.enqueue, 7, id="letter")
    with pytest.raises(Stuck, match=rf"'letter' \(post.send\) is {state} .*closed"):
        runner.drain()
    assert app.settled == [(7, state)]


def test_a_rate_limit_does_not_hold_up_a_drain(app, outbox_runner):
    app.outbox.handlers("post", guarantee="keyed", rate="1/h")
    send = app.outbox.effect("send", resource="post")(lambda context, number: number)
    runner, defined = outbox_runner(app.outbox, timeout_s=10), dict(app.outbox._attached)
    for number in range(3):
        app.write(send.enqueue, number)
    assert [each.state for each in runner.drain()] == ["succeeded"] * 3
    assert app.outbox._attached == defined


def test_advancing_stops_at_the_deadline_of_a_command_that_waits_in_its_lane(app, outbox_runner):
    runner = outbox_runner(app.outbox)
    app.pay(1, lane="ada", not_before=3 * MONTH)
    app.pay(5, lane="ada", deadline=MONTH)
    with pytest.raises(Stuck, match=r"'pay-5' \(bank.pay\) is dead .*deadline"):
        runner.advance(2 * MONTH)
    assert app.settled == [(5, "dead")]


def test_a_patched_monotonic_clock_is_refused_because_it_may_stop_every_timer(app, outbox_runner, monkeypatch):
    runner = outbox_runner(app.outbox)
    monkeypatch.setattr(time, "monotonic", partial(time.monotonic))
    with pytest.raises(ConfigurationError, match="freezegun"):
        runner.drain()


def test_a_refused_row_is_named(app, outbox_runner):
    runner = outbox_runner(app.outbox)
    app.write(enqueue, "bank", "refund", id="typo")
    with pytest.raises(Stuck, match=r"row 'typo' of source 'app' was refused: NOT_FOUND.*'refund'"):
        runner.drain()


async def test_a_handler_that_hangs_is_named(app, outbox_runner):
    @app.outbox.effect(resource="bank")
    async def hang(context, payload: int) -> None:
        await asyncio.Event().wait()

    runner = outbox_runner(app.outbox, timeout_s=2)
    app.write(hang.enqueue, 1, id="hung")
    with pytest.raises(Stuck, match=r"still due after 2 s \(1\):\n  command 'hung' \(bank.hang\)"):
        await runner.drain_async()


async def use_runner(app):
    with OutboxRunner(app.outbox) as runner:
        app.pay()
        await runner.drain_async()
        app.pay(9)  # The next test must not run this.


async def use_cluster(app, **options):
    async with Cluster(2, outbox=app.define, **options) as cluster:
        await cluster.transfer_leadership(await cluster.follower())
        settled = len(app.settled)
        app.pay()
        await eventually_async(lambda: len(app.settled) > settled and not app.write(enqueued))
        await cluster.outboxes["n1"].health()


async def test_test_after_test_on_one_database(any_app):
    for test in (use_runner, use_runner, use_cluster, use_cluster, use_runner):
        await test(any_app)
    assert any_app.settled == [(1, "succeeded")] * 5


@pytest.mark.parametrize("table", ["fencepost_source", "fencepost_fence"])
async def test_the_database_of_a_real_cluster_is_left_alone(app, table):
    """The real cluster even has the default id of ``Cluster``."""
    await use_runner(app)
    app.pay(5)
    claim = {
        "fencepost_source": "INSERT INTO fencepost_source(id, cluster, incarnation, term) VALUES (1, 'test', 1, 2)",
        "fencepost_fence": "UPDATE fencepost_fence SET cluster = 'test'",
    }
    app.write(lambda db: db.execute(claim[table]))
    before = app.write(lambda db: list(db.iterdump()))
    with pytest.raises(ConfigurationError, match="belongs to cluster 'test'"):
        await use_cluster(app)
    with pytest.raises(ConfigurationError, match="belongs to cluster 'test'"), OutboxRunner(app.outbox) as runner:
        await runner.drain_async()
    assert app.write(lambda db: list(db.iterdump())) == before
