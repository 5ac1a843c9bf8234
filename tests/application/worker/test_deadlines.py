"""A worker starts no call that the leader may have given up, whatever its clock says, and reports hung threads."""

import asyncio
import json
import threading
import time
from contextlib import closing

import pytest
from structlog.testing import capture_logs

from fencepost import Worker
from fencepost.application.worker import calls, commands
from fencepost.application.worker.commands import TOO_LATE
from fencepost.outbox.resource import AttemptStatus
from fencepost.resources.python import call
from fencepost.resources.service import clocks
from fencepost.resources.service.adapter import ServiceEffect
from fencepost.resources.service.clocks import WorkerClocks
from fencepost.resources.service.protocol import WorkerClock

from ...resources.subjects import attempt_of, token
from ...waiting import eventually_async
from .processes import SECRET
from .serving import execute, leader, outbox_of, served, service, through_wsgi


class Machine:
    """The clocks of the worker's machine. The leader keeps the real ones."""

    passed_s = skew_s = 0

    def time(self):
        return time.time() + self.passed_s + self.skew_s

    def monotonic(self):
        return time.monotonic() + self.passed_s


@pytest.fixture
def machine(monkeypatch):
    machine = Machine()
    for module in (call, calls, commands):
        monkeypatch.setattr(module, "time", machine)
    return machine


@pytest.mark.parametrize("skew_s", [0, 100, -100])
@pytest.mark.parametrize(("queued_s", "runs"), [(5, True), (20, False), (60, False)])
async def test_call_that_waited_in_a_queue_starts_only_early_in_its_timeout(machine, skew_s, queued_s, runs):
    left, machine.skew_s = [], skew_s
    outbox = outbox_of(lambda context, _: left.append(context.deadline - time.monotonic()), "naked")
    async with service(outbox, "naked") as resource:
        await resource.claim(token(1), "n1")
        machine.passed_s = queued_s
        outcome = await execute(resource)
    assert (outcome.status, outcome.error) == ((AttemptStatus.SUCCEEDED, "") if runs else (TOO_LATE[0], TOO_LATE.error))
    assert [each <= 26 for each in left] == [True] * runs


@pytest.mark.parametrize("is_async", [False, True])
async def test_handler_does_not_start_after_a_freeze_between_the_calls_arrival_and_its_turn(machine, is_async):
    began, loop = [], asyncio.get_running_loop()

    def freeze(context, _):
        if not is_async:  # After a turn of the loop, both commands have been handed to the thread.
            asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result()
        began.append(context.operation_id)
        machine.passed_s = 60

    async def freeze_async(*arguments):
        freeze(*arguments)

    outbox = outbox_of(freeze_async if is_async else freeze, concurrency=1)
    async with service(outbox, batch_limit=2) as resource:
        first, second = await resource.execute(token(1), "n1", [attempt_of(0, "a"), attempt_of(0, "b")])
    assert (first.status, second, began) == (AttemptStatus.SUCCEEDED, TOO_LATE, ["a"])


async def test_handler_does_not_start_after_a_slow_around_hook(machine):
    def slow(_):
        machine.passed_s = 60
        yield

    began = []
    outbox = outbox_of(lambda *_: began.append(1))
    outbox.around(slow)
    async with service(outbox) as resource:
        assert (await execute(resource), began) == (TOO_LATE, [])


async def test_handler_does_not_start_after_a_long_wait_for_an_earlier_call(machine, monkeypatch):
    began, go, waits = [], threading.Event(), asyncio.Event()
    earlier_outcome = calls.HandlerRunner.earlier_outcome
    monkeypatch.setattr(calls.HandlerRunner, "earlier_outcome", lambda *each: waits.set() or earlier_outcome(*each))
    async with service(outbox_of(lambda context, _: began.append(context.attempt) or go.wait(60))) as resource:
        first = asyncio.create_task(execute(resource))
        await eventually_async(lambda: began, within_s=30, what="the first call")
        second = asyncio.create_task(execute(resource, number=2))
        await waits.wait()
        machine.passed_s = 20
        go.set()
        assert ((await first).result, await second, began) == (b"true", TOO_LATE, [1])


