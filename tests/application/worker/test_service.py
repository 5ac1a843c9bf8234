"""A `service` resource with a worker: handlers behave as in a node, and only a worker's own reply counts."""

import asyncio
import json
import threading
from contextlib import closing
from typing import Any

import pytest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Mount

from fencepost import (
    DuplicateGeneration,
    Permanent,
    ResourceUnavailable,
    Retryable,
    StaleLeader,
    Worker,
    WrongCluster,
)
from fencepost.base.errors import Outcome
from fencepost.base.times import FOREVER_NS
from fencepost.outbox.resource import QUERY_FAILED, AttemptStatus, AttemptWithMetadata, QueryStatus
from fencepost.outbox.state.codec import OMITTED_RESULT
from fencepost.resources.service import adapter
from fencepost.resources.service.adapter import ServiceEffect
from fencepost.resources.service.protocol import REPLY_BYTES_MAX

from ...resources.subjects import attempt_of, token
from ...waiting import eventually_async
from .processes import SECRET
from .serving import execute, leader, outbox_of, served, service


def echo(context: Any, payload: Any) -> Any:
    return list(payload) if isinstance(payload, bytes) else payload


def raising(error: BaseException) -> Any:
    def handler(*_: Any) -> None:
        raise error

    return handler


async def test_context_and_metadata_reach_the_handler() -> None:
    seen, metadata = [], {"tenant": "ü", "traceparent": f"00-{'1' * 32}-{'2' * 16}-01"}
    attempt = AttemptWithMetadata.of(attempt_of({}, "ä", 7, lane="l", number=3), metadata)
    async with service(outbox_of(lambda context, _: seen.append(context))) as resource:
        await resource.execute(token(2**63, 2), "n1", [attempt])
    (context,) = seen
    assert (context.operation_id, context.index, context.lane, context.attempt) == ("ä", 7, "l", 3)
    assert (context.token, context.holder, context.cluster_id) == (token(2**63, 2), "n1", "cluster")
    assert context.metadata == metadata


@pytest.mark.parametrize(
    ("payload", "result"),
    [
        (
            b' {"b": 0.1234567890123456789012, "a": 1180591620717411303425}\n',
            b'{"a":1180591620717411303425,"b":0.1234567890123456789012}',
        ),
        (b"null", b"null"),
        (b"\xff\x00", b"[255,0]"),
        (b"", b"[]"),
        (b'"%s"' % (b"x" * 70_000), OMITTED_RESULT),
    ],
    ids=["exact numbers", "null", "bytes", "empty", "result too large"],
)
async def test_payloads_and_results_are_exact(payload: bytes, result: bytes) -> None:
    async with service(outbox_of(echo)) as resource:
        assert (await execute(resource, payload))[:2] == (AttemptStatus.SUCCEEDED, result)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (Permanent("declined"), (AttemptStatus.FAILED, "declined", 0)),
        (Retryable("busy", after_s=2), (AttemptStatus.RETRY, "busy", 2_000_000_000)),
        (ValueError("\ud800"), (AttemptStatus.UNKNOWN, "ValueError: \\ud800", 0)),
        (SystemExit(3), (AttemptStatus.UNKNOWN, "SystemExit: 3", 0)),
    ],
)
async def test_exceptions_become_outcomes(error: BaseException, expected: tuple[Any, ...], caplog) -> None:
    caplog.set_level("CRITICAL", "fencepost")  # pytest-xdist cannot send a captured traceback with a lone surrogate.
    async with service(outbox_of(raising(error))) as resource:
        outcome = await execute(resource)
    assert (outcome.status, outcome.error, outcome.pause_ns) == expected


@pytest.mark.parametrize("final", [False, True])
async def test_worker_says_whether_a_rejection_is_final(final: bool) -> None:
    async with service(outbox_of(raising(Permanent("declined", final=final)))) as resource:
        outcome = await execute(resource)
    assert (outcome.status, outcome.error, outcome.final) == (AttemptStatus.FAILED, "declined", final)


