"""What a call leaves behind, and what its interruption means. ``application/test_calls.py`` has the outcomes."""

import asyncio
import contextlib
import contextvars
import functools
import gc
import logging
import os
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
from structlog.testing import capture_logs

from fencepost import Permanent, Retryable, StaleLeader
from fencepost.base.mailbox import Mailbox
from fencepost.outbox import failures
from fencepost.outbox.resource import AttemptStatus, Guarantee
from fencepost.resources.common.outcomes import RESULT_BYTES_MAX
from fencepost.resources.python.call import Call
from fencepost.resources.python.endings import Interrupted, NotStarted, Phase, outcome_of
from fencepost.resources.python.handler import HandlerRecord, is_async

from ...waiting import eventually_async
from ..subjects import attempt_of, token
from .support import run

shapes = pytest.mark.parametrize("shape", ["plain", "async", "decorated"])


def shaped(shape, function):
    async def awaiting(*arguments):
        return function(*arguments)

    return {"plain": function, "async": awaiting, "decorated": lambda *given: awaiting(*given)}[shape]


@pytest.fixture
def no_collections():
    logging.disable()  # pytest keeps each log record, with its traceback.
    gc.disable()
    yield
    gc.enable()
    logging.disable(logging.NOTSET)


@pytest.mark.parametrize(
    ("error", "by_phase"),
    [
        (Interrupted(), "NOT_ATTEMPTED NOT_ATTEMPTED RETRY UNKNOWN UNKNOWN"),
        (OSError(), "UNKNOWN NOT_ATTEMPTED RETRY UNKNOWN UNKNOWN"),
        (StaleLeader("x"), "UNKNOWN NOT_ATTEMPTED RETRY UNKNOWN UNKNOWN"),
        (Retryable(), "RETRY NOT_ATTEMPTED RETRY RETRY RETRY"),
        (Permanent("x"), "FAILED NOT_ATTEMPTED FAILED FAILED FAILED"),
        (NotStarted(), "NOT_ATTEMPTED NOT_ATTEMPTED NOT_ATTEMPTED"),
    ],
)
def test_outcome_by_phase(error, by_phase):
    for phase, status in zip(Phase, by_phase.split(), strict=False):
        assert outcome_of(phase, error, Guarantee.NAKED).status.name == status, phase


@shapes
@pytest.mark.parametrize("kind", [OSError, Retryable, Permanent])
async def test_failed_call_frees_its_local_variables(open_python, no_collections, shape, kind):
    documents = weakref.WeakSet()

    def upload():
        documents.add(document := threading.Event())
        error = OSError(bool(document))  # The frame and its exception now refer to each other.
        raise error

    def handler(context, payload):
        try:
            upload()
        except OSError as error:
            raise kind("no") from error

    outcome = await run(await open_python(shaped(shape, handler)))
    assert (outcome.error.endswith("no"), len(documents)) == (True, 0)


@pytest.mark.parametrize(
    ("shape", "calls"),
    [
        *(pytest.param(shape, 1000, marks=pytest.mark.slow) for shape in ("plain", "async", "decorated")),
        pytest.param("plain", 100_000, marks=pytest.mark.endure),
    ],
)
async def test_memory_stays_flat_while_half_of_the_calls_fail(open_python, no_collections, shape, calls):
    resource = await open_python(shaped(shape, lambda context, number: 1 / (number % 2)), concurrency=2)

    async def blocks_after(numbers):
        for first in numbers[::10]:
            outcomes = await asyncio.gather(*(run(resource, n, name=f"op-{n}") for n in range(first, first + 10)))
            assert [each.status.name for each in outcomes] == ["UNKNOWN", "SUCCEEDED"] * 5
        return sys.getallocatedblocks()

    before = await blocks_after(range(600))
    assert await blocks_after(range(600, 600 + calls)) - before < 900 + calls / 20


@shapes
async def test_context_variables_pass_from_a_hook_to_its_handler_and_not_to_the_next_call(open_python, shape):
    tenants = contextvars.ContextVar("tenants", default="")

    def hook(context):
        tenants.set(tenants.get() + context.operation_id)
        yield

    resource = await open_python(shaped(shape, lambda *_: tenants.get()), around=[hook], concurrency=1)
    assert [(await run(resource, name=name)).result for name in "ab"] == [b'"a"', b'"b"']


