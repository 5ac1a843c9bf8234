"""User handlers: their arguments, the meaning of their exceptions, and their isolation from each other."""

import asyncio
import functools
import json
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from fencepost.base.errors import ConfigurationError, Outcome, ResourceUnavailable, StaleLeader
from fencepost.outbox.handlers import EffectContext, Permanent, Retryable
from fencepost.outbox.resource import AttemptStatus, Fence, Guarantee
from fencepost.outbox.state.codec import OMITTED_RESULT
from fencepost.resources.python.adapter import PythonEffect, PythonResource

from ..subjects import attempt_of, token
from .support import run

Open = Callable[..., Any]


class _Callable:
    async def __call__(self, context: EffectContext, payload: Any) -> Any:
        return payload


async def _async(context: EffectContext, payload: Any) -> Any:
    return payload


def _plain(context: EffectContext, payload: Any) -> Any:
    return payload


def _twice(factor: str, context: EffectContext, payload: Any) -> Any:
    return payload


HANDLERS = [_async, _plain, _Callable(), functools.partial(_twice, "x")]


# -- what a handler gets and gives ----------------------------------------------------------------------


@pytest.mark.parametrize("handler", HANDLERS, ids=["async", "plain", "object", "partial"])
@pytest.mark.parametrize("payload", [{"b": [1, None], "a": "ü"}, [], "text", 5, None])
async def test_a_handler_receives_the_payload_and_returns_the_result(
    open_python: Open, handler: Any, payload: Any
) -> None:
    outcome = await run(await open_python(handler), payload)
    assert (outcome.status, outcome.error, outcome.replayed) == (AttemptStatus.SUCCEEDED, "", False)
    assert json.loads(outcome.result) == payload


async def test_a_coroutine_that_an_async_handler_returns_is_run(open_python: Open) -> None:
    async def forgets_to_await(context: EffectContext, payload: Any) -> Any:
        return _async(context, payload)

    assert (await run(await open_python(forgets_to_await), 5)).result == b"5"


async def test_a_decorated_generator_does_not_succeed(open_python: Open) -> None:
    def steps(context, payload):
        yield

    outcome = await run(await open_python(functools.wraps(steps)(lambda *arguments: steps(*arguments))), 5)
    assert outcome.status is not AttemptStatus.SUCCEEDED
    assert "is a generator" in outcome.error


async def test_a_payload_that_is_not_json_arrives_as_bytes(open_python: Open) -> None:
    seen: list[Any] = []
    await run(await open_python(lambda context, payload: seen.append(payload)), b"\xff no json")
    assert seen == [b"\xff no json"]


@pytest.mark.requirement(54)
async def test_the_context_names_the_attempt(open_python: Open) -> None:
    contexts: list[EffectContext] = []
    await run(await open_python(lambda context, payload: contexts.append(context)), term=9)
    (context,) = contexts
    assert (context.operation_id, context.index, context.entry_term, context.token, context.attempt) == (
        "op-1",
        7,
        1,
        token(9),
        3,
    )
    assert (context.effect, context.lane) == ("send", "k")
    assert context.deadline > 0


@pytest.mark.parametrize("result", [object(), float("nan"), "x" * 100_000], ids=["object", "nan", "large"])
async def test_a_result_that_cannot_be_stored_does_not_undo_the_effect(open_python: Open, result: Any) -> None:
    outcome = await run(await open_python(lambda context, payload: result))
    assert (outcome.status, outcome.result) == (AttemptStatus.SUCCEEDED, OMITTED_RESULT)


# -- what exceptions mean -------------------------------------------------------------------------------


def _raising(error: BaseException, *, plain: bool) -> Any:
    async def later(context: EffectContext, payload: Any) -> Any:
        raise error

    def now(context: EffectContext, payload: Any) -> Any:
        raise error

    return now if plain else later


@pytest.mark.parametrize("plain", [True, False])
@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (Retryable("503"), AttemptStatus.RETRY, "503"),
        (Permanent("400"), AttemptStatus.FAILED, "400"),
        (ConnectionResetError("reset"), AttemptStatus.UNKNOWN, "ConnectionResetError: reset"),
        (TimeoutError("theirs"), AttemptStatus.UNKNOWN, "TimeoutError: theirs"),
        (KeyError("account"), AttemptStatus.UNKNOWN, "KeyError: 'account'"),
    ],
)
async def test_each_exception_of_a_handler_maps_to_an_outcome(
    open_python: Open, plain: bool, error: Exception, status: AttemptStatus, text: str
) -> None:
    """An unexpected exception may come after the effect, so the outcome is unknown and never failed."""
    outcome = await run(await open_python(_raising(error, plain=plain)))
    assert (outcome.status, outcome.error, outcome.result) == (status, text, b"")


async def test_a_handlers_stale_leader_error_is_raised_to_the_caller(open_python: Open) -> None:
    """A handler's ``StaleLeader`` is about the leader, so it is raised instead of becoming the command's outcome."""
    resource = await open_python(_raising(StaleLeader("412"), plain=True), guarantee=Guarantee.FENCED)
    with pytest.raises(StaleLeader):
        await run(resource)