@pytest.mark.parametrize("rejection", [StaleLeader, DuplicateGeneration, WrongCluster])
async def test_rejected_token_reaches_the_leader(rejection: type[Exception]) -> None:
    outbox = outbox_of(raising(rejection("no")), "fenced")
    outbox.claim(resource="shop")(raising(rejection("no claim")))
    async with service(outbox, "fenced") as resource:
        with pytest.raises(rejection, match="no claim"):
            await resource.claim(token(1), "n1")
        with pytest.raises(rejection):
            await execute(resource)


async def test_query_answer_not_applied_is_final_only_with_a_claim_hook() -> None:
    for hook, final in ((None, False), (lambda _: None, True), (raising(OSError("down")), None)):
        outbox = outbox_of(echo, "fenced")
        if hook:
            outbox.claim(resource="shop")(hook)
        async with service(outbox, "fenced") as resource:
            if final is None:
                with pytest.raises(ResourceUnavailable, match="'shop': its claim hook raised OSError: down"):
                    await resource.claim(token(1), "n1")
            else:
                await resource.claim(token(1), "n1")
            assert resource.absence_is_final is bool(final)


async def test_leader_waits_for_the_handlers_own_timeout() -> None:
    async with service(outbox_of(lambda context, _: context.deadline, timeout_s=500)) as resource:
        await resource.claim(token(1), "n1")
        assert json.loads((await execute(resource)).result) > asyncio.get_running_loop().time() + 100


@pytest.mark.parametrize("cluster_ns", [0, FOREVER_NS])
async def test_a_handler_may_have_an_endless_timeout(cluster_ns: int) -> None:
    outbox = outbox_of(lambda *_: 5, timeout_s=float("inf"))
    async with service(outbox, effects={"credit": ServiceEffect(cluster_ns)}) as resource:
        await resource.claim(token(1), "n1")
        assert (await execute(resource)).result == b"5"


async def test_the_result_of_a_call_that_timed_out_is_returned_to_the_next_attempt() -> None:
    calls, entered, go = [], threading.Event(), threading.Event()

    def slow(context: Any, _: Any) -> int:
        calls.append(context.attempt)
        entered.set()
        go.wait(60)
        return 5

    with closing(Worker(outbox_of(slow), secret=SECRET)) as worker:
        async with served(worker.asgi()) as url, leader(url) as patient:
            async with leader(url, effects={"credit": ServiceEffect(20_000_000)}) as hasty:
                while (outcome := await execute(hasty)).status is AttemptStatus.NOT_ATTEMPTED:
                    pass  # On a busy machine, the thread may not have started in time.
            assert outcome.status is AttemptStatus.UNKNOWN
            go.set()
            assert (await execute(patient, number=2)).result == b"5"
    assert calls == [1]


async def test_query_resolves_a_crashed_naked_effect_and_an_attempt_past_the_horizon_is_in_doubt() -> None:
    outbox = outbox_of(raising(OSError()), query=lambda _, payload: payload)
    async with service(outbox, "naked") as resource:
        assert (await execute(resource, 7))[:2] == (AttemptStatus.SUCCEEDED, b"7")
        assert (await execute(resource, False)).status is AttemptStatus.UNKNOWN
        assert (await resource.query(attempt_of(False))).found is QueryStatus.NOT_APPLIED
    async with service(outbox, horizon_ns=1) as resource:
        (outcome,) = await resource.execute(token(1), "n1", [attempt_of(None)._replace(age_ns=2)])
        assert outcome.status is AttemptStatus.DOUBT


