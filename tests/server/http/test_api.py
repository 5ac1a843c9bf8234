"""The HTTP API of a single node."""

import asyncio
import dataclasses
import gc
import gzip
import json
from urllib.parse import quote

import pytest
import pytest_asyncio

from fencepost import Client, Command, NoLeader, OperationIdExpired, OperationIdReused, PermissionDenied, Wait
from fencepost.base.errors import CommandInvalid
from fencepost.outbox.requests import Answer, AnswerStatus
from fencepost.raft.core.messages import Stalled
from fencepost.server.http import backend, commands
from fencepost.transport.http import connection as http_connection

from ...own_network import in_own_network
from ...waiting import eventually_async
from .world import CREDIT, JSON, WAITS, batch, events_until, ledger, problem, single_node, submit

pytestmark = pytest.mark.slow


@pytest_asyncio.fixture
async def http(tmp_path):
    async with single_node(tmp_path) as client:
        yield client


async def reaches(http, key, state):
    async def look():
        return (await http.get(f"/v1/commands/{key}")).json().get("state") == state

    await eventually_async(look, within_s=30, what=state)


async def test_a_command_is_executed_once_whether_its_id_is_in_a_header_or_the_body(http):
    first = await submit(http, '"a"', wait="done")
    assert (first.status_code, first.json()["state"], first.json()["replayed"]) == (200, "succeeded", False)
    for again in (await submit(http, "a"), await http.post("/v1/commands", json={**CREDIT, "id": "a"})):
        assert (again.json(), again.headers["idempotent-replayed"]) == (first.json() | {"replayed": True}, "true")
    async with http.cluster.client() as client:
        assert (await client.submit(Command("a", "ledger", "credit", "", {"cents": 1}), wait=Wait.DONE)).replayed
    assert problem(await submit(http, "a", CREDIT | {"lane": "other"})) == (422, "OPERATION_ID_REUSED")
    assert problem(await http.post("/v1/commands", json=CREDIT)) == (400, "COMMAND_INVALID")
    failed = (await submit(http, "b", CREDIT | {"payload": {"cents": 0}}, wait="done")).json()
    assert (failed["state"], "CHECK" in failed["error"]) == ("failed", True)
    assert ledger(http) == [1]
    for _ in range(2):
        await http.post("/v1/commands?generate_id=true&wait=done", json=CREDIT)
    assert ledger(http) == [1, 1, 1]


async def test_get_can_wait_until_the_command_ends(http, monkeypatch):
    monkeypatch.setattr(commands, "_REREAD_S", 3600)
    await submit(http, "a", WAITS)
    waiting = asyncio.ensure_future(http.get("/v1/commands/a?wait=done&timeout=1h"))
    assert (await http.get("/v1/commands/a?wait=done&timeout=20ms")).json()["state"] == "committed"
    assert not waiting.done()
    await http.post("/v1/commands/a/cancel")
    assert (await waiting).json()["state"] == "cancelled"
    assert problem(await http.get("/v1/commands/unknown?wait=done")) == (404, "NOT_FOUND")


async def test_repeat_of_a_waiting_request_shares_its_answer_or_gets_409(http, monkeypatch):
    late = await submit(http, "a", WAITS, wait="done", timeout="0.001ms")
    assert (*problem(late), late.json()["outcome"], late.json()["id"]) == (504, "OUTCOME_UNKNOWN", "unknown", "a")
    waiting = asyncio.gather(*(submit(http, "b", WAITS, wait="done") for _ in range(2)))
    await reaches(http, "b", "committed")
    async with http.cluster.http("n1") as prepared:
        await submit(prepared, "a", WAITS)
        assert problem(await submit(prepared, "b", WAITS)) == (409, "BUSY")
    assert problem(await submit(http, "b", WAITS)) == (409, "BUSY")
    with monkeypatch.context() as patch:
        patch.setattr(backend, "REQUESTS_MAX", 1)
        assert problem(await http.get("/v1/cluster")) == (503, "BUSY")
        assert (await http.get("/livez")).is_success
    assert (await http.post("/v1/commands/b/cancel")).json()["did"] == "cancelled"
    assert [each.json()["state"] for each in await waiting] == ["cancelled"] * 2
    assert not http.node.submissions._done_waiters


