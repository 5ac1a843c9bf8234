"""Outgoing connections of peers and clients: connecting, and the dialling side of the handshake."""

import asyncio
import socket
from collections.abc import Callable
from typing import Any

from ..base.errors import FencepostError, FrameInvalid, TransportError
from ..base.forks import withhold
from ..base.sockets import handing_over
from .address import Resolver, format_address, parse_address
from .connection import FramedConnection
from .tls.credentials import Credentials
from .tls.layer import ClientLayer
from .wire.codec import FrameType, Hello, Welcome, encode_hello, error_of


class OutgoingConnection(FramedConnection):
    """Sends ``hello`` when it opens. Usable once ``ready`` has a result."""

    def __init__(self, hello: Hello, unsent_bytes_max: int) -> None:
        super().__init__()
        self.hello = hello
        self._unsent_bytes_max = unsent_bytes_max
        self.ready: asyncio.Future[None] = self._loop.create_future()

    def opened(self) -> None:
        self.limit_writes(self._unsent_bytes_max)
        self.write(encode_hello(self.hello))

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
            self.allow_full_frames()
            self.ready.set_result(None)

    def invalid(self, error: FencepostError) -> None:
        self._fail_handshake(error)
        self.abort(error.message)

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, FencepostError):  # The TLS layer reports its failures this way.
            self._fail_handshake(exc)
        super().connection_lost(exc)

    def ended(self) -> None:
        self._fail_handshake(TransportError(f"connection lost in the handshake ({self.why})"))

    def _fail_handshake(self, error: FencepostError) -> None:
        if not self.ready.done():
            self.ready.set_exception(error)
            self.ready.exception()  # Keeps asyncio from logging the exception if nobody awaits it.


async def dial[C: OutgoingConnection](
    address: str, make: Callable[[], C], resolver: Resolver, timeout_s: float, credentials: Credentials
) -> C:
    """Resolve the name anew, connect and complete the handshake. Raises OSError or FencepostError."""
    failure = OSError(f"{address} does not resolve")
    name, port = parse_address(address)
    async with asyncio.timeout(timeout_s):
        if (local := credentials._local_socket(address)) is not None:
            return await _connect(make(), None, credentials, name, port, local)
        for target in await resolver.resolve(name, port):
            connection = make()
            layer = credentials._layer(connection, name)
            try:
                return await _connect(connection, layer, credentials, *target)
            except OSError as error:
                failure = error
            except TransportError:
                # Never fall back to plain TCP after a certificate failure, which the operator must see.
                if layer is None or layer.server_speaks_tls or not credentials._allow_plain:
                    raise
                return await _connect(make(), None, credentials, *target)
    raise failure


async def _connect[C: OutgoingConnection](
    connection: C,
    layer: ClientLayer | None,
    credentials: Credentials,
    host: str,
    port: int,
    local: socket.socket | None = None,
) -> C:
    connection.hello = credentials._introduce(connection.hello, format_address(host, port), encrypted=layer is not None)
    withhold(connection)
    loop = asyncio.get_running_loop()
    if local is None:
        transport, _ = await loop.create_connection(lambda: layer or connection, host, port)
    else:
        with handing_over(local):
            transport, _ = await loop.create_unix_connection(lambda: layer or connection, sock=local)
    try:
        await connection.ready
    except BaseException:  # Also on timeout or cancellation: the socket must not outlive the attempt.
        connection.abort("the handshake was abandoned")
        transport.abort()
        raise
    return connection
