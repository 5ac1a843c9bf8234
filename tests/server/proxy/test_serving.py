"""A real proxy process in front of a real API process that has no fence of its own."""

import asyncio
import os
import signal
import sqlite3
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from fencepost import ScopeToken
from fencepost.base.errors import ConfigurationError
from fencepost.guards import proxy_headers
from fencepost.server.proxy.settings import load_proxy
from fencepost.testing.cluster.local import free_port

from ...cli.running import start
from ...servers.http_api import HttpApi, http_api, http_api_server
from ...waiting import eventually, eventually_async
from .serving_helpers import Proxy, proxy, refused, shown

__all__ = ["http_api", "http_api_server", "proxy"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]


def code(response: httpx.Response) -> tuple[int, str]:
    """The status and error code of a response that the proxy itself generated."""
    assert response.headers["content-type"] == "application/problem+json"
    assert response.headers["x-fencepost-proxy"] == response.json()["code"]
    return response.status_code, response.json()["code"]


# -- the fence ----------------------------------------------------------------------------------------


async def test_lower_token_is_refused_also_after_crash(proxy: Proxy) -> None:
    proxy.start()
    first = await proxy.post("a", term=2)
    assert (first.status_code, first.json()) == (201, {"place": 1})
    assert code(await proxy.post("b", term=1)) == (412, "STALE_LEADER")
    # A stale leader is refused even if it repeats a request that has completed.
    assert code(await proxy.post("a", term=1)) == (412, "STALE_LEADER")
    assert code(await proxy.post("a", term=3, cluster="other")) == (403, "WRONG_CLUSTER")
    assert (await proxy.claim(5)).json()["previous"] == "1.2"
    assert code(await proxy.post("c", term=4)) == (412, "STALE_LEADER")
    proxy.kill()
    proxy.start()
    assert code(await proxy.post("c", term=4)) == (412, "STALE_LEADER")
    headers = {**shown(5), "X-Fencepost-Holder": "another", "Idempotency-Key": "c"}
    twin = await proxy.client.post("/credits", headers=headers, json={"cents": 1})
    assert code(twin) == (412, "DUPLICATE_GENERATION")
    assert (await proxy.post("c", term=5)).status_code == 201
    assert proxy.api.rows("effects") == ["a", "c"]
    status = await proxy.status()
    assert (status["token"], status["refused"], status["operations"]["answered"]) == ("1.5", 6, 2)


async def test_requests_without_token_can_only_read(proxy: Proxy) -> None:
    proxy.start()
    assert code(await proxy.post("a", term=0)) == (428, "TOKEN_MISSING")
    assert code(await proxy.post("", term=1)) == (400, "COMMAND_INVALID")
    for headers in ({"X-Fencepost-Token": "1.1"}, {**shown(1), "X-Fencepost-Token": "1.-1"}):
        response = await proxy.client.post("/credits", headers={**headers, "Idempotency-Key": "a"}, json={"cents": 1})
        assert code(response) == (400, "COMMAND_INVALID")
    assert proxy.sent() == 0
    assert (await proxy.client.get("/operations/a")).status_code == 404
    assert (await proxy.client.get("/.fencepost/nothing")).status_code == 404
    assert [path for path, _ in proxy.api.rows("requests")] == ["/operations/a"]


@pytest.mark.requirement(55)
async def test_higher_token_waits_for_requests_with_lower_tokens(proxy: Proxy) -> None:
    """A deposed leader's requests in flight finish at the API before the new leader's claim is answered."""
    proxy.start()
    under_way = asyncio.create_task(proxy.post("old", term=1, do="hold"))
    await asyncio.to_thread(proxy.held)
    claim = asyncio.create_task(proxy.claim(2))

    async def fence_is_up() -> object:
        return (await proxy.status())["token"] == "1.2"

    await eventually_async(fence_is_up, within_s=10, what="the claim is durable")
    assert code(await proxy.post("late", term=1)) == (412, "STALE_LEADER")
    new = asyncio.create_task(proxy.post("new", term=2))

    async def new_is_marked() -> object:
        return (await proxy.status())["operations"]["marked"] == 2

    await eventually_async(new_is_marked, within_s=10, what="the new one is marked")
    assert not claim.done()
    assert proxy.sent() == 1
    proxy.go()
    assert [(await task).status_code for task in (under_way, claim, new)] == [201, 200, 201]
    assert proxy.api.rows("effects") == ["old", "new"]


