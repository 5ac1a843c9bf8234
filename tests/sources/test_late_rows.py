"""A row that is written after its id's cancellation is refused, and every other row with that id goes quietly."""

import asyncio
import json
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from fencepost import enqueue, enqueue_cancel
from fencepost.api.commands import CancelCommand
from fencepost.base.units import SECOND
from fencepost.sources.handler_rows import REDONE
from fencepost.sources.rows import Reason
from fencepost.sources.sqlite import SCHEMA
from fencepost.testing import enqueued

from ..cli.running import run
from ..waiting import eventually_async
from .recovering import sql, state, working_shop
from .support import emptied, only_postgres, only_sqlite, reaches, transaction

pytestmark = pytest.mark.slow

MONTH = timedelta(days=30)
REUSED = "OPERATION_ID_REUSED"
REFUSED = {"renew": REUSED}
REMEDY = "give the row a new operation_id and set its error to NULL, or delete it"

# -- on a real node ---------------------------------------------------------------------------------


def subscribe(connection, payload=1, not_before=MONTH, lane="ada"):
    enqueue(connection, "cards", "charge", payload, id="renew", lane=lane, not_before=not_before)


async def refuses_one_row(shop):
    await eventually_async(lambda: shop.errors() == [REUSED], what="the refusal")
    return (await shop.status(refused=1))["refused_rows"][0]["error"]


async def strict_check(shop):
    return await asyncio.to_thread(run, "--endpoints", shop.endpoint, "check", "health", "--strict")


@pytest.mark.parametrize("payload", [1, 2], ids=["same", "other"])
@pytest.mark.parametrize("timing", ["later", "same transaction", "one batch", "operator"])
async def test_late_row_fails_the_check_until_the_printed_remedy_runs_it(shop, timing, payload):
    with transaction(shop) as connection:
        subscribe(connection)
        if timing == "one batch":
            enqueue_cancel(connection, "renew")
            subscribe(connection, payload, None)
    async with shop.node():
        if timing != "one batch":
            await emptied(shop)
        if timing == "operator":
            await shop.client.ask(CancelCommand(id="renew"))
        elif timing != "one batch":
            with transaction(shop) as connection:
                enqueue_cancel(connection, "renew")
                if timing == "same transaction":
                    subscribe(connection, payload, None)
        if timing in ("later", "operator"):
            await emptied(shop)
            with transaction(shop) as connection:
                subscribe(connection, payload, None)
        error = f"{REUSED}: late row: operation id 'renew' cannot be used again after its cancellation; {REMEDY}"
        assert await refuses_one_row(shop) == error
        await reaches(shop, "renew", "cancelled")
        failed = await strict_check(shop)
        assert (failed.exit_code, REMEDY in failed.stdout + failed.stderr, shop.charged) == (8, True, [])
        shop.execute("UPDATE fencepost_outbox SET operation_id = 'renew-2', error = NULL")
        await eventually_async(lambda: shop.charged == [payload])
        await shop.status(backlog=0)

        async def passes():
            return (await strict_check(shop)).exit_code == 0

        await eventually_async(passes)


async def test_late_row_outlasts_the_sweep_of_a_new_leader_but_not_its_own_cancellation(shop):
    with transaction(shop) as connection:
        subscribe(connection, lane="")
        enqueue_cancel(connection, "renew")
        subscribe(connection, lane="")
    async with shop.node():
        await refuses_one_row(shop)
    async with shop.node():
        await shop.status(state="active", refused=1)
        shop.execute("UPDATE fencepost_outbox SET error = NULL")
        await refuses_one_row(shop)
        with transaction(shop) as connection:
            enqueue_cancel(connection, "renew")
        await emptied(shop)
    assert shop.charged == []


