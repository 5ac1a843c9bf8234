"""Helpers for reading a resource's record of calls."""

from collections.abc import Iterator

from ....outbox.resource import AttemptStatus
from ...sim.resource import AttemptRecord, ResourceCall


def accepted(call: ResourceCall) -> bool:
    """Whether a claim or an execution passed the fence."""
    return not call.read_only and call.decision == "accepted"


def effects_of(call: ResourceCall) -> Iterator[AttemptRecord]:
    """The attempts that took effect in this call. Attempts that the resource recognised as duplicates are left out."""
    for attempt in call.attempts:
        outcome = attempt.outcome
        if outcome is not None and outcome.status == AttemptStatus.SUCCEEDED and not outcome.replayed:
            yield attempt


def text(call: ResourceCall) -> str:
    return f"call {call.number} at {call.resource}, of {call.node}/{call.boot} with token {call.token}"
