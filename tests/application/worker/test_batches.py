"""Several commands in one call: each has its own outcome, and what cannot share a call is sent in smaller ones."""

import asyncio
import json
import math
import threading
from contextlib import asynccontextmanager, closing

import pytest
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from fencepost import Permanent, ResourceUnavailable, Retryable, StaleLeader, Worker, WrongCluster
from fencepost.base.errors import Outcome
from fencepost.outbox.resource import AttemptStatus, AttemptWithMetadata
from fencepost.outbox.state.causes import Cause
from fencepost.resources.common.outcomes import BEHIND
from fencepost.resources.service import adapter
from fencepost.resources.service.adapter import ServiceEffect
from fencepost.resources.service.settings import Settings

from ...resources.subjects import attempt_of, token
from .processes import SECRET
from .serving import execute, leader, outbox_of, served

ERRORS = {"no": Permanent, "later": Retryable, "crash": OSError, "stale": StaleLeader, "foreign": WrongCluster}


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(adapter, "SPLIT_S", math.inf)


def obey(context, payload):
    if isinstance(payload, str) and payload in ERRORS:
        raise ERRORS[payload](payload)
    return payload


async def obey_async(context, payload):
    return obey(context, payload)


def batch(*payloads):
    return [attempt_of(payload, f"op{index}", index) for index, payload in enumerate(payloads, 1)]


@asynccontextmanager
async def balanced(outbox, intercept=lambda call, request: None, **options):
    """Yield a resource and the number of commands in each call. ``intercept`` may answer in the worker's place."""
    sizes = []

    async def balancer(scope, receive, send):
        request = Request(scope, receive)
        body, call = await request.body(), await request.json()
        if call["action"].startswith("execute"):
            sizes.append(len(call.get("commands", [None])))

        async def replay():
            return {"type": "http.request", "body": body}

        await (intercept(call, request) or worker.asgi())(scope, replay, send)

    with closing(Worker(outbox, secret=SECRET)) as worker:
        async with served(balancer) as url, leader(url, **{"batch_limit": 32, **options}) as resource:
            await resource.claim(token(1), "n1")
            yield resource, sizes


async def statuses(resource, attempts):
    return " ".join(each.status.name for each in await resource.execute(token(1), "n1", attempts))


@pytest.mark.parametrize("handler", [obey, obey_async])
async def test_each_command_of_a_call_has_its_own_outcome(handler):
    attempts = [attempt_of(1, "absent", effect="refund"), *batch(7, "no", "later", "crash", [8])]
    async with balanced(outbox_of(handler)) as (resource, sizes):
        outcomes = await resource.execute(token(1), "n1", attempts)
    assert " ".join(each.status.name for each in outcomes) == "NOT_ATTEMPTED SUCCEEDED FAILED RETRY UNKNOWN SUCCEEDED"
    assert (outcomes[1].result, outcomes[2].error, outcomes[5].result, sizes) == (b"7", "no", b"[8]", [6])


async def test_commands_of_a_call_run_side_by_side_with_their_own_metadata():
    together = threading.Barrier(3)

    def meet(context, _):
        together.wait(20)
        return context.metadata["tenant"]

    attempts = [AttemptWithMetadata.of(each, {"tenant": each.operation_id}) for each in batch(0, 0, 0)]
    async with balanced(outbox_of(meet)) as (resource, _):
        outcomes = await resource.execute(token(1), "n1", attempts)
    assert [each.result for each in outcomes] == [b'"op1"', b'"op2"', b'"op3"']


async def test_a_call_never_has_two_commands_of_one_lane():
    attempts = [attempt_of(0, name, lane=name[0]) for name in ("a1", "a2", "b1")]
    async with balanced(outbox_of(obey)) as (resource, sizes):
        assert (await statuses(resource, attempts), sizes) == ("SUCCEEDED NOT_ATTEMPTED SUCCEEDED", [2])


