"""Outgoing connections of peers and clients: connecting, and the dialling side of the handshake."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, TypeVar

from ..raft.core.errors import FencepostError, FrameInvalid, TransportError
from .address import Resolver, parse_address
from .codec import FrameType, Hello, Welcome, encode_hello, error_of
from .connection import FramedConnection


class OutgoingConnection(FramedConnection):
    """Sends ``hello`` when it opens. Usable once ``ready`` has a result."""

    def __init__(self, hello: Hello, unsent_bytes_max: int) -> None:
        super().__init__()
        self._hello = hello
        self._unsent_bytes_max = unsent_bytes_max
        self.ready: asyncio.Future[None] = self._loop.create_future()

    def opened(self) -> None:
        self.limit_writes(self._unsent_bytes_max)
        self.write(encode_hello(self._hello))

    def handshake(self, frame_type: int, body: Any, check: Callable[[Welcome], None]) -> None:
        """Handle the reply to the hello. ``check`` raises to reject the other end."""
        try:
            if frame_type == FrameType.REFUSE:
                raise error_of(body)
            if frame_type != FrameType.WELCOME:
                raise FrameInvalid(f"a {FrameType(frame_type).name} frame before the handshake")
            check(body)
        except FencepostError as error:
            self.invalid(error)
        else:
            self.shaken_hands()
            self.ready.set_result(None)

    def invalid(self, error: FencepostError) -> None:
        self._fail_handshake(error)
        self.abort(error.message)

    def ended(self) -> None:
        self._fail_handshake(TransportError(f"connection lost in the handshake ({self.why})"))

    def _fail_handshake(self, error: FencepostError) -> None:
        if not self.ready.done():
            self.ready.set_exception(error)
            self.ready.exception()  # There may be no waiter.


C = TypeVar("C", bound=OutgoingConnection)


async def dial(address: str, make: Callable[[], C], resolver: Resolver, timeout_s: float) -> C:
    """Resolve the name anew, connect and complete the handshake. Raises OSError or FencepostError."""
    failure = OSError(f"{address} does not resolve")
    async with asyncio.timeout(timeout_s):
        for host, port in await resolver.resolve(*parse_address(address)):
            try:
                _, connection = await asyncio.get_running_loop().create_connection(make, host, port)
            except OSError as error:
                failure = error
                continue
            try:
                await connection.ready
            except BaseException:  # Also on timeout or cancellation: the socket must not outlive the attempt.
                connection.abort("the handshake was abandoned")
                raise
            return connection
    raise failure
