"""A batch of attempts, and validation of what resources return."""

import math
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from ....base.errors import FencepostError
from ....base.errors import Outcome as OutcomeOf
from ....base.logs import get_logger
from ....base.token import FencingToken
from ....base.values import encodable
from ....raft.core.entry import new_tuple
from ...resource import (
    Attempt,
    AttemptOutcome,
    AttemptStatus,
    AttemptWithMetadata,
    Fence,
    QueryResult,
    QueryStatus,
    Reuse,
)
from ...state.codec import OMITTED_RESULT, TIME_NS_MAX, OutcomeRow
from ...state.record import CommandRecord
from ...state.uncertainty import Doubt

OUTCOME_BYTES_MAX = 1 << 20
"""The most result and error bytes in one outcome entry, so that the entry fits in a network frame.

A single outcome that is larger gets an entry of its own.
"""


RESULT_BYTES_MAX = 1 << 20
"""The largest result that is stored for a command. It is well below the size limit of a log entry."""

ERROR_CHARACTERS_MAX = 1000

ANSWERED = (AttemptStatus.SUCCEEDED, AttemptStatus.FAILED)
_STATUSES = frozenset(AttemptStatus)
_UNANSWERED = (AttemptStatus.UNKNOWN, AttemptStatus.DOUBT)
_LOG = get_logger("fencepost.effects")


@dataclass(slots=True, eq=False)
class Batch:
    """The attempts of one ``execute`` call."""

    commands: list[CommandRecord]
    attempts: list[Attempt]
    outcomes: list[AttemptOutcome] = field(default_factory=list)
    doubts: dict[int, Doubt] = field(default_factory=dict)
    """The commands that may have been applied before this batch, by index."""
    before_commit: bool = False
    """Whether the batch is executed without waiting for its dispatch entry to commit.

    This is decided once, because the resource's guarantee can change while the batch runs.
    """
    is_early: bool = False
    """Whether the dispatch entry shares the write of the submissions. The commands are added once those are applied."""
    deferred: bool = False
    """Whether the batch's log entries may wait for the next log write, instead of causing a write of their own."""
    raised: bool = False
    """Whether ``execute`` raised. The outcomes then say nothing about whether earlier attempts were applied."""
    afterwards: list[Callable[[], None]] = field(default_factory=list)
    """Callbacks to run once the batch's outcome entry is applied."""
    released: bool = False
    """Whether the batch's lanes were freed for their next commands before its outcomes were committed."""
    no_response: bool = False
    """Whether the resource did not answer. It is set only for resources that recognise a repeated attempt."""

    def unanswered(self) -> dict[int, float]:
        """The numbers of the attempts that may have been applied, and may even still arrive, by command index.

        If the resource itself reports doubt, the number is infinite, because stopping late calls would not end that.
        """
        return {
            command.index: math.inf if outcome.status == AttemptStatus.DOUBT else attempt.number
            for command, attempt, outcome in zip(self.commands, self.attempts, self.outcomes, strict=True)
            if self.no_response or outcome.status in _UNANSWERED
        }


def attempt_of(
    command: CommandRecord,
    number: int,
    age_ns: int = 0,
    now_ns: int = 0,
    server: str = "",
    redoes: str = "",
    reuse: Reuse | None = None,
) -> Attempt:
    """Given the time ``now_ns``, the attempt carries its command's deadline."""
    fields = (
        command.operation_id,
        command.lane_position,
        command.term,
        command.effect,
        command.lane,
        command.payload,
        command.digest,
        number,
        age_ns,
    )
    start_by = time.monotonic() + (command.deadline_ns - now_ns) / 1e9 if command.deadline_ns and now_ns else math.inf
    if server or redoes or reuse or command.metadata or start_by < math.inf:
        return AttemptWithMetadata.of(fields, command.metadata, start_by, server, redoes, reuse)
    attempt: Attempt = new_tuple(Attempt, fields)
    return attempt


def in_parts(rows: list[OutcomeRow]) -> Iterator[list[OutcomeRow]]:
    """Split rows into groups of bounded size. Always yields at least one group."""
    start = size = 0
    for position, row in enumerate(rows):
        size += (added := len(row[3]) + len(row[4]))  # The row of a success is a plain tuple.
        if size > OUTCOME_BYTES_MAX and position > start:
            yield rows[start:position]
            start, size = position, added
    yield rows[start:]


def checked(resource: str, outcomes: object, count: int) -> list[AttemptOutcome]:
    """Validate the result of ``execute``, which may be third-party code.

    Raises :class:`TypeError`. An oversized result is dropped, but the effect still counts as done.
    """
    if not isinstance(outcomes, (list, tuple)) or len(outcomes) != count:
        raise TypeError(f"resource {resource!r} returned {outcomes!r:.200} for {count} attempts")
    fitting: list[AttemptOutcome] = []
    for outcome in outcomes:
        if not fitting or outcome is not fitting[-1]:  # The successes of a batch are often one object.
            if not _fits(outcome):
                raise TypeError(f"resource {resource!r} returned {outcome!r:.200} for an attempt")
            if len(outcome.result) > RESULT_BYTES_MAX:
                _LOG.warning("result_too_large", resource=resource, bytes=len(outcome.result))
                outcome = outcome._replace(result=OMITTED_RESULT)
        fitting.append(outcome)
    return fitting


def _fits(outcome: Any) -> bool:
    if not isinstance(outcome, AttemptOutcome):
        return False
    fields: tuple[Any, ...] = outcome
    status, result, error, replayed, pause_ns = fields
    types = type(result) is bytes and isinstance(error, str) and isinstance(pause_ns, int)
    types = types and (replayed is None or isinstance(replayed, int))
    return types and status in _STATUSES and 0 <= pause_ns < TIME_NS_MAX


def checked_answer(resource: str, answer: object) -> QueryResult:
    """Validate the result of ``query``. Raises :class:`TypeError`."""
    fields: tuple[Any, ...] = tuple(answer) if isinstance(answer, QueryResult) else (None, None)
    found, result = fields
    if not isinstance(answer, QueryResult) or not isinstance(found, QueryStatus) or type(result) is not bytes:
        raise TypeError(f"resource {resource!r} answered a query with {answer!r:.200}")
    return answer if len(answer.result) <= RESULT_BYTES_MAX else answer._replace(result=OMITTED_RESULT)


def checked_fence(resource: str, fence: Any) -> Fence | None:
    """The result of ``claim`` or ``fence``, made safe to log and send. Raises :class:`TypeError`."""
    if fence is None:
        return None
    try:
        return Fence(FencingToken(*map(int, fence.token)), storable(str(fence.holder)))
    except (AttributeError, TypeError, ValueError) as error:
        raise TypeError(f"resource {resource!r} returned {fence!r:.200} for its fence") from error


def is_transient_failure(outcome: AttemptOutcome) -> bool:
    """Whether the outcome suggests trouble at the target. A rejection does not, because the target has answered."""
    return outcome.status not in ANSWERED and bool(outcome.error)


def is_definite(error: BaseException) -> bool:
    """Whether the error proves that nothing was applied."""
    return isinstance(error, FencepostError) and error.outcome is not OutcomeOf.UNKNOWN


def storable(text: str) -> str:
    return encodable(text, ERROR_CHARACTERS_MAX)


def text_of(error: BaseException) -> str:
    try:
        return storable(str(error)) or type(error).__name__
    except Exception:  # A resource's exception may have a broken __str__.
        return type(error).__name__