@pytest.mark.requirement(6)
@pytest.mark.endure
async def test_each_scope_has_its_own_fence_even_in_a_file_of_an_older_version(proxy: Proxy) -> None:
    async def post(name, index, scope="é/1", cluster="shop", changed=None, **order):
        headers = proxy_headers(ScopeToken(cluster, scope, 1, index), name) | (changed or {})
        return (await proxy.client.post("/credits", headers=headers, json={"cents": 1, **order})).status_code

    proxy.start()
    await proxy.claim(3)
    proxy.kill()
    with closing(sqlite3.connect(proxy.folder / "fence.db")) as connection:
        connection.execute("DROP TABLE proxy_scopes")
    proxy.start()
    held = asyncio.create_task(post("held", 2, "other", do="hold"))
    await asyncio.to_thread(proxy.held)
    assert [await post("a", 40), await post("a", 41), await post("b", 41)] == [201] * 3
    assert not held.done()  # A request in flight with a lower token does not delay those of another scope.
    proxy.go()
    assert await held == 201
    assert await post("c", 40) == await post("c", 40, changed={"X-Fencepost-Scope": "é%2f1".encode()}) == 412
    assert await post("c", 50, cluster="etcd:1") == 403
    for mistake in ({"X-Fencepost-Scope": ""}, {"X-Fencepost-Holder": "n1"}):
        assert await post("c", 50, changed=mistake) == 400
    assert [(await proxy.post("executor", term)).status_code for term in (2, 3)] == [412, 201]
    assert sorted(proxy.api.rows("effects")) == ["a", "b", "executor", "held"]
    assert load_proxy(proxy.write(cluster='"etcd:1"'), {}).cluster == "etcd:1"


# -- repeats ------------------------------------------------------------------------------------------


async def test_a_repeated_request_gets_the_stored_response_without_reaching_the_api(proxy: Proxy) -> None:
    proxy.start()
    first, again = await proxy.post("a"), await proxy.post("a", term=2)
    assert (again.status_code, again.content) == (first.status_code, first.content)
    assert again.headers["idempotent-replayed"] == "true"
    assert "idempotent-replayed" not in first.headers
    proxy.kill()
    proxy.start()
    assert (await proxy.post("a", term=2)).content == first.content
    assert code(await proxy.post("a", term=2, cents=2)) == (422, "OPERATION_ID_REUSED")
    refused = await proxy.post("bad", term=2, cents=-1)
    assert refused.status_code == 400
    assert (await proxy.post("bad", term=2, cents=-1)).headers["idempotent-replayed"] == "true"
    assert proxy.sent() == 2


async def test_request_in_flight_is_not_sent_twice(proxy: Proxy) -> None:
    proxy.start()
    under_way = asyncio.create_task(proxy.post("a", do="hold"))
    await asyncio.to_thread(proxy.held)
    assert code(await proxy.post("a", do="hold")) == (409, "BUSY")
    proxy.go()
    assert (await under_way).status_code == 201
    assert (await proxy.post("a", do="hold")).headers["idempotent-replayed"] == "true"
    assert proxy.sent() == 1


@pytest.mark.parametrize("status", [429, 503])
async def test_response_is_stored_unless_request_was_not_executed(proxy: Proxy, status: int) -> None:
    proxy.start()
    for _ in range(2):
        assert (await proxy.post("a", do=status)).status_code == status
    assert proxy.sent() == (2 if status == 429 else 1)


