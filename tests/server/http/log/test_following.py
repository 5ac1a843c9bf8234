"""Following a log by server-sent events."""

import asyncio
import socket
import tracemalloc
from contextlib import AsyncExitStack, asynccontextmanager

import httpx
import pytest
import uvicorn
from starlette.applications import Starlette

from fencepost.client.log import reading
from fencepost.server.http import backend, followers
from fencepost.server.http.log import following as streaming
from fencepost.transport.address import parse_address
from fencepost.transport.http import connection

from ....embedded.log.support import restore, take
from ....waiting import eventually_async
from ..world import problem
from .support import EVENTS, append, client_of, ending, following, read, refused, served, token_for

pytestmark = pytest.mark.slow


async def data(events, count):
    return [record["data"] for _, record in await take(events, count)]


async def until_followers(cluster, count):
    async def look():
        return len(cluster.nodes["n1"]._started.server.http_port._app._backend.followers) == count

    await eventually_async(look, within_s=30, what=f"{count} followers")


async def test_a_stream_goes_through_a_failover_and_resumes_on_any_node():
    async with served(3) as (cluster, http):
        leader = await cluster.leader()
        async with following(http, stream="ada") as ada, following(http) as whole:
            await append(http, records=[{"data": n, "stream": "bob" if n == 1 else "ada"} for n in (1, 2, 3)])
            (last, record), _ = await take(ada, 2)
            assert record == (await read(http, start=2))["records"][0]
            await cluster.stop(leader, hand_over=False)
            await append(http, data="four\n\nid: 9\r\n", stream="ada")
            assert await data(whole, 4) == [1, 2, 3, "four\n\nid: 9\r\n"]
        await http.post("cursors/c/save", json={"offset": 1})
        # A browser repeats its first URL, so the header must win over any start.
        for name in cluster.nodes:
            for query in {"stream": "ada", "start": 1}, {"cursor": "c"}, {"since": "2001-01-01T00:00:00Z"}:
                async with following(cluster.http[name], last, **query) as events:
                    assert await data(events, 1) == [3]
        async with following(http, cursor="c") as by_cursor, following(http, after=last) as by_query:
            assert (await data(by_cursor, 1), await data(by_query, 1)) == ([2], [3])


async def test_what_cannot_be_followed_is_refused_before_the_stream_begins():
    async with served() as (_, http):
        await append(http, data=1)
        for query in {"limit": 1}, {"end": 0}, {"backwards": True}, {"consistency": "stale"}, {"last": "1"}:
            assert problem(await refused(http, **query)) == (400, "COMMAND_INVALID")
        assert (await refused(http, (await read(http))["records"][0]["position"], stream="a")).status_code == 400
        assert problem(await refused(http, start=3)) == (409, "LOG_REWOUND")
        assert (await http.head("records", headers=EVENTS)).status_code == 200


@pytest.mark.parametrize("stream", [{}, {"stream": "s"}])
async def test_after_a_restore_a_lost_position_is_refused_and_a_cursor_needs_confirming(tmp_path, stream):
    async with served() as (cluster, http):
        await append(http, data="kept", stream="s")
        await http.post("cursors/c/save", json={"offset": 1})
        await cluster.nodes["n1"].backup(tmp_path / "backup")
        await append(http, data="lost", stream="s")
        async with following(http, **stream) as events:
            (kept, _), (lost, _) = await take(events, 2)
        await restore(cluster, tmp_path / "backup")
        await append(http, stream="s", records=[{"data": "new"}, {"data": "newer"}])
        for answer in (
            await refused(http, lost, **stream),
            await http.get("records", params={"after": lost, **stream}),
            await http.post("cursors/other/save", json={"position": lost}),
        ):
            assert (problem(answer), "confirm" in answer.json()["next"]) == ((409, "LOG_REWOUND"), False)
        for answer in await refused(http, cursor="c", **stream), await http.post("cursors/c/save", json={"offset": 1}):
            assert (answer.status_code, answer.json()["next"].endswith("POST /v1/cursors/c/confirm")) == (409, True)
        assert (await http.post("cursors/c/confirm")).json() == {"offset": 1}
        async with following(http, kept, **stream) as resumed, following(http, cursor="c", **stream) as confirmed:
            assert await data(resumed, 1) == await data(confirmed, 1) == ["new"]


