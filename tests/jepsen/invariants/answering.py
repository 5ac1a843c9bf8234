"""Feeds the checkers a node's answers."""

from typing import Any

from fencepost.jepsen.invariants.outbox.answers import TrueAnswers
from fencepost.jepsen.sim.users.jobs import Invocation, Job, Kind, Reply

from .scene import Scene

APPLIED = "first at ledger"


def say(it: Scene, operation_id: str, state: str, **fields: Any) -> None:
    """Simulate a node's answer to ``command.get``."""
    invocation = Invocation(Job("client", Kind.CALL, "get", method="command.get"), 1, "n1", 1, it.world.now_ns)
    it.of(TrueAnswers).invoked(invocation)
    it.of(TrueAnswers).answered(invocation, Reply(1, {"id": operation_id, "state": state, **fields}, None))
