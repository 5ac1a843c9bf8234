"""A listening socket and the connections it accepted: what the peer port and the client port share.

It bounds what a stranger may cost: so many connections, so long for a handshake, so much memory
before it, one log line a while (scenario S37).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from ..raft.core.errors import Busy
from .acceptor import Acceptor
from .address import Resolver
from .codec import encode_refuse
from .connection import FramedConnection
from .ratelimit import RateLimitedLog

CLOSE_DEADLINE_S = 2.0


class AcceptedConnection(FramedConnection):
    """A connection that was accepted; ``known`` once its handshake is done."""

    known = False

    def __init__(self, server: ConnectionTable) -> None:
        super().__init__()
        self._server = server

    def opened(self) -> None:
        self._server.entered(self)

    def ended(self) -> None:
        self._server.left(self)
        self.gone()

    def gone(self) -> None:
        """The connection was admitted once, and is gone."""


class ConnectionTable:
    """Every connection of one port, and their shared sweep."""

    def __init__(
        self,
        *,
        most: int,
        sweep_s: float,
        handshake_sweeps: int,
        silent_sweeps: int,
        log: RateLimitedLog,
        port_kind: str,
    ) -> None:
        self._most = most
        self._sweep_s = sweep_s
        self._handshake_sweeps = handshake_sweeps
        self._silent_sweeps = silent_sweeps
        self.log = log
        self.port_kind = port_kind
        self.connections: set[AcceptedConnection] = set()
        self._strangers: dict[AcceptedConnection, int] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._stopped = False

    def start(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._sweep_s, self._sweep)

    def stop(self) -> None:
        """Sweep no more, and let nobody in any more."""
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def entered(self, connection: AcceptedConnection) -> None:
        if self._stopped:
            # The system had accepted it before the port was closed: nobody else would ever close it.
            connection.abort("this node is closing")
            return
        if len(self.connections) >= self._most:
            # Strangers go first: a flood of idle sockets must not lock out those who belong here.
            oldest = next(iter(self._strangers), None)
            victim = connection if oldest is None else oldest
            self.log.warning("connection_limit_reached", port=self.port_kind, limit=self._most)
            error = Busy(
                f"too many connections: the {self.port_kind} port takes {self._most}",
                next_step="use fewer connections; for clients, the limit is limits.client_connections",
            )
            victim.write(encode_refuse(error))
            victim.finish(error.message)
            if victim is connection:
                return
            self.left(victim)
        self.connections.add(connection)
        self._strangers[connection] = 0

    def admitted(self, connection: AcceptedConnection) -> None:
        connection.known = True
        self._strangers.pop(connection, None)

    def left(self, connection: AcceptedConnection) -> None:
        self.connections.discard(connection)
        self._strangers.pop(connection, None)

    def _sweep(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._sweep_s, self._sweep)
        for stranger, sweeps in list(self._strangers.items()):
            if sweeps >= self._handshake_sweeps:
                self.log.warning("handshake_not_finished", port=self.port_kind, remote=stranger.remote_address())
                stranger.abort("no handshake in time")
            else:
                self._strangers[stranger] = sweeps + 1
        for connection in list(self.connections):
            heard = connection.heard
            if connection.sweep() > self._silent_sweeps:
                connection.abort("silent for too long")
            elif heard and connection.known and connection.in_mid_frame:
                connection.still_arriving()


class Port(Acceptor):
    """One listening socket. ``start`` binds it, ``close`` ends it and everything accepted."""

    def __init__(
        self,
        listen: str,
        make: Callable[[ConnectionTable], AcceptedConnection],
        table: ConnectionTable,
        *,
        resolver: Resolver | None = None,
    ) -> None:
        super().__init__(listen, table.port_kind, lambda: make(table), encode_refuse, table.log, resolver)
        self.table = table

    async def start(self) -> None:
        await super().start()
        self.table.start()

    async def close(self) -> None:
        """Stop accepting, abort what was accepted, and wait for neither longer than a bound."""
        await super().close()
        self.table.stop()
        connections = list(self.table.connections)
        for connection in connections:
            connection.abort("this node is closing")
        try:
            async with asyncio.timeout(CLOSE_DEADLINE_S):
                for connection in connections:
                    await connection.over
        except TimeoutError:
            self.table.log.warning("close_deadline_passed", port=self.table.port_kind)
