"""A simulated client process that holds scopes. It runs the real client's lease code over an unreliable connection."""

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from typing import Any

import msgspec

from ....base.errors import FencepostError, NoEndpoint, NoLeader
from ....client.api import TTL_S
from ....client.holder import Campaign
from ....client.lease import lease_options
from ....client.search import SILENT_SWEEPS, SWEEP_S
from ....client.session import Session
from ....testing.virtual.clock import SimClock
from ....transport.backoff import SystemRandomness
from ..node import CLUSTER_ID, SimNode
from ..process import Process
from ..streams import stream
from ..world import World


@dataclass(eq=False)
class Exchange:
    """One call in flight. It also acts as the ``ports.Connection`` that carries the reply."""

    holder: HolderProcess
    node: SimNode
    method: str
    parameters: dict[str, Any]
    future: asyncio.Future[Any]
    arrived_ns: int = 0

    def arrive(self) -> None:
        self.arrived_ns = self.holder.world.now_ns
        self.node.service.call(self, 0, self.method, self.parameters)

    def answer(self, answers: object) -> None:
        raise AssertionError("a holder submits nothing")

    def reply(self, request_id: int, body: Any) -> None:
        self.holder.world.hooks.call(self.holder.on_reply, self, body)
        self._send(self.future.set_result, _over_the_wire(body))

    def reply_error(self, request_id: int, error: FencepostError) -> None:
        self._send(self.future.set_exception, error)

    def reset(self) -> None:
        if not self.future.done() and not self.node.process.silent:
            self.reply_error(0, NoEndpoint("connection reset"))

    def _send(self, complete: Callable[[Any], object], value: object) -> None:
        holder = self.holder
        if self.node.name not in holder.world.clients_cut and holder.random.random() >= holder.reply_loss:
            delay_ns = holder.latency_ns() + holder.reply_delay_ns
            holder.process.loop.call_after_ns(delay_ns, _unless_done, self.future, complete, value)


class HolderProcess:
    """A client process that holds scopes. It is also the ``LeaderChannel`` of its own session, and keeps calling one
    node until a call to that node fails.
    """

    cluster_id = CLUSTER_ID

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.random = random = stream(world.seed, f"holder {name}")
        self.clock = SimClock(world.agenda, offset_ns=random.randrange(1 << 40))
        self.process = Process(world.agenda, self.clock)
        randomness = SystemRandomness(random.getrandbits(32))
        self.session = Session(self, random.randbytes(16), self.clock.monotonic_ns, randomness)
        self.on_reply: list[Callable[[Exchange, Any], None]] = []
        self._node: SimNode | None = None
        self.heal()
        world.at_exit(self.kill)

    def heal(self) -> None:
        self.reply_loss = 0.0
        self.reply_delay_ns = 0
        self.echo_ns = 0
        """If set, each request arrives a second time, up to this much later."""
        self.clock.set_rate(0)
        self.process.resume()

    def kill(self) -> None:
        previous = asyncio._get_running_loop()
        asyncio._set_running_loop(self.process.loop)
        try:
            # Close the session first. Otherwise its coroutines would wait to release their leases while they are being
            # closed.
            self.session.close()
            self.process.kill()
        finally:
            asyncio._set_running_loop(previous)

    def spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        return self.process.loop.create_task(work)

    def lead(self, scope: str, ttl_s: float = TTL_S, timeout_s: float | None = None) -> Campaign:
        return Campaign(lambda: self.session, lease_options(scope, ttl_s, None, self.name, timeout_s), 30.0)

    def latency_ns(self) -> int:
        return self.random.randint(200_000, 1_000_000)

    async def call(self, method: str, parameters: dict[str, Any]) -> Any:
        if self._node is None or not self._node.up:
            leaders = [node for node in self.world.up() if node.leads and node.running]
            if not leaders:
                raise NoEndpoint("no node says that it leads")
            self._node = self.random.choice(leaders)
        node, future = self._node, self.process.loop.create_future()
        if node.name in self.world.clients_cut:
            # The real client pings a link on which a call is pending, and drops it if it stays silent.
            silent = NoLeader(f"lost the connection to {node.name}")
            self.process.loop.call_later(SWEEP_S * SILENT_SWEEPS, _unless_done, future, future.set_exception, silent)
        else:
            exchange = Exchange(self, node, method, _over_the_wire(parameters), future)
            node.process.at_death(exchange.reset)
            node.process.loop.call_after_ns(self.latency_ns(), exchange.arrive)
            if self.echo_ns and method != "lease.wait":
                echo = Exchange(self, node, method, exchange.parameters, future)
                node.process.loop.call_after_ns(self.random.randrange(self.echo_ns), echo.arrive)
        try:
            return await future
        except BaseException:
            self._node = None
            raise


def _unless_done(future: asyncio.Future[Any], complete: Callable[[Any], object], value: object) -> None:
    if not future.done():
        complete(value)


def _over_the_wire(value: object) -> Any:
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value))
