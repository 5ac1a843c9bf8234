"""The log names what a database has lost and nothing else, and the commands of lost rows wait for the operator."""

from collections.abc import Iterator
from typing import Any

from ....outbox.resource import Guarantee
from ....outbox.state.codec import LOSSES
from ....outbox.state.command_state import CommandState
from ....outbox.state.corrections import is_resolved_by_operator
from ....outbox.state.follow_ups import find_command, origin_of
from ....outbox.state.loss_table import CommandLoss, LossStatus, Lost
from ....outbox.state.machine import OutboxMachine
from ....raft.core.entry import Entry
from ...sim.resource import OutsideResource, ResourceCall
from ..ledger import Ledger, is_outbox
from ..observed import ObservedNode
from ..property import Property
from .calls import text
lazy from ...sim.world import World


def row_of(machine: OutboxMachine, operation_id: str) -> str:
    """The id of the command that a follow-up reports on, or else the command's own id."""
    command = find_command(machine, operation_id)
    return (origin_of(command) if command else None) or operation_id


def missing_effects(world: World, machine: OutboxMachine) -> Iterator[str]:
    """The commands that a fenced resource has executed for this incarnation, and whose effects it no longer has."""
    for resource in world.resources.values():
        for name in sorted(resource.lost_effects) if resource.spec.guarantee is Guarantee.FENCED else ():
            command = machine.commands.get(name)
            if command is None or command.state is not CommandState.SUCCEEDED or is_resolved_by_operator(command):
                continue
            if command.token and command.token.incarnation == world.incarnation and not resource.holds(name):
                yield name


class TrueLosses(Property):
    """Each recorded loss has happened. In the end, each lost effect is back or an operator has given it up."""

    name = "true losses"

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        if any(is_outbox(entry, LOSSES) for entry in entries):
            for loss in node.node.machine.losses.by_number.values():
                if not self._has_happened(node.node.machine, loss):
                    raise self.broken(f"{node} records that the {loss.lost} of {loss.operation_id!r} is lost")

    def _has_happened(self, machine: OutboxMachine, loss: CommandLoss) -> bool:
        world, name = self.ledger.world, loss.operation_id
        if loss.lost is Lost.EFFECT:
            lost = world.resources[loss.name].lost_effects
            return name in lost or not lost.isdisjoint(world.reports.predecessors(name))
        assert world.database is not None
        if loss.lost is Lost.CANCELLATION:
            return name in world.database.lost_cancellations
        return row_of(machine, name) in world.database.lost_rows

    def finished(self) -> None:
        machine = self.ledger.reference.at_end().machine
        for name in missing_effects(self.ledger.world, machine):
            if machine.losses.status(Lost.EFFECT, name) is not LossStatus.ACCEPTED:
                raise self.broken(f"the effect of {name!r} is lost, and was neither redone nor given up")


class LostRowsWait(Property):
    """Between the record of a lost row and the operator's choice, no call is sent for its command or follow-ups."""

    name = "lost rows wait"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._index = 0
        self._held_ns: dict[str, int] = {}
        """Since when each command has been held, by operation id."""

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        if entries[-1].index > self._index:
            self._index = entries[-1].index
            self._held_ns = {
                name: self._held_ns.get(name, self.ledger.now_ns)
                for name, loss in node.node.machine.losses.by_id[Lost.ROW].items()
                if loss.status is LossStatus.OPEN
            }

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in call.attempts:
            if call.sent_ns > self._held_ns.get(attempt.operation_id, call.sent_ns):
                raise self.broken(f"the row of {attempt.operation_id!r} is lost, and it was sent in {text(call)}")