@only_sqlite
async def test_error_warns_if_the_cancellation_was_only_a_request(shop):
    end = asyncio.Event()
    shop.then = lambda _: eventually_async(end.is_set)
    async with shop.node():
        shop.insert(1, operation_id="renew")
        await eventually_async(lambda: shop.charged)
        with transaction(shop) as connection:
            enqueue_cancel(connection, "renew")
        await emptied(shop)
        end.set()
        await reaches(shop, "renew", "succeeded")
        shop.insert(1, operation_id="renew")
        assert "its first command may have taken effect" in await refuses_one_row(shop)


@pytest.mark.parametrize("others", [0, 30], ids=["in memory", "archived"])
async def test_row_after_the_cancellation_of_a_succeeded_command_is_refused_until_it_has_a_new_id(shop, others):
    async with shop.node() as node:
        for name in ("renew", *map(str, range(others))):
            shop.insert(1, operation_id=name)
            await emptied(shop)
            await reaches(shop, name, "succeeded")
        assert ("renew" in node._started.server.machine.by_id) == (not others)
        with transaction(shop) as connection:
            enqueue_cancel(connection, "renew")
        await emptied(shop)
        shop.insert(1, operation_id="renew")
        assert "its first command may have taken effect" in await refuses_one_row(shop)
        assert ((await strict_check(shop)).exit_code, len(shop.charged)) == (8, others + 1)
        shop.execute("UPDATE fencepost_outbox SET operation_id = 'renew-2', error = NULL")
        await eventually_async(lambda: len(shop.charged) == others + 2)


@only_postgres
async def test_row_that_commits_after_its_cancellation_has_gone_is_late_despite_its_lower_id(shop):
    async with shop.node():
        with transaction(shop) as connection:
            subscribe(connection)
        await emptied(shop)
    slow = shop.connect()
    slow.execute("BEGIN")
    subscribe(slow)
    with transaction(shop) as connection:
        enqueue_cancel(connection, "renew")
    async with shop.node():
        await emptied(shop)
        slow.execute("COMMIT")
        await refuses_one_row(shop)


@only_sqlite
@pytest.mark.parametrize("is_late", [True, False])
async def test_row_is_compared_with_a_cancellation_in_another_source_that_is_read_later(shop, is_late):
    path = shop.folder / "other.db"
    with closing(sqlite3.connect(path)) as other:
        other.executescript(SCHEMA)
        async with shop.node(f'[sources.other]\nkind = "sqlite"\npath = "{path}"\npoll = "1h"\n') as node:
            with transaction(shop) as connection:
                subscribe(connection)
            await emptied(shop)
            progress = node._started.server.sources.relay("other").progress
            await eventually_async(lambda: progress.reads > 8)  # Its next poll is a while away.
            with transaction(shop) as connection, other:
                other.execute("BEGIN")
                enqueue_cancel(other, "renew")
                other.execute(
                    "UPDATE fencepost_outbox SET created_at = datetime('now', ?)", [f"{1 - 4 * is_late} second"]
                )
                subscribe(connection)
                other.commit()
            await reaches(shop, "renew", "cancelled")
            await (refuses_one_row if is_late else emptied)(shop)


async def test_enqueued_leaves_out_a_late_row(shop):
    with transaction(shop) as connection:
        subscribe(connection)
        enqueue_cancel(connection, "renew")
        subscribe(connection)
        assert enqueued(connection) == []


# -- on a simulated node ----------------------------------------------------------------------------


@pytest.fixture(params=[False, True], ids=["deleting", "keeping"])
def sim(request):
    with working_shop(keep_rows=request.param) as shop:
        yield shop


def order(sim):
    sim.order("renew", "cards", in_s=1000)


def cancel(sim, by):
    if by == "operator":
        assert sim.call("command.cancel", id="renew").done
    else:
        sim.database.cancel("renew", in_time=True)


def is_quiet(sim):
    return (sim.database.operation_ids(), state(sim, "renew"), sim.findings()) == ([], "cancelled", [])


