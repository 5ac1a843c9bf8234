"""The HTTP client: what it writes, what it can read, and whether it says "not sent" or "no answer"."""

import asyncio
import socket

import httpx
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fencepost.resources.common.http import addresses as http_addresses
from fencepost.resources.common.http import pool as http_pool
from fencepost.resources.common.http.request import InvalidRequest, NoAnswer, NotSent, build_request, server_of

from ...servers.raw import raw_server
from ..closing import closing
from .callers import client_of, clock

__all__ = ["clock"]
pytestmark = pytest.mark.usefixtures("clock")

OK = b"HTTP/1.1 200 OK\r\n"
BODY = b"Content-Length: 2\r\n\r\n{}"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"


@pytest.mark.parametrize("body", [b"", b"{}"])
@pytest.mark.parametrize("method", ["POST", "DELETE"])
async def test_a_request_has_the_bytes_that_earlier_releases_sent_with_httpx(method, body):
    headers = {"Authorization": "Bearer a", "Idempotency-Key": '"a"', "accept": "text/xml", "X-Name": "\xe9"}
    async with raw_server() as server, httpx.AsyncHTTPTransport(verify=False) as transport:
        url = f"{server.url}/a/%2F/é?b=%2f&c=[1]"
        earlier = httpx.Request(method, url, headers={k: v.encode("latin-1") for k, v in headers.items()}, content=body)
        earlier.headers.update({"Accept-Encoding": "identity", "User-Agent": "fencepost"})
        await (await transport.handle_async_request(earlier)).aread()
        async with client_of(url) as send:
            await send(method, headers=headers, content=body)
    assert server.requests[1] == server.requests[0]


@given(
    st.sampled_from(["http://A.test", "https://a.test:443", "http://[::1]:81", "https://straße.test:80"]),
    st.lists(st.sampled_from([*map(chr, range(32, 127)), "/.", "/..", "/", "?", "%2f", "é", "😀"])).map("".join),
)
def test_host_and_target_are_encoded_as_httpx_did(origin, rest):
    url = f"{origin}/{rest}"
    ours, earlier = build_request(server_of(url), "GET", url, {}, b""), httpx.Request("GET", url)
    assert (ours.headers[0][1], ours.target) == (earlier.headers["Host"], earlier.url.raw_path.decode())


@pytest.mark.parametrize(("path", "value"), [("/a\r\nB: 1", ""), ("/", "a\r\nB: 1"), ("/", "€"), ("/\ud800", "")])
def test_request_parts_cannot_inject_headers_or_requests(path, value):
    with pytest.raises(InvalidRequest):
        build_request(server_of("http://a.test"), "GET", f"http://a.test{path}", {"A": value}, b"")


READABLE = {
    "chunks with a trailer": (OK + CHUNKED + b"1\r\n{\r\n1 \r\n}\r\n0\r\nA: trailer\r\n\r\n", 1),
    "interim responses": (b"HTTP/1.1 100 Go\r\n\r\nHTTP/1.1 103 Hint\r\nA: early\r\n\r\n" + OK + BODY, 1),
    "bare line feeds": (b"HTTP/1.1 200\nContent-Length: 2\n\n{}", 1),
    "a folded header": (OK + b"B: 1\r\n 2\r\n" + BODY, 1),
    "both length and chunks": (OK + b"Content-Length: 9\r\n" + CHUNKED + b"2\r\n{}\r\n0\r\n\r\n", 1),
    "the same length twice": (OK + b"content-length: 2\r\nB: 1\r\n" + BODY, 1),
    "a list of the same length": (OK + b"Content-Length: 2, 2\r\n\r\n{}", 1),
    "connection close": (OK + b"Connection: close\r\n" + BODY, 2),
    "more than announced": (OK + BODY + b"more", 2),
    "a second response": (OK + BODY + b"HTTP/1.1 400 No\r\nA: 1\r\n" + BODY, 2),
}


@pytest.mark.parametrize(("answer", "connections"), READABLE.values(), ids=READABLE)
async def test_a_response_is_read_and_only_a_clean_connection_is_reused(answer, connections):
    async with raw_server(answer) as server, client_of(server.url) as send:
        for _ in range(2):
            status, headers, body = await send()
            assert (status, body, "A" in headers) == (200, b"{}", False)
    assert len(server.writers) == connections


@pytest.mark.parametrize(
    ("method", "answer", "body"),
    [
        ("POST", b"HTTP/1.0 200 OK\r\n\r\n{}", b"{}"),
        ("POST", b"HTTP/1.1 204 No Content\r\n" + BODY, b""),
        ("HEAD", OK + b"Content-Length: 2\r\n\r\n", b""),
    ],
)
async def test_a_body_may_end_with_the_connection_or_be_absent(method, answer, body):
    async with raw_server(answer, close=True) as server, client_of(server.url) as send:
        assert (await send(method)).body == body


BROKEN = {
    "nothing": b"",
    "half a head": OK,
    "half a body": OK + BODY[:-1],
    "two lengths": OK + b"Content-Length: 1\r\n" + BODY,
    "no last chunk": OK + CHUNKED + b"2\r\n{}\r\n",
    "another protocol": b"SSH-2.0\r\n",
    "an upgrade": b"HTTP/1.1 101 Switching\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n",
    "an endless head": OK + b"A: " + b"a" * 600_000 + b"\r\n" + BODY,
    "too large": OK + b"Content-Length: 101\r\n\r\n" + b"a" * 101,
}


