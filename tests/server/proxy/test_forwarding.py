"""What the proxy forwards and answers: headers, paths, lengths, and a fence file that fails."""

import sqlite3
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import pytest_asyncio

from fencepost.base.errors import ConfigurationError
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import FenceMode
from fencepost.resources.common.http.client import HttpClient
from fencepost.server.proxy.forwarding import FencedProxy
from fencepost.server.proxy.settings import ProxySettings
from fencepost.server.proxy.store import FenceHeaders, ProxyStore, StoredResponse
from fencepost.transport.http.messages import buffered
from fencepost.transport.http.port import HttpPort

from ...servers.http_api import HttpApi, http_api, http_api_server

__all__ = ["http_api", "http_api_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

SHOWN = {"X-Fencepost-Cluster": "shop", "X-Fencepost-Token": "1.1", "X-Fencepost-Holder": "n1"}


def store_in(folder: Path) -> ProxyStore:
    mode = FenceMode.ENFORCE
    return ProxyStore(folder / "fence.db", resource="api", cluster="shop", upstream="u", mode=mode, now_ns=1)


class Between:
    """A proxy, and a client of it."""

    def __init__(self, folder: Path, api: HttpApi) -> None:
        self.marks = store_in(folder)
        self.upstream = HttpClient(
            "api", "http", api.url, connect_ns=3 * 10**9, answer_ns=5 * 10**9, connections=4, body_bytes_max=1 << 20
        )
        settings = ProxySettings(listen="", upstream=f"{api.url}/", fence=folder / "fence.db", cluster="shop")
        self.proxy = FencedProxy(self.marks, self.upstream, settings)
        self.server = HttpPort("127.0.0.1:0", buffered(self.proxy), body_bytes_max=1 << 20)
        self.api = api
        self.client = httpx.AsyncClient(trust_env=False, timeout=5)

    async def ask(self, operation_id: str, order: Any, headers: Any = (), path: str = "/credits") -> httpx.Response:
        given = [*SHOWN.items(), ("Idempotency-Key", operation_id), *headers]
        return await self.client.post(f"http://{self.server.address}{path}", headers=given, json=order)

    def heard(self) -> dict[str, str]:
        """The headers of the last request that reached the API."""
        return {name.lower(): value for name, value in self.api.rows("requests")[-1][1].items()}

    async def close(self) -> None:
        await self.client.aclose()
        await self.server.close()
        await self.proxy.close()


@pytest_asyncio.fixture
async def between(tmp_path: Path, http_api: HttpApi) -> AsyncIterator[Between]:
    made = Between(tmp_path, http_api)
    await made.upstream.open()
    await made.server.start()
    yield made
    await made.close()


async def test_non_ascii_header_bytes_are_forwarded_unchanged_in_both_directions(between: Between) -> None:
    """Failing on such bytes would leave a request in doubt although it was never sent, or would lose the
    API's response.
    """
    euro = "€".encode()
    answer = {"do": 400, "cents": 1, "headers": {"X-Name": euro.decode("latin-1"), "Content-Encoding": "gzip"}}
    given = {**SHOWN, "Idempotency-Key": "a"}
    headers = [(name.encode(), value.encode()) for name, value in given.items()] + [(b"X-Name", b"\xe9t\xe9")]
    asked = httpx.Request("POST", f"http://{between.server.address}/credits", json=answer, headers=headers)
    # Read the raw body: it is labelled gzip but is not compressed.
    for replayed in (False, True):
        response = await between.client.send(asked, stream=True)
        body = b"".join([part async for part in response.aiter_raw()])
        assert (response.status_code, body) == (400, b'{"error": "as told"}')
        raw = {name.lower(): value for name, value in response.headers.raw}
        assert (raw[b"x-name"], raw[b"content-encoding"]) == (euro, b"gzip")
        assert (b"idempotent-replayed" in raw) is replayed
    assert between.heard()["x-name"] == "été"


async def test_connection_header_cannot_remove_the_token_or_idempotency_key(between: Between) -> None:
    named = [("Connection", "X-Hop, keep-alive"), ("Connection", "X-Other, Idempotency-Key, X-Fencepost-Token")]
    others = [("X-Hop", "1"), ("X-Other", "2"), ("X-End", "3"), ("Keep-Alive", "timeout=5"), ("TE", "trailers")]
    assert (await between.ask("a", {"cents": 1}, [*named, *others])).status_code == 201
    heard = between.heard()
    assert heard.keys().isdisjoint({"x-hop", "x-other", "keep-alive", "te"})
    assert (heard["x-end"], heard["idempotency-key"], heard["x-fencepost-token"]) == ("3", "a", "1.1")


@pytest.mark.parametrize("path", ["/v1/%2e%2e/admin", "/v1/%2E/"])
async def test_path_cannot_escape_upstream_prefix(between: Between, path: str) -> None:
    asked = httpx.Request("POST", f"http://{between.server.address}/", headers={**SHOWN, "Idempotency-Key": "a"})
    asked.url = asked.url.copy_with(raw_path=path.encode())
    response = await between.client.send(asked)
    assert (response.status_code, response.headers["x-fencepost-proxy"]) == (400, "COMMAND_INVALID")
    assert between.api.rows("requests") == []


async def test_the_proxy_adds_no_content_length_to_a_head_response(between: Between) -> None:
    response = await between.client.head(f"http://{between.server.address}/operations/a")
    assert "content-length" not in response.headers


async def test_fence_file_failure_is_reported_and_nothing_is_sent(between: Between) -> None:
    between.marks._connection.execute("DROP TABLE proxy_operations")
    response = await between.ask("a", {"cents": 1})
    assert (response.status_code, response.headers["x-fencepost-proxy"]) == (503, "RESOURCE_UNAVAILABLE")
    assert between.api.rows("requests") == []


async def test_a_stale_leader_is_refused_even_if_the_refusal_cannot_be_counted(between: Between) -> None:
    claim = {**SHOWN, "X-Fencepost-Token": "1.2"}
    address = f"http://{between.server.address}/.fencepost/claim"
    assert (await between.client.post(address, headers=claim)).status_code == 200
    between.marks._connection.execute("DROP TABLE proxy")
    response = await between.ask("a", {"cents": 1})
    assert (response.status_code, response.headers["x-fencepost-proxy"]) == (412, "STALE_LEADER")


@pytest.mark.parametrize("place", ["nowhere", "folder"])
def test_unopenable_fence_file_gives_clear_error(tmp_path: Path, place: str) -> None:
    (tmp_path / "folder" / "fence.db").mkdir(parents=True)
    with pytest.raises(ConfigurationError, match=r"fence\.db cannot be"):
        store_in(tmp_path / place)


def test_fence_file_of_a_newer_format_is_refused(tmp_path: Path) -> None:
    store = store_in(tmp_path)
    store._connection.execute("UPDATE proxy SET format = format + 1")
    store.close()
    with pytest.raises(ConfigurationError, match="is of format"):
        store_in(tmp_path)


def test_status_does_not_scan_stored_responses(tmp_path: Path) -> None:
    """Computing the status must be cheap: anyone may request it, and it blocks the thread that all requests need."""
    steps: list[int] = []

    def told(store: ProxyStore) -> Any:
        count = [0]

        def step() -> int:
            count[0] += 1
            return 0

        store._connection.set_progress_handler(step, 10)
        status = store.run_batch([store.status])[0][0]
        store._connection.set_progress_handler(None, 0)
        steps.append(count[0])
        return status["operations"]

    sender = FenceHeaders("shop", FencingToken(1, 1), "n1")
    store = store_in(tmp_path)

    def work(name: str) -> None:
        store.mark(sender, name, b"d", 1, again_ns=0)
        if name not in ("op3", "op5"):
            store.answered(name, StoredResponse(200, [], b"body"), 2)

    works = [partial(work, f"op{number}") for number in range(1000)]
    store.run_batch(works[:10])
    assert told(store) == {"marked": 2, "answered": 8, "doubt": 0}
    store.run_batch(works[10:])
    assert told(store) == {"marked": 2, "answered": 998, "doubt": 0}
    assert steps[1] <= steps[0] + 2
    # An older file has no counter of stored responses. They are counted once, when the file is opened.
    store._connection.execute("DROP TABLE proxy_answers")
    store.close()
    store = store_in(tmp_path)
    assert told(store) == {"marked": 0, "answered": 998, "doubt": 2}
    store.close()
    with sqlite3.connect(tmp_path / "fence.db") as beside:
        assert beside.execute("SELECT answered FROM proxy_answers").fetchall() == [(998,)]
    beside.close()


# -- faults ----------------------------------------------------------------------------------------------


async def test_rate_limit_response_and_its_cookie_are_not_stored(between):
    order = {"do": 403, "headers": {"Retry-After": "1", "Set-Cookie": "session=1; Path=/"}}
    for _ in range(2):
        assert (await between.ask("a", order)).status_code == 403
        between.client.cookies.clear()
    assert len(between.api.rows("requests")) == 2
    assert "cookie" not in between.heard()


async def test_cookies_stay_separate_headers_also_in_a_replay(between):
    cookies = {"Set-Cookie": "a=1; Expires=Wed, 21 Oct 2099 07:28:00 GMT", "set-cookie": "b=2"}
    for _ in range(2):
        response = await between.ask("a", {"do": 400, "headers": cookies})
        assert response.headers.get_list("set-cookie") == list(cookies.values())
    assert response.headers["idempotent-replayed"] == "true"