async def test_query_that_raises_or_hangs_has_failed_and_occupies_only_one_thread() -> None:
    calls, go = [], threading.Event()

    def find(context: Any, _: Any) -> None:
        calls.append(context.operation_id)
        if context.operation_id == "raises":
            raise OSError("away")
        go.wait(60)

    effects = {"credit": ServiceEffect(20_000_000)}
    async with service(outbox_of(echo, query=find)) as resource:
        await resource.claim(token(1), "n1")
        assert await resource.query(attempt_of(None, "raises")) is QUERY_FAILED
    async with service(outbox_of(echo, query=find), effects=effects) as resource:
        await resource.claim(token(1), "n1")
        try:
            while "hangs" not in calls:  # On a busy machine, the thread may not start in time.
                assert await resource.query(attempt_of(None, "hangs")) is QUERY_FAILED
            assert await resource.query(attempt_of(None, "hangs")) is QUERY_FAILED
        finally:
            go.set()
    assert calls == ["raises", "hangs"]


async def test_a_resource_that_promises_a_stronger_guarantee_than_its_worker_is_refused() -> None:
    async with service(outbox_of(echo, "naked"), "keyed") as resource:
        with pytest.raises(ResourceUnavailable, match="takes the resource for keyed, but its handlers are naked"):
            await resource.claim(token(1), "n1")
        assert (await execute(resource)).status is AttemptStatus.NOT_ATTEMPTED


async def test_an_effect_that_the_worker_lacks_is_reported_and_its_commands_wait_until_it_is_deployed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(adapter, "DESCRIBE_INTERVAL_S", 0.01)
    new = outbox_of(echo)
    new.effect("refund", resource="shop", payload=Any)(echo)
    with closing(Worker(outbox_of(echo), secret=SECRET)) as first, closing(Worker(new, secret=SECRET)) as second:
        copies = [first.asgi()]
        async with served(lambda *request: copies[-1](*request)) as url, leader(url) as resource:
            await resource.claim(token(1), "n1")
            assert resource.missing_effects == {"refund"}
            outcome = await execute(resource, effect="refund")
            assert (outcome.status, "no effect 'refund' yet" in outcome.error) == (AttemptStatus.NOT_ATTEMPTED, True)
            copies.append(second.asgi())
            await eventually_async(lambda: not resource.missing_effects, within_s=30, what="the next description")
            assert (await execute(resource, effect="refund")).status is AttemptStatus.SUCCEEDED


@pytest.mark.parametrize(
    ("status", "body"),
    [
        (200, "<html>Welcome</html>"),
        (200, '{"outcome": "done"}'),
        (200, '{"call": "an earlier one", "outcome": "done"}'),
        (200, '{"call": "ID", "outcome": "retry", "after_s": -1}'),
        (200, '{"call": "ID", "outcome": "done"}' + " " * REPLY_BYTES_MAX),
        (400, '{"outcome": "failed"}'),
        (404, ""),
        (429, ""),
        (503, "no healthy upstream"),
    ],
    ids=lambda value: str(value)[:40],
)
async def test_load_balancer_error_is_unknown_and_later_commands_wait(status: int, body: str) -> None:
    actions = []

    async def balancer(scope: Any, receive: Any, send: Any) -> None:
        request = Request(scope, receive)
        actions.append((await request.json())["action"])
        await Response(body.replace("ID", request.headers["fencepost-call"]), status)(scope, receive, send)

    async with served(balancer) as url, leader(url) as resource:
        assert (await execute(resource)).status is AttemptStatus.UNKNOWN
        with pytest.raises(ResourceUnavailable) as raised:
            await execute(resource, operation_id="b")
    assert (raised.value.outcome, actions) == (Outcome.RETRY, ["execute", "describe"])


async def test_refused_connection_is_not_an_attempt() -> None:
    async with served(Response()) as url:
        pass
    async with leader(url, "naked") as resource:
        with pytest.raises(ResourceUnavailable, match="no worker answers") as raised:
            await execute(resource)
    assert raised.value.outcome is Outcome.RETRY


async def test_a_worker_can_be_mounted_in_a_starlette_application() -> None:
    with closing(Worker(outbox_of(echo), secret=SECRET)) as worker:
        app = Starlette(routes=[Mount("/fencepost", worker.asgi())])
        async with served(app) as url, leader(f"{url}/fencepost") as resource:
            assert (await execute(resource, 1)).result == b"1"
