"""The network between the nodes of a test cluster.

Each node gets a resolver that points its outgoing connections at relays, so that a partition can break them. This
covers Raft traffic and the requests that a follower forwards to the leader. A test's own clients are not affected.
"""

import asyncio
import errno
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import cast

HOST = "127.0.0.1"


class Network:
    def __init__(self) -> None:
        self.owners: dict[int, str] = {}
        """The node that each port belongs to."""
        self.down: set[str] = set()
        """Nodes that are not listening."""
        self._groups: list[frozenset[str]] | None = None
        self._relays: dict[tuple[str, int], asyncio.Task[asyncio.Server]] = {}
        self._ends: dict[_End, None] = {}

    def connected(self, first: str, second: str) -> bool:
        groups = self._groups
        return first == second or groups is None or any(first in group and second in group for group in groups)

    def partition(self, groups: Iterable[Collection[str]] | None) -> None:
        """Connect only the nodes that share a group, or all nodes if ``groups`` is None."""
        self._groups = None if groups is None else [frozenset(group) for group in groups]
        for end in list(self._ends):
            if not self.connected(*end.route):
                end.transport.abort()

    async def route(self, source: str, host: str, port: int) -> tuple[str, int]:
        """The address at which ``source`` reaches ``host:port``. Raises OSError if it cannot."""
        target = self.owners.get(port, source)
        if target == source:
            return host, port
        if not self.connected(source, target):
            raise OSError(errno.EHOSTUNREACH, f"{source} is partitioned from {target}")
        if target in self.down:
            # Refuse the connection here, because a relay would accept it. A node whose connection to the leader is
            # refused starts an election sooner.
            raise ConnectionRefusedError(errno.ECONNREFUSED, f"{target} is stopped")
        if (source, port) not in self._relays:
            loop = asyncio.get_running_loop()
            listening = loop.create_server(lambda: _Accepted(self, (source, target), port), HOST, 0)
            self._relays[source, port] = loop.create_task(listening)
        relay = await asyncio.shield(self._relays[source, port])
        return HOST, relay.sockets[0].getsockname()[1]

    async def close(self) -> None:
        self._groups = []
        while self._relays:
            (await self._relays.popitem()[1]).close()
        await asyncio.sleep(0)  # A connection that was just accepted registers itself in the next turn.
        while self._ends:
            self.partition([])
            await asyncio.wait([end.closed for end in self._ends])


@dataclass(frozen=True)
class NodeResolver:
    """The ``Resolver`` of one node."""

    network: Network
    name: str

    async def resolve(self, host: str, port: int) -> list[tuple[str, int]]:
        return [await self.network.route(self.name, host, port)]


class _End(asyncio.Protocol):
    """One side of a relayed connection. It forwards what it receives to the other side."""

    transport: asyncio.Transport

    def __init__(self, network: Network, route: tuple[str, str], other: _End | None = None) -> None:
        self.network = network
        self.route = route
        self.other = other
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.network._ends[self] = None
        if not self.network.connected(*self.route):
            self.transport.abort()

    def data_received(self, data: bytes) -> None:
        if self.other is not None and not self.other.transport.is_closing():
            self.other.transport.write(data)

    def connection_lost(self, exc: Exception | None) -> None:
        del self.network._ends[self]
        self.closed.set_result(None)
        if self.other is not None:
            self.other.transport.close()


class _Accepted(_End):
    """The end of a relay that faces the dialling node. It buffers incoming data until the other end is connected."""

    def __init__(self, network: Network, route: tuple[str, str], port: int) -> None:
        super().__init__(network, route)
        self._port = port
        self._early = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._connecting = asyncio.create_task(self._connect())

    async def _connect(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            _, self.other = await loop.create_connection(lambda: _End(self.network, self.route, self), HOST, self._port)
        except OSError:
            self.transport.abort()
        else:
            self.data_received(self._early)

    def data_received(self, data: bytes) -> None:
        if self.other is None:
            self._early += data
        else:
            super().data_received(data)

    def connection_lost(self, exc: Exception | None) -> None:
        # Let the other end finish connecting. If it were cancelled just after ``connection_made``, uvloop would close
        # it without calling ``connection_lost``, and ``Network.close`` would wait for it forever.
        self._connecting.add_done_callback(lambda _: _End.connection_lost(self, exc))