# -- in doubt -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("keyed", [False, True])
async def test_crash_before_response_leaves_request_in_doubt(proxy: Proxy, keyed: bool) -> None:
    proxy.start(upstream_keyed=str(keyed).lower())
    cut = asyncio.create_task(proxy.post("a", do="hold"))
    await asyncio.to_thread(proxy.held)
    proxy.kill()
    with pytest.raises(httpx.HTTPError):
        await cut
    proxy.start(upstream_keyed=str(keyed).lower())
    assert (await proxy.status())["operations"] == {"marked": 0, "answered": 0, "doubt": 1}
    if not keyed:
        for _ in range(2):
            assert code(await proxy.post("a", do="hold")) == (504, "OUTCOME_UNKNOWN")
        proxy.go()
        eventually(lambda: proxy.api.rows("effects") == ["a"], within_s=10, what="the effect")
        assert code(await proxy.post("a", do="hold")) == (504, "OUTCOME_UNKNOWN")
        assert proxy.sent() == 1
        return
    # The API deduplicates by key, so the request is resent and takes effect once.
    assert (await proxy.post("a", do="hold")).status_code == 409
    proxy.go()
    eventually(lambda: proxy.api.rows("effects") == ["a"], within_s=10, what="the effect")

    async def answered() -> object:
        return (await proxy.post("a", do="hold")).status_code == 201

    await eventually_async(answered, within_s=10, what="the first answer")
    assert proxy.api.rows("effects") == ["a"]


async def test_api_crash_leaves_request_in_doubt_but_unreachable_api_does_not(proxy: Proxy) -> None:
    proxy.start()
    assert code(await proxy.post("a", do="die-after")) == (504, "OUTCOME_UNKNOWN")
    proxy.api.end()
    away = await proxy.post("b")
    assert code(away) == (503, "RESOURCE_UNAVAILABLE")
    assert away.headers["retry-after"] == "1"
    proxy.api.start_blocking()
    assert code(await proxy.post("a", do="die-after")) == (504, "OUTCOME_UNKNOWN")
    assert (await proxy.post("b")).status_code == 201
    assert proxy.api.rows("effects") == ["a", "b"]
    assert proxy.sent() == 2


async def test_request_stays_in_doubt_if_resend_fails(proxy: Proxy) -> None:
    proxy.start(upstream_keyed="true")
    assert code(await proxy.post("a", do="die-after")) == (504, "OUTCOME_UNKNOWN")
    proxy.api.end()
    assert code(await proxy.post("a", do="die-after")) == (503, "RESOURCE_UNAVAILABLE")
    assert (await proxy.status())["operations"] == {"marked": 0, "answered": 0, "doubt": 1}
    proxy.kill()
    # After the horizon the API may have forgotten the key, so the request is not resent.
    proxy.start(upstream_keyed="true", horizon='"1us"')
    proxy.api.start_blocking()
    assert code(await proxy.post("a", do="die-after")) == (504, "OUTCOME_UNKNOWN")
    assert (proxy.sent(), proxy.api.rows("effects")) == (1, ["a"])


async def test_frozen_proxy_keeps_its_lock_and_checks_tokens_on_resume(proxy: Proxy) -> None:
    proxy.start()
    assert (await proxy.claim(1)).status_code == 200
    process = proxy.process
    assert process is not None
    os.kill(process.pid, signal.SIGSTOP)
    try:
        second = start(
            "proxy", "--start-wait", "200ms", "--config", str(proxy.write(listen=f'"127.0.0.1:{free_port()}"'))
        )
        assert b"one proxy at a time" in await asyncio.to_thread(refused, second)
        # Both requests wait in the frozen proxy's sockets.
        claim = asyncio.create_task(proxy.claim(2))
        stale = asyncio.create_task(proxy.post("late", term=1))
    finally:
        os.kill(process.pid, signal.SIGCONT)
    assert (await claim).status_code == 200
    late = await stale
    assert late.status_code in (201, 412)  # It depends on which request the proxy reads first.
    # Any later request with the old token is refused.
    assert code(await proxy.post("later", term=1)) == (412, "STALE_LEADER")
    assert proxy.sent() == (1 if late.status_code == 201 else 0)


