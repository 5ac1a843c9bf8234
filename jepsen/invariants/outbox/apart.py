"""Commands that were interrupted twice run one at a time, so that one which kills its process ends alone."""

from ....outbox.state.command_state import CommandState
from ...sim.resource import OutsideResource, ResourceCall
from ..property import Property
from .calls import text


class RunApart(Property):
    name = "run apart"

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        leader = self.ledger.world.leader()
        if leader is None or all(attempt.number <= 2 for attempt in call.attempts):
            return
        running = {
            (each.operation_id, each.attempt)
            for pending in leader.machine.pending.values()
            for each in pending.values()
            if each.lost_attempts >= 2 and each.state is CommandState.DISPATCHED and each.token == call.token
        }
        sent = {(attempt.operation_id, attempt.number) for attempt in call.attempts}
        if sent & running and len(sent | running) > 1:
            raise self.broken(f"{sorted(running)} were interrupted twice, and do not run apart in {text(call)}")
