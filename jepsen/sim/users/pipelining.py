"""The real client and the real client port, connected by simulated sockets.

Unlike the clients in ``clients``, this one submits without waiting for earlier answers, so its own retries decide the
order of a lane.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ....base.units import MILLISECOND
from ....outbox.requests import Wait
from ....outbox.state.codec import Command, encode
from ....transport.client.engine import Engine
from ....transport.client.link import ClientOptions
from ....transport.client.search import SWEEP_S
from ....transport.listener import ClientConnection, ClientListener
from ..clock import SimClock
from ..loop import SimLoop
from ..node import CLUSTER_ID, SimNode, client_address, node_at
from ..streams import stream

if TYPE_CHECKING:
    from ..world import World

LATENCY_MAX_NS = 5 * MILLISECOND


class Socket(asyncio.Transport):
    """One end of a connection. What it has sent still arrives, in order, after it was closed."""

    other: Socket

    def __init__(self, client: PipeliningClient, node: SimNode, loop: SimLoop, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._client, self._node, self.loop, self.protocol = client, node, loop, protocol
        self._closed = False
        self._arrives_ns = 0

    def _send(self, callback: Callable[..., None], *arguments: Any) -> None:
        now_ns = self.loop.agenda.now_ns
        self._arrives_ns = max(self._arrives_ns, now_ns + self._client.between(0, LATENCY_MAX_NS))
        if not self._node.process.silent:
            self.other.loop.call_after_ns(self._arrives_ns - now_ns, callback, *arguments)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self._send(self.other.protocol.data_received, data)

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self.loop.call_soon(self.protocol.connection_lost, None)
            self._send(self.other.close)

    abort = close

    def is_closing(self) -> bool:
        return self._closed

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0


class PipeliningClient(SimLoop):
    """A client's event loop, which also serves as its resolver and its source of randomness."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world.agenda, SimClock(world.agenda))
        self._world = world
        self.unwinds = True
        self.between = stream(world.seed, f"client {name}").randint
        self._engine: Engine | None = None
        self.submitted: list[str] = []
        world.at_exit(self.die)

    def submit(self, command: Command) -> None:
        """Submit the command, and retry it without a time limit. In a lane, the client may wait for its outcome."""
        if self._engine is None:
            options = ClientOptions(CLUSTER_ID, 1.0, self.clock.monotonic_ns, self, self, SWEEP_S, None)
            self._engine = Engine([client_address(node) for node in self._world.names], options)
        self.submitted.append(command.operation_id)
        self.call_soon(self._start, self._engine, command)

    def _start(self, engine: Engine, command: Command) -> None:
        lane = (command.resource, command.lane) if command.lane else None
        wait = Wait.DONE if lane and self.between(0, 1) else Wait.COMMITTED
        answer = engine.start(wait, encode(command), command.operation_id, math.inf, lane)
        answer.add_done_callback(asyncio.Future.exception)  # The log shows what became of the command.

    def hang_up(self) -> bool:
        """Stop waiting for outcomes, which a blocked lane never gives. Returns whether the client was connected."""
        engine, self._engine = self._engine, None
        if engine is not None:
            self.call_soon(engine.abort)
        return engine is not None

    async def resolve(self, host: str, port: int) -> list[tuple[str, int]]:
        return [(host, port)]

    async def create_connection(self, make: Callable[[], asyncio.Protocol], host: str, port: int) -> Any:  # type: ignore[override]  # Only the arguments in use.
        node = self._world.hosts[node_at(host)].node
        if node is None:
            raise ConnectionRefusedError
        listener = ClientListener(client_address(node.name), node.service, node.identity)
        listener.entered = lambda connection: None  # type: ignore[method-assign]  # The port needs no limits or timers.
        asyncio._set_running_loop(node.process.loop)
        theirs = Socket(self, node, node.process.loop, ClientConnection(listener))
        asyncio._set_running_loop(self)
        ours = Socket(self, node, self, make())
        ours.other, theirs.other = theirs, ours
        node.process.at_death(theirs.close)
        for end in (theirs, ours):
            end.protocol.connection_made(end)
        return ours, ours.protocol
