"""An HTTP port. It limits the number of connections, and the time spent on unauthenticated clients."""

import asyncio
import socket
from collections import deque
from math import inf
from typing import Any

from starlette.types import ASGIApp

from ...base.errors import Busy, FencepostError
from ...base.logs import get_logger
from ..acceptor import Acceptor
from ..address import Resolver
from ..door import DEFAULT_DOOR, Door
from ..tls.node import NodeTls
from .connection import HttpConnection, last_response
from .messages import problem_of

CONNECTIONS_MAX = 320
SWEEP_S = 0.5
UNTRUSTED_RATE_MAX = 500
"""The most reads per second from unauthenticated connections.

The same rate limits how fast new connections are accepted after unauthenticated ones close.
"""

_BURST_S = 0.25
_PAUSE_S = 0.01
_NEWCOMERS = 32
"""Decides which connection is closed when the port is over its connection limit.

With more unauthenticated connections than this, the oldest of them is closed. Otherwise an idle connection is.
"""
_LOG = get_logger("fencepost.http")


def _refusal(error: FencepostError) -> bytes:
    if isinstance(error, Busy):
        return last_response(problem_of(error, 503)._replace(headers=(("Retry-After", "1"),)))
    return last_response(problem_of(error, 400))


class HttpPort(Acceptor):
    """Serves ``app`` on ``listen`` (host:port).

    A ``public`` port accepts chunked bodies, and throttles connections until ``app`` trusts them.
    """

    def __init__(
        self,
        listen: str,
        app: ASGIApp,
        *,
        body_bytes_max: int = 0,
        connections_max: int = CONNECTIONS_MAX,
        public: bool = False,
        resolver: Resolver | None = None,
        tls: NodeTls | None = None,
        door: Door = DEFAULT_DOOR,
    ) -> None:
        self.app = app
        self.body_bytes_max = body_bytes_max
        self.public = public
        self.tasks: set[asyncio.Task[Any]] = set()
        self.open: dict[HttpConnection, None] = {}
        self.allowance = 0.0
        self._allowance_at = self._accept_at = -inf
        self._throttled: deque[HttpConnection] = deque()
        self._connections_max = connections_max
        self._sweeper: asyncio.TimerHandle | None = None
        self._releaser: asyncio.TimerHandle | None = None
        super().__init__(listen, "http", lambda: HttpConnection(self), _refusal, _LOG, resolver, tls, door)

    async def start(self) -> None:
        await super().start()
        self._sweep()

    async def close(self) -> None:
        """Stop accepting and abort every connection. Bounded and idempotent."""
        await super().close()
        for connection in list(self.open):
            connection.abort()
        for pending in (self._sweeper, self._releaser, *self.tasks):
            if pending is not None:
                pending.cancel()
        await self._wait_closed([*(connection.over for connection in self.open), *self.tasks])

    def _accept(self, listening: socket.socket) -> None:
        """Accept connections, but pause during a flood. Otherwise new connections would evict each other unserved."""
        loop, full = asyncio.get_running_loop(), len(self.open) + len(self._connecting) >= self._connections_max
        if loop.time() < self._accept_at or (full and any(each.awaits_handshake for each in self.open)):
            loop.remove_reader(listening.fileno())
            loop.call_later(_PAUSE_S, self._watch, listening)
        else:
            super()._accept(listening)

    def entered(self, connection: HttpConnection) -> None:
        self.open[connection] = None
        if len(self.open) > self._connections_max:
            # Close the oldest expendable connection, so that idle sockets cannot lock out health probes or authorized
            # callers.
            untrusted = [each for each in self.open if not each.trusted]
            victim = untrusted[0] if len(untrusted) > _NEWCOMERS else next(each for each in self.open if each.idle)
            self.log.warning("connection_limit_reached", port="http", limit=self._connections_max)
            victim.abort()
            self.left(victim)

    def left(self, connection: HttpConnection) -> None:
        if connection in self.open and not connection.trusted:
            self._accept_at = max(self._accept_at, connection.loop.time() - _BURST_S) + 1 / UNTRUSTED_RATE_MAX
        self.open.pop(connection, None)
        if connection in self._throttled:
            self._throttled.remove(connection)

    def throttle(self, connection: HttpConnection) -> None:
        """Queue an untrusted connection for a read. New connections go first, so a flood does not delay probes."""
        if connection.new:
            self._throttled.appendleft(connection)
        else:
            self._throttled.append(connection)
        if self._releaser is None:
            self._release()

    def _release(self) -> None:
        loop = asyncio.get_running_loop()
        before, self._allowance_at = self._allowance_at, loop.time()
        self.allowance = min(
            self.allowance + (self._allowance_at - before) * UNTRUSTED_RATE_MAX, UNTRUSTED_RATE_MAX * _BURST_S
        )
        while self._throttled and self.allowance >= 1:
            self.allowance -= 1
            self._throttled.popleft().take_turn()
        self._releaser = loop.call_later(_PAUSE_S, self._release) if self._throttled else None

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        self._sweeper = loop.call_later(SWEEP_S, self._sweep)
        for connection in list(self.open):
            connection.sweep(loop.time())
