"""A pool of connections to one HTTP server. Taking or returning a connection takes constant time."""

import asyncio
import re
import ssl
import time
from collections import deque

lazy from aiohappyeyeballs import start_connection

from ....base.errors import ConfigurationError
from ....base.sockets import handing_over
from ..tls import ClientTls
from .addresses import Addresses
from .connection import Connection
from .request import GIVE_CERTIFICATE, NoAnswer, NotSent, Reply, Request, Server

IDLE_S = 1.0
"""How long an idle connection may be reused. Gunicorn closes its own after 2 s and many servers after 5 s, and a
request that is sent just as the server closes has an unknown outcome.
"""
ANNOUNCED_IDLE_S_MAX = 4.0
"""The limit for a server that announces its timeout. The announcement says nothing of the gateways on the way."""
AGE_S_MAX = 60.0
"""How long a busy connection is reused. The next one follows a change of the DNS or of the client certificate."""
OPENING_MAX = 32
"""The most connections that are opened at once. Hundreds of parallel TLS handshakes would all time out."""
CERTIFICATES_KEPT_S = 1.0
"""How long the loaded certificates are reused for further connections."""
NEXT_ADDRESS_S = 0.25
"""How long to wait for one of the server's IP addresses before also trying the next (RFC 8305)."""

_ANNOUNCED_TIMEOUT = re.compile(r"\btimeout\s*=\s*\"?([0-9]+)", re.IGNORECASE)


