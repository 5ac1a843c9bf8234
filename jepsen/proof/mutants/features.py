"""Bugs that show only where two features meet, such as a backlog limit and a lane, or a cancellation and a retry."""

from __future__ import annotations

from ....outbox.dispatch.choosing.breaker import Breakers
from ....outbox.dispatch.dispatcher import Dispatcher
from ....outbox.service.admission import Admission
from ....runtime.sources.relay import Relay
from ....runtime.sources.window import Window
from ....transport.client.engine import Engine
from ..schedule import Focus
from .mutant import Mutant, mutants_of

_mutant = mutants_of("effects")


def _focus(kinds: str, faults: int = 2, **settings: int) -> Focus:
    usual = {"think_ms": 3000, "skew_s": 0, "failing": 0, "rate": 0, "wishes": 0, "delay_spread_us": 700}
    return Focus(kinds, {"resources": "ledger", "on_dead": "continue", **usual, **settings}, faults=faults)


FOCUSED: dict[Mutant, Focus] = {
    _mutant(
        "a command is executed to find out whether it can be cancelled",
        Dispatcher._execute,
        " or any(map(_CANCEL_NS, batch.commands))",
        "",
    )._replace(also=((Dispatcher._why_not_repeated, "if command.cancel_ns:", "if False:"),)): _focus(
        "operator.pause membership.transfer", 6, level=3, queryable=0
    ),
    _mutant(
        "a client sends a command before the earlier ones of its lane are committed",
        Engine.start,
        "lane is None or self._lanes.join(request, lane)",
        "True",
    ): _focus("clients.pipeline", max_pending=4),
    _mutant(
        "a row overtakes one that met a backlog limit",
        Admission.admit,
        "stopped[resource, command.lane] = reason",
        "pass",
    ): _focus("clients.rows", max_pending=4),
    _mutant(
        "one lane's Retry-After holds its effect",
        Breakers._failed,
        "if lane != breaker.asked[1]:",
        "breaker.held_until_ns = asked[0]\n        if False:",
    ): _focus("resource.partly-broken"),
    _mutant(
        "scheduled rows that find no room keep out due ones",
        Window.hold,
        "self._deferred[resource] = min(horizon_ns, self._deferred.get(resource, horizon_ns))",
        "self.paused[resource] = -1, reason",
    ): _focus("clients.rows", max_pending=8),
    _mutant(
        "a scheduled command does not wait for the read of cancellations",
        Dispatcher.pump,
        "queue.wake(cluster_now, self._context.cleared_ns)",
        "queue.wake(cluster_now)",
    ): _focus("clients.rows", 4),
    _mutant(
        "cancellations wait behind other rows", Relay._deliver, "if more or self._search_all:", "if self._search_all:"
    ): _focus("clients.rows", 4),
    _mutant("a cancellation is deleted without its command's row", Relay.sweep, "done + entered", "done"): _focus(
        "clients.rows", 4
    ),
}
"""Each mutant, with the conditions that expose it."""
MUTANTS = list(FOCUSED)