async def test_a_revocation_ends_a_stream_and_a_quiet_one_has_keep_alives(monkeypatch):
    monkeypatch.setattr(reading, "WAIT_S", 0.02)
    monkeypatch.setattr(streaming, "KEEP_ALIVE_S", 0.01)
    async with served() as (cluster, http), client_of(cluster, "n1", await token_for(cluster, "v", "read")) as viewer:
        async with asyncio.timeout(30), http.stream("GET", "records", headers=EVENTS) as response:
            received = b""
            async for part in response.aiter_bytes():
                if (received := received + part).count(b": keep-alive\n\n") >= 3:
                    break
        monkeypatch.setattr(reading, "WAIT_S", 30)
        async with asyncio.timeout(20), following(viewer) as events, cluster.client() as client:
            await client.call("token.revoke", {"name": "v"}, leader=True)
            assert await ending(events) == "UNAUTHENTICATED"
        assert (await refused(viewer)).status_code == 401


async def test_a_node_without_a_leader_ends_its_streams_in_a_way_that_lets_a_browser_try_again(monkeypatch):
    async with served(3) as (cluster, http):
        await append(http, data=1)
        monkeypatch.setattr(reading, "WAIT_S", 0.05)
        monkeypatch.setattr(streaming, "OUTAGE_S", 1)
        monkeypatch.setattr(streaming, "READ_TIMEOUT_S", 1)
        async with following(http) as events:
            last, _ = await anext(events)
            await cluster.stop(*(name for name, each in cluster.http.items() if each is not http), hand_over=False)
            assert await ending(events) == "TRANSPORT_FAILED"
        assert (await refused(http)).status_code == 503
        async with following(http, last) as events:
            assert await ending(events) in ("NO_LEADER", "NO_ENDPOINT")
        http.headers["Cache-Control"] = "no-cache"  # Only this shows an EventSource that has had no event yet.
        async with following(http, stream="quiet") as events:
            assert await ending(events) in ("NO_LEADER", "NO_ENDPOINT")


@pytest.mark.parametrize(
    ("module", "limit", "code"), [(backend, "REQUESTS_MAX", "BUSY"), (followers, "FOLLOWERS_MAX", "TOO_MANY_FOLLOWERS")]
)
async def test_a_browser_that_reconnects_to_a_full_node_tries_again(monkeypatch, module, limit, code):
    async with served() as (_, http):
        await append(http, data=1)
        last = (await read(http))["records"][0]["position"]
        monkeypatch.setattr(module, limit, 0)
        async with following(http, last) as events:
            assert await ending(events) == code


@asynccontextmanager
async def raw_follower(cluster):
    """A real socket with a small buffer, from which nothing is read but by the test."""
    loop = asyncio.get_running_loop()
    with socket.socket() as own:
        own.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 16)
        own.setblocking(False)
        await loop.sock_connect(own, parse_address(cluster.settings_of("n1").http))
        await loop.sock_sendall(
            own, b"GET /v1/records HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n"
        )
        assert await loop.sock_recv(own, 12) == b"HTTP/1.1 200"
        yield own


async def until_blocked(cluster, count):
    async def look():
        return sum(not each.writable.is_set() for each in cluster.nodes["n1"]._started.server.http_port.open) == count

    await eventually_async(look, within_s=30, what=f"{count} full sockets")


async def fill(cluster, megabytes):
    for _ in range(megabytes):
        await cluster.machines["n1"].append(*[b'"%b"' % (b"x" * 9998)] * 100)