async def test_a_handler_that_times_out_has_an_unknown_outcome(open_python: Open) -> None:
    cancelled = asyncio.Event()

    async def hang(context: EffectContext, payload: Any) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    outcome = await run(await open_python(hang, timeout_ns=1_000_000))
    assert (outcome.status, outcome.error) == (AttemptStatus.UNKNOWN, "no answer within 0.001 s")
    assert cancelled.is_set()


async def test_an_attempt_that_found_no_free_thread_was_not_attempted(open_python: Open) -> None:
    """The handler never ran, so the command is not in doubt and the attempt does not count towards its limit."""
    entered, go_on = threading.Event(), threading.Event()

    def hold(context: EffectContext, payload: Any) -> None:
        entered.set()
        go_on.wait(60)

    effects = {"hold": PythonEffect(hold), "send": PythonEffect(_plain, timeout_ns=1_000_000)}
    resource = PythonResource("mail", effects, guarantee=Guarantee.KEYED, concurrency=1)
    await resource.open()
    holding = asyncio.ensure_future(resource.execute(token(1), "n1", [attempt_of({}, "a", effect="hold")]))
    await asyncio.get_running_loop().run_in_executor(None, entered.wait, 60)
    waiting = await run(resource)
    go_on.set()
    (held,) = await holding
    await resource.close()
    assert held.status is AttemptStatus.SUCCEEDED
    assert (waiting.status, waiting.error) == (
        AttemptStatus.NOT_ATTEMPTED,
        "all 1 threads of the resource are busy",
    )


