"""Bugs that show only where two features meet, such as a backlog limit and a lane, or a cancellation and a retry."""

from ....api.handlers.commands import CommandCalls
from ....client.engine import Engine
from ....outbox.dispatch.choosing import interruptions
from ....outbox.dispatch.choosing.breaker import Breakers
from ....outbox.dispatch.choosing.queue import DispatchQueue
from ....outbox.dispatch.deadlines import Deadlines
from ....outbox.dispatch.dispatcher import Dispatcher
from ....outbox.dispatch.health import HealthTracker
from ....outbox.dispatch.resource_session import ResourceSession
from ....outbox.dispatch.restored_lanes import RestoredLanes
from ....outbox.health.progress import ResourceProgress, WaitSearch
from ....outbox.service.admission import Admission
from ....outbox.state import lifecycle, operator_requests
from ....outbox.state.backlog import Backlog
from ....sources.relay import Relay
from ....sources.window import Window
from .mutant import mutants_of

_mutant = mutants_of("effects")


MUTANTS = (
    _mutant(
        "a command is executed to find out whether it can be cancelled",
        Dispatcher._execute,
        " or any(map(_CANCEL_NS, batch.commands))",
        "",
    )._replace(
        also=(
            (Dispatcher._why_not_repeated, "if command.cancel_ns:", "if False:"),
            (lifecycle.apply_activation, "if command.cancel_ns and (", "if False and ("),
        )
    ),
    _mutant(
        "a client sends a command before the earlier ones of its lane are committed",
        Engine.start,
        "lane is None or self._lanes.join(request, lane)",
        "True",
    ),
    _mutant(
        "a row overtakes one that met a backlog limit",
        Admission.admit,
        "stopped[resource, command.lane] = reason",
        "pass",
    ),
    _mutant(
        "one lane's Retry-After holds its effect",
        Breakers._failed,
        "if lane != breaker.asked[1]:",
        "breaker.deferred_until_ns = asked[0]\n        if False:",
    ),
    _mutant(
        "scheduled rows that find no room keep out due ones",
        Window.hold,
        "self._deferred[resource] = min(horizon_ns, self._deferred.get(resource, horizon_ns))",
        "self.paused[resource] = Pause(-1, reason, resource)",
    ),
    _mutant(
        "a scheduled command does not wait for the read of cancellations",
        Dispatcher.pump,
        "queue.wake(cluster_now, self._context.gate.cleared_ns)",
        "queue.wake(cluster_now)",
    ),
    _mutant("cancellations wait behind other rows", Relay._deliver, "if more or again:", "if again:"),
    _mutant("a cancellation is deleted without its command's row", Relay._take_cancelled, "done + entered", "done"),
    _mutant("a cancelled command expires", Deadlines.pump, "not_before_ns > cleared_ns", "index < 0"),
    _mutant(
        "a restored lane runs a command that it has passed", RestoredLanes._heard, "moved_on = True", "moved_on = 0"
    ),
    _mutant("retries starve behind new commands", Breakers._pause, "if after_retry:", "if True:"),
    _mutant("interrupted commands stay together", interruptions.runs_apart, "command.lost_attempts + ", ""),
    _mutant(
        "an ended command drops its cancel request", operator_requests.apply_cancel, "in TERMINAL and", "in () and"
    ),
    _mutant(
        "a redrive of many overrides a cancel request",
        operator_requests.apply_redrive,
        "redrive.unless_cancelled and",
        "False and",
    )._replace(also=((CommandCalls.redrive, "if request.unless_cancelled and", "if False and"),)),
    _mutant("two commands of a lane run side by side", DispatchQueue._take_from, " or self._one_per_lane", ""),
    _mutant(
        "health hides a blocked lane",
        DispatchQueue.obstacle,
        "name in self._blocked_lanes or ",
        "name in self._retrying and ",
    ),
    _mutant("health hides an undefined effect", ResourceSession.facts, "queue.undefined_effect(now_ns)", "''"),
    _mutant("health hides a command that is turned away", HealthTracker.record, ">= TURNED_AWAY_FROM", "< 0"),
    _mutant(
        "each further attempt counts as progress",
        WaitSearch.since_ns,
        "max(opened_ns, ",
        "max(command.history[-1].time_ns, ",
    ),
    _mutant(
        "a backlog that drains counts as stalled",
        ResourceProgress.line_moved_ns,
        " if position else 0",
        " * 0 if position else 0",
    ),
    _mutant("the time of a pause counts towards a stall", WaitSearch.since_ns, "self.resumed_ns, ", ""),
    _mutant(
        "commands behind scheduled ones keep out due rows",
        Backlog.count_unscheduled,
        "if lane in scheduled_lanes and",
        "if False and",
    ),
)
