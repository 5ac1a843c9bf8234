"""The HTTP port: its limits, and how it frames responses."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import NamedTuple

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.transport.address import parse_address
from fencepost.transport.http import connection as http_connection
from fencepost.transport.http import port as http_port
from fencepost.transport.http.messages import CONNECTION, HttpAnswer, HttpRequest, buffered, json_answer
from fencepost.transport.http.port import HttpPort

from ...waiting import eventually_async


@pytest.fixture(autouse=True)
def frequent_sweeps(monkeypatch):
    monkeypatch.setattr(http_port, "SWEEP_S", 0.01)


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


async def echo(request: HttpRequest) -> HttpAnswer:
    if request.path == "/raises":
        raise RuntimeError("planted")
    if request.path == "/large":
        return HttpAnswer(200, bytes(20 << 20))
    if request.path == "/nothing":
        return HttpAnswer(204, headers=(("X-Name", "\N{EURO SIGN}"),))
    return json_answer({"method": request.method, "path": request.path, "body": request.body.decode()})


@asynccontextmanager
async def serving(**settings: int) -> AsyncIterator[HttpPort]:
    server = HttpPort("127.0.0.1:0", buffered(echo), **settings)
    await server.start()
    try:
        yield server
    finally:
        await server.close()


async def read_answer(reader: asyncio.StreamReader, *, body: bool = True) -> Response:
    head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
    line, *lines = head.strip().split("\r\n")
    headers = dict(each.lower().split(": ", 1) for each in lines)
    length = int(headers.get("content-length", "0")) if body else 0
    return Response(int(line.split()[1]), headers, await reader.readexactly(length))


async def send(server: HttpPort, data: bytes) -> tuple[Response, bytes]:
    """Send a request. Returns the first response, and all bytes after it until the connection closed."""
    reader, writer = await asyncio.open_connection(*parse_address(server.address))
    try:
        writer.write(data)
        told = await read_answer(reader)
        return told, await reader.read() if told.headers.get("connection") == "close" else b""
    finally:
        writer.close()
        await writer.wait_closed()


@asynccontextmanager
async def connected(server: HttpPort) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    reader, writer = await asyncio.open_connection(*parse_address(server.address))
    try:
        yield reader, writer
    finally:
        await gone(writer)


async def over(server: HttpPort) -> bool:
    return not server.open


async def gone(writer: asyncio.StreamWriter) -> None:
    writer.close()
    with suppress(ConnectionError):  # The server may have reset the connection.
        await writer.wait_closed()


async def test_pipelined_requests_are_answered_in_order() -> None:
    async with serving(body_bytes_max=100) as server:
        reader, writer = await asyncio.open_connection(*parse_address(server.address))
        first = b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\nhello"
        second = b"GET /b?c=d HTTP/1.1\r\nHost: x\r\n\r\n"
        for byte in first + second:
            writer.write(bytes([byte]))
            await writer.drain()
        writer.write(first + second)
        answers = [await read_answer(reader) for _ in range(4)]
        assert [json.loads(each.body)["path"] for each in answers] == ["/a", "/b", "/a", "/b"]
        assert [json.loads(each.body)["body"] for each in answers] == ["hello", "", "hello", ""]
        writer.write(b"HEAD /b HTTP/1.1\r\nHost: x\r\n\r\n" + second)
        assert (await read_answer(reader, body=False)).headers["content-length"] != "0"
        assert (await read_answer(reader)).status == 200
        writer.close()
        await writer.wait_closed()


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"GET / HTTP/2.0\r\n\r\n", 400),
        (b"get / HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"GET /a#b HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET http://x/ HTTP/1.1\r\nHost: x\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\n folded: y\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost : x\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\nA: y\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: +1\r\n\r\na", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX-Fencepost-Token: 1.1\r\nX-Fencepost-Token: 1.2\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 411),
        (b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 101\r\n\r\n", 413),
        (b"GET / HTTP/1.1\r\nHost: x\r\nExpect: more\r\n\r\n", 417),
        (b"GET / HTTP/1.1\r\nHost: x\r\n" + b"A: b\r\n" * 100 + b"\r\n", 431),
        (b"GET / HTTP/1.1\r\nHost: x\r\nA: " + b"b" * http_connection.HEAD_BYTES_MAX, 431),
    ],
)
async def test_ambiguous_request_is_refused_and_connection_closed(data: bytes, status: int) -> None:
    async with serving(body_bytes_max=100) as server:
        told, rest = await send(server, data)
        assert (told.status, rest) == (status, b"")
        assert told.headers["connection"] == "close"
        assert told.headers["content-type"] == "application/problem+json"
        assert json.loads(told.body)["code"] == "FRAME_INVALID"


async def test_oversized_request_gets_error_while_still_sending(monkeypatch: pytest.MonkeyPatch) -> None:
    """Closing with unread input would reset the connection, and the client would lose the error response."""
    monkeypatch.setattr(http_connection, "LINGER_S", 30.0)
    async with serving(body_bytes_max=100) as server:
        async with connected(server) as (reader, writer):
            writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 20000000\r\n\r\n" + b"x" * 20_000_000)
            await writer.drain()
            assert (await read_answer(reader)).status == 413
            assert await reader.read() == b""
        await eventually_async(partial(over, server), within_s=5, what="the connection is over")


async def test_a_client_that_never_stops_sending_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_connection, "LINGER_S", 0.05)
    async with serving(body_bytes_max=100) as server, connected(server) as (reader, writer):
        writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 101\r\n\r\n")
        assert (await read_answer(reader)).status == 413
        await eventually_async(partial(over, server), within_s=5, what="the connection is cut")


async def test_empty_response_has_no_length_and_headers_are_sanitised() -> None:
    async with serving() as server:
        told, _ = await send(server, b"GET /nothing HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (told.status, told.headers) == (204, {"x-name": "?"})


async def test_expect_100_continue_is_answered() -> None:
    async with serving(body_bytes_max=100) as server:
        reader, writer = await asyncio.open_connection(*parse_address(server.address))
        writer.write(b"POST /a HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n")
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"ok")
        assert json.loads((await read_answer(reader)).body)["body"] == "ok"
        writer.close()
        await writer.wait_closed()


async def test_handler_error_fails_only_its_request() -> None:
    async with serving() as server:
        reader, writer = await asyncio.open_connection(*parse_address(server.address))
        writer.write(b"GET /raises HTTP/1.1\r\nHost: x\r\n\r\nGET /b HTTP/1.1\r\nHost: x\r\n\r\n")
        raised, after = await read_answer(reader), await read_answer(reader)
        assert (raised.status, json.loads(raised.body)["code"], after.status) == (500, "INTERNAL", 200)
        writer.close()
        await writer.wait_closed()


async def test_incomplete_requests_and_idle_connections_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving() as server:
        async with connected(server) as (reader, writer):
            # Shorten the timeouts only after an answer, or the connection could expire before its first bytes are read.
            writer.write(GET)
            await read_answer(reader)
            monkeypatch.setattr(http_connection, "REQUEST_TIMEOUT_S", 0.05)
            monkeypatch.setattr(http_connection, "IDLE_TIMEOUT_S", 0.05)
            writer.write(b"GET / HTTP/1.1\r\nHo")
            assert ((await read_answer(reader)).status, await reader.read()) == (408, b"")
        silent, writer = await asyncio.open_connection(*parse_address(server.address))
        with pytest.raises((asyncio.IncompleteReadError, ConnectionResetError)):
            await silent.readexactly(1)
        await gone(writer)


async def test_idle_connections_cannot_block_a_health_probe() -> None:
    async with serving(connections_max=3) as server:
        idle = [await asyncio.open_connection(*parse_address(server.address)) for _ in range(3)]
        await eventually_async(lambda: len(server.open) == 3, within_s=5, what="three connections")
        assert (await send(server, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"))[0].status == 200
        assert len(server.open) <= 3
        for _, writer in idle:
            await gone(writer)


async def test_address_in_use_is_reported_and_close_skips_idle_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencepost.transport.acceptor.CLOSE_TIMEOUT_S", 3600.0)
    async with serving() as server:
        with pytest.raises(ConfigurationError, match="cannot listen on"):
            await HttpPort(server.address, buffered(echo)).start()
        reader, writer = await asyncio.open_connection(*parse_address(server.address))
        async with asyncio.timeout(http_connection.REQUEST_TIMEOUT_S / 2):
            await server.close()
            await server.close()
        with pytest.raises((asyncio.IncompleteReadError, ConnectionResetError)):
            await reader.readexactly(1)
        await gone(writer)


async def test_a_malformed_header_of_spaces_does_not_hang_the_server() -> None:
    async with serving() as server:
        told, _ = await send(server, b"GET / HTTP/1.1\r\nHost:" + b" " * 16_000 + b"\0\r\n\r\n")
    assert told.status == 400


GET = b"GET /b HTTP/1.1\r\nHost: x\r\n\r\n"
CHUNKED = b"POST /a HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"


async def test_an_offer_to_upgrade_is_ignored_and_the_body_kept():
    offer = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
    async with serving(body_bytes_max=100) as server:
        told, _ = await send(server, b"POST / HTTP/1.1\r\nHost: x\r\n%sContent-Length: 2\r\n\r\nok" % offer)
    assert json.loads(told.body)["body"] == "ok"


async def test_a_public_port_reads_chunked_bodies_up_to_its_limit():
    async with serving(body_bytes_max=1000, public=True) as server, connected(server) as (reader, writer):
        writer.write(CHUNKED + b"2\r\na\n\r\n" * 100 + b"0\r\nA: b\r\n\r\n" + GET + CHUNKED + b"1\r\na\r\n" * 1001)
        assert json.loads((await read_answer(reader)).body)["body"] == "a\n" * 100
        assert [(await read_answer(reader)).status for _ in range(2)] == [200, 413]


async def test_a_half_closed_client_gets_its_responses_with_capitalized_headers():
    async with serving() as server, connected(server) as (reader, writer):
        writer.write(GET * 3)
        writer.write_eof()
        assert (await reader.read()).count(b"\r\nContent-Type: application/json\r\n") == 3


async def test_a_client_that_does_not_read_is_disconnected(monkeypatch):
    async with serving() as server, connected(server) as (reader, writer):
        writer.write(GET)
        await read_answer(reader)
        monkeypatch.setattr(http_connection, "REQUEST_TIMEOUT_S", 0.05)
        writer.write(GET.replace(b"/b", b"/large") * 3)
        await eventually_async(partial(over, server), within_s=10, what="the connection is cut")


async def test_untrusted_connections_wait_and_are_evicted_while_a_trusted_one_is_served(monkeypatch):
    served = []

    async def app(scope, receive, send):
        served.append(scope["path"])
        if scope["path"] == "/b":
            scope[CONNECTION].trust()
        await HttpAnswer(204)(scope, receive, send)

    monkeypatch.setattr(http_port, "_NEWCOMERS", 1)
    async with serving(public=True, connections_max=3) as server, connected(server) as (reader, writer):
        server.app = app
        writer.write(GET)
        await read_answer(reader)
        monkeypatch.setattr(http_port, "_BURST_S", 0)  # Allow untrusted connections no burst above their rate limit.
        for _ in range(10):
            async with connected(server) as (_, stranger):
                stranger.write(GET.replace(b"/b", b"/stranger"))
                writer.write(GET * 5)
                for _ in range(5):
                    await read_answer(reader)
        assert served == ["/b"] * 51
        assert len(server.open) <= 3


@pytest.mark.parametrize(
    ("headers", "begins", "ends"),
    [
        ([], b"HTTP/1.1 200", b"chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n"),
        ([(b"content-length", b"3")], b"HTTP/1.1 200", b"\r\n\r\nabc"),
        ([(b"content-length", b"2")], b"HTTP/1.1 200", b"\r\n\r\nab"),
        ([(b"a", b"b\r\nc: d")], b"HTTP/1.1 500", b"}"),
        (None, b"HTTP/1.1 500", b"}"),
    ],
)
async def test_a_response_is_framed_correctly_or_cut_off(headers, begins, ends):
    async def app(scope, receive, send):
        if headers is not None:
            await send({"type": "http.response.start", "status": 200, "headers": headers})
            for part in (b"ab", b"", b"c"):
                await send({"type": "http.response.body", "body": part, "more_body": part != b"c"})

    async with serving() as server, connected(server) as (reader, writer):
        server.app = app
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        response = await reader.read()
    assert response.startswith(begins)
    assert response.removesuffix(b"\n").endswith(ends.removesuffix(b"\n"))
