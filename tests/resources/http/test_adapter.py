"""How an HTTP API's answer, or its absence, decides the outcome of an attempt."""

import asyncio
import json
import signal
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
import pytest_asyncio

from fencepost.base.errors import ConfigurationError, DuplicateGeneration, Outcome, ResourceUnavailable, StaleLeader
from fencepost.outbox.resource import AttemptOutcome, AttemptStatus, Fence, QueryResult, QueryStatus
from fencepost.resources.common.http.client import retry_after_ns
from fencepost.resources.common.http.request import Reply, ReplyHeaders
from fencepost.resources.common.http.secrets import Secrets
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.http.answer import outcome_of
from fencepost.resources.http.effect import HttpEffect
from fencepost.resources.http.proxied import PROXY_HEADER, ProxyLink

from ...servers.http_api import HttpApi, http_api, http_api_server
from ...servers.relay import relay_to
from ...waiting import eventually_async
from ..adapters import make_adapter
from ..subjects import attempt_of, token

__all__ = ["http_api", "http_api_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

SUCCEEDED, FAILED, RETRY = AttemptStatus.SUCCEEDED, AttemptStatus.FAILED, AttemptStatus.RETRY
NOT_ATTEMPTED, UNKNOWN, DOUBT = AttemptStatus.NOT_ATTEMPTED, AttemptStatus.UNKNOWN, AttemptStatus.DOUBT
SECOND = 1_000_000_000
HOUR = 3600 * SECOND

CREDIT = HttpEffect("/credits")
ASKING = HttpEffect("/credits", query="/operations/{operation_id}")

Open = Callable[..., Any]


@pytest_asyncio.fixture
async def open_http(http_api: HttpApi) -> AsyncIterator[Open]:
    opened: list[HttpResource] = []

    async def make(effect: HttpEffect = CREDIT, **options: Any) -> HttpResource:
        options.setdefault("url", http_api.url)
        resource = make_adapter(HttpResource, "api", effects={"credit": effect}, **options)
        opened.append(resource)
        await resource.open()
        return resource

    yield make
    for resource in opened:
        await resource.close()


async def run(
    resource: HttpResource, payload: Any = None, name: str = "a", *, age_ns: int = 0, term: int = 1
) -> AttemptOutcome:
    each = attempt_of({"cents": 1} if payload is None else payload, name, 1, number=2 if age_ns else 1)
    (outcome,) = await resource.execute(token(term), f"n{term}", [each._replace(age_ns=age_ns)])
    return outcome


# -- what is sent -----------------------------------------------------------------------------------------


async def test_a_request_carries_key_token_and_payload(http_api: HttpApi, open_http: Open) -> None:
    resource = await open_http(authorization="Bearer s3cret")
    outcome = await run(resource, name='or"der\\1')
    assert json.loads(outcome.result) == {"status": 201, "body": {"place": 1}}
    ((path, headers),) = http_api.rows("requests")
    assert path == "/credits"
    assert headers["Idempotency-Key"] == '"or\\"der\\\\1"'
    assert headers["X-Fencepost-Token"] == "1.1"
    assert headers["X-Fencepost-Cluster"] == "cluster"
    assert headers["X-Fencepost-Holder"] == "n1"
    assert headers["Authorization"] == "Bearer s3cret"
    assert headers["Content-Type"] == "application/json"
    assert http_api.rows("effects") == ['or"der\\1']


async def test_values_are_escaped_in_a_path(http_api: HttpApi, open_http: Open) -> None:
    resource = await open_http(HttpEffect("/a/{name}/b?x={name}", body="{{{name}}}"))
    await run(resource, {"name": "../ü?&#%2e", "cents": 1})
    ((path, _),) = http_api.rows("requests")
    assert path == "/a/..%2F%C3%BC%3F%26%23%252e/b?x=..%2F%C3%BC%3F%26%23%252e"
    for name in ("..", ".", ""):
        assert (await run(resource, {"name": name})).status is FAILED
    assert len(http_api.rows("requests")) == 1


@pytest.mark.parametrize("name", ["ü", "a\nb", " a", "x" * 256])
async def test_an_id_that_cannot_be_sent_in_a_header_fails_without_a_request(
    http_api: HttpApi, open_http: Open, name: str
) -> None:
    outcome = await run(await open_http(), name=name)
    assert outcome.status is FAILED
    assert "cannot be sent as a key" in outcome.error
    assert "at most 255 characters" in outcome.error
    assert http_api.rows("requests") == []


async def test_the_key_header_can_be_renamed_and_unquoted(http_api: HttpApi, open_http: Open) -> None:
    await run(await open_http(key_quotes=False, key_header="X-Request-Id"))
    assert http_api.rows("requests")[0][1]["X-Request-Id"] == "a"


async def test_the_authorization_is_never_shown(open_http: Open, http_api: HttpApi) -> None:
    resource = await open_http(authorization="Bearer s3cret", url="http://127.0.0.1:1")
    with pytest.raises(ResourceUnavailable) as away:
        await run(resource)
    assert "s3cret" not in str(away.value.as_dict())
    assert "s3cret" not in (await run(await open_http(authorization="Bearer s3cret"), {"do": 401})).error
    with pytest.raises(ConfigurationError) as error:
        await open_http(authorization="s3cret\nX-Other: 1")
    assert "s3cret" not in str(error.value.as_dict())


# -- what is answered ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("status", "headers", "expected", "pause_s"),
    [
        (400, {}, FAILED, 0),
        (403, {}, FAILED, 0),
        (404, {}, FAILED, 0),
        (422, {}, FAILED, 0),
        (401, {}, NOT_ATTEMPTED, 0),
        (408, {}, RETRY, 0),
        (425, {}, RETRY, 0),
        (429, {"Retry-After": "7"}, RETRY, 7),
        (429, {"Retry-After": "99999999"}, RETRY, 3600),
        (409, {"Retry-After": "2"}, UNKNOWN, 2),
        (301, {"Location": "/elsewhere"}, UNKNOWN, 0),
        (307, {"Location": "/credits"}, UNKNOWN, 0),
        (500, {}, UNKNOWN, 0),
        (503, {"Retry-After": "5"}, UNKNOWN, 5),
    ],
)
async def test_the_http_status_decides_the_outcome_of_the_attempt(
    http_api: HttpApi, open_http: Open, status: int, headers: dict[str, str], expected: AttemptStatus, pause_s: int
) -> None:
    outcome = await run(await open_http(), {"do": status, "headers": headers, "cents": 1})
    assert (outcome.status, outcome.pause_ns) == (expected, pause_s * SECOND)
    assert str(status) in outcome.error
    assert len(http_api.rows("requests")) == 1, "redirects are not followed, and nothing is sent twice"