async def test_frozen_readers_cost_one_page_each_and_lose_their_places(monkeypatch):
    monkeypatch.setattr(connection, "REQUEST_TIMEOUT_S", 3600)
    async with served() as (cluster, _), AsyncExitStack() as stack:
        await fill(cluster, 30)
        tracemalloc.start()
        stack.callback(tracemalloc.stop)
        for _ in range(4):
            await stack.enter_async_context(raw_follower(cluster))
        await until_blocked(cluster, 4)
        for _ in range(200):  # A node that went on reading for them would get as many turns.
            await cluster.machines["n1"].read(limit=1)
        assert tracemalloc.get_traced_memory()[0] < 4 * 1_500_000

        monkeypatch.setattr(connection, "REQUEST_TIMEOUT_S", 0.5)
        await stack.enter_async_context(raw_follower(cluster))
        await until_followers(cluster, 4)


async def test_a_reader_that_a_truncation_overtakes_is_told_and_cannot_resume():
    async with served() as (cluster, http):
        await fill(cluster, 30)
        async with following(http) as events:
            await until_blocked(cluster, 1)
            await http.post("log/truncate", json={"before": 3000})
            *records, (name, told) = [each async for each in events]
        assert [each["offset"] for _, each in records] == list(range(1, len(records) + 1))
        assert (name, told["code"], told["first"]) == ("problem", "RECORDS_TRUNCATED", 3000)
        assert problem(await refused(http, records[-1][0])) == (410, "RECORDS_TRUNCATED")


async def test_followers_have_a_limit_and_take_no_place_of_another_request(monkeypatch):
    monkeypatch.setattr(backend, "REQUESTS_MAX", 1)
    async with served() as (cluster, http), AsyncExitStack() as stack:
        own = [await stack.enter_async_context(raw_follower(cluster)) for _ in range(followers.FOLLOWERS_MAX)]
        address, idle = parse_address(cluster.settings_of("n1").http), []
        for _ in range(300):
            idle.append(await asyncio.open_connection(*address))
            stack.callback(idle[-1][1].close)
            idle[-1][1].write(b"GET /v1/log HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert (await idle[-1][0].readuntil(b"}\n")).startswith(b"HTTP/1.1 200")
        assert not any(reader.at_eof() for reader, _ in idle)
        assert problem(await refused(http)) == (503, "TOO_MANY_FOLLOWERS")
        assert (await append(http, data=1)).is_success
        assert (await http.get(http.base_url.join("/readyz"))).is_success
        own[0].close()
        await until_followers(cluster, followers.FOLLOWERS_MAX - 1)
        async with following(http) as events:
            assert await data(events, 1) == [1]


async def test_followers_share_a_rate_of_reads_and_get_longer_pages_instead(monkeypatch):
    monkeypatch.setattr(followers, "READS_PER_S", 10)
    pages, encode = [], streaming.as_json
    monkeypatch.setattr(streaming, "as_json", lambda page, *more: pages.append(page) or encode(page, *more))
    async with served() as (cluster, http), following(http) as one, following(http) as other:
        began = (now := asyncio.get_running_loop().time)()
        for n in range(100):
            await cluster.machines["n1"].append(b"%d" % n)
        assert await data(one, 100) == await data(other, 100) == list(range(100))
        assert len(pages) <= 10 * (now() - began) + 4


async def test_a_mounted_api_on_another_loop_serves_the_log_and_a_stopping_node_ends_its_streams(monkeypatch):
    monkeypatch.setattr(reading, "WAIT_S", 30)
    async with served(3) as (cluster, _):
        name, app = await cluster.follower(), Starlette()
        app.mount("/fp", cluster.nodes[name].asgi())
        server = uvicorn.Server(uvicorn.Config(app, log_config=None, ws="none", timeout_graceful_shutdown=5))
        with socket.create_server(("127.0.0.1", 0)) as listening:
            url = f"http://127.0.0.1:{listening.getsockname()[1]}/fp/v1/"
            serving = asyncio.create_task(asyncio.to_thread(server.run, [listening]))
            try:
                async with httpx.AsyncClient(base_url=url, trust_env=False, timeout=20) as http:
                    async with following(http) as events:
                        await append(http, data=1)
                        assert await data(events, 1) == [1]
                        await cluster.stop(name)
                        assert await ending(events) == "TRANSPORT_FAILED"
                    assert (await refused(http)).status_code == 503
            finally:
                server.should_exit = True
                await serving