async def test_a_handler_for_which_no_thread_could_be_started_does_not_run_later(open_python: Open, monkeypatch):
    entered, go_on, calls = threading.Event(), threading.Event(), []

    def send(context: EffectContext, payload: Any) -> None:
        calls.append(payload)
        entered.set()
        go_on.wait(60)

    def out_of_threads(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    resource = await open_python(send)
    pool = resource._runner.open_threads()
    holding = asyncio.ensure_future(run(resource, "first"))
    await asyncio.to_thread(entered.wait, 60)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", out_of_threads)
            for _ in range(3):  # The pool may still count its busy thread as idle once.
                with suppress(RuntimeError):
                    pool.submit(int)
            refused = await run(resource, "second", name="op-2")
    finally:
        go_on.set()
    await holding
    await asyncio.to_thread(pool.shutdown)
    assert (refused.status, calls) == (AttemptStatus.NOT_ATTEMPTED, ["first"])
    assert "can't start new thread" in refused.error


async def test_losing_leadership_cancels_the_handler(open_python: Open) -> None:
    entered, cancelled = asyncio.Event(), asyncio.Event()

    async def hang(context: EffectContext, payload: Any) -> None:
        entered.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    under_way = asyncio.ensure_future(run(await open_python(hang)))
    await entered.wait()
    under_way.cancel()
    with pytest.raises(asyncio.CancelledError):
        await under_way
    assert cancelled.is_set()


async def test_a_synchronous_handler_does_not_block_other_handlers(open_python: Open) -> None:
    both = threading.Barrier(2, timeout=30)

    def meet(context: EffectContext, payload: Any) -> str:
        both.wait()
        return threading.current_thread().name

    resource = await open_python(meet, concurrency=2)
    first, second = await asyncio.gather(run(resource), run(resource, name="op-2"))
    assert first.result.startswith(b'"resource-mail')
    assert first.result != second.result


async def test_a_command_with_an_undefined_effect_waits(open_python: Open) -> None:
    resource = await open_python(_plain)
    (outcome,) = await resource.execute(token(1), "n1", [attempt_of({}, effect="unheard-of")])
    assert outcome.status is AttemptStatus.NOT_ATTEMPTED
    assert "unheard-of" in outcome.error


# -- claims ---------------------------------------------------------------------------------------------


async def test_a_claim_is_remembered_in_this_process(open_python: Open) -> None:
    resource = await open_python(_plain)
    assert await resource.claim(token(2), "n2") is None
    assert await resource.claim(token(3), "n3") == Fence(token(2), "n2")
    assert await resource.fence() == Fence(token(3), "n3")
    with pytest.raises(StaleLeader):
        await run(resource, term=2)


# -- opening --------------------------------------------------------------------------------------------


async def test_handlers_are_found_by_name(open_python: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shop_effects_of_a_test.py").write_text(
        "class Mail:\n    @staticmethod\n    def send(context, payload):\n        return payload['to']\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    outcome = await run(await open_python("shop_effects_of_a_test:Mail.send"), {"to": "alice"})
    assert outcome.result == b'"alice"'


@pytest.mark.parametrize(
    ("handler", "why"),
    [
        ("json", "module:function"),
        (":dumps", "module:function"),
        ("no_such_module_anywhere:send", "ModuleNotFoundError"),
        ("json:no_such_function", "json has no function no_such_function"),
        ("json:__name__", "json has no function __name__"),
        ("broken_module_of_a_test:send", "ZeroDivisionError"),
    ],
)
async def test_unusable_handlers_are_refused(
    open_python: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, handler: str, why: str
) -> None:
    (tmp_path / "broken_module_of_a_test.py").write_text("1 / 0\n")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ConfigurationError, match=why) as caught:
        await open_python(handler)
    assert "'mail'" in caught.value.message
    assert "'send'" in caught.value.message


async def test_the_naked_guarantee_must_be_chosen_explicitly(open_python: Open) -> None:
    with pytest.raises(ConfigurationError, match="naked") as caught:
        await open_python(_plain, guarantee=Guarantee.NAKED)
    assert "allow_duplicates" in caught.value.next_step
    resource = await open_python(_plain, guarantee=Guarantee.NAKED, allow_duplicates=True)
    assert (await run(resource)).status is AttemptStatus.SUCCEEDED


async def test_a_closed_resource_is_unavailable(open_python: Open) -> None:
    resource = await open_python(_plain)
    await resource.close()
    await resource.close()
    with pytest.raises(ResourceUnavailable) as caught:
        await run(resource)
    assert caught.value.outcome is Outcome.RETRY


# -- handlers that misbehave, overrun or lose their leader ----------------------------------------------


class UnprintableError(Exception):
    def __str__(self):
        raise RuntimeError("no text")


@pytest.mark.parametrize("plain", [True, False])
@pytest.mark.parametrize(
    ("error", "status", "text"),
    [
        (SystemExit(3), AttemptStatus.UNKNOWN, "SystemExit: 3"),
        (KeyboardInterrupt(), AttemptStatus.UNKNOWN, "KeyboardInterrupt"),
        (asyncio.CancelledError(), AttemptStatus.UNKNOWN, "CancelledError"),
        (GeneratorExit(), AttemptStatus.UNKNOWN, "GeneratorExit"),
        (StopIteration(), AttemptStatus.UNKNOWN, "StopIteration"),
        (UnprintableError(), AttemptStatus.UNKNOWN, "UnprintableError"),
        (Permanent(ValueError("bad count")), AttemptStatus.FAILED, "bad count"),
        (Retryable(503), AttemptStatus.RETRY, "503"),
    ],
)
async def test_any_exception_ends_only_its_attempt(open_python, error, status, text, plain):
    outcome = await run(await open_python(_raising(error, plain=plain)))
    assert outcome.status == status
    assert text in outcome.error


async def test_numbers_pass_through_a_handler_exactly_or_fail_the_command(open_python):
    resource = await open_python(_plain)
    attempt = attempt_of(None, "op-1", 7, effect="send")
    exact = b"[98765432109876543.21,123456789012345678901234567890,0.1]"
    [outcome] = await resource.execute(token(1), "n1", [attempt._replace(payload=exact)])
    assert outcome.result == exact
    [outcome] = await resource.execute(token(1), "n1", [attempt._replace(payload=b'{"a":1e999}')])
    assert (outcome.status, outcome.error) == (AttemptStatus.FAILED, "payload: the number 1e999 is out of range at $.a")


@pytest.mark.parametrize("failures", [0, 1])
async def test_a_retry_never_overlaps_a_still_running_synchronous_handler(open_python, failures):
    gate, events = threading.Event(), []

    def handler(context, payload):
        events.append("in")
        gate.wait(30)
        events.append("out")
        if events.count("out") <= failures:
            raise OSError

    resource = await open_python(handler, timeout_ns=100_000_000)
    async with asyncio.timeout(20):
        while not events:
            await run(resource)
        blocked = await run(resource)
        gate.set()
        while (await run(resource)).status != AttemptStatus.SUCCEEDED:
            pass
    assert (blocked.status, blocked.error) == (AttemptStatus.UNKNOWN, "an earlier attempt's handler is still running")
    assert events == ["in", "out"] * (1 + failures), "a late success counts, and a late failure is retried"


@pytest.mark.parametrize(
    ("guarantee", "plain", "term", "status"),
    [
        (Guarantee.FENCED, False, 1, AttemptStatus.UNKNOWN),
        (Guarantee.KEYED, False, 1, AttemptStatus.UNKNOWN),
        (Guarantee.KEYED, False, 2, AttemptStatus.SUCCEEDED),
        (Guarantee.KEYED, True, 1, AttemptStatus.SUCCEEDED),
        (Guarantee.NAKED, False, 1, AttemptStatus.SUCCEEDED),
    ],
)
async def test_the_guarantee_decides_whether_a_deposed_leaders_handler_is_cancelled(
    open_python, guarantee, plain, term, status
):
    entered, gate = threading.Event(), threading.Event()

    def blocking(context, payload):
        entered.set()
        gate.wait(30)

    async def awaiting(context, payload):
        await asyncio.to_thread(blocking, context, payload)

    resource = await open_python(blocking if plain else awaiting, guarantee=guarantee, allow_duplicates=True)
    running = asyncio.create_task(run(resource, term=term))
    await asyncio.to_thread(entered.wait, 30)
    await resource.revoke(token(1))
    gate.set()
    assert (await running).status == status
