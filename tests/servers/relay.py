"""A TCP relay to a server that can be cut at a chosen moment."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class Relay:
    """Relays both directions until a request first contains ``word``, and then closes both ends.

    With ``delivered``, that request still reaches the server.
    """

    def __init__(self, port: int) -> None:
        self._port = port
        self.port = 0
        self.word = b""
        self.delivered = True
        self.cuts = 0
        self.requests: list[bytes] | None = None
        """Set it to a list to collect what clients send."""
        self._accepting: list[asyncio.Task[None]] = []
        self._writers: list[asyncio.StreamWriter] = []

    def cut_at(self, word: bytes, *, delivered: bool) -> None:
        self.word, self.delivered = word, delivered

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._accepting.append(asyncio.current_task())
        self._writers.append(writer)
        upstream_reader, upstream_writer = await asyncio.open_connection("127.0.0.1", self._port)
        self._writers.append(upstream_writer)
        answers = asyncio.create_task(self._forward(upstream_reader, writer))
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                if self.requests is not None:
                    self.requests.append(data)
                if self.word and self.word in data:
                    self.word = b""
                    self.cuts += 1
                    answers.cancel()
                    await asyncio.wait((answers,))
                    if self.delivered:
                        upstream_writer.write(data)
                        await upstream_writer.drain()
                        await upstream_reader.read(1)  # The server has answered, and the answer is dropped.
                    break
                upstream_writer.write(data)
                await upstream_writer.drain()
        answers.cancel()
        await asyncio.wait((answers,))
        for each in (writer, upstream_writer):
            each.transport.abort()

    async def close(self) -> None:
        for writer in self._writers:
            writer.transport.abort()
        if self._accepting:
            await asyncio.wait(self._accepting)

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError):
            while data := await reader.read(1 << 16):
                writer.write(data)
                await writer.drain()
            writer.transport.abort()


def relay_to(port: int) -> contextlib.AbstractAsyncContextManager[Relay]:
    return serving(Relay(port))


@asynccontextmanager
async def serving(relay: Relay) -> AsyncIterator[Relay]:
    server = await asyncio.start_server(relay.accept, "127.0.0.1", 0)
    relay.port = server.sockets[0].getsockname()[1]
    try:
        yield relay
    finally:
        # A connection that was just accepted needs three loop iterations to reach ``accept``, and would otherwise leak.
        asyncio.get_running_loop().remove_reader(server.sockets[0])
        for _ in range(3):
            await asyncio.sleep(0)
        server.close()
        await relay.close()