async def test_skewed_clock_costs_one_call_and_is_reported_until_it_is_corrected(machine):
    async with service(outbox_of(lambda *_: 1)) as resource:
        machine.skew_s = 200
        with capture_logs() as events:
            assert [(await execute(resource)).result for _ in range(3)] == [b"", b"1", b"1"]
        assert [each["event"] for each in events] == ["worker_clock_skewed"]
        assert "s ahead of the leader's" in resource.status_warning
        machine.skew_s = 0
        assert ((await execute(resource)).result, resource.status_warning) == (b"1", "")


def test_each_machine_has_its_own_offset_which_errs_towards_refusing_a_call():
    known = WorkerClocks("shop")
    for name, reading in (("ahead", 1041), ("behind", 961), ("right", 1001)):
        known.observe(WorkerClock(name, reading, reading), 1000, 1002)
    assert known.offsets == {"ahead": 39, "behind": -41}
    assert known.warning.endswith("; the clock of worker 'behind' is 41.0 s behind the leader's")
    # A reply that was delayed says little, and a quick one narrows the estimate.
    known.observe(WorkerClock("right", 1000, 1000), 1000, 1030)
    known.observe(WorkerClock("ahead", 1040, 1040), 1000, 1030)
    known.observe(WorkerClock("behind", 960, 960), 1000, 1000)
    assert known.offsets == {"ahead": 39, "behind": -40}
    # The time that a handler takes hides nothing.
    known.observe(WorkerClock("new", 995, 1025), 1000, 1030)
    assert known.offsets["new"] == -5


def test_offsets_are_bounded_and_those_of_machines_that_are_gone_are_dropped():
    known = WorkerClocks("shop")
    for number in range(clocks.MACHINES_MAX + 1):
        known.observe(WorkerClock(f"m{number}", 50, 50), 0, 0)
    assert len(known.offsets) == clocks.MACHINES_MAX
    known.observe(WorkerClock("right", 1000, 1000), 1000, 1000)
    assert (known.offsets, known.warning) == ({}, "")


@pytest.mark.parametrize(("own", "configured_s", "allowed_s"), [(None, 300, 300), (100, 300, 100), (300, 100, 100)])
async def test_timeout_of_the_cluster_replaces_the_default_and_shortens_the_handlers_own(own, configured_s, allowed_s):
    outbox = outbox_of(lambda context, _: context.deadline - time.monotonic(), timeout_s=own)
    async with service(outbox, effects={"credit": ServiceEffect(configured_s * 10**9)}) as resource:
        await resource.claim(token(1), "n1")
        assert allowed_s - 50 < json.loads((await execute(resource)).result) <= allowed_s


async def test_worker_whose_threads_all_hang_says_so_until_one_returns():
    go, hasty = threading.Event(), {"credit": ServiceEffect(20_000_000)}
    with closing(Worker(outbox_of(lambda *_: go.wait(60), concurrency=2), secret=SECRET)) as worker:
        async with served(worker.asgi()) as url, leader(url, effects=hasty) as resource, leader(url) as patient:
            with capture_logs() as events:
                for operation_id in "ab":
                    assert through_wsgi(worker, "GET")[0] == "200 OK"
                    while (await execute(resource, 0, operation_id)).status is AttemptStatus.NOT_ATTEMPTED:
                        pass  # On a busy machine, the thread may not have started in time.
            hung = "all 2 threads of resource 'shop' hang in handlers that have timed out"
            status, body = through_wsgi(worker, "GET")
            assert (status, json.loads(body)["error"]) == ("503 Service Unavailable", hung)
            assert [each["event"] for each in events] == ["threads_hung"]
            assert (await execute(patient, 0, "c"))[:3] == (AttemptStatus.NOT_ATTEMPTED, b"", hung)
            go.set()
            await eventually_async(lambda: through_wsgi(worker, "GET")[0] == "200 OK", within_s=30, what="health")
