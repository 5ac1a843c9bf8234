"""Looks up a server's IP addresses, also if the DNS takes longer than a connection may."""

import asyncio
import socket
import time
from typing import Any

from .request import NotSent, Server

FRESH_S = 1.0
"""How long an answer is used without asking again."""
KEPT_S = 60.0
"""How long an answer may stand in for a newer one that is slow to arrive."""
PATIENCE_S = 0.25
"""How long a connection waits for the newer answer."""


class Addresses:
    """All connections share one look-up, which goes on if they give up.

    While the first name server is down, every look-up takes five seconds. A connection that started its own would never
    see an answer within its time limit.
    """

    def __init__(self, server: Server) -> None:
        self._server = server
        self._found: list[Any] = []
        self._found_at = -KEPT_S
        self._error = "the client was closed"
        self._lookup: asyncio.Task[None] | None = None

    @property
    def awaited(self) -> bool:
        """Whether a look-up is running that connections cannot do without."""
        usable = self._found and time.monotonic() < self._found_at + KEPT_S
        return not usable and self._lookup is not None and not self._lookup.done()

    async def get(self) -> list[Any]:
        """The addresses as ``getaddrinfo`` returns them. Raises :class:`NotSent`."""
        if time.monotonic() >= self._found_at + FRESH_S:
            if self._lookup is None or self._lookup.done():
                self._lookup = asyncio.create_task(self._look_up())
            await asyncio.wait([self._lookup], timeout=None if self.awaited else PATIENCE_S)
        if not self._found:
            raise NotSent(self._error)
        return self._found

    def close(self) -> None:
        if self._lookup is not None:
            self._lookup.cancel()

    async def _look_up(self) -> None:
        loop = asyncio.get_running_loop()
        try:
            self._found = await loop.getaddrinfo(self._server.host, self._server.port, type=socket.SOCK_STREAM)
            self._found_at = time.monotonic()
        except (OSError, UnicodeError) as error:
            self._found, self._error = [], str(error)
