"""When ``execute`` raises an unexpected error: is the resource down, or does it know the attempt's outcome?"""

from collections.abc import Sequence
from contextlib import suppress

from ....base.errors import Outcome, ResourceUnavailable
from ...capabilities import capabilities
from ...resource import Attempt, AttemptOutcome, AttemptStatus, Guarantee, QueryStatus, Resource, is_queryable
from .batch import checked_answer, is_definite, text_of
from .timeouts import ANSWER_TIMEOUT_S, ASK_TIMEOUT_S, bounded

OUTAGES = (ResourceUnavailable, OSError)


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
            if found is QueryStatus.APPLIED:
                return AttemptOutcome(AttemptStatus.SUCCEEDED, result, "", True)
            if (
                found is QueryStatus.NOT_APPLIED
                and resource.absence_is_final
                and capabilities(resource).refusal_is_definite
            ):
                return AttemptOutcome(AttemptStatus.RETRY, b"", text_of(error), False)
    return None
