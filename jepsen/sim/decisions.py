"""An operator who periodically cancels, redrives or resolves a command.

Resolutions are always correct: the operator waits until no attempt can still arrive, then checks the resource.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ...raft.core.options import SECOND
from ...raft.outbox.operation import FINAL, Operation, OperationState
from .clients import Client
from .streams import stream

if TYPE_CHECKING:
    from .node import SimNode
    from .world import World

PAUSE_NS = 1500 * SECOND // 1000
"""The mean time between two decisions."""
RESOLVE_AFTER_NS = 60 * SECOND
"""How long a command must have been in doubt, in cluster time. No request is in flight for longer."""


class Decisions:
    def __init__(self, world: World) -> None:
        self._world = world
        self.client = Client(world, "operator")
        self._random = stream(world.seed, "decisions").random

    def pause_ns(self) -> int:
        return int(2 * PAUSE_NS * self._random())

    def act(self) -> None:
        leader = self._world.leader()
        if leader is not None and self.client.job is None and (decided := self._decide(leader)):
            method, parameters = decided
            self.client.call(method, timeout_s=3.0, **parameters)

    def _decide(self, leader: SimNode) -> tuple[str, dict[str, Any]] | None:
        """Pick among the most recent commands, which are the ones still changing state."""
        operations = [each for each in leader.machine.in_order[-60:] if each.state not in FINAL]
        if not operations:
            return None
        operation = operations[int(self._random() * len(operations))]
        drawn = self._random()
        if operation.state is OperationState.DEAD:
            if drawn < 0.3 and self._was_applied(operation):
                return "command.resolve", {"id": operation.operation_id, "as": "done", "note": "looked"}
            if drawn < 0.3:
                return "command.discard", {"id": operation.operation_id, "note": "of no use"}
            return "command.redrive", {"id": operation.operation_id, "note": "once more"}
        if operation.state is OperationState.IN_DOUBT:
            return self._resolve(leader, operation)
        if drawn < 0.6:
            return "command.cancel", {"id": operation.operation_id, "note": "no longer wanted"}
        return None

    def _resolve(self, leader: SimNode, operation: Operation) -> tuple[str, dict[str, Any]] | None:
        since_ns = leader.loop.cluster_time_ns() - operation.history[-1].time_ns
        if operation.resource not in self._world.resources or since_ns < RESOLVE_AFTER_NS:
            return None
        outcome = "done" if self._was_applied(operation) else "failed"
        return "command.resolve", {"id": operation.operation_id, "as": outcome, "note": "looked"}

    def _was_applied(self, operation: Operation) -> bool:
        resource = self._world.resources.get(operation.resource)
        return resource is not None and (operation.resource, operation.operation_id) in resource.store.first
