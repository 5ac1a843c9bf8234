"""What the peer port and the client port share: accepted connections, their handshake and their limits."""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Any

from ..base.errors import Busy, FencepostError, FrameInvalid, TlsFailed
from ..base.principal import Certificate
from .acceptor import Acceptor
from .address import Resolver
from .connection import FramedConnection
from .door import Door
from .tls.layer import HANDSHAKE_RECORD
from .tls.node import NodeTls
from .tls.server import ServerLayer
from .wire.codec import FrameType, Hello, Welcome, encode_pong, encode_refuse, encode_welcome

HANDSHAKES_MAX = 256
"""The most connections to one port that may be in the middle of their handshake."""


class AcceptedConnection(FramedConnection):
    """An accepted connection. ``known`` is true once its handshake has succeeded."""

    known = False
    encrypted = False
    certificate: Certificate | None = None
    """The other end's verified certificate, if any.

    This field and ``encrypted`` are set before the hello is checked.
    """
    extra_room = 0
    """By how many connections the port may be over its limit, and still admit this one."""
    _layer: ServerLayer | None = None

    def __init__(self, server: Port) -> None:
        super().__init__()
        self._server = server
        self._entrance = server
        """The port that has accepted the socket. Its door applies, also after :meth:`hand_over`."""

    def opened(self) -> None:
        self._host = self.remote_address().rpartition(":")[0]
        if isinstance(self._transport, ServerLayer):
            self._layer = self._transport
        self._server.entered(self)

    @property
    def group(self) -> tuple[str, int]:
        """The remote host and the TLS handshake stage. The connections of one flood usually have both in common."""
        return self._host, 0 if self._layer is None else self._layer.stage

    def data_received(self, data: bytes) -> None:
        # Until the handshake is done, decode the input in small pieces, so that a burst of invalid frames is rejected
        # before all of them are decoded.
        while not self.known and data and not self.closed:
            if not self.in_mid_frame and data[0] == HANDSHAKE_RECORD:
                self.write(encode_refuse(TlsFailed("this port does not use TLS")))
            super().data_received(data[:1024])
            data = data[1024:]
        if data:
            super().data_received(data)

    def _pong(self, number: int) -> None:
        if not self.known:
            raise FrameInvalid("a PING frame before the handshake")
        super()._pong(number)

    def ponged(self, number: int) -> None:
        if not self.known:
            raise FrameInvalid("a PONG frame before the handshake")

    def ended(self) -> None:
        self._server.left(self)

    def handshake(self, hello: Hello, check: Callable[[Hello], None], welcome: Welcome) -> None:
        """Answer with ``welcome``, or with the error that ``check`` raises."""
        if self._layer is not None:
            self.encrypted, self.certificate = self._layer.established, self._layer.certificate
        try:
            check(hello)
        except FencepostError as error:
            self._warn(f"{self._server.kind}_refused", error)
            self.refuse(error)
        else:
            if self._layer is not None:
                self._layer.authenticated()
            self._server.admitted(self)
            self.allow_full_frames()
            self.write(encode_welcome(welcome))

    def require_own_user(self) -> None:
        """Raise :class:`Unauthenticated` unless this caller needs no credential."""
        assert self._transport is not None
        if refusal := self._entrance.refusal_of(self._transport):
            raise refusal

    def hand_over(self, successor: AcceptedConnection, hello: Hello) -> None:
        """Leave the socket, and the answer to ``hello``, to a connection that belongs to another port."""
        assert self._transport is not None
        self._transport.set_protocol(successor)
        self.closed = True
        self._server.left(self)
        successor._entrance = self._entrance
        successor.take_over(hello)
        successor.connection_made(self._transport)
        if not successor.closed:
            successor.received(FrameType.HELLO, hello)

    def take_over(self, hello: Hello) -> None:
        """Another port has received ``hello``, and hands over the socket. This is called before ``opened``."""

    def refuse(self, error: FencepostError) -> None:
        self.write(encode_refuse(error))
        self.finish(error.message)

    def invalid(self, error: FrameInvalid) -> None:
        self._warn("frame_invalid", error, port=self._server.kind)
        super().invalid(error)

    def _warn(self, event: str, error: FencepostError, **fields: str) -> None:
        self._server.log.warning(
            event, **fields, remote=self.remote_address(), reason=error.message, next_step=error.next_step
        )