class Pool:
    """Connects to ``server`` directly, or through the forward proxy ``proxy``."""

    def __init__(
        self, server: Server, proxy: Server | None, tls: ClientTls, *, size: int, connect_s: float, answer_s: float
    ) -> None:
        self._tls = tls
        self._server, self._proxy = server, proxy
        self._connect_s, self._answer_s = connect_s, answer_s
        self._slots = asyncio.Semaphore(size)
        self._openers = asyncio.Semaphore(OPENING_MAX)
        self._failure: NotSent | None = None
        """The latest failure to connect."""
        self._idle: deque[Connection] = deque()
        self._busy: set[Connection] = set()
        self._closed = False
        self._addresses = Addresses(proxy or server)
        self._loading_tls = asyncio.Lock()
        self._tls_expires = 0.0
        self._context: ssl.SSLContext | None = None

    async def load_tls(self) -> None:
        """Load the TLS certificates. Raises :class:`ConfigurationError` if a certificate file is unusable."""
        if self._server.tls or (self._proxy is not None and self._proxy.tls):
            self._context = await self._tls.context()
            self._context.set_alpn_protocols(["http/1.1"])

    async def close(self) -> None:
        """Close all connections. Requests in flight end with :class:`NoAnswer`."""
        self._closed = True
        self._addresses.close()
        for connection in (*self._idle, *self._busy):
            connection.abort()
        self._idle.clear()
        await asyncio.sleep(0)  # The transports close their sockets in the next turn of the loop.

    async def reach(self) -> None:
        """Open a new connection and close it again. Raises :class:`NotSent`."""
        (await self._open()).abort()

    async def send(self, request: Request, body_bytes_max: int, answer_s: float = 0) -> Reply:
        """Send a request on a pooled connection. Raises :class:`NotSent` or :class:`NoAnswer`."""
        if self._proxy is not None and not self._server.tls:
            # Without a tunnel, the proxy reads the request and needs the whole URL (RFC 9112, section 3.2.2).
            target = f"http://{self._server.authority}{request.target}"
            request = request._replace(target=target, headers=[*request.headers, *_login(self._proxy)])
        connection = await self._acquire()
        self._busy.add(connection)
        try:
            reply = await connection.exchange(
                request.method, request.encoded(), answer_s or self._answer_s, body_bytes_max
            )
        except BaseException:
            connection.abort()
            raise
        finally:
            self._busy.remove(connection)
            self._slots.release()
        if reply.status >= 400 and self._server.tls and _rejects_certificate(reply):
            connection.abort()
            raise NotSent(f"the server rejects the client certificate with HTTP {reply.status}", GIVE_CERTIFICATE)
        if connection.reusable:
            announced = reply.headers.get("keep-alive")
            idle_s = _idle_s(announced) if announced else IDLE_S
            connection.expires = min(time.monotonic() + idle_s, connection.opened + AGE_S_MAX)
            self._idle.append(connection)
        return reply

    async def _acquire(self) -> Connection:
        """Wait until the connection limit allows another request, and return a connection for it.

        No part of the request is written here, so every failure is :class:`NotSent`.
        """
        if not self._slots.locked() and (connection := self._take_idle()):
            await self._slots.acquire()  # a slot is free, so this returns at once
            return connection
        failure = self._failure
        await self._queue_for(self._slots)
        try:
            await self._queue_for(self._openers)
            try:
                if connection := self._take_idle():
                    return connection
                if self._failure is not failure:
                    # Another request failed to connect while this one waited. Fail now instead of waiting for a second
                    # connect timeout.
                    raise NotSent(str(self._failure), self._failure.remedy if self._failure else "")
                return await self._open()
            finally:
                self._openers.release()
        except BaseException:
            self._slots.release()
            raise

    async def _queue_for(self, semaphore: asyncio.Semaphore) -> None:
        try:
            async with asyncio.timeout(self._answer_s):
                await semaphore.acquire()
        except TimeoutError:
            raise NotSent(f"no connection became free within {self._answer_s:g}s") from None

    async def _open(self) -> Connection:
        remedy = "" if self._proxy is None else "check forward_proxy, its password, and that it allows this host"
        try:
            async with asyncio.timeout(self._connect_s):
                return await self._connect()
        except TimeoutError:
            why = f"no {'answer from the DNS' if self._addresses.awaited else 'connection'} within {self._connect_s:g}s"
        except ssl.SSLCertVerificationError as error:
            why = f"its certificate is not accepted: {error.verify_message}"
            remedy = "check the host in url and the clock; for a private authority, set ca_file"
        except ConfigurationError as error:
            why = error.message
        except (OSError, UnicodeError, NotSent, NoAnswer) as error:
            why = str(error) or type(error).__name__
        route = "" if self._proxy is None else f"through the forward proxy {self._proxy.authority}: "
        self._failure = NotSent(route + why, remedy)
        raise NotSent(route + why, remedy)

    def _take_idle(self) -> Connection | None:
        """Take the most recently used connection, so that the extra ones opened for a burst expire."""
        now = time.monotonic()
        while self._idle and self._idle[0].expires <= now:
            self._idle.popleft().abort()
        while self._idle:
            connection = self._idle.pop()
            if now < connection.expires and connection.is_usable():
                return connection
            connection.abort()
        return None

    async def _connect(self) -> Connection:
        first = self._proxy or self._server
        async with self._loading_tls:
            if time.monotonic() >= self._tls_expires:
                await self.load_tls()
                self._tls_expires = time.monotonic() + CERTIFICATES_KEPT_S
        connected = await start_connection(await self._addresses.get(), happy_eyeballs_delay=NEXT_ADDRESS_S)
        with handing_over(connected):
            _, connection = await asyncio.get_running_loop().create_connection(
                Connection,
                sock=connected,
                ssl=(self._context or True) if first.tls else None,
                server_hostname=first.host.rstrip(".") if first.tls else None,
            )
        try:
            if self._proxy is not None and self._server.tls:
                await self._tunnel(connection, self._proxy)
            if self._closed:
                raise NotSent("the client was closed")
        except BaseException:
            connection.abort()
            raise
        return connection

    async def _tunnel(self, connection: Connection, proxy: Server) -> None:
        server = self._server
        target = f"[{server.host}]:{server.port}" if ":" in server.host else f"{server.host}:{server.port}"
        request = Request("CONNECT", target, [("Host", target), *_login(proxy)], b"")
        reply = await connection.exchange(request.method, request.encoded(), self._connect_s, 0)
        if reply.status >= 300:
            raise NotSent(f"it refuses the tunnel with HTTP {reply.status}")
        if not connection.reusable or self._context is None:
            raise NotSent("it closed the tunnel")
        transport = await asyncio.get_running_loop().start_tls(
            connection.transport, connection, self._context, server_hostname=server.host.rstrip(".")
        )
        if transport is None:
            raise NotSent("the server closed the connection after the TLS handshake")
        connection.transport = transport


def _idle_s(keep_alive: str) -> float:
    """How long a connection may stay idle, given the server's Keep-Alive header: half of the server's timeout."""
    found = _ANNOUNCED_TIMEOUT.search(keep_alive)
    return min(float(found[1]) / 2, ANNOUNCED_IDLE_S_MAX) if found else IDLE_S


def _rejects_certificate(reply: Reply) -> bool:
    """Whether this is nginx's refusal of a client certificate. It comes after the handshake, instead of an alert."""
    titles = (b"<title>400 The SSL certificate error<", b"<title>400 No required SSL certificate was sent<")
    return reply.status in (495, 496) or (reply.status == 400 and any(title in reply.body for title in titles))


def _login(proxy: Server) -> list[tuple[str, str]]:
    return [("Proxy-Authorization", proxy.credentials)] if proxy.credentials else []