@pytest.mark.parametrize(
    ("status", "body", "is_reused"),
    [
        (422, "", False),
        (422, '{"error": "the IBAN does not match the name"}', False),
        (422, '{"idempotency_key": "pay-1", "request_id": "r7", "error": "the account does not exist"}', False),
        (422, '{"error": "no transfers to Turkey: use another bank"}', False),
        (400, '{"error": "the header Idempotency-Key is missing"}', False),
        (422, '{"error": "Pix key does not exist"}', False),
        (422, "Payout refused (request id 81f)", False),
        (409, '{"error": "insufficient funds"}', False),
        (409, '{"error": "this payment was already processed"}', True),
        (422, "the body does not match the idempotency key", True),
        (422, '{"title": "Idempotency-Key is already used"}', True),
        (422, '{"errors": {"idempotency_key": "already_used"}}', True),
        (422, "padding " * 100 + "This key belongs to a different request", True),
        (400, '{"error": {"type": "idempotency_error"}}', True),
        (400, '{"code": "IDEMPOTENCY_KEY_REUSED"}', True),
        (409, '{"name": "DUPLICATE_REQUEST_ID"}', True),
    ],
)
def test_a_refusal_mentions_the_key_only_if_the_answer_blames_it(status: int, body: str, is_reused: bool) -> None:
    reply = Reply(status, ReplyHeaders([]), body.encode())
    outcome = outcome_of(reply, 10_000, 0, Secrets("http://127.0.0.1", (), ()), "failed")
    assert outcome.status is FAILED
    assert outcome.error.startswith("its key was used for another request: " * is_reused + f"HTTP {status}")


def test_the_proxy_reports_a_reused_key_in_the_same_words() -> None:
    reply = Reply(422, ReplyHeaders([(PROXY_HEADER.lower(), "OPERATION_ID_REUSED")]), b"{}")
    assert "its key was used for another request" in ProxyLink("api", "", None).outcome(reply).error


def test_retry_after_may_be_a_date() -> None:
    now_ns = 784111777 * SECOND  # Sun, 06 Nov 1994 08:49:37 GMT
    assert retry_after_ns({"Retry-After": "Sun, 06 Nov 1994 08:49:47 GMT"}, now_ns) == 10 * SECOND
    for value in ("Sun, 06 Nov 1994 08:49:17 GMT", "soon", "-5", ""):
        assert retry_after_ns({"Retry-After": value}, now_ns) == 0


async def test_an_oversized_answer_is_truncated_and_the_effect_succeeds(http_api: HttpApi, open_http: Open) -> None:
    outcome = await run(await open_http(answer_bytes_max=1000), {"do": "drip", "cents": 1})
    assert outcome.status is SUCCEEDED
    assert json.loads(outcome.result) == {"status": 200, "body": None, "cut": True}
    assert http_api.rows("effects") == ["a"]


