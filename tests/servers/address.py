"""A server's address, such as a name or a floating IP, which can move to another server."""

import asyncio
import contextlib

from .relay import Relay, serving


class Address(Relay):
    """Leads new connections to the port ``target``. A port in ``silent`` sends nothing, not even a disconnect."""

    def __init__(self, target: int) -> None:
        super().__init__(target)
        self.target = target
        self.silent: set[int] = set()

    async def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._accepting.append(asyncio.current_task())
        self._writers.append(writer)
        from_server, to_server = await asyncio.open_connection("127.0.0.1", port := self.target)
        self._writers.append(to_server)
        await asyncio.gather(self._pipe(reader, to_server, port), self._pipe(from_server, writer, port))

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                if port not in self.silent:
                    writer.write(data)
        if port not in self.silent:
            writer.close()


def address_of(port: int) -> contextlib.AbstractAsyncContextManager[Relay]:
    return serving(Address(port))