def steps(context, payload):
    yield


async def async_steps(context, payload):
    yield


@shapes
@pytest.mark.parametrize("generator", [steps, async_steps, contextlib.contextmanager(steps)])
async def test_generator_behind_a_decorator_without_wraps_does_not_succeed(open_python, shape, generator):
    outcome = await run(await open_python(shaped(shape, lambda context, payload: generator(context, 1))))
    assert (outcome.status, "is a generator" in outcome.error) == (AttemptStatus.UNKNOWN, True)


class Decorator:
    def __init__(self, function):
        self.function = function

    def __call__(self, *arguments):
        return self.function(*arguments)


@pytest.mark.parametrize(
    "handler", [Decorator(steps), Decorator(Decorator(async_steps)), functools.partial(Decorator(steps))]
)
async def test_generator_behind_a_decorator_object_does_not_succeed(open_python, handler):
    assert "is a generator" in (await run(await open_python(handler))).error


@shapes
@pytest.mark.parametrize(
    "handler",
    [
        pytest.param(lambda context, payload: os.walk("."), id="library"),
        pytest.param(lambda context, payload: steps(context, payload), id="given the context"),
        pytest.param(lambda context, payload: async_steps(context, payload), id="async"),
        pytest.param((lambda rows: lambda context, payload: rows(1, payload))(steps), id="from a closure"),
        pytest.param(lambda context, payload: contextlib.contextmanager(steps)(1, 2), id="context manager"),
    ],
)
async def test_handler_that_returns_the_generator_of_another_function_has_run(open_python, shape, handler):
    assert (await run(await open_python(shaped(shape, handler)))).status is AttemptStatus.SUCCEEDED


async def test_handler_that_returns_a_generator_expression_has_run(open_python):
    outcome = await run(await open_python(lambda context, payload: (each for each in "ab")))
    assert outcome.status is AttemptStatus.SUCCEEDED


async def test_decorator_may_run_an_async_function_on_a_loop_of_its_own(open_python):
    inner = shaped("async", lambda context, payload: payload)
    resource = await open_python(functools.wraps(inner)(lambda *given: asyncio.run(inner(*given))))
    assert (await run(resource, 5)).result == b"5"


@pytest.mark.parametrize("decorated", [False, True])
async def test_interrupted_handler_is_cancelled_once_and_hooks_cannot_mistake_that_for_an_error(open_python, decorated):
    events, gate = [], asyncio.Event()

    def hook(context):
        try:
            yield
        except Exception as error:
            raise Retryable from error

    async def handler(context, payload):
        try:
            events.append("in")
            await asyncio.Event().wait()
        finally:
            events.append("cleaning")
            await gate.wait()
            events.append("clean")

    resource = await open_python((lambda context, _: handler(context, 1)) if decorated else handler, around=[hook])
    running = asyncio.create_task(run(resource))
    for event in ("in", "cleaning"):
        await eventually_async(functools.partial(events.count, event))
        await resource.revoke(token(1))
    gate.set()
    outcome = await running
    assert (outcome.status, outcome.error, events[-1]) == (AttemptStatus.UNKNOWN, "its leader was deposed", "clean")


@pytest.mark.parametrize("phase", [Phase.QUEUED, Phase.DECODING, Phase.RUNNING])
async def test_call_that_was_answered_takes_no_further_step(phase):
    gate, reached = threading.Event(), []

    def step(*_):
        reached.append(call.phase)
        if call.phase is phase:
            gate.wait(30)
        return contextlib.nullcontext()

    async def body():
        reached.append("the decorated function")

    with ThreadPoolExecutor(1) as threads:
        handler, mailbox = (
            HandlerRecord(lambda *_: step() and body(), False, 30, step),
            Mailbox(asyncio.get_running_loop()),
        )
        call = Call(handler, None, mailbox=mailbox, threads=threads, timeout_s=30, hooks=[step])
        call.start()
        await eventually_async(lambda: phase in reached)
        call.interrupt("stop")
        end = await call.answer()
        gate.set()
        await eventually_async(lambda: call.phase is Phase.ENDED)
    assert (end.phase, reached[-1]) == (phase, phase)