async def test_the_findings_for_the_page_do_not_refer_to_the_status(http, monkeypatch):
    facts, stalled = http.node.health._facts, {"n2": Stalled("it cannot apply entry 7", 7, False, False)}
    monkeypatch.setattr(http.node.health, "_facts", lambda: dataclasses.replace(facts(), stalled_nodes=stalled))
    [found] = [each for each in (await http.get("/v1/cluster")).json()["findings"] if each["cause"] == "node-stalled"]
    assert found["remedy"].startswith("if it is catching up, wait; otherwise read its log")
    assert (found["member"], found["only_lags"]) == ("n2", False)


async def test_a_failure_to_forward_leaves_an_earlier_attempt_unknown(http, monkeypatch):
    def deposed(connection, requests):
        connection.answer([Answer(each.request_id, status, 0, 0, False, "", b"", "", "") for each in requests])

    def unreachable(session):
        raise NoLeader("no leader")

    monkeypatch.setattr(http.node.service, "submit", deposed)
    monkeypatch.setattr(http.node.http_port.app._backend, "client", unreachable)
    status = AnswerStatus.RETRY
    assert problem(await submit(http, "a")) == (503, "NO_LEADER")
    status = AnswerStatus.UNKNOWN
    assert problem(await submit(http, "a")) == (504, "OUTCOME_UNKNOWN")


@pytest.mark.parametrize(
    ("refusal", "expected"),
    [
        (PermissionDenied, (504, "OUTCOME_UNKNOWN")),
        (OperationIdExpired, (504, "OUTCOME_UNKNOWN")),
        (OperationIdReused, (422, "OPERATION_ID_REUSED")),
    ],
)
async def test_outcome_stays_unknown_after_a_refused_retry_unless_the_id_was_reused(
    http, monkeypatch, refusal, expected
):
    def deposed(connection, requests):
        unknown = AnswerStatus.UNKNOWN
        connection.answer([Answer(each.request_id, unknown, 0, 0, False, "", b"", "", "") for each in requests])

    async def refuse(client, command, **options):
        raise refusal("refused by the new leader")

    monkeypatch.setattr(http.node.service, "submit", deposed)
    monkeypatch.setattr(Client, "submit", refuse)
    assert problem(await submit(http, "a")) == expected


async def test_a_client_that_disconnects_frees_its_request(http, monkeypatch):
    monkeypatch.setattr(http_connection, "LINGER_S", 0)
    state = http.node.http_port.app._backend

    async def freed():
        for connection in list(http.node.http_port.open):
            connection.sweep(connection.loop.time())
        return not (state.requests or state.in_flight or http.node.submissions._done_waiters)

    for key in ("first", "prepared"):
        async with http.cluster.http("n1") as leaving:
            if key == "prepared":
                await submit(leaving, "a", wait="done", timeout="10m")
            waiting = asyncio.create_task(submit(leaving, key, WAITS, wait="done", timeout="10m"))
            await reaches(http, key, "committed")
            assert not await freed()
            waiting.cancel()
            await asyncio.wait([waiting])
        await eventually_async(freed, within_s=20, what="the end of the request")
        assert (await submit(http, key, WAITS)).json()["replayed"]


async def test_values_and_ids_come_back_exactly(http):
    numbers = '{"a":0.1234567890123456789012345,"b":123456789012345678901234567890,"c":"%s"}'
    for key, padding in (("a/b?c#d%2F é", ""), ("x/cancel", "é" * 2000), ("large", "x" * 500_000)):
        body = '{"resource": "later", "effect": "e", "payload": %s}' % (numbers % padding)
        response = await http.post("/v1/commands", content=body, headers={**JSON, "Idempotency-Key": key.encode()})
        assert (response.status_code, response.headers["location"]) == (202, "/v1/commands/" + quote(key, ""))
        shown = await http.get(response.headers["location"])
        assert shown.json()["id"] == key
        assert numbers % padding in shown.text


