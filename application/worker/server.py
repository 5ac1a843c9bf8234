"""The HTTP server of ``fencepost worker``, which stops without cutting off a call.

A caller whose connection is closed or reset after it has written a call cannot know that no handler ran. Only a refused
connection tells it so. Before it stops, the server therefore takes every connection that a caller may think is open,
and asks the callers to close them.
"""

import asyncio
import select
import socket
import struct
import sys
import time
from array import array
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
lazy from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ...resources.common.http.pool import IDLE_S
from ...transport.door import Door
from .calls import REFUSAL

KEEP_ALIVE_S = 620
"""The idle timeout is longer than that of common load balancers, so that the balancer closes a connection first."""
HANDSHAKE_S = 0.25
"""How long a stopping server waits for the TCP handshakes that have begun."""
LINGER_S = IDLE_S + 1
"""How long a stopping server keeps idle connections. After that, a leader no longer uses them."""

_SO_ATTACH_FILTER = 26
_DROP_SYN = (
    (0x30, 0, 0, 13),  # Load the flags of the TCP header.
    (0x45, 0, 1, 0x02),  # Skip the next instruction unless SYN is set.
    (0x06, 0, 0, 0),  # Drop the packet.
    (0x06, 0, 0, 0xFFFFFFFF),  # Keep the packet.
)


def _ignore_new_connections(listening: socket.socket) -> None:
    """On Linux, let no more handshakes begin, so that the queue of the listening socket can be emptied for good.

    A caller that is ignored repeats its first packet after a second, and is then refused.
    """
    if sys.platform == "linux":
        program = array("B", b"".join(struct.pack("HBBI", *instruction) for instruction in _DROP_SYN))
        with suppress(OSError):  # Some sandboxes have no socket filters.
            address, _ = program.buffer_info()
            listening.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(_DROP_SYN), address))


class WorkerServer(uvicorn.Server):
    def __init__(self, app: ASGIApp, door: Door) -> None:
        class Connection(HttpToolsProtocol):
            """Asks the door once for each connection. uvicorn copies the answer into each request's scope."""

            def __init__(self, *, app_state: object, **options: Any) -> None:
                self._verdict: dict[str, object] = {}
                super().__init__(app_state=self._verdict, **options)

            def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # It is a stream.
                self._verdict[REFUSAL] = door.refusal(*map(transport.get_extra_info, ("peername", "sockname")))
                super().connection_made(transport)

        async def closing_when_stopped(scope: Scope, receive: Receive, send: Send) -> None:
            async def send_message(message: Message) -> None:
                if self.should_exit and message["type"] == "http.response.start":
                    message = {**message, "headers": [*message["headers"], (b"connection", b"close")]}
                await send(message)

            await app(scope, receive, send_message)

        config = uvicorn.Config(
            closing_when_stopped,
            http=Connection,
            lifespan="off",
            ws="none",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            timeout_keep_alive=KEEP_ALIVE_S,
        )
        super().__init__(config)

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Disable uvicorn's handler, which re-raises the signal after a clean stop, changing the exit code."""
        yield

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        # Drain the listening queue first. Closing would reset its connections, whose callers may have sent a call.
        queue = select.poll()
        for listening in sockets or ():
            _ignore_new_connections(listening)
            queue.register(listening, select.POLLIN)
        await asyncio.sleep(HANDSHAKE_S)
        while queue.poll(0):  # noqa: ASYNC110  # The event loop accepts them, and offers no event for an empty queue.
            await asyncio.sleep(0.01)
        # uvicorn does not document these two attributes. Without them, the server waits for the whole time.
        connections = getattr(getattr(self, "server_state", None), "connections", True)
        for server in getattr(self, "servers", ()):
            server.close()
        deadline = time.monotonic() + LINGER_S
        while time.monotonic() < deadline:
            await asyncio.sleep(0.05)
            if not connections:
                break
        await super().shutdown(sockets)  # This closes the idle connections, and waits for the running calls.
