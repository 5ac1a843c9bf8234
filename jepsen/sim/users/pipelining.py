"""The real client and the real client port, connected by simulated sockets.

Unlike the clients in ``clients``, this one submits without waiting for earlier answers, so its own retries decide the
order of a lane.
"""

import asyncio
import math
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from ....base.units import MILLISECOND
from ....client.engine import Engine
from ....client.link import ClientOptions
from ....client.search import SWEEP_S
from ....outbox.requests import Wait
from ....outbox.state.codec import Command, encode
from ....testing.virtual.clock import SimClock
from ....testing.virtual.loop import SimLoop
from ....testing.virtual.sockets import Socket
from ....transport.door import Door
from ....transport.listener import ClientConnection, ClientListener
from ..node import CLUSTER_ID, client_address, node_at
from ..streams import stream
lazy from ..world import World

LATENCY_MAX_NS = 5 * MILLISECOND


class PipeliningClient(SimLoop):
    """A client's event loop, which also serves as its resolver and its source of randomness."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world.agenda, SimClock(world.agenda))
        self._world = world
        self.unwinds = True
        self.between = stream(world.seed, f"client {name}").randint
        self._engine: Engine | None = None
        self._configured: list[str] = []
        self.submitted: list[str] = []
        world.at_exit(self.die)

    def submit(self, command: Command) -> None:
        """Submit the command, and retry it without a time limit. In a lane, the client may wait for its outcome."""
        if self._engine is None:
            options = ClientOptions(CLUSTER_ID, 1.0, self.clock.monotonic_ns, self, self, SWEEP_S, None)
            self._configured = [client_address(node) for node in self._world.names]
            self._engine = Engine(self._configured, options)
        self.submitted.append(command.operation_id)
        self.call_soon(self._start, self._engine, command)

    def _start(self, engine: Engine, command: Command) -> None:
        lane = (command.resource, command.lane) if command.lane else None
        wait = Wait.DONE if lane and self.between(0, 1) else Wait.COMMITTED
        answer = engine.start(wait, encode(command), command.operation_id, math.inf, lane)
        answer.add_done_callback(asyncio.Future.exception)  # The log shows what became of the command.

    def replace_removed_endpoints(self, members: Collection[str]) -> bool:
        """Give the client the members' addresses, as its operator has to if it was neither given nor has discovered
        one of them. Returns whether that was so.
        """
        addresses = [client_address(name) for name in members]
        if self._engine is None or {*self._configured, *(it.address for it in self._engine.endpoints)} & {*addresses}:
            return False
        for address in addresses:
            self._engine.endpoints.at(address)
        self._configured = addresses
        return True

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
        door = Door(insecure=True)  # No kernel knows these sockets.
        listener = ClientListener(client_address(node.name), node.service, node.identity, door=door)
        listener.entered = lambda connection: None  # type: ignore[method-assign]  # The port needs no limits or timers.
        latency_ns, process = partial(self.between, 0, LATENCY_MAX_NS), node.process
        asyncio._set_running_loop(process.loop)
        theirs = Socket(process.loop, latency_ns, ClientConnection(listener), lambda: process.silent)
        asyncio._set_running_loop(self)
        process.at_death(theirs.close)
        return Socket(self, latency_ns, make(), lambda: process.silent).connect(theirs)