async def test_urls_include_the_prefix_of_a_reverse_proxy(http):
    prefixes = {"/outbox/": "/outbox", "/a, /b": "/a/b", "/": "", "//other.test": "", '/"><b>': "", "http://a.test": ""}
    for header, prefix in prefixes.items():
        http.headers["X-Forwarded-Prefix"] = header
        for key in ("first", "prepared"):
            assert (await submit(http, key)).headers["location"] == f"{prefix}/v1/commands/{key}"
        assert (await http.get("/openapi.json")).json()["servers"] == [{"url": prefix or "/"}]
        assert f'src="{prefix and prefix + "/"}page/main.js"' in (await http.get("/")).text


async def test_a_compressed_body_is_unpacked_or_refused_as_a_whole(http):
    def post(body, coding="gzip"):
        headers = {"Content-Type": "application/x-ndjson", "Content-Encoding": coding}
        return http.post("/v1/batch?wait=done", content=body, headers=headers)

    def packed(cents):
        return gzip.compress(json.dumps(CREDIT | {"id": f"c{cents}", "payload": {"cents": cents}}).encode() + b"\n")

    await post(packed(1) + packed(2), "GZIP")
    await post(packed(3), "identity")
    assert problem(await post(packed(4)[:-3])) == (400, "COMMAND_INVALID")
    assert problem(await post(b"{}")) == (400, "COMMAND_INVALID")
    assert problem(await post(packed(5), "br")) == (415, "USAGE")
    assert problem(await post(packed(6) + gzip.compress(b" " * (4 << 20)))) == (413, "TOO_LARGE")
    assert sorted(ledger(http)) == [1, 2, 3]


async def test_dead_letters_are_redriven_resolved_and_discarded(http):
    for key in "abc":
        await submit(http, key, CREDIT | {"deadline": "2001-01-01T00:00:00Z"})
    await reaches(http, "c", "dead")
    assert (await http.post("/v1/commands/a/redrive", json={"note": "n"})).json()["did"] == "redriven"
    assert (await http.post("/v1/commands/b/discard")).json()["state"] == "failed"
    assert (await http.post("/v1/commands/b/dismiss")).json() == {"id": "b", "dismissed": False}
    result = '"result":[0.12345678901234567890123,99999999999999999999999]'
    await http.post("/v1/commands/c/resolve", content=f'{{"as": "done", "note": "n", {result}}}', headers=JSON)
    assert result in (await http.get("/v1/commands/c")).text
    assert result in (await submit(http, "c")).text
    assert problem(await http.post("/v1/commands/c/cancel")) == (409, "WRONG_STATE")


async def test_invalid_requests_return_problems_and_commit_nothing(http):
    tails = ('"paylod": 1', '"payload": NaN', '"payload": 1e999', '"payload": {"a": 1, "a": 2}', '"lane": "\\n"')
    tails += ('"payload": "\\ud800"', '"\\ud800": 1', '"id": "other"', '"deadline": "2030-01-01T00:00:00"')
    tails += ('"payload": {"a": 1, "a": "\\u003a"}', '"effect": "again"')
    tails += ('"deadline": "1970-01-01T00:00:00Z"', f'"payload": "{"x" * 2**20}"', '"payload": ' + "[" * 9999)
    for body in ("", "[]", b"\xff", *(f'{{"resource": "r", "effect": "e", {tail}}}' for tail in tails)):
        response = await http.post("/v1/commands", content=body, headers={**JSON, "Idempotency-Key": "a"})
        assert problem(response) == (400, "COMMAND_INVALID"), body[:80]
    for query in ("state=nope", "limit=0", "limit=1&limit=2", "cursor=x", "stat=dead", "lane=%ff"):
        assert problem(await http.get(f"/v1/commands?{query}")) == (400, "COMMAND_INVALID")
    for timeout in ("0s", "2h", "5"):
        assert problem(await submit(http, "a", timeout=timeout)) == (400, "COMMAND_INVALID")
    assert (await http.get("/v1/commands")).json()["commands"] == []
    for path in ("/v1/commands/a", "/v1/nothing", "/nothing"):
        assert problem(await http.get(path)) == (404, "NOT_FOUND")
    for path, allowed in (("/metrics", "GET, HEAD"), ("/v1/commands", "GET, HEAD, POST")):
        response = await http.put(path)
        assert (*problem(response), response.headers["allow"]) == (405, "USAGE", allowed)