@pytest.mark.endure
async def test_stopping_proxy_finishes_requests_in_flight(proxy: Proxy) -> None:
    proxy.start()
    held = asyncio.create_task(proxy.post("a", do="hold"))
    await asyncio.to_thread(proxy.held)
    process = proxy.process
    assert process is not None
    process.terminate()

    async def turned_away() -> bool:
        return (await proxy.post("b")).status_code == 503

    # New requests are refused, while the one in flight continues.
    await eventually_async(turned_away, within_s=10, what="the proxy takes no more")
    proxy.go()
    assert (await held).status_code == 201
    await asyncio.to_thread(process.join, 10)
    assert process.exitcode == 0
    proxy.kill()
    proxy.start()
    assert (await proxy.status())["operations"]["doubt"] == 0
    again = await proxy.post("a", do="hold")
    assert (again.status_code, again.headers["idempotent-replayed"]) == (201, "true")


# -- modes --------------------------------------------------------------------------------------------


@pytest.mark.requirement(103, 113)
async def test_observe_mode_only_counts_stale_writes_and_cannot_follow_enforce_mode(proxy: Proxy) -> None:
    proxy.start(mode='"observe"')
    assert (await proxy.claim(2)).json()["mode"] == "observe"
    assert (await proxy.post("", term=0)).status_code == 201
    assert (await proxy.post("a", term=1)).status_code == 201
    status = await proxy.status()
    assert (status["unfenced"], status["would_reject"], status["token"]) == (1, 2, "1.2")
    assert code(await proxy.post("b", term=2, cluster="other")) == (403, "WRONG_CLUSTER")
    proxy.kill()
    proxy.start()
    assert code(await proxy.post("", term=0)) == (428, "TOKEN_MISSING")
    proxy.kill()
    back = start("proxy", "--config", str(proxy.write(mode='"observe"')))
    assert b"no way back" in await asyncio.to_thread(refused, back)
    with sqlite3.connect(proxy.folder / "fence.db") as beside, pytest.raises(sqlite3.IntegrityError):
        beside.execute("UPDATE proxy SET mode = 'observe'")
    beside.close()


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "proxy.toml: proxy: missing: a table [proxy]"),
        ('[proxy]\nlisten = "127.0.0.1:1"\nupstream = "x"\nfence = "f"\ncluster = "c"', "must begin with http"),
        (
            '[proxy]\nlisten = "127.0.0.1:1"\nupstrem = "x"\nfence = "f"\ncluster = "c"',
            "did you mean 'upstream'",
        ),
    ],
)
def test_configuration_errors_name_their_location(tmp_path: Path, text: str, problem: str) -> None:
    (tmp_path / "proxy.toml").write_text(text)
    with pytest.raises(ConfigurationError) as raised:
        load_proxy(tmp_path / "proxy.toml", {})
    assert any(problem in line for line in raised.value.tried)


# -- signals and secrets -----------------------------------------------------------------------------


@pytest.mark.endure
async def test_a_changed_secret_file_is_used_and_sighup_is_survived(tmp_path: Path, http_api: HttpApi) -> None:
    async def upstream(reader, writer):
        head = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
        seen.append(head.partition("authorization: ")[2].splitlines()[0])
        await reader.readuntil(b"}")
        writer.write(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}")
        writer.close()

    async def uses_the_new_one():
        return (await proxy.post(f"op-{len(seen)}")).is_success and seen[-1] == "bearer two"

    seen, proxy = [], Proxy(tmp_path, http_api)
    (tmp_path / "token").write_text("Bearer one\n")
    async with await asyncio.start_server(upstream, "127.0.0.1", 0) as server, proxy.client:
        try:
            proxy.start(
                upstream=f'"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"', authorization_file='"token"'
            )
            await proxy.claim(1)
            await proxy.post("first")
            os.kill(proxy.process.pid, signal.SIGHUP)
            (tmp_path / "token").write_text("Bearer two\n")
            await eventually_async(uses_the_new_one, within_s=30, what="the new secret")
        finally:
            proxy.kill()
    assert seen[0] == "bearer one"