class Port(Acceptor):
    """A port for framed connections. Limits their number, and closes those that are silent or slow to handshake."""

    def __init__(
        self,
        listen: str,
        kind: str,
        make: Callable[[], AcceptedConnection],
        *,
        most: int,
        sweep_s: float,
        handshake_sweeps: int,
        silent_sweeps: int,
        log: Any,
        resolver: Resolver | None = None,
        tls: NodeTls | None = None,
        door: Door,
    ) -> None:
        super().__init__(listen, kind, make, encode_refuse, log, resolver, tls, door)
        self._most = most
        self._sweep_s = sweep_s
        self._handshake_sweeps = handshake_sweeps
        self._silent_sweeps = silent_sweeps
        self.connections: set[AcceptedConnection] = set()
        self._handshaking: dict[AcceptedConnection, int] = {}
        self._timer: asyncio.TimerHandle | None = None

    async def start(self) -> None:
        await super().start()
        self._sweep()

    async def close(self) -> None:
        """Stop accepting and abort every connection. Bounded; may be called twice."""
        await super().close()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for connection in list(self.connections):
            connection.abort("this node is closing")
        await self._wait_closed([connection.over for connection in self.connections])

    def entered(self, connection: AcceptedConnection) -> None:
        if self._timer is None:
            # This connection was accepted just before the port closed, so nothing else would close it.
            connection.abort("this node is closing")
            return
        if connection.is_local:  # No crowd of other clients may keep a program from its own node.
            self.connections.add(connection)
            return
        full = len(self.connections) >= self._most + connection.extra_room
        if full or len(self._handshaking) >= HANDSHAKES_MAX:
            victim = self._expendable() or connection
            limit = self._most if full else f"{HANDSHAKES_MAX} handshakes at a time"
            self.log.warning("connection_limit_reached", port=self.kind, limit=limit)
            error = Busy(
                f"too many connections: the {self.kind} port allows {limit}",
                next_step="use fewer connections; for clients, the limit is limits.client_connections",
            )
            victim.refuse(error)
            if victim is connection:
                return
            self.left(victim)
        self.connections.add(connection)
        self._handshaking[connection] = 0

    def _expendable(self) -> AcceptedConnection | None:
        """Choose a connection to close: the oldest unfinished handshake in the largest ``group``.

        A flood of connections thus evicts its own connections instead of those of other hosts.
        """
        groups = [connection.group for connection in self._handshaking]
        return list(self._handshaking)[groups.index(Counter(groups).most_common(1)[0][0])] if groups else None

    def admitted(self, connection: AcceptedConnection) -> None:
        connection.known = True
        self._handshaking.pop(connection, None)

    def left(self, connection: AcceptedConnection) -> None:
        self.connections.discard(connection)
        self._handshaking.pop(connection, None)

    def _sweep(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._sweep_s, self._sweep)
        for connection, sweeps in list(self._handshaking.items()):
            if sweeps >= self._handshake_sweeps:
                self.log.warning("handshake_not_finished", port=self.kind, remote=connection.remote_address())
                connection.abort("no handshake in time")
            else:
                self._handshaking[connection] = sweeps + 1
        for connection in list(self.connections):
            heard = connection.heard
            if connection.sweep() > self._silent_sweeps:
                connection.abort("silent for too long")
            elif heard and connection.known and connection.in_mid_frame:
                # A long frame is still arriving. Send a pong, or the sender would hear nothing from this node and
                # disconnect.
                connection.write(encode_pong(0))