async def test_a_batch_answers_each_line_keeps_lane_order_and_can_be_listed(http, monkeypatch):
    monkeypatch.setattr(commands, "_WINDOW", 8)
    lines = ["{", "", *(CREDIT | {"lane": "l", "payload": {"cents": n}} for n in range(3, 23)), CREDIT | {"id": "k-3"}]
    for replayed in (False, True):
        bad, *good, reused = await batch(http, lines, {"Idempotency-Key": "k"}, wait="done")
        assert (bad["line"], bad["problem"]["status"], reused["problem"]["status"]) == (1, 400, 422)
        found = [(each["line"], each["receipt"]["id"], each["receipt"]["replayed"]) for each in good]
        assert found == [(n, f"k-{n}", replayed) for n in range(3, 23)]
    assert ledger(http) == list(range(3, 23))

    stuck = await batch(http, [WAITS] * 9, {"Idempotency-Key": "k-1"}, wait="done", timeout="10ms")
    assert [each["problem"]["outcome"] for each in stuck] == ["unknown"] * 8 + ["retry"]
    assert (await batch(http, ["1"] * (commands.BATCH_LINES_MAX + 1)))[0]["status"] == 413

    query, ids = {"state": ["dead", "succeeded"], "search": "k-1", "order": "newest", "limit": 4}, []
    while query.get("cursor", True):
        page = (await http.get("/v1/commands", params=query)).json()
        ids += [each["id"] for each in page["commands"]]
        query["cursor"] = page["next_cursor"]
    assert ids == [f"k-{n}" for n in range(19, 9, -1)]


async def test_invalid_lines_leave_no_errors_for_the_garbage_collector(http):
    def errors():
        return sum(type(each) is CommandInvalid for each in gc.get_objects())

    gc.disable()
    try:
        before = errors()
        answers = await batch(http, ["1", "{", CREDIT] * 100)
        assert errors() <= before
    finally:
        gc.enable()
    assert [(each["line"], each["problem"]["status"]) for each in answers] == [(n, 400) for n in range(1, 301)]


async def test_commands_are_listed_by_time_and_error(http):
    await submit(http, "paid", wait="done")
    await submit(http, "refused", CREDIT | {"payload": {"cents": -1}}, wait="done")

    async def ids(**query):
        return [each["id"] for each in (await http.get("v1/commands", params=query)).json()["commands"]]

    assert await ids(error="check CONSTRAINT") == ["refused"]
    assert await ids(since="2001-01-01T00:00:00+02:00", until="2099-01-01T00:00:00Z") == ["paid", "refused"]
    assert await ids(since="2099-01-01T00:00:00Z") == await ids(until="2001-01-01T00:00:00 02:00") == []
    for wrong in ("null", "5", "2001-01-01T00:00:00"):
        assert (await http.get("v1/commands", params={"until": wrong})).status_code == 400


async def test_the_event_stream_resumes_after_any_event_id(http):
    def activated(event):
        return event["event"] == "activated"

    events = await events_until(http, activated)
    assert "leads" in [event["event"] for _, event in events]
    for position, (last, _) in enumerate(events[:-1], 1):
        assert await events_until(http, activated, last) == events[position:]
    assert problem(await http.get("/v1/events", headers={"Last-Event-ID": "x"})) == (400, "COMMAND_INVALID")
    assert (await http.get("/v1/events", headers={"Accept": "application/json"})).json()["activations"]