@pytest.mark.parametrize("all_tasks", [False, True])
async def test_cancelled_caller_waits_for_its_handler_to_clean_up(open_python, all_tasks):
    tasks, cleaned = [], []

    async def handler(context, payload):
        tasks.append(asyncio.current_task())
        try:
            await asyncio.Event().wait()
        finally:
            for _ in range(10):
                await asyncio.sleep(0)
            cleaned.append(True)

    running = asyncio.create_task(run(await open_python(handler)))
    await eventually_async(lambda: tasks)
    for task in (*tasks[:all_tasks], running):
        task.cancel()
    await asyncio.wait([running], timeout=10)
    assert (running.cancelled(), cleaned) == (True, [True])


def test_outcome_keeps_the_pause_and_the_finality():
    class Own(Retryable):
        def __init__(self):
            pass

    errors = Retryable(after_s=2), Own(), Permanent("x"), Permanent("x", final=True)
    outcomes = [outcome_of(Phase.RUNNING, each, Guarantee.KEYED) for each in errors]
    assert [each.pause_ns for each in outcomes] == [2 * 10**9, 0, 0, 0]
    assert [each.final for each in outcomes] == [False, False, False, True]


@pytest.mark.parametrize(
    ("result", "events"),
    [
        pytest.param("x" * (RESULT_BYTES_MAX - 2), [], id="at the limit"),
        pytest.param("x" * (RESULT_BYTES_MAX - 1), ["result_too_large"], id="too large"),
        pytest.param(object(), ["result_not_json"], id="not JSON"),
    ],
)
async def test_result_is_stored_or_the_log_says_why_not(open_python, result, events):
    resource = await open_python(lambda *_: result)
    with capture_logs() as logs:
        outcome = await run(resource)
    assert [each["event"] for each in logs] == events
    assert (outcome.status, len(outcome.result) == RESULT_BYTES_MAX) == (AttemptStatus.SUCCEEDED, not events)


def test_only_async_functions_and_objects_run_on_the_loop():
    class Handler:
        async def __call__(self):
            pass

    assert [is_async(each) for each in (Handler(), Handler.__call__, Handler, print)] == [True, True, False, False]


@pytest.mark.parametrize(("error", "events"), [(None, []), (Retryable, []), (OSError, ["handler raised"])])
async def test_only_an_unexpected_exception_is_logged_but_any_traceback_is_kept(open_python, error, events):
    def send_mail(context, payload):
        if error:
            raise error

    with capture_logs() as logs:
        await run(await open_python(send_mail), name="logged")
    assert ([each["event"] for each in logs], "in send_mail" in failures.take("logged")) == (events, bool(error))


async def test_only_the_newest_late_results_are_kept(open_python, monkeypatch):
    monkeypatch.setattr("fencepost.resources.python.runner.OVERRUNS_KEPT", 1)
    entered, gate = threading.Semaphore(0), threading.Semaphore(0)
    resource = await open_python(lambda context, waits: waits and (entered.release(), gate.acquire(timeout=30)))
    for name in "ab":
        running = asyncio.create_task(run(resource, True, name=name))
        await asyncio.to_thread(entered.acquire, timeout=30)
        running.cancel()
        await asyncio.wait([running])
        gate.release()
        await eventually_async(lambda: not resource._runner.live.handlers())
    assert [(await run(resource, name=name)).replayed for name in "ab"] == [False, True]


@pytest.mark.parametrize("fails", [False, True])
async def test_only_a_late_success_is_reported_and_it_holds_back_a_redriven_attempt_once(open_python, fails):
    gate, calls = threading.Event(), []

    def send(context, payload):
        calls.append(context.index)
        if len(calls) == 1 and gate.wait(30) and fails:
            raise OSError
        return "sent"

    resource = await open_python(send, timeout_ns=300_000_000)
    late_result = (await run(resource)).late_result
    gate.set()
    await eventually_async(lambda: not resource._runner.live.handlers())
    assert late_result.done() != fails
    redriven = [attempt_of(None, "op-1", 9, effect="send")]
    if not fails:
        assert late_result.result() == b'"sent"'
        assert (await resource.execute(token(1), "n1", redriven))[0].status is AttemptStatus.NOT_ATTEMPTED
    assert ((await resource.execute(token(1), "n1", redriven))[0].status, calls) == (AttemptStatus.SUCCEEDED, [7, 9])
