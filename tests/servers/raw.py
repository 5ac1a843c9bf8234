"""Two byte-level servers that run on the test's event loop: a scripted HTTP server and a forward proxy."""

import asyncio
import re
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace


@asynccontextmanager
async def _serving(handle, tls=None):
    seen = SimpleNamespace(requests=[], writers=[])
    tasks = []

    async def serve(reader, writer):
        tasks.append(asyncio.current_task())
        seen.writers.append(writer)
        with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            await handle(seen, reader, writer)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=tls, backlog=1024, limit=1 << 20) as server:
        seen.port = server.sockets[0].getsockname()[1]
        seen.url = f"{'https' if tls else 'http'}://127.0.0.1:{seen.port}"
        try:
            yield seen
        finally:
            for task, writer in zip(tasks, seen.writers, strict=True):
                writer.transport.abort()
                task.cancel()
            await asyncio.gather(*tasks)
            await asyncio.sleep(0)


def raw_server(answer=b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", *, close=False, tls=None):
    """A server that records whole requests.

    ``answer`` is the response as bytes, or an async function that returns the bytes, or None to hang up.
    """

    async def handle(seen, reader, writer):
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            length = re.search(rb"(?i)content-length: (\d+)", head)
            seen.requests.append(head + await reader.readexactly(int(length[1]) if length else 0))
            data = await answer() if callable(answer) else answer
            writer.write(data or b"")
            if close or data is None:
                return

    return _serving(handle, tls)


def forward_proxy(port, *, login, tls=None):
    """A proxy that forwards to ``port`` on loopback, whatever host is asked for.

    It records the headers of the first request on each connection.
    """

    async def copy(reader, writer):
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
        writer.close()

    async def handle(seen, reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        seen.requests.append(head)
        if b"\r\nProxy-Authorization: %b\r\n" % login not in head:
            writer.write(b"HTTP/1.1 407 Log in\r\nContent-Length: 0\r\n\r\n")
            return
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            if head.startswith(b"CONNECT "):
                writer.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
            else:
                far_writer.write(head)
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))
        finally:
            far_writer.transport.abort()

    return _serving(handle, tls)