@pytest.mark.parametrize("steps", range(1, 7))
def test_only_the_late_row_stays_wherever_the_leader_dies(sim, steps):
    sim.kill("n1")
    order(sim)
    order(sim)
    cancel(sim, "row")
    order(sim)
    sim.crash_after = steps
    sim.work(4)
    assert (sim.database.operation_ids(), sim.refused(), state(sim, "renew")) == (["renew"], REFUSED, "cancelled")


def test_row_after_the_cancellation_of_an_unknown_id_is_refused_and_not_cancelled(sim):
    cancel(sim, "row")
    sim.order("renew", "cards")
    sim.work()
    assert (sim.refused(), "renew" in sim.node("n1").machine.commands) == (REFUSED, False)


@pytest.mark.parametrize("sim", [True], indirect=True)
@pytest.mark.parametrize("backup", ["before the row", "before the cancellation"])
def test_restore_remembers_the_cancellation_of_a_succeeded_command(sim, backup):
    saved = sim.save_log()
    sim.order("renew", "cards")
    sim.work()
    saved = saved if backup == "before the row" else sim.save_log()
    sim.database.cancel("renew", in_time=False)
    sim.work()
    sim.put_log(saved)
    sim.recover(2)
    sim.work(4)
    assert sim.findings() == []
    sim.order("renew", "cards")
    sim.work()
    assert (sim.refused(), state(sim, "renew"), sim.executions()["renew"]) == (REFUSED, "succeeded", 1)


def test_late_row_that_no_read_reaches_is_refused_too(sim):
    order(sim)
    sim.work()
    sim.order("invalid", "unknown")
    cancel(sim, "row")
    order(sim)
    sql(sim, "UPDATE fencepost_outbox SET resource = 'cards', payload = 'x' WHERE operation_id = 'invalid'")
    sim.work()
    assert sim.refused() == {"invalid": "COMMAND_INVALID", **REFUSED}


def test_operator_cancels_every_waiting_row_of_an_id(sim):
    sim.order("invalid", "cards")
    sql(sim, "UPDATE fencepost_outbox SET payload = 'x'")
    order(sim)
    order(sim)
    sim.work()
    cancel(sim, "operator")
    sim.work()
    assert (sim.database.operation_ids(), state(sim, "renew")) == (["invalid"], "cancelled")


def test_row_stays_refused_although_it_is_older_than_the_entry_of_an_operators_cancellation(sim):
    sim.kill("n1")
    order(sim)
    sql(
        sim, f"UPDATE fencepost_outbox SET error = '{Reason('unwanted').marked}'"
    )  # The leader died just after this step.
    order(sim)
    for _ in range(2):
        sim.work()
        assert (sim.refused(), state(sim, "renew")) == (REFUSED, "cancelled")
        sim.kill("n1")
    sim.work()


def test_own_row_is_a_repeat_even_if_the_cancellation_cannot_be_dated(sim):
    order(sim)
    sim.run_until(lambda: "renew" in sim.node("n1").machine.commands)
    sim.database.failing = 2
    sim.work()
    sim.recover(2)
    sim.work()
    cancel(sim, "operator")
    assert sim.database.operation_ids() == ["renew"]
    sim.database.failing = 0
    sim.work()
    assert (sim.database.operation_ids(), bool(sim.node("n1").machine.commands["renew"].cancel_ns)) == ([], True)


@pytest.mark.parametrize("by", ["row", "operator"])
def test_rows_that_come_back_with_a_failover_are_repeats(sim, by):
    order(sim)
    order(sim)
    saved = sim.save_database()
    sim.work()
    cancel(sim, by)
    sim.work()
    sim.kill("n1")
    sim.put_database(saved)
    sim.work()
    sim.call("cluster.accept")
    assert is_quiet(sim)


def test_row_of_a_redone_handler_is_a_repeat(sim):
    order(sim)
    sim.work()
    cancel(sim, "row")
    order(sim)
    sql(sim, f"UPDATE fencepost_outbox SET metadata = '{json.dumps({REDONE: '1'})}' WHERE resource <> ''")
    sim.work()
    assert is_quiet(sim)


