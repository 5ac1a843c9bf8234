"""A subscriber on every node, which follows the applied commands as ``Node.entries()`` does."""

import asyncio
from dataclasses import dataclass

from ...api.local_connection import LocalConnection
from ...base.errors import FencepostError, NotFound
from ...base.units import SECOND
from ...embedded.following import follow
from ...server.calls.wakeups import Watch
from ..invariants.property import PropertyViolated
from ..sim.application import Application
from ..sim.node import SimNode
from ..sim.observer import Observer
from ..sim.on_disk.model import DiskModel
from ..sim.world import World

APPLIED_ONLY = "subscribers get what was applied"
RETRY_S = 0.5


@dataclass
class _Subscriber:
    node: SimNode
    application: Application | DiskModel
    after: int
    """The subscriber has received every applied command up to this index."""

    def expected(self) -> tuple[int, str] | None:
        return next((each for each in self.application.commands if each[0] > self.after), None)

    async def run(self) -> None:
        node = self.node
        machine = node.driver.applier if node.driver else self.application.embedded
        watch = Watch(node.loop, node.directory.incarnation, machine)
        node.loop.observe(watch)
        connection = LocalConnection(node.service, node.process.loop)
        while not watch.ended:
            try:
                async for entry in follow(node.loop, watch, connection, machine, node.staging, self.after + 1):
                    if (entry.index, entry.command) != self.expected():
                        raise PropertyViolated(APPLIED_ONLY, f"{node} yields {entry}, and applied {self.expected()}")
                    self.after = entry.index
            except FencepostError as error:
                if isinstance(error, NotFound):
                    # The next entries have been compacted, so skip to the node's current state, as a real subscriber
                    # would.
                    self.after = node.applier.last_applied
                await asyncio.sleep(RETRY_S)  # Wait in simulated time before subscribing again.


class Subscribers(Observer):
    """Gives each node process a subscriber, which starts at the oldest entry in its log."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._running: dict[str, tuple[_Subscriber, asyncio.Task[None]]] = {}

    def start(self) -> None:
        self._world.hooks.remove(self)
        self._world.hooks.add(self)
        for node in self._world.up():
            if node.name not in self._running:
                self.node_started(node)

    def node_started(self, node: SimNode) -> None:
        assert isinstance(node.registers, Application | DiskModel)
        subscriber = _Subscriber(node, node.registers, node.raft.log.previous_index)
        task = node.process.loop.create_task(subscriber.run())
        task.add_done_callback(asyncio.Task.result)
        self._running[node.name] = subscriber, task

    def node_ended(self, node: SimNode, why: str) -> None:
        self._running.pop(node.name, None)

    def finish(self) -> None:
        """Check that every subscriber catches up once the cluster is healthy."""
        world, running = self._world, self._running
        world.hooks.remove(self)
        if not running:
            return
        world.run_for(2 * SECOND)
        for subscriber, task in running.values():
            if subscriber.node.up and subscriber.expected() is not None:
                error = PropertyViolated(APPLIED_ONLY, f"{subscriber.node} never yields {subscriber.expected()}")
                raise world.violation(str(error)) from error
            task.remove_done_callback(asyncio.Task.result)
            subscriber.node.process.loop.call_soon(task.cancel)
