"""Links between local nodes that can be cut without privileges: each node dials its peers through a TCP relay."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from itertools import permutations
from pathlib import Path


class LocalNetwork:
    """The relays between the nodes. Enter this context with ``async with`` before the nodes start: it rewrites their
    configuration files in ``folder`` to use the relays.

    A cut link is silent, like a real one: nothing is refused or reset, and buffered data arrives once it is healed.
    """

    def __init__(self, folder: Path, peers: Mapping[str, str]) -> None:
        self._folder = folder
        self._peers = dict(peers)
        self._open = {link: asyncio.Event() for link in permutations(peers, 2)}
        self._files: dict[Path, str] = {}
        self._servers: list[asyncio.Server] = []
        self._relays: set[asyncio.Task[None]] = set()
        self.heal()

    async def __aenter__(self) -> LocalNetwork:
        for source, target in self._open:
            server = await asyncio.start_server(partial(self._accept, source, target), "127.0.0.1", 0)
            self._servers.append(server)
            path = self._folder / f"{source}.toml"
            text = path.read_text(encoding="utf-8")
            self._files.setdefault(path, text)
            relay = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            path.write_text(text.replace(f'"{self._peers[target]}"', f'"{relay}"'), encoding="utf-8")
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self._servers:
            server.close()
        for relay in self._relays:
            relay.cancel()
        await asyncio.gather(*self._relays, return_exceptions=True)
        for path, text in self._files.items():
            path.write_text(text, encoding="utf-8")

    def isolate(self, node: str, *, inbound: bool = True, outbound: bool = True) -> None:
        """Cut ``node`` off from its peers. Clients and resources still reach it."""
        for (source, target), link in self._open.items():
            if (outbound and source == node) or (inbound and target == node):
                link.clear()

    def heal(self) -> None:
        for link in self._open.values():
            link.set()

    def _accept(self, source: str, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        relay = asyncio.create_task(self._relay(source, target, reader, writer))
        self._relays.add(relay)
        relay.add_done_callback(self._relays.discard)
        relay.add_done_callback(lambda _: writer.transport.abort())

    async def _relay(
        self, source: str, target: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        await self._open[source, target].wait()
        host, _, port = self._peers[target].rpartition(":")
        with suppress(OSError):  # The target is down.
            replies, onward = await asyncio.open_connection(host, int(port))
            try:
                await asyncio.gather(
                    _copy(reader, onward, self._open[source, target]),
                    _copy(replies, writer, self._open[target, source]),
                )
            finally:
                onward.transport.abort()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, link: asyncio.Event) -> None:
    with suppress(OSError):
        while data := await reader.read(1 << 16):
            await link.wait()
            if writer.is_closing():
                break
            writer.write(data)
            await writer.drain()
    await link.wait()
    writer.close()
