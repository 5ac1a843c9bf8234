"""Requests to a NATS server, with failures that say whether the request may have been delivered.

A connection carries one request at a time, because the server's errors do not name a request. The library's own
reconnection is off: it buffers messages, and could deliver one after the duplicate window has passed.
"""

import asyncio
import json
from contextlib import suppress
from typing import Any
from urllib.parse import unquote

from ...base.errors import ConfigurationError
from ..common.server_url import MALFORMED, split_url
from ..common.templates.template import NotBindable
from ..common.tls import ClientTls

CLOSE_TIMEOUT_S = 1.0


class NotDelivered(Exception):
    """The request certainly reached no stream."""


class Denied(NotDelivered):
    """The user may not publish to this subject."""


class NoAnswer(Exception):
    """The request may have been executed."""


class Pool:
    """Connections to the servers of ``nats://credentials@host:port,host:port``."""

    def __init__(self, resource: str, url: str, connect_ns: int, answer_ns: int, tls: ClientTls) -> None:
        parts = split_url(url)
        hosts = parts.netloc.rpartition("@")[2].split(",")
        if parts.path.strip("/") or parts.query or parts.fragment or not all(hosts):
            raise ConfigurationError(f"resource {resource!r}: its url {MALFORMED}")
        # Credentials are kept out of the addresses, which appear in errors.
        self._servers = [f"{parts.scheme}://{host}" for host in hosts]
        user = unquote(parts.username or "") or None
        self._login = {"token": user} if parts.password is None else {"user": user, "password": unquote(parts.password)}
        self._tls = tls
        self._connect_s, self._answer_s = connect_ns / 1e9, answer_ns / 1e9
        self._connections: set[Connection] = set()
        self._idle: list[Connection] = []

    async def acquire(self) -> Connection:
        """Take a connection for exclusive use until :meth:`release`. Raises :class:`NotDelivered`."""
        while self._idle:
            connection = self._idle.pop()
            if not connection.client.is_closed:
                return connection
        self._connections = {each for each in self._connections if not each.client.is_closed}
        options: dict[str, Any] = dict(self._login)
        if self._tls.configured or self._servers[0].startswith("tls:"):
            try:
                options["tls"] = await self._tls.context()  # With a context, the library insists on TLS.
            except ConfigurationError as error:
                raise NotDelivered(error.message) from None
        failures = []
        for server in list(self._servers):
            connection = Connection(self._answer_s)
            self._connections.add(connection)
            try:
                await connection.connect(server, options, self._connect_s)
                return connection
            except NotDelivered as error:
                failures.append(f"{server}: {error}")
                self._servers.remove(server)
                self._servers.append(server)
        raise NotDelivered("cannot connect to " + "; ".join(failures))

    def release(self, connection: Connection) -> None:
        self._idle.append(connection)

    async def close(self) -> None:
        self._idle.clear()
        while self._connections:
            await self._connections.pop().close()


class Connection:
    def __init__(self, answer_s: float) -> None:
        try:
            from nats.aio.client import Client
        except ImportError:
            raise ConfigurationError(
                "a resource of kind nats needs nats-py", next_step="pip install '/path/to/fencepost[nats]'"
            ) from None
        self.client: Any = Client()
        self._answer_s = answer_s
        self._inbox = self.client.new_inbox()
        self._requests = 0
        self._events: asyncio.Queue[Any] = asyncio.Queue()
        """Replies and errors, in order of arrival."""

    async def connect(self, server: str, options: dict[str, Any], timeout_s: float) -> None:
        try:
            async with asyncio.timeout(timeout_s):
                await self.client.connect(
                    server,
                    name="fencepost",
                    connect_timeout=timeout_s,
                    allow_reconnect=False,
                    # The library also applies its reconnect limit to the first connection. Use 1, because 0 means no
                    # limit.
                    max_reconnect_attempts=1,
                    reconnect_time_wait=0,
                    error_cb=self._events.put,
                    closed_cb=self._closed,
                    **options,
                )
                await self.client.subscribe(f"{self._inbox}.*", cb=self._events.put)
                # Confirm the connection with a round trip: connect() succeeds even if the server hangs up in the
                # handshake.
                await self.client.flush(timeout_s)
        except BaseException as error:  # Cancellation, too, must close the socket.
            cause = error if self._events.empty() else self._events.get_nowait()
            await self.close()
            if not isinstance(error, Exception):
                raise
            raise NotDelivered(_text(cause)) from None

    async def _closed(self) -> None:
        self._events.put_nowait(self.client.last_error or ConnectionError("the connection was closed"))

    async def request(self, subject: str, body: bytes = b"", headers: dict[str, str] | None = None) -> dict[str, Any]:
        """Send a request and return JetStream's reply.

        Raises :class:`NotDelivered` or :class:`NoAnswer`, and :class:`NotBindable` if the message is too large.
        """
        check_size(body, headers or {}, self.client.max_payload, "the server's max_payload")
        if not self.client.is_connected:
            raise NotDelivered("the connection was lost")
        self._requests += 1
        inbox = f"{self._inbox}.{self._requests}"
        try:
            async with asyncio.timeout(self._answer_s):
                await self.client.publish(subject, body, reply=inbox, headers=headers)
                return await self._reply(inbox)
        except NotDelivered:
            raise
        # Close the connection even on cancellation, or a late error would be blamed on the next request.
        except BaseException as error:
            await self.close()
            if not isinstance(error, Exception):
                raise
            raise NoAnswer(_text(error)) from None

    async def _reply(self, inbox: str) -> dict[str, Any]:
        while True:
            event = await self._events.get()
            if isinstance(event, Exception):
                raise Denied(str(event)) if "permissions violation for publish" in str(event).lower() else event
            if event.subject != inbox:
                continue
            if (event.headers or {}).get("Status") == "503":
                raise NotDelivered("JetStream is not responding")
            # Ignore a reply that is not JSON. An ordinary subscriber to the subject may have sent it.
            with suppress(ValueError):
                reply = json.loads(event.data)
                if isinstance(reply, dict) and ("stream" in reply or "io.nats.jetstream" in str(reply.get("type"))):
                    return reply

    async def close(self) -> None:
        # The library's close flushes first, which never ends if the server has stopped reading. The transport is
        # private, so the timeout has to do if a release of the library moves it.
        with suppress(AttributeError):
            self.client._transport._io_writer.transport.abort()
        with suppress(Exception):  # The library raises if the client never connected.
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await self.client.close()


def check_size(body: bytes, headers: dict[str, str], limit: int, setting: str) -> None:
    """Raise :class:`NotBindable` if the message is too large.

    The library checks only the body, but the server counts the headers too, and disconnects a client that exceeds its
    limit.
    """
    size = len(body) + len("NATS/1.0\r\n\r\n") + sum(len(f"{k}: {v}\r\n") for k, v in headers.items())
    if size > limit:
        raise NotBindable(f"the message has {size} bytes; {setting} is {limit}")


def _text(error: BaseException) -> str:
    return str(error) or type(error).__name__