async def test_a_command_that_hangs_times_out_alone():
    async def hang(*_):
        await asyncio.Event().wait()

    outbox = outbox_of(obey)
    outbox.effect("refund", resource="shop", payload=int)(hang)
    effects = {"credit": ServiceEffect(), "refund": ServiceEffect(50_000_000)}
    async with balanced(outbox, effects=effects) as (resource, _):
        outcomes = [BEHIND]
        while outcomes[0].status is AttemptStatus.NOT_ATTEMPTED:  # On a busy machine, it may not have started in time.
            outcomes = await resource.execute(token(1), "n1", [attempt_of(1, effect="refund"), *batch(2)])
    assert (outcomes[0].error, outcomes[1].result) == ("no answer within 0.05 s", b"2")


@pytest.mark.parametrize("rejection", ["stale", "foreign"])
@pytest.mark.parametrize("batch_limit", [1, 32])
async def test_rejected_token_in_a_batch_keeps_the_other_outcomes_and_is_raised_next(rejection, batch_limit):
    async with balanced(outbox_of(obey, "fenced"), batch_limit=batch_limit, guarantee="fenced") as (resource, _):
        assert await statuses(resource, batch(1, rejection)) == "SUCCEEDED NOT_ATTEMPTED"
        with pytest.raises(ERRORS[rejection]):
            await execute(resource, 1)


async def test_worker_of_a_keyed_resource_cannot_depose_the_leader():
    def older_worker(call, request):
        if call["action"] == "execute":
            return JSONResponse({"call": request.headers[adapter.protocol.CALL_HEADER], "outcome": "stale_leader"})
        return None

    async with balanced(outbox_of(obey), older_worker) as (resource, _):
        assert await statuses(resource, batch(1)) == "UNKNOWN"


@pytest.mark.parametrize(("status", "outcome"), [(400, "not_attempted"), (200, "missing")])
async def test_older_worker_behind_the_same_balancer_gets_single_calls(status, outcome):
    def older(call, request):
        if call["action"] == "execute_batch":
            return JSONResponse({"call": request.headers["fencepost-call"], "outcome": outcome}, status)

    async with balanced(outbox_of(obey), older) as (resource, sizes):
        assert (await statuses(resource, batch(1, 2)), sizes) == ("SUCCEEDED SUCCEEDED", [2, 1, 1])
        assert resource.batch_limit == 1
        await resource.claim(token(1), "n1")
        assert resource.batch_limit == 32


@pytest.mark.parametrize(("outcome", "expected"), [("retry", "RETRY RETRY"), ("failed", "FAILED FAILED")])
async def test_outcome_of_the_whole_reply_holds_for_every_command(outcome, expected):
    def refuse(call, request):
        if call["action"] == "execute_batch":
            return JSONResponse({"call": request.headers["fencepost-call"], "outcome": outcome})

    async with balanced(outbox_of(obey), refuse) as (resource, sizes):
        assert (await statuses(resource, batch(1, 2)), sizes, resource.batch_limit) == (expected, [2], 32)


async def test_worker_that_describes_no_batches_gets_none():
    def older(call, request):
        if call["action"] == "describe":
            return JSONResponse({"call": request.headers["fencepost-call"], "outcome": "done"})

    async with balanced(outbox_of(obey), older) as (resource, sizes):
        assert (await statuses(resource, batch(1, 2)), sizes) == ("SUCCEEDED SUCCEEDED", [1, 1])


async def test_rest_of_a_split_batch_returns_to_the_dispatcher_after_a_while(monkeypatch):
    monkeypatch.setattr(adapter, "SPLIT_S", -1)
    async with balanced(outbox_of(obey), batch_limit=2) as (resource, _):
        assert (await resource.execute(token(1), "n1", batch(1, 2, 3)))[2] is BEHIND


def small_bodies(call, request):
    return Response("<h1>Request Entity Too Large</h1>", 413) if len(json.dumps(call)) > 30_000 else None


async def test_batch_that_is_too_large_for_the_balancer_is_split():
    async with balanced(outbox_of(obey), small_bodies) as (resource, sizes):
        assert (await statuses(resource, batch(*["x" * 10_000] * 4)), sizes) == (" ".join(["SUCCEEDED"] * 4), [4, 2, 2])
        assert await statuses(resource, batch(1, "x" * 40_000, 2)) == "SUCCEEDED RETRY SUCCEEDED"


