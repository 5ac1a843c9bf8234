"""Checks a real cluster's run against the nodes' logs and the resources' records."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, cast

from ....base.token import FencingToken
from ....outbox.resource import Guarantee
from ....outbox.state.codec import digest
from ....outbox.state.command_state import CommandState
from ....outbox.state.record import CommandRecord
from ....resources.common.ledger.audit import check_ledger
from ....testing.cluster.audit import compare_commands, compare_effects, compare_results
from ...invariants.outbox.calls import effects_of
from ...invariants.outbox.effects import FirstResult
from ...invariants.outbox.fence import MarkDurable, TokenElected
from ...invariants.properties import RESOURCE_PROPERTIES
from ...invariants.property import Property, PropertyViolated
from .evidence import Evidence, ResourceRecord, same_result
from .recorded import Recorded

if TYPE_CHECKING:
    from ...sim.resource import OutsideResource

ONCE = "every command once"
LOGS = "logs agree"
AUDIT = "fence tables"
F5, F7, F8 = (each.name for each in (TokenElected, FirstResult, MarkDurable))
MESSAGES_MAX = 20
"""The number of violation messages kept per check. Further violations are only counted."""


@dataclass(slots=True)
class CheckResults:
    """Violation messages and counts, by check."""

    violations: dict[str, list[str]] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    figures: dict[str, dict[str, int]] = field(default_factory=dict)
    """Counts of effects, claims, refusals and duplicates, by resource."""

    def found(self, check: str, message: str) -> None:
        self.counts[check] += 1
        messages = self.violations.setdefault(check, [])
        if len(messages) < MESSAGES_MAX:
            messages.append(message)

    @property
    def holds(self) -> bool:
        return not self.counts


def judge(evidence: Evidence) -> CheckResults:
    """Run all checks. Every command must have finished."""
    verdict = CheckResults()
    for message in evidence.disagreements:
        verdict.found(LOGS, message)
    recorded = Recorded(evidence)
    for term, nodes in evidence.leaders.items():
        if len(set(nodes)) > 1:
            verdict.found(F5, f"term {term} was led by {' and '.join(sorted(set(nodes)))}")
    properties = [kind(recorded.ledger) for kind in RESOURCE_PROPERTIES]
    for name in evidence.resources:
        _check_calls(verdict, recorded, name, properties)
    for each in properties:
        _check(verdict, each.finished)
    operations = recorded.ledger.reference.at_end().machine.commands
    _once(verdict, evidence, operations)
    for record in evidence.resources.values():
        _audit(verdict, evidence, record, operations)
    for message in _fence_decreases(evidence):
        verdict.found(F8, message)
    return verdict


def _check_calls(verdict: CheckResults, recorded: Recorded, name: str, properties: list[Property]) -> None:
    """Check every call of a resource against every property, and count the calls by kind."""
    resource = recorded.resources[name]
    outside = cast("OutsideResource", resource)
    figures = verdict.figures[name] = dict.fromkeys(
        ("effects", "claims", "stale_refusals", "stale_calls", "duplicates_recognised"), 0
    )
    highest = FencingToken(0, 0)
    for call in recorded.calls(name):
        for each in properties:
            _check(verdict, each.called, call, outside)
        figures["effects"] += sum(1 for _ in effects_of(call))
        figures["claims"] += call.kind == "claim"
        figures["stale_refusals"] += call.decision == "STALE_LEADER"
        figures["stale_calls"] += call.token < highest
        figures["duplicates_recognised"] += sum(1 for each in call.attempts if each.outcome and each.outcome.replayed)
        highest = max(highest, call.token)


def _check(verdict: CheckResults, look: Callable[..., None], *arguments: object) -> None:
    try:
        look(*arguments)
    except PropertyViolated as violated:
        verdict.found(violated.property_name, str(violated).partition(": ")[2])


# -- checks beyond the shared properties -------------------------------------------------------------


def _once(verdict: CheckResults, evidence: Evidence, operations: Mapping[str, CommandRecord]) -> None:
    """Check that every submitted command was committed unchanged and succeeded, and that its client got the result."""
    for name, command in evidence.commands.items():
        operation = operations.get(name)
        if operation is None:
            verdict.found(ONCE, f"{name} was submitted and is not committed")
            continue
        if operation.digest != digest(command):
            verdict.found(ONCE, f"{name} is committed as another command")
        if operation.state is not CommandState.SUCCEEDED:
            verdict.found(ONCE, f"{name} is {operation.state.value}: {operation.error}")
        state, result = evidence.answers.get(name, ("", b""))
        if state != CommandState.SUCCEEDED:
            verdict.found(ONCE, f"the client of {name} heard {state or 'nothing'!r}")
        elif result != operation.result:
            verdict.found(F7, f"the client of {name} heard {result!r}, and {operation.result!r} is on record")


def _audit(
    verdict: CheckResults, evidence: Evidence, record: ResourceRecord, operations: Mapping[str, CommandRecord]
) -> None:
    """Compare a resource's records with the committed commands that were submitted to it."""
    commands = {
        name: operations[name]
        for name, command in evidence.commands.items()
        if command.resource == record.name and name in operations
    }
    found: list[tuple[str, Iterable[str]]]
    if record.guarantee is Guarantee.FENCED:
        found = [
            (AUDIT, check_ledger(record.ledger)),
            (ONCE, compare_effects(commands, (effect.operation_id for effect in record.effects))),
            (ONCE, compare_commands(commands, record.ledger)),
            (F7, compare_results(commands, record.ledger)),
        ]
    else:
        found = [
            (ONCE, compare_effects(commands, (call.operation_id for call in record.calls if not call.replayed))),
            (F7, _first_answers(commands, record)),
        ]
    for check, messages in found:
        for message in messages:
            verdict.found(check, message)


def _first_answers(commands: Mapping[str, CommandRecord], record: ResourceRecord) -> Iterator[str]:
    """Check that each command's result in the log is the first result that the keyed resource returned for it."""
    first = {call.operation_id: call.result for call in reversed(record.calls)}
    for name, result in first.items():
        command = commands.get(name)
        if command and command.state is CommandState.SUCCEEDED and not same_result(command.result, result):
            yield f"{name} has the result {command.result!r} in the log, and was given {result!r}"


def _fence_decreases(evidence: Evidence) -> Iterator[str]:
    """Check that the samples of each resource's fence never decrease, even across server restarts. A sample must also
    be at least the token that a leader had already reported as active.
    """
    highest: dict[str, FencingToken] = {}
    for sample in evidence.samples:
        before = max(highest.get(sample.resource, sample.at_least), sample.at_least)
        if sample.token < before:
            yield f"the fence of {sample.resource} was read as {sample.token} after {before}"
        highest[sample.resource] = max(before, sample.token)
