"""Connections in memory, over which the real protocols run. Simulated peers use the links of ``network`` instead."""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from .loop import SimLoop


class Socket(asyncio.Transport):
    """One end of a connection. Data and the final close arrive in order, each after a delay from ``latency_ns``.

    Nothing arrives that is sent while ``is_cut`` returns True. ``extra`` is what ``get_extra_info`` returns.
    """

    other: Socket

    def __init__(
        self,
        loop: SimLoop,
        latency_ns: Callable[[], int],
        protocol: asyncio.Protocol,
        is_cut: Callable[[], bool] = lambda: False,
        **extra: object,
    ) -> None:
        super().__init__(extra)
        self.protocol = protocol
        self._loop, self._latency_ns, self._is_cut = loop, latency_ns, is_cut
        self._closing = False
        self._arrives_ns = 0

    def connect(self, server: Socket) -> tuple[asyncio.Transport, asyncio.Protocol]:
        """Join the two ends, and return what ``loop.create_connection`` does."""
        self.other, server.other = server, self
        for end in (server, self):
            end.protocol.connection_made(end)
        return self, self.protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self.protocol = cast(asyncio.Protocol, protocol)

    def hold_until(self, time_ns: int) -> None:
        """What is sent from now on arrives no earlier than this time of the agenda."""
        self._arrives_ns = max(self._arrives_ns, time_ns)

    def _send(self, deliver: Callable[..., None], *arguments: object) -> None:
        now_ns = self._loop.agenda.now_ns
        self._arrives_ns = max(self._arrives_ns, now_ns + self._latency_ns())
        if not self._is_cut():
            self.other._loop.call_after_ns(self._arrives_ns - now_ns, deliver, *arguments)

    def write(self, data: Any) -> None:
        if not self._closing and data:
            self._send(self.other._receive, bytes(data))

    def _receive(self, data: bytes) -> None:
        if not self._closing:
            self.protocol.data_received(data)

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self._loop.call_soon(self.protocol.connection_lost, None)
            self._send(self.other.close)

    abort = close

    def is_closing(self) -> bool:
        return self._closing

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Nothing is buffered, so a writer is never paused."""