@pytest.mark.parametrize("lag_s", [-60, 60])
def test_database_with_another_clock_changes_nothing(sim, lag_s):
    time_ns = sim.database.time_ns
    sim.database.time_ns = lambda: time_ns() - lag_s * SECOND
    order(sim)
    sim.work()
    sim.order("invalid", "cards")
    sql(sim, "UPDATE fencepost_outbox SET payload = 'x'")
    order(sim)
    sim.work()
    cancel(sim, "operator")
    sim.work()
    assert sim.database.operation_ids() == ["invalid"]
    sim.database.delete("invalid")
    order(sim)
    sim.work()
    assert sim.refused() == REFUSED


@pytest.mark.parametrize("sim", [True], indirect=True)
@pytest.mark.parametrize("by", ["row", "operator"])
@pytest.mark.parametrize("is_in_backup", [False, True])
@pytest.mark.parametrize("is_late", [False, True])
def test_restore_repeats_the_cancellation_and_still_refuses_a_row_written_since(sim, by, is_in_backup, is_late):
    saved = sim.save_log()
    order(sim)
    sim.work()
    saved = sim.save_log() if is_in_backup else saved
    cancel(sim, by)
    sim.work()
    sim.put_log(saved)
    if is_late:
        order(sim)
    sim.recover(2)
    sim.work(4)
    assert sim.refused() == REFUSED if is_late else is_quiet(sim)


@pytest.mark.parametrize("sim", [True], indirect=True)
def test_undeleted_row_that_a_restore_has_read_back_is_a_repeat(sim):
    saved = sim.save_log()
    order(sim)
    sim.run_until(lambda: "renew" in sim.node("n1").machine.commands)
    sim.put_log(saved)
    sim.recover(2)
    sim.start("n1")
    sim.run_until(lambda: (node := sim.leader()) and "renew" in node.machine.commands)
    sim.database.failing = 2
    cancel(sim, "operator")
    assert sim.database.operation_ids() == ["renew"]
    sim.database.failing = 0
    sim.work(4)
    assert (sim.database.operation_ids(), bool(sim.node("n1").machine.commands["renew"].cancel_ns)) == ([], True)


@pytest.mark.parametrize("sim", [False], indirect=True)
def test_cancellation_that_is_repeated_after_a_restore_leaves_the_refused_row(sim):
    order(sim)
    sim.work()
    saved = sim.save_log()
    cancel(sim, "row")
    order(sim)
    sim.work()
    sim.put_log(saved)
    sim.recover(2)
    sim.work()
    cancel(sim, "operator")
    sim.work()
    assert sim.refused() == REFUSED


@pytest.mark.parametrize("sim", [False], indirect=True)
@pytest.mark.parametrize("by", ["row", "operator"])
@pytest.mark.parametrize("is_in_backup", [False, True])
def test_operator_enqueues_lost_work_again_after_a_restore_and_then_repeats_its_cancellation(sim, by, is_in_backup):
    saved = sim.save_log()
    order(sim)
    sim.work()
    saved = sim.save_log() if is_in_backup else saved
    cancel(sim, by)
    sim.work()
    sim.put_log(saved)
    sim.recover(2)
    order(sim)
    sim.work()
    cancel(sim, by)
    sim.call("cluster.accept")
    assert is_quiet(sim)


def test_row_of_a_command_that_a_restore_has_lost_is_refused_with_a_warning():
    with working_shop() as shop:
        saved = shop.save_log()
        shop.order("renew", "cards")
        shop.work()
        shop.put_log(saved)
        shop.recover(2)
        shop.database.cancel("renew", in_time=False)
        shop.order("renew", "cards")
        shop.work()
        [(error,)] = shop.database.connection.execute("SELECT error FROM fencepost_outbox WHERE error > ''")
        assert "may have taken effect, so check that" in error
