"""A simulated operator who cancels, retries, redrives, discards and resolves commands.

The operator's resolutions are always correct. The operator looks at the resource, and resolves a command as not applied
only if no attempt can still arrive.
"""

from contextlib import suppress
from itertools import islice
from operator import attrgetter
from typing import Any

from ....api.many import bounds_of
from ....base.errors import StorageError
from ....base.units import SECOND
from ....outbox.state.command_state import CommandState
from ....outbox.state.listing import Filter, scan
from ....outbox.state.record import FINAL, CommandRecord
from ..streams import stream
from .clients import Client
lazy from ..node import SimNode
lazy from ..world import World

PAUSE_NS = 1500 * SECOND // 1000
"""The mean time between two decisions."""
RESOLVE_AFTER_NS = 60 * SECOND
"""When a command has been in doubt for this long in cluster time, the leader has given up querying its resource."""

MANY_SHARE = 0.3
"""The share of the requests that are about several commands."""

Request = tuple[str, dict[str, Any]]
"""An operator's request: a method name, and its parameters other than the operation id."""


def recent_failures(node: SimNode) -> list[CommandRecord]:
    """The node's most recent failed commands, whether they are in memory or in the archive."""
    if not any(counts[CommandState.FAILED] for counts in node.machine.counts.values()):
        return []
    latest = islice(scan(node.machine, Filter(states=(CommandState.FAILED,)), 0, newest_first=True), 60)
    # A damaged archive can be ignored here: the node itself stops at the end of its next loop iteration.
    with suppress(StorageError):
        return [operation for _, operation, _ in latest if operation is not None]
    return []


class Decisions:
    def __init__(self, world: World, client: Client | None = None) -> None:
        self._world = world
        self.client = client or Client(world, "operator")
        self._random = stream(world.seed, "decisions" if client is None else f"decisions of {client.name}").random
        self._many_random = stream(world.seed, f"selections of {self.client.name}").random

    def pause_ns(self) -> int:
        return int(2 * PAUSE_NS * self._random())

    def act(self, *, cancels: float = 0.6) -> None:
        """Send an operator's request about a recent command. Recent commands are the ones that are still changing
        state.

        ``cancels`` is the probability that a command that is still waiting or running is cancelled.
        """
        leader = self._world.leader()
        if leader is None or self.client.job is not None:
            return
        if (failed := recent_failures(leader)) and self._random() < 0.25:
            operation_id = failed[int(self._random() * len(failed))].operation_id
            method, parameters = self._redrive_or_cancel()
            self.client.call(method, id=operation_id, timeout_s=3.0, **parameters)
            return
        operations = [each for each in leader.machine.in_order[-60:] if each.state not in FINAL]
        if not operations:
            return
        chosen = operations[int(self._random() * len(operations))]
        if len(operations) > 1 and self._many_random() < MANY_SHARE:
            self._act_on_many(leader, chosen, operations, cancels)
        else:
            self.act_on(leader, chosen, cancels)

    def _act_on_many(
        self, leader: SimNode, chosen: CommandRecord, operations: list[CommandRecord], cancels: float
    ) -> None:
        """Send one request for the chosen command, and for up to three others that need the same action."""
        if (request := self._decide(leader, chosen, cancels)) is None:
            return
        others = (each for each in operations if each is not chosen and self._decide(leader, each, cancels) == request)
        selected = sorted([chosen, *islice(others, 3)], key=attrgetter("index"))
        method, parameters = request
        once = parameters.get("as") == "failed"

        def send() -> None:
            ids, at = [each.operation_id for each in selected], leader.name if once else ""
            self.client.call(f"{method}_many", at=at, once=once, ids=ids, timeout_s=3.0, **parameters)

        if method != "command.cancel":
            send()
            return
        bounds, incarnation = bounds_of(each.index for each in selected), self._world.incarnation
        job = self.client.call(
            "command.begin_cancel", incarnation=incarnation, bounds=bounds, timeout_s=3.0, **parameters
        )
        if self._many_random() < 0.7:  # Otherwise the operator has gone, and the leader has to finish.
            job.then = send

    def act_on(self, leader: SimNode, operation: CommandRecord, cancels: float) -> None:
        request = self._decide(leader, operation, cancels)
        if request is not None:
            method, parameters = request
            # Send a "not applied" resolution only once. By the time of a retry, the command may have been applied.
            once = parameters.get("as") == "failed"
            at = leader.name if once else ""
            self.client.call(method, at=at, once=once, id=operation.operation_id, timeout_s=3.0, **parameters)

    def _decide(self, leader: SimNode, operation: CommandRecord, cancels: float) -> Request | None:
        drawn = self._random()
        resource = self._world.resources.get(operation.resource)
        applied = resource is not None and (operation.resource, operation.operation_id) in resource.store.effects
        if applied and (operation.state in (CommandState.DEAD, CommandState.IN_DOUBT) or drawn > 0.9):
            return "command.resolve", {"as": "done", "note": "looked"}
        if operation.state is CommandState.DEAD:
            if self._world.incarnation > 1 and resource is not None and resource.expects(operation.operation_id):
                # Leave the command alone. The previous incarnation redrove it, and that call to the resource is still
                # in flight.
                return None
            return ("command.discard", {"note": "of no use"}) if drawn < 0.3 else self._redrive_or_cancel()
        if operation.state is CommandState.IN_DOUBT:
            settled = self._no_attempt_can_arrive(leader, operation)
            return ("command.resolve", {"as": "failed", "note": "looked"}) if settled else None
        if drawn < cancels:
            return "command.cancel", {"note": "no longer wanted"}
        return ("command.retry", {"note": "now"}) if operation.state is CommandState.RETRY_WAIT else None

    def _redrive_or_cancel(self) -> Request:
        drawn = self._random()
        if drawn < 0.25:
            return "command.cancel", {"note": "too late"}
        return "command.redrive", {"note": "again", "unless_cancelled": drawn < 0.7}

    def _no_attempt_can_arrive(self, leader: SimNode, operation: CommandRecord) -> bool:
        resource = self._world.resources.get(operation.resource)
        if resource is None or resource.expects(operation.operation_id):
            return False
        if resource.spec.queryable:  # The leader's own query could start another attempt at any moment.
            return leader.loop.cluster_time_ns() - operation.history[-1].time_ns >= RESOLVE_AFTER_NS
        return not any(node.leads or node.runtime.unfinished for node in self._world.up() if node is not leader)