async def test_an_answer_that_the_request_is_still_in_progress_is_not_a_failure(
    http_api: HttpApi, open_http: Open
) -> None:
    first, second = await open_http(), await open_http()
    order = {"do": "hold", "cents": 1}
    under_way = asyncio.create_task(run(first, order))
    await eventually_async(lambda: (http_api.folder / "held").exists(), within_s=30, what="the API holds the request")
    busy = await run(second, order)
    assert (busy.status, busy.pause_ns) == (UNKNOWN, 2 * SECOND)
    assert "in progress with the same key" in busy.error
    (http_api.folder / "go").touch()
    assert (await under_way).status is SUCCEEDED
    after = await run(second, order)
    assert (after.status, after.replayed) == (SUCCEEDED, True)
    assert http_api.rows("effects") == ["a"]


# -- errors that the API stores under the key --


@pytest.mark.parametrize("do", ["stored-500", "lost-500"])
async def test_an_error_that_the_api_replays_for_the_key_leaves_the_command_in_doubt(
    http_api: HttpApi, open_http: Open, do: str
) -> None:
    resource = await open_http()
    first = await run(resource, {"do": do, "cents": 1})
    again = await run(resource, {"do": do, "cents": 1}, age_ns=SECOND)
    assert (first.status, again.status) == (UNKNOWN, DOUBT)
    assert "keeps this answer" in again.error


@pytest.mark.parametrize(("do", "expected"), [("stored-500", FAILED), ("lost-500", SUCCEEDED)])
async def test_a_query_settles_a_command_whose_error_the_api_replays(
    http_api: HttpApi, open_http: Open, do: str, expected: AttemptStatus
) -> None:
    resource = await open_http(ASKING)
    await run(resource, {"do": do, "cents": 1})
    again = await run(resource, {"do": do, "cents": 1}, age_ns=SECOND)
    # Whether the query finds success or failure, the retry reports the outcome of the first attempt.
    assert (again.status, again.replayed) == (expected, True)


async def test_repeated_identical_errors_are_taken_as_replays_of_a_stored_response(open_http: Open) -> None:
    resource = await open_http(stored_errors=3)
    found = [(await run(resource, {"do": 500, "cents": 1})).status for _ in range(3)]
    assert found == [UNKNOWN, UNKNOWN, DOUBT]
    # A repeated 503 may come from a gateway, so it never counts as a response that the API has stored.
    assert {(await run(resource, {"do": 503, "cents": 1}, "b")).status for _ in range(6)} == {UNKNOWN}


# -- no answer ------------------------------------------------------------------------------------------------


@pytest.mark.scenario("S53")
async def test_an_unreachable_server_means_not_attempted(open_http: Open) -> None:
    """The endpoint is down, so nothing more is sent until it has been claimed again."""
    with pytest.raises(ResourceUnavailable, match="cannot be reached") as away:
        await run(await open_http(url="http://127.0.0.1:1"))
    assert away.value.outcome is Outcome.RETRY


@pytest.mark.parametrize("do", ["die-before", "die-after"])
async def test_the_outcome_is_unknown_if_the_server_is_killed_during_a_request(
    http_api: HttpApi, open_http: Open, do: str
) -> None:
    resource = await open_http()
    lost = await run(resource, {"do": do, "cents": 1})
    assert lost.status is UNKNOWN
    assert http_api.process is not None
    http_api.process.wait()
    with pytest.raises(ResourceUnavailable):
        await run(resource, {"do": do, "cents": 1}, "b")
    await http_api.start()
    if do == "die-before":
        assert http_api.rows("effects") == []
        return
    again = await run(resource, {"do": do, "cents": 1}, age_ns=SECOND)
    assert (again.status, again.replayed) == (SUCCEEDED, True)
    assert http_api.rows("effects") == ["a"]


@pytest.mark.parametrize("delivered", [True, False])
async def test_a_request_on_a_cut_connection_is_unknown_and_its_retry_applies_it_once(
    http_api: HttpApi, open_http: Open, delivered: bool
) -> None:
    async with relay_to(http_api.port) as relay:
        resource = await open_http(url=f"http://127.0.0.1:{relay.port}")
        relay.cut_at(b"POST", delivered=delivered)
        assert (await run(resource)).status is UNKNOWN
        assert http_api.rows("effects") == ["a"] * delivered
        again = await run(resource, age_ns=SECOND)
        assert (again.status, again.replayed) == (SUCCEEDED, delivered)
        assert http_api.rows("effects") == ["a"]
        await resource.close()


