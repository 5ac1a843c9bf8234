"""Keeps a follow-up from taking effect twice, under its id before a restore and under its new one.

A follow-up may have succeeded just before the old cluster was lost, so that no source has kept its success. The new
follow-up then names its *predecessor* in its error, and so in the log. A leader looks that id up in the resource's
ledger, after the claim and before the activation. From then on, the fence stops the old cluster's attempts.
"""

from __future__ import annotations

from ...base.token import FIRST_INCARNATION, FencingToken
from ..capabilities import Success, capabilities
from ..resource import Attempt, Found, Resource, is_queryable
from ..state.codec import OMITTED_RESULT, Outcome, OutcomeRow
from ..state.state import OutboxState
from ..state.transitions import AttemptVerdict
from .calls.batch import attempt_of, checked_answer, in_parts
from .calls.timeouts import ANSWER_TIMEOUT_S, bounded
from .sources import REPLACES

PAGE = 256


class Predecessors:
    """Serves one claim. :meth:`look_up` runs on the resources' loop."""

    def __init__(self, state: OutboxState, resource: Resource, token: FencingToken) -> None:
        self._resource = resource
        waiting = state.pending.get(resource.name, {}) if token.incarnation > FIRST_INCARNATION else {}
        self._asked = [
            (each.index, attempt_of(each, each.attempt)._replace(operation_id=name))
            for each in (waiting.values() if state.incarnations else ())
            if each.error and each.error.startswith(REPLACES)
            for name in each.error.removeprefix(REPLACES).split()
        ]
        self._applied: list[OutcomeRow] = []

    async def look_up(self) -> None:
        resource = capabilities(self._resource)
        for first in range(0, len(self._asked) if resource._has_ledger else 0, PAGE):
            page = self._asked[first : first + PAGE]
            successes = [Success(attempt.operation_id, attempt.lane, 0, 0) for _, attempt in page]
            async with bounded(ANSWER_TIMEOUT_S, f"the ledger of resource {self._resource.name!r}"):
                answers = await resource._look_up_successes(successes)
            for (index, attempt), found in zip(page, answers, strict=True):
                if found is Found.APPLIED:
                    result = await self._result_of(attempt)
                    self._applied.append(OutcomeRow(index, attempt.number, AttemptVerdict.SUCCEEDED, result, "", 0))

    async def _result_of(self, attempt: Attempt) -> bytes:
        """A ledger tells the result only if the payload is the same. It differs for the follow-up of a follow-up."""
        if not is_queryable(resource := self._resource):
            return OMITTED_RESULT
        async with bounded(ANSWER_TIMEOUT_S, f"resource {resource.name!r} to a query"):
            answer = checked_answer(resource.name, await resource.query(attempt))
        return answer.result if answer.found is Found.APPLIED else OMITTED_RESULT

    def outcomes(self) -> list[Outcome]:
        """The successes of the follow-ups whose predecessors were applied. No ledger has them under their new ids."""
        return [Outcome(self._resource.name, FencingToken(0, 0), rows) for rows in in_parts(self._applied) if rows]
