"""The listening sockets of one address: the peer port, the client port or an HTTP port.

``loop.create_server`` accepts a whole burst of connections before any protocol can refuse one, which can briefly use up
all file descriptors. This module keeps or closes each socket before it accepts the next.
"""

import asyncio
import errno
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ..base.errors import Busy, ConfigurationError, FencepostError, Outcome
from ..base.forks import withhold
from ..base.principal import Unauthenticated
from .address import Resolver, ThreadResolver, describe_failure, format_address, parse_address
from .descriptors import ceiling, open_files_limit
from .door import DEFAULT_DOOR, Door, port_name
from .ratelimit import RateLimitedLog
from .tls.node import NodeTls
from .tls.server import HandshakeQueue, ServerLayer

_BACKLOG = 1024
_ACCEPTS_PER_TURN = 32
_PAUSE_S = 0.1
CLOSE_TIMEOUT_S = 2.0


class AddressUnavailable(ConfigurationError):
    """The listen address does not resolve, or is not assigned to this machine. The condition may be temporary."""

    code = "ADDRESS_UNAVAILABLE"
    outcome = Outcome.RETRY
    exit_code = 1


class Acceptor:
    """Accepts connections, and creates a protocol for each with ``make``.

    A connection that cannot be admitted is sent the bytes ``refusal(error)`` and is closed.
    """

    def __init__(
        self,
        listen: str,
        port_kind: str,
        make: Callable[[], asyncio.Protocol],
        refusal: Callable[[FencepostError], bytes],
        log: Any,
        resolver: Resolver | None = None,
        tls: NodeTls | None = None,
        door: Door = DEFAULT_DOOR,
    ) -> None:
        self.tls = tls
        self.door = door
        self._handshakes = HandshakeQueue()
        self.sockets: list[socket.socket] = []
        self._simulated: asyncio.AbstractServer | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._listen = listen
        self.kind = port_kind
        self._make = make
        self._refusal = refusal
        self.log = RateLimitedLog(log)
        self._resolver = resolver if resolver is not None else ThreadResolver()
        self._connecting: set[asyncio.Task[None]] = set()

    @property
    def address(self) -> str:
        """The bound ``host:port``. If port 0 was requested, this has the port that was assigned."""
        if not self.sockets:
            return self._listen
        return format_address(parse_address(self._listen)[0], self.sockets[0].getsockname()[1])

    @property
    def hosts(self) -> list[str]:
        """The numeric hosts of the bound sockets."""
        return [each.getsockname()[0] for each in self.sockets]

    def refusal_of(self, transport: asyncio.BaseTransport) -> Unauthenticated | None:
        """Why the caller on this connection needs a credential, or None if it needs none."""
        if self._simulated is not None and not self.door.asks_everyone:  # No other process can reach a simulated port.
            return None
        return self.door.refusal(transport.get_extra_info("peername"), transport.get_extra_info("sockname"))

    async def start(self) -> None:
        """Accept connections. Binds first if necessary, and raises what :meth:`bind` raises."""
        await self.bind()
        self._loop = asyncio.get_running_loop()
        for listening in self.sockets:
            self._watch(listening)

    async def bind(self) -> None:
        """Take the address. Raises :class:`ConfigurationError` when it is not available, or the door forbids it."""
        if self.sockets or self._simulated is not None:
            return
        name, port = parse_address(self._listen)
        loop = asyncio.get_running_loop()
        if getattr(loop, "simulated", False):  # The loop of fencepost.testing.simulate, which has no sockets.
            self._simulated = await loop.create_server(self._protocol, name, port)
            return
        hosts: list[str] = []
        try:
            hosts = [host for host, _ in await self._resolver.resolve(name, port)]
            self.door.check(port_name(self.kind, self._listen), hosts)
            self._bind(hosts, port)
        except OSError as error:
            while self.sockets:
                self.sockets.pop().close()
            message = f"cannot listen on {self._listen} ({self.kind} port): {describe_failure(error)}"
            tried = [f"{self._listen}  {error}"]
            # At boot, name service and interfaces may come up after the node, so a supervisor should try again.
            if not hosts or error.errno == errno.EADDRNOTAVAIL:
                next_step = "start again once this machine has the address, or correct the configuration"
                raise AddressUnavailable(message, tried=tried, next_step=next_step) from error
            next_step = "stop the program that uses the address, or choose another one in the configuration"
            raise ConfigurationError(message, tried=tried, next_step=next_step) from error
        for listening in self.sockets:
            withhold(listening)
            listening.setblocking(False)

    def _bind(self, hosts: list[str], port: int) -> None:
        for host in hosts:
            try:
                family, _, _, _, address = socket.getaddrinfo(host, port, flags=socket.AI_NUMERICHOST)[0]
                self.sockets.append(socket.create_server(address, family=family, backlog=_BACKLOG))
            except OSError as error:
                # "localhost" resolves to ::1 even if IPv6 is disabled.
                unsupported = error.errno in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)
                if not unsupported or (host == hosts[-1] and not self.sockets):
                    raise

    async def close(self) -> None:
        """Stop listening. On return, every accepted socket has its protocol, which the caller must close."""
        if self._simulated is not None:
            self._simulated.close()
            self._simulated = None
        while self.sockets:
            with self.sockets.pop() as listening:
                asyncio.get_running_loop().remove_reader(listening.fileno())
        if self._connecting:
            await asyncio.wait(self._connecting)

    async def _wait_closed(self, endings: list[asyncio.Future[None]]) -> None:
        if endings and (await asyncio.wait(endings, timeout=CLOSE_TIMEOUT_S))[1]:
            self.log.warning("close_deadline_passed", port=self.kind)

    def _watch(self, listening: socket.socket) -> None:
        if listening in self.sockets:
            asyncio.get_running_loop().add_reader(listening.fileno(), self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(_ACCEPTS_PER_TURN):
            try:
                accepted = listening.accept()[0]
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                # The listening socket stays readable after a failed accept, so without a pause the event loop would
                # spin.
                self.log.warning("accept_failed", port=self.kind, reason=describe_failure(error))
                loop.remove_reader(listening.fileno())
                loop.call_later(_PAUSE_S, self._watch, listening)
                return
            withhold(accepted)
            accepted.setblocking(False)
            if accepted.fileno() >= ceiling(self.kind):
                self._refuse(accepted)
            else:
                self._take(accepted)

    def connect_locally(self) -> socket.socket | None:
        """Return a socket that is connected to this port without the network; None unless the port is listening.

        This is for clients in the node's own process, and may be called on any thread. No other process can reach the
        connection, so it has no TLS, and does not depend on the node's certificate.
        """
        if self._loop is None or self._loop.is_closed() or not self.sockets:
            return None
        ours, theirs = socket.socketpair()
        withhold(ours)
        withhold(theirs)
        self._loop.call_soon_threadsafe(lambda: self._take(ours) if self.sockets else ours.close())
        return theirs

    def _take(self, accepted: socket.socket) -> None:
        task = asyncio.create_task(self._connect(accepted))
        self._connecting.add(task)
        task.add_done_callback(self._connecting.discard)

    async def _connect(self, accepted: socket.socket) -> None:
        is_local = accepted.family == socket.AF_UNIX
        make = self._make if is_local else self._protocol
        try:
            if not is_local:
                accepted.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            await asyncio.get_running_loop().connect_accepted_socket(make, accepted)
        except OSError:  # The other end has already reset the connection.
            accepted.close()

    def _protocol(self) -> asyncio.Protocol:
        if self.tls is None:
            return self._make()
        return ServerLayer(self._make(), self.tls, self._handshakes, self._refusal, self.log)

    def _refuse(self, accepted: socket.socket) -> None:
        error = Busy(
            f"too many connections for the server's limit of {open_files_limit()} open files",
            next_step="use fewer connections, or raise the server's limit (ulimit -n, LimitNOFILE)",
        )
        self.log.warning("open_files_limit_reached", port=self.kind, reason=error.message, next_step=error.next_step)
        with accepted, suppress(OSError):
            accepted.send(self._refusal(error))
            accepted.recv(1 << 16)  # Closing with unread data resets the connection, which may discard the refusal.