async def test_a_frozen_server_times_out_and_its_late_effect_is_recognised(http_api: HttpApi, open_http: Open) -> None:
    resource = await open_http(answer_timeout_ns=SECOND // 5)
    # Opens a connection, so that the next request is sent although the server is frozen.
    await run(resource, name="first")
    assert http_api.process is not None
    http_api.process.send_signal(signal.SIGSTOP)
    try:
        outcome = await run(resource)
        assert outcome.status is UNKNOWN
    finally:
        http_api.process.send_signal(signal.SIGCONT)
    patient = await open_http()

    async def succeeded() -> bool:
        return (await run(patient, age_ns=SECOND)).status is SUCCEEDED

    await eventually_async(succeeded, within_s=30, what="it is applied")
    assert http_api.rows("effects") == ["first", "a"]


# -- the horizon ----------------------------------------------------------------------------------------------


@pytest.mark.scenario("S50")
async def test_nothing_is_resent_once_the_idempotency_key_may_have_expired(http_api: HttpApi, open_http: Open) -> None:
    """After the horizon the API may have forgotten the key, so a retry could apply the effect twice."""
    resource = await open_http()
    assert (await run(resource)).status is SUCCEEDED
    http_api.forget()
    assert (await run(resource, age_ns=23 * HOUR + 1)).status is DOUBT
    assert http_api.rows("effects") == ["a"]
    assert (await run(resource, age_ns=23 * HOUR)).status is SUCCEEDED
    assert http_api.rows("effects") == ["a", "a"], "inside the horizon it is the API that has to recognise it"


async def test_past_the_retry_horizon_the_api_is_queried_instead_of_called_again(
    http_api: HttpApi, open_http: Open
) -> None:
    resource = await open_http(ASKING)
    await run(resource)
    http_api.forget()
    known = await run(resource, age_ns=24 * HOUR)
    assert (known.status, known.replayed) == (SUCCEEDED, True)
    assert http_api.rows("effects") == ["a"]
    never = await run(resource, name="b", age_ns=24 * HOUR)
    assert (never.status, never.replayed) == (SUCCEEDED, False)
    assert http_api.rows("effects") == ["a", "b"]


@pytest.mark.parametrize(
    ("status", "body", "expected"),
    [
        (200, {"applied": True}, SUCCEEDED),
        (200, {"any": "thing"}, SUCCEEDED),
        (200, {"applied": None}, DOUBT),
        (403, {}, DOUBT),
        (500, {}, NOT_ATTEMPTED),
        (429, {}, NOT_ATTEMPTED),
    ],
)
async def test_query_answers_are_interpreted(
    http_api: HttpApi, open_http: Open, status: int, body: Any, expected: AttemptStatus
) -> None:
    http_api.says(status, body)
    outcome = await run(await open_http(ASKING), age_ns=24 * HOUR)
    assert outcome.status is expected
    assert http_api.rows("effects") == []


async def test_a_later_leader_may_query_an_operation_in_doubt(http_api: HttpApi, open_http: Open) -> None:
    resource = await open_http(ASKING)
    await run(resource)
    answer = await resource.query(attempt_of({}, "a"))
    assert (answer.found, json.loads(answer.result)) == (
        QueryStatus.APPLIED,
        {"status": 200, "body": {"applied": True}},
    )
    assert await resource.query(attempt_of({}, "b")) == QueryResult(QueryStatus.NOT_APPLIED)
    assert not resource.absence_is_final, "it may still be on its way to the API"
    http_api.says(500, {})
    with pytest.raises(ResourceUnavailable, match="500"):
        await resource.query(attempt_of({}, "a"))
    http_api.says(403, {})
    assert await resource.query(attempt_of({}, "a")) == QueryResult(QueryStatus.UNKNOWN)
    assert await (await open_http(CREDIT)).query(attempt_of({}, "a")) == QueryResult(QueryStatus.UNKNOWN)


# -- the token in this process ----------------------------------------------------------------------------------


async def test_a_lower_token_of_this_process_is_refused_before_anything_is_sent(
    http_api: HttpApi, open_http: Open
) -> None:
    resource = await open_http()
    assert await resource.claim(token(5), "n5") is None
    assert await resource.claim(token(6), "n6") == Fence(token(5), "n5")
    with pytest.raises(StaleLeader):
        await run(resource, term=5)
    with pytest.raises(DuplicateGeneration):
        await resource.claim(token(6), "n7")
    assert await resource.fence() == Fence(token(6), "n6")
    assert http_api.rows("requests") == []


@pytest.mark.parametrize(
    "effect",
    [
        HttpEffect("credits"),
        HttpEffect("/a b"),
        HttpEffect("/{a b}"),
        HttpEffect("/a", method="GET"),
        HttpEffect("/a", query="a"),
        HttpEffect("/a", body="{"),
    ],
)
def test_an_invalid_effect_is_refused(effect: HttpEffect) -> None:
    with pytest.raises(ConfigurationError, match="effect 'credit'"):
        make_adapter(HttpResource, "api", url="http://127.0.0.1", effects={"credit": effect})