async def test_naked_call_that_is_too_large_for_the_balancer_was_not_applied():
    async with balanced(outbox_of(obey, "naked"), small_bodies, guarantee="naked", batch_limit=1) as (resource, _):
        outcome = await execute(resource, "x" * 40_000)
    assert (outcome.status, "client_max_body_size" in outcome._remedy) == (AttemptStatus.RETRY, True)


async def test_large_payloads_are_spread_over_calls_and_large_results_all_arrive():
    async with balanced(outbox_of(lambda *_: "r" * 65_000)) as (resource, sizes):
        outcomes = await resource.execute(token(1), "n1", batch(*[1] * 30, "x" * 300_000, "x" * 300_000))
    assert ({len(each.result) for each in outcomes}, sizes) == ({65_002}, [31, 1])


async def test_commands_past_the_horizon_or_with_a_bad_payload_stay_out_of_the_batch():
    attempts = batch(1, 2, 3, b"[1e999]", 5, 6)
    attempts[2] = attempts[2]._replace(age_ns=2)
    async with balanced(outbox_of(obey), horizon_ns=1) as (resource, sizes):
        assert await statuses(resource, attempts) == "SUCCEEDED SUCCEEDED DOUBT FAILED SUCCEEDED SUCCEEDED"
    assert sizes == [2, 2]


@pytest.mark.parametrize(
    "body", ["bad gateway", '{"call": "ID", "outcome": "done", "outcomes": [{"outcome": "done"}]}']
)
async def test_lost_answer_leaves_every_command_of_its_call_unknown(body):
    def lose(call, request):
        if call["action"] == "execute_batch":
            return Response(body.replace("ID", request.headers["fencepost-call"]), 502)

    async with balanced(outbox_of(obey), lose, batch_limit=2) as (resource, _):
        with pytest.raises(ResourceUnavailable) as raised:
            await statuses(resource, batch(1, 2))
        await resource.claim(token(1), "n1")
        assert await statuses(resource, batch(1, 2, 3)) == "UNKNOWN UNKNOWN SUCCEEDED"
    assert raised.value.outcome is Outcome.UNKNOWN


@pytest.mark.parametrize(("status", "cause"), [(502, Cause.WORKER_LOST), (504, Cause.WORKER_SLOW)])
async def test_only_a_call_that_broke_off_counts_as_a_lost_worker(status, cause):
    def lose(call, request):
        return Response("timed out after 1s", status) if call["action"].startswith("execute") else None

    async with balanced(outbox_of(obey), lose, batch_limit=2) as (resource, _):
        with pytest.raises(ResourceUnavailable) as raised:
            await resource.execute(token(1), "n1", batch(1, 2))
        await resource.claim(token(1), "n1")
        [alone] = await resource.execute(token(1), "n1", batch(1))
    assert (raised.value.cause, alone._causes) == (cause, (cause,))


@pytest.mark.parametrize(
    ("outcome", "named", "causes"),
    [
        ("failed", "id_reused", (Cause.ID_REUSED,)),
        ("failed", "superseded", (Cause.SUPERSEDED,)),
        ("not_attempted", "unknown_field", (Cause.UNKNOWN_FIELD,)),
        ("failed", "", ()),
        ("failed", "dropped", ()),
        ("retry", "id_reused", ()),
    ],
)
async def test_worker_names_a_cause_in_its_own_field_and_never_by_its_error(outcome, named, causes):
    def refuse(call, request):
        if call["action"] == "execute":
            reply = {"outcome": outcome, "cause": named, "error": "OPERATION_ID_REUSED: no answer from a worker"}
            return Response(json.dumps({"call": request.headers["fencepost-call"], **reply}))

    async with balanced(outbox_of(obey), refuse) as (resource, _):
        [refused] = await resource.execute(token(1), "n1", batch(1))
    assert refused._causes == causes


async def test_deposed_leader_sends_no_batch():
    async with balanced(outbox_of(obey)) as (resource, sizes):
        await resource.revoke(token(1))
        assert (await statuses(resource, batch(1, 2)), sizes) == ("NOT_ATTEMPTED NOT_ATTEMPTED", [])


def test_naked_resource_takes_no_batches():
    settings = Settings(name="shop", url="http://shop", guarantee_name="naked", allow_duplicates=True, batch_limit=2)
    assert [key for key, _ in settings.validate({})] == ["batch_limit"]
