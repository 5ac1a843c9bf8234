"""When ``execute`` raises: is the resource down, or is one command at fault?

An outage must not use up attempts, and a bad command must not be retried forever or fail its neighbours. So the
commands of a batch that raised are retried one at a time, and an exception counts against a command only if it ran
alone and the resource is otherwise working.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from ..core.errors import FenceError, Outcome, ResourceUnavailable
from ..ports import (
    Attempt,
    AttemptOutcome,
    AttemptStatus,
    Found,
    Guarantee,
    Resource,
    capabilities,
    is_queryable,
)
from .batch import checked_answer, is_definite, text_of
from .timeouts import ANSWER_TIMEOUT_S, ASK_TIMEOUT_S, bounded

OUTAGES = (ResourceUnavailable, OSError)
STRIKES = 3
"""A command is blamed for an apparent outage after it has raised this many times while other commands succeeded."""


async def diagnose(resource: Resource, attempts: Sequence[Attempt], error: BaseException) -> AttemptOutcome | None:
    """Examine a resource after an unexpected exception. Runs on the effects loop.

    If the batch had one attempt and the resource's own records show its outcome, returns that outcome. Raises
    :class:`ResourceUnavailable` if the resource cannot even report its fence.
    """
    try:
        async with bounded(ANSWER_TIMEOUT_S, f"resource {resource.name!r}"):
            await resource.fence()
    except Exception as cause:
        outcome = Outcome.RETRY if is_definite(error) else Outcome.UNKNOWN
        raise ResourceUnavailable(text_of(error), outcome=outcome) from cause
    if len(attempts) == 1 and resource.guarantee is Guarantee.FENCED and is_queryable(resource):
        with suppress(Exception):  # The command that made ``execute`` raise may make the query raise too.
            async with bounded(ASK_TIMEOUT_S, f"resource {resource.name!r}"):
                found, result = checked_answer(resource.name, await resource.query(attempts[0]))
            if found is Found.APPLIED:
                return AttemptOutcome(AttemptStatus.SUCCEEDED, result, "", True)
            if found is Found.NOT_APPLIED and resource.absence_is_final and capabilities(resource).refusal_is_definite:
                return AttemptOutcome(AttemptStatus.RETRY, b"", text_of(error), False)
    return None


@dataclass(slots=True)
class _Suspect:
    successes: int
    """How many successes the command's effect had when the command last raised. A rise shows that others succeed."""
    strikes: int = 0


class Suspects:
    """Tracks the unfinished commands whose batches raised, to find the one at fault. Used for one resource and term."""

    def __init__(self) -> None:
        self.isolated: set[str] = set()
        """The ids of the commands that are executed alone, to see whether they cause the exception."""
        self._suspects: dict[str, _Suspect] = {}
        self._successes: dict[str, int] = {}
        """The number of successes of each effect. Effects are counted separately, as an outage may affect only one."""

    def answered(self, attempts: Sequence[Attempt], outcomes: Sequence[AttemptOutcome]) -> None:
        if self._suspects:
            for attempt, outcome in zip(attempts, outcomes, strict=True):
                if outcome.status == AttemptStatus.SUCCEEDED:
                    self._successes[attempt.effect] = self._successes.get(attempt.effect, 0) + 1

    def raised(self, attempts: Sequence[Attempt], error: BaseException) -> bool:
        """Record a batch that raised. Returns True if the batch had a single command and that command is to blame."""
        if isinstance(error, FenceError):
            return False
        outage, alone, blamed = isinstance(error, OUTAGES), len(attempts) == 1, False
        for attempt in attempts:
            if not outage or attempt.operation_id in self._suspects:
                self.isolated.add(attempt.operation_id)
            successes = self._successes.get(attempt.effect, 0)
            suspect = self._suspects.setdefault(attempt.operation_id, _Suspect(successes))
            singled_out = alone and successes > suspect.successes
            suspect.successes = successes
            suspect.strikes += singled_out
            blamed = singled_out and suspect.strikes >= STRIKES if outage else alone
        return blamed

    def forget(self, operation_id: str) -> None:
        self._suspects.pop(operation_id, None)
        self.isolated.discard(operation_id)

    def __bool__(self) -> bool:
        return bool(self._suspects)