async def test_cross_origin_requests_are_refused(http):
    foreign = [{"Origin": each} for each in ("http://foreign.test", "null", "http://127.0.0.1:1")]
    foreign += [{"Host": each, "Origin": f"http://{each}"} for each in ("foreign.test", "127.0.0.1.foreign.test:1")]
    for headers in (*foreign, {"Sec-Fetch-Site": "cross-site"}):
        for method in ("GET", "POST", "OPTIONS"):
            response = await http.request(method, "/v1/commands", json=CREDIT | {"id": "a"}, headers=headers)
            assert problem(response) == (403, "PERMISSION_DENIED")
        assert (await http.get("/livez", headers=headers)).is_success
    for headers in ({}, {"Content-Type": "text/plain; application/json"}):
        assert problem(await http.post("/v1/commands", content="{}", headers=headers)) == (415, "USAGE")
    assert problem(await http.get("/v1/cluster", headers={"X-Forwarded-For": "192.0.2.1"}))[0] == 401
    for host in ("localhost:80", "[::1]:7201"):
        assert (await http.get("/v1/commands", headers={"Host": host, "Origin": f"http://{host}"})).json()[
            "commands"
        ] == []


async def test_every_response_names_index_term_and_leader(http):
    for path in ("/livez", "/metrics", "/nothing", "/v1/cluster", "/v1/events", "/v1/commands/a", "/openapi.json", "/"):
        headers = (await http.head(path)).headers
        assert int(headers["X-Fencepost-Index"]) >= int(headers["X-Fencepost-Term"]) > 0
        assert headers["X-Fencepost-Leader"] == headers["X-Fencepost-Node"] == "n1"
    assert "default-src 'none'" in headers["content-security-policy"]
    assert 'fencepost_http_responses_total{status="404"} 2.0' in (await http.get("/metrics")).text


@pytest.mark.endure
async def test_beyond_loopback_only_the_probes_are_open(request, tmp_path):
    if not in_own_network(request):
        return
    async with single_node(tmp_path / "a", host="0.0.0.0", node_keys="http_require_credential = true") as http:
        for path in ("/v1/cluster", "/v1/events", "/openapi.json", "/"):
            assert problem(await http.get(path)) == (401, "UNAUTHENTICATED")
        assert (await submit(http, "a")).status_code == 401
        assert (await http.get("/metrics")).is_success
        http.headers["Authorization"] = "Bearer " + await http.cluster.token("shop", "submit")
        assert (await submit(http, "a")).is_success
    async with single_node(tmp_path / "b", host="0.0.0.0", node_keys="insecure = true") as http:
        assert (await submit(http, "a")).is_success


async def test_revocation_ends_a_waiting_submission(http):
    async with http.cluster.http("n1", token=await http.cluster.token("shop", "submit")) as shop:
        waiting = asyncio.create_task(submit(shop, "a", WAITS, wait="done"))
        await reaches(http, "a", "committed")
        async with http.cluster.client() as client:
            await client.call("token.revoke", {"name": "shop"}, leader=True)
        assert problem(await waiting) == (504, "OUTCOME_UNKNOWN")
        assert "revoked" in waiting.result().text


async def test_submissions_get_the_same_responses_whether_or_not_they_bypass_the_asgi_application(http):
    token = await http.cluster.token("shop", "submit:ledger")
    application, reached = http.node.http_port.app, []
    http.node.http_port.app = lambda *arguments: reached.append(1) or application(*arguments)

    def seen(response):
        return response.status_code, response.text, {**response.headers, "x-fencepost-index": ""}

    async with http.cluster.http("n1", token=token) as shop:
        await submit(shop, "a/b", wait="done")
        for command in (CREDIT, CREDIT | {"lane": "other"}, CREDIT | {"resource": "mail"}):
            reached.clear()
            fast = await submit(shop, "a/b", command, wait="done")
            assert not reached
            shop.headers["User-Agent"] += "x"
            assert seen(fast) == seen(await submit(shop, "a/b", command, wait="done"))
            assert reached
        assert problem(fast) == (403, "PERMISSION_DENIED")
        assert (await submit(shop, "new", CREDIT | {"payload": {"cents": 1000}}, wait="done")).json()["id"] == "new"
        async with http.cluster.client() as client:
            await client.call("token.revoke", {"name": "shop"}, leader=True)
        assert problem(await submit(shop, "late", wait="done")) == (401, "UNAUTHENTICATED")
    assert ledger(http) == [1, 1000]
