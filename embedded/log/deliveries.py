"""A node's deliveries: it creates the declared ones, runs them while it leads, and serves an operator's requests."""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from ...api.deliveries import (
    ConfirmDelivery,
    DeleteDelivery,
    DeliveryChanged,
    DeliveryRequest,
    RebuildDelivery,
    SkipRecord,
)
from ...api.record_json import JsonForm
from ...base.errors import FencepostError, NotFound, NotLeader, OutcomeUnknown, WrongState
from ...base.settings import did_you_mean
from ...base.token import FencingToken
from ...base.values import suggested
from ...machines.hosts.interface import no_query
from ...outbox.state.command_state import CommandState
from ...server.config.deliveries import DeliverySettings
from ..running_node import RunningNode
from .changes import Advance, Begin, Change, Confirm, Forget, Rewind
from .delivering import SAVE_EVERY_S, Deliverer
from .delivery_rows import Delivery
from .machine import LogMachine
from .open_commands import open_commands
lazy from ..node import Node

LOOK_EVERY_S = 1.0
"""A reload reaches the deliveries within this time."""
_POLL_S = 0.01


class Deliveries:
    """Create it on the node's loop."""

    def __init__(self, node: Node[Change, Any], running: RunningNode, machine: LogMachine, form: JsonForm) -> None:
        self.node, self.server, self.watch, self.form = node, running.server, running.watch, form
        self.machine, self.incarnation = machine, running.server.directory.incarnation
        self._leader = running.submissions.client
        self.running: dict[str, Deliverer] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}

    @property
    def declared(self) -> Mapping[str, DeliverySettings]:
        return self.server.configuration.deliveries

    @property
    def rows(self) -> Mapping[str, Delivery]:
        return {} if self.machine.positions is None else self.machine.positions.deliveries

    @property
    def last(self) -> int:
        return 0 if self.machine.positions is None else self.machine.positions.head.last

    @property
    def have_begun(self) -> bool:
        """Until then, a truncation could take their first records, and an append could be missed as too early."""
        return self.declared.keys() <= self.rows.keys()

    async def begin(self, timeout_s: float | None = None) -> None:
        """Create the declared deliveries that the log lacks, if it has version 2."""
        # A held cluster may have had the delivery after its backup, so it counts as being from before the restore.
        incarnation = self.incarnation - bool(self.server.hold.hold)
        for name, settings in self.declared.items() if self.machine.state is not None else ():
            if name not in self.rows:
                change = Begin(name, settings.start == "next", incarnation, sorted(self.declared))
                await self.node.propose(change, timeout_s=timeout_s)

    async def run(self) -> None:
        term = 0
        try:
            while not self.watch.ended:
                leadership = self.watch.leadership()
                wanted = self.declared if leadership.leads else {}
                kept = wanted if leadership.term == term else {}
                await self._stop([name for name, each in self.running.items() if kept.get(name) != each.settings])
                term = leadership.term
                for name in sorted(wanted.keys() - self.running.keys()):
                    self.running[name] = Deliverer(self, name, wanted[name])
                    self._tasks[name] = asyncio.create_task(self.running[name].run(), name="fencepost-delivery")
                with suppress(FencepostError):
                    if wanted and not self.have_begun:
                        await self.node.read(no_query)  # This waits for a migration that is under way.
                        await self.begin()
                if self.watch.leadership() == leadership:
                    await self.watch.leadership_changed(within_s=LOOK_EVERY_S)
        finally:
            await self._stop(list(self.running))

    async def _stop(self, names: list[str]) -> None:
        for name in names:
            del self.running[name]
            self._tasks[name].cancel()
        if names:
            await asyncio.wait([self._tasks.pop(name) for name in names])

    async def let_pass(self, before: int) -> None:
        """Wait briefly before a truncation, since a delivery saves its offset a little after it has passed a record."""
        await _until(lambda: all(each.offset >= before - 1 for each in self.rows.values()), 5 * SAVE_EVERY_S)

    # -- an operator's requests ---------------------------------------------------------------------

    async def answer(self, request: DeliveryRequest, timeout_s: float) -> DeliveryChanged:
        if self.server.raft.leader != self.server.raft.node_id:
            return await self._leader.ask(request, timeout_s=timeout_s)
        await self.node.read(no_query, timeout_s=timeout_s)
        if (tenure := self.server.effects.acting) is None:
            raise NotLeader("this node has yet to take over the commands")
        name = request.name
        if (row := self.rows.get(name)) is None:
            raise NotFound(
                f"the log has no delivery {name!r}{did_you_mean(name, self.rows)}", next_step="fencepost delivery list"
            )
        change: Change
        match request:
            case RebuildDelivery():
                if row.round != request.round:
                    await self._require_rest(name, tenure.token)
                change = Rewind(name, request.round, request.start, self.incarnation)
            case SkipRecord():
                own = self.running.get(name)
                if own is None or own.obstacle is None or own.offset != request.offset - 1:
                    message = f"delivery {name!r} has not stopped at record {request.offset}"
                    raise WrongState(message, next_step="fencepost check health")
                change = Advance(name, row.round, request.offset)
            case ConfirmDelivery():
                change = Confirm(name, self.incarnation)
            case DeleteDelivery() if name not in self.declared:
                change = Forget(name)
            case _:
                raise WrongState(f"the leader declares delivery {name!r}", next_step="remove it from every node first")
        offset = (await self.node.propose(change, timeout_s=timeout_s)).result.offset
        if not isinstance(change, Rewind):
            return DeliveryChanged(row.offset if offset is None else offset)
        if not await _until(lambda: name in self.running and self.running[name].round == change.round, timeout_s / 2):
            raise OutcomeUnknown("the delivery's earlier commands may not be cancelled yet", next_step="repeat this")
        return DeliveryChanged(offset, self.running[name].cancelled)

    async def _require_rest(self, name: str, token: FencingToken) -> None:
        """The operator empties the projection next. A call that ended after that would take effect twice."""
        if (settings := self.declared.get(name)) is None:
            raise WrongState(f"the leader does not declare delivery {name!r}", next_step="declare it on every node")
        resource, steps = settings.resource, "then rebuild, undo what the records have done, and resume it"
        if resource not in self.server.applier.cluster.pauses:
            pause = suggested("resource pause", resource)
            raise WrongState(f"resource {resource!r} is not paused", next_step=f"run:  {pause}; {steps}")
        outbox, hold = self.server.machine, self.server.hold.hold
        if hold or not await _until(lambda: resource in outbox.tokens and outbox.tokens[resource].token == token, 2):
            message = f"this leader has not claimed resource {resource!r}, so an earlier one's call could still arrive"
            raise WrongState(message, next_step=hold.remedy if hold else "fencepost check health")
        for each in open_commands(outbox, resource, name):
            if each.state is CommandState.DISPATCHED and each.token == token:
                raise WrongState(f"{each.operation_id!r} is still running", next_step=f"wait for its end; {steps}")


async def _until(condition: Callable[[], bool], timeout_s: float) -> bool:
    deadline = (now := asyncio.get_running_loop().time)() + timeout_s
    while not condition() and now() < deadline:  # noqa: ASYNC110 - short and rare
        await asyncio.sleep(_POLL_S)
    return condition()