@pytest.mark.parametrize("answer", BROKEN.values(), ids=BROKEN)
async def test_a_malformed_response_is_reported_as_no_answer(answer):
    async with raw_server(answer, close=True) as server, client_of(server.url) as send:
        with pytest.raises(NoAnswer):
            await send()


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE", "POST"])
async def test_a_request_is_not_resent_if_its_reused_connection_is_lost(method):
    async def answer():
        return None if len(server.requests) == 2 else OK + BODY

    async with raw_server(answer) as server, client_of(server.url) as send:
        await send(method)
        with pytest.raises(NoAnswer):
            await send(method)
    assert len(server.requests) == 2


async def test_a_connection_that_was_closed_is_not_used():
    async with raw_server() as server, client_of(server.url) as send:
        await send()
        # The client's event loop has not noticed the close yet.
        server.writers[0].get_extra_info("socket").shutdown(socket.SHUT_WR)
        await send()
    assert (len(server.requests), len(server.writers)) == (2, 2)


@pytest.mark.parametrize(
    ("keep_alive", "pause_s", "requests", "connections"),
    [
        (b"max=5", 0.9, 2, 1),
        (b"max=5", 1.5, 2, 2),
        (b"timeout=1", 0.9, 2, 2),
        (b"max=5, Timeout=5", 2, 2, 1),
        (b"timeout=600", 5, 2, 2),
        (b"timeout=5", 2, 40, 2),
    ],
)
async def test_a_connection_expires_when_idle_or_old(clock, keep_alive, pause_s, requests, connections):
    async with raw_server(OK + b"Keep-Alive: %b\r\n" % keep_alive + BODY) as server, client_of(server.url) as send:
        for _ in range(requests):
            await send()
            clock.now += pause_s
    assert len(server.writers) == connections


async def test_a_late_response_is_never_taken_for_the_next_one():
    arrived = asyncio.Event()

    async def answer():
        if len(server.requests) > 1:
            server.writers[0].write(b"HTTP/1.1 400 Late\r\n" + BODY)
            return OK + BODY
        arrived.set()
        await asyncio.Event().wait()

    async with raw_server(answer) as server, client_of(server.url, connections=1) as send:
        abandoned = asyncio.create_task(send())
        await arrived.wait()
        abandoned.cancel()
        assert (await send()).status == 200


async def test_connections_are_limited_and_reused():
    full = asyncio.Barrier(20)

    async def answer():
        await full.wait()
        return OK + BODY

    async with raw_server(answer) as server, client_of(server.url, connections=20) as send:
        await asyncio.gather(*(send() for _ in range(100)))
    assert (len(server.requests), len(server.writers)) == (100, 20)


async def test_concurrent_connects_are_limited_and_waiting_requests_share_a_failure(monkeypatch):
    async def silent(_):
        attempts.append(1)
        await asyncio.Event().wait()

    attempts = []
    monkeypatch.setattr(http_pool.Pool, "_connect", silent)
    async with client_of("http://127.0.0.1", connections=200, connect_ns=10**6) as send:
        for rounds in (1, 2):
            errors = await asyncio.gather(*(send() for _ in range(200)), return_exceptions=True)
            assert {repr(each) for each in errors} == {"NotSent('no connection within 0.001s')"}
            assert len(attempts) == rounds * http_pool.OPENING_MAX


async def test_closing_ends_a_sent_request_as_no_answer_and_a_waiting_one_as_not_sent():
    arrived = asyncio.Event()

    async def answer():
        arrived.set()
        await asyncio.Event().wait()

    async with raw_server(answer) as server:
        async with client_of(server.url, connections=1) as send:
            results = asyncio.gather(send(), send(), return_exceptions=True)
            await arrived.wait()
        assert [type(each) for each in await results] == [NoAnswer, NotSent]
    assert len(server.requests) == 1


async def test_the_next_address_of_a_host_is_tried(monkeypatch):
    async def addresses(host, port, **_):
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", each) for each in (unused.getsockname(), (host, port))]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", addresses)
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        async with raw_server() as server, client_of(server.url) as send:
            assert (await send()).status == 200


async def test_a_slow_look_up_serves_later_connections_and_a_changed_address_is_followed(clock, monkeypatch):
    async def look_up(*_, **__):
        port = await answers.get()
        if not port:
            raise socket.gaierror("no such name")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port))]

    async def send():
        return await pool.send(build_request(server, "POST", "http://api.test", {}, b""), 100)

    answers, server = asyncio.Queue(), server_of("http://api.test")
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", look_up)
    monkeypatch.setattr(http_addresses, "PATIENCE_S", 0.01)
    pool = http_pool.Pool(server, None, None, size=1, connect_s=0.01, answer_s=30)
    async with raw_server() as old, raw_server() as new, closing(pool):
        with pytest.raises(NotSent, match="no answer from the DNS"):
            await send()
        pool._connect_s = 30
        answers.put_nowait(old.port)
        await asyncio.sleep(0)  # The answer arrives although no request waits for it.
        clock.now += 30
        await send()  # The next look-up is slow too, so the last answer is used.
        answers.put_nowait(new.port)
        clock.now += 30
        await send()
        answers.put_nowait(None)
        clock.now += 30
        with pytest.raises(NotSent, match="no such name"):
            await send()
    assert (len(old.requests), len(new.requests)) == (1, 1)
