"""Handlers and the ledger's own work share ``concurrency`` connections."""

import asyncio
import threading

import pytest

from fencepost import Permanent, ResourceUnavailable
from fencepost.application.database import ledger
from fencepost.application.database.slots import Slots
from fencepost.outbox.capabilities import Occupied, Success
from fencepost.outbox.resource import AttemptStatus

from ...waiting import eventually_async
from .support import OLD, apply, attempt, outcome_of, pay, through_worker, using

SUCCEEDED = AttemptStatus.SUCCEEDED
SUCCESS = [Success("a", "", 1, 1)]


class Gate:
    """Holds handlers after their write, until it is opened."""

    def __init__(self, bank):
        self.held, self._opened, self._awaits = [], threading.Event(), bank.awaits
        self.open = self._opened.set
        bank.stack.callback(self.open)

    def script(self, context, payload, connection):
        yield from pay(context, payload, connection)
        self.held.append(context.operation_id)
        yield asyncio.to_thread(self._opened.wait) if self._awaits else self._opened.wait()

    async def holding(self, resource, names):
        tasks = [asyncio.create_task(outcome_of(resource, attempt(each))) for each in names]
        await eventually_async(lambda: len(self.held) == len(names), what="the handlers")
        return tasks


async def refusal_of(monkeypatch, work):
    with monkeypatch.context() as patch:
        patch.setattr(ledger, "SLOT_WAIT_S", 0.01)
        [answer] = await asyncio.gather(work, return_exceptions=True)
    return answer


def own_work(resource):
    return [
        resource.claim(OLD, "n1"),
        resource.query(attempt("z")),
        resource._rule_out(OLD, "n1", attempt("y")),
        resource.forget(OLD, "n1", 0, 1),
        resource._look_up_successes(SUCCESS),
    ]


@using("sqlite:sqlite3", "sqlite:session+aiosqlite", "postgres:psycopg", "postgres:asyncpg")
@pytest.mark.parametrize("in_worker", [False, True])
async def test_the_ledgers_work_waits_for_a_slot_and_that_is_no_outage(bank, monkeypatch, in_worker):
    gate, size = Gate(bank), 2 if bank.url else 1
    bank.concurrency, bank.connect = 2, bank.limited(size)
    resource = await (through_worker(bank, gate.script) if in_worker else bank.resource(gate.script))
    running = await gate.holding(await apply(resource, ""), "ab"[:size])
    assert type(await refusal_of(monkeypatch, resource._look_up_successes(SUCCESS))) is Occupied
    waiting = asyncio.gather(*own_work(resource), resource._find_server())
    gate.open()
    await waiting
    assert ({each.status for each in await asyncio.gather(*running)}, bank.refusals) == ({SUCCEEDED}, 0)


async def test_a_call_that_has_timed_out_keeps_its_slot_even_across_a_reload(bank, monkeypatch):
    gate, bank.connect = Gate(bank), bank.limited(1)
    outbox = bank.outbox(gate.script, timeout_s=0.1)
    old, new = (outbox._definition("db", "one").resource for _ in range(2))
    bank.stack.push_async_callback(new.close)
    await old.open()
    await old.claim(OLD, "n1")
    while not gate.held:
        await outcome_of(old, attempt("a"))
    assert (await outcome_of(old, attempt("b"))).status is AttemptStatus.NOT_ATTEMPTED
    await old.close()
    refusal = await refusal_of(monkeypatch, new.open())
    assert (type(refusal), "by calls that have timed out" in refusal.message) == (ResourceUnavailable, True)
    gate.open()
    await new.open()
    assert (bank.refusals, bank.payments()) == (0, [])


async def test_a_handler_that_waits_for_a_slot_does_not_start_once_its_leader_is_deposed(bank):
    gate = Gate(bank)
    resource = await bank.resource(gate.script)
    [first] = await gate.holding(resource, "a")
    second = asyncio.create_task(outcome_of(resource, attempt("b")))
    await asyncio.sleep(0)
    await resource.revoke(OLD)
    gate.open()
    assert [(await each).status for each in (first, second)] == [SUCCEEDED, AttemptStatus.NOT_ATTEMPTED]


async def test_a_failed_handler_is_settled_before_the_next_one_gets_its_slot(bank):
    def script(context, payload, connection):
        if context.operation_id == "a":
            raise Permanent("declined")
        yield from gate.script(context, payload, connection)

    gate = Gate(bank)
    resource = await bank.resource(script)
    first, second = (asyncio.create_task(outcome_of(resource, attempt(each))) for each in "ab")
    assert (await first).status is AttemptStatus.FAILED
    gate.open()
    assert (await second).status is SUCCEEDED


@using("postgres:django")
async def test_django_keeps_no_more_connections_than_there_are_slots(bank):
    from django.db import connections

    used, connect = [], bank.connect
    bank.concurrency, bank.connect = 2, lambda: used.append(connect()) or used[-1]
    connections.settings["bank"]["CONN_MAX_AGE"] = 600
    resource = await bank.resource()
    await asyncio.gather(*(outcome_of(resource, attempt(each)) for each in "abcd"), *own_work(resource))
    assert len(set(used)) <= 2


async def test_the_ledger_gets_the_next_free_slot_and_handlers_keep_their_order():
    async def use(name, **options):
        slot = await slots.take(60, **options)
        order.append(name)
        slot.leave()

    slots, order = Slots("db", 8), []
    taken = await slots.take(0)
    tasks = [asyncio.create_task(each) for each in (use("a"), use("cancelled"), use("b"), use("ledger", first=True))]
    assert await slots.take(0.001) is None
    tasks[1].cancel()
    taken.leave()
    await asyncio.wait(tasks)
    assert order == ["ledger", "a", "b"]


def test_a_task_that_its_loop_has_abandoned_keeps_no_slot():
    slots = Slots("db", 1)
    asyncio.run(slots.take(0)).call_begins(on_thread=False)
    asyncio.run(slots.take(0)).call_begins(on_thread=True)
    assert asyncio.run(slots.take(0)) is None
