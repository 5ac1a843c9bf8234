"""The protocols that resources implement, and the attempts, outcomes and fences that pass through them."""

import math
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import Future
from enum import IntEnum, StrEnum
from typing import Any, NamedTuple, Protocol, Self, TypeGuard, runtime_checkable

from ..base.errors import Outcome, ResourceUnavailable
from ..base.metadata import NO_METADATA, CarriesMetadata
from ..base.token import FencingToken
from .state.causes import Cause, Causes


class Guarantee(StrEnum):
    """What a resource can enforce (docs/guarantees.md)."""

    FENCED = "fenced"
    """Checks the token and operation id atomically with the effect. See also ``refusal_is_definite``."""
    KEYED = "keyed"
    """Deduplicates by operation id within a time window, but does not check the token."""
    NAKED = "naked"
    """Checks neither the token nor the operation id."""


class Reuse(NamedTuple):
    """A ledger's record is of an earlier use of its id if it lies before the position (``incarnation``, ``below``)."""

    since: int
    """Records of incarnations before this one are excepted."""
    incarnation: int
    below: int


class Attempt(NamedTuple):
    """One attempt to execute a command. The token is passed with the batch."""

    operation_id: str
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused
    """The command's log index, which orders it within its lane."""
    entry_term: int
    """The term of the command's log entry. Do not use it as a fencing token."""
    effect: str
    lane: str
    payload: bytes
    digest: bytes
    number: int
    """The attempt number, starting at 1."""
    age_ns: int = 0
    """The cluster time elapsed since the first attempt, or since the first attempt after a redrive.

    It is 0 if no earlier attempt can have been applied.
    """

    @property
    def metadata(self) -> Mapping[str, str]:
        """The command's metadata. It is not an item of the tuple."""
        return NO_METADATA

    @property
    def _start_by(self) -> float:
        """The value of ``time.monotonic()`` at the command's deadline, after which its handler must not start."""
        return math.inf

    @property
    def _server(self) -> str:
        """The only server on which a ledger may execute the attempt. If it is empty, any server may."""
        return ""

    @property
    def _redoes(self) -> str:
        """The :func:`execution_of` the run whose lost effect this attempt may replace; empty if there is none."""
        return ""

    @property
    def _reuse(self) -> Reuse | None:
        """The records under the attempt's id that a ledger must not take for this command's."""
        return None


def execution_of(lane_position: int, operation_id: str) -> str:
    """Names one run of a command. The id alone would not, because it can be used again after the retention."""
    return f"{lane_position}:{operation_id}"


class AttemptWithMetadata(CarriesMetadata, Attempt):
    _start_by = math.inf
    _server = _redoes = ""
    _reuse: Reuse | None = None

    @classmethod
    def of(
        cls,
        fields: Iterable[Any],
        metadata: Mapping[str, str],
        start_by: float = math.inf,
        server: str = "",
        redoes: str = "",
        reuse: Reuse | None = None,
    ) -> Attempt:
        attempt = tuple.__new__(cls, fields)
        attempt._start_by, attempt._server, attempt._redoes, attempt._reuse = start_by, server, redoes, reuse
        attempt.metadata = dict(metadata)  # A copy, because a resource must not be able to change replicated state.
        return attempt

    def _replace(self, **changes: Any) -> Self:
        copy = super()._replace(**changes)
        copy._start_by, copy._server, copy._redoes = self._start_by, self._server, self._redoes
        copy._reuse = self._reuse
        return copy


class AttemptStatus(IntEnum):
    """How one attempt ended at its resource."""

    SUCCEEDED = 0
    FAILED = 1
    """Definitely not applied, and it never will be: do not retry."""
    RETRY = 2
    """Definitely not applied this time; may be retried."""
    NOT_ATTEMPTED = 3
    """Not applied, for a reason unrelated to the command. Does not count as an attempt."""
    UNKNOWN = 4
    """May have been applied."""
    DOUBT = 5
    """May have been applied. It is not retried, because a retry would not reveal the outcome or could apply it
    twice."""


class AttemptOutcome(NamedTuple):
    """The result of one attempt, as ``Resource.execute`` returns it."""

    status: AttemptStatus
    result: bytes
    """The command's original result as JSON; empty unless SUCCEEDED."""
    error: str
    """A readable error message; empty when SUCCEEDED."""
    replayed: bool
    """Whether the resource returned the stored outcome of an earlier attempt.

    If that outcome is FAILED, no attempt was applied.
    """
    pause_ns: int = 0
    """The delay that the target requested before a retry (Retry-After), or 0."""

    @property
    def final(self) -> bool:
        """Whether this is a rejection that covers the earlier attempts too. It is not an item of the tuple."""
        return False

    @property
    def _causes(self) -> Causes:
        """What the leader needs to know about an attempt that has not succeeded. It never searches ``error``."""
        return ()

    @property
    def _remedy(self) -> str:
        """What an operator can do about the error."""
        return ""

    def _because(self, *causes: Cause, remedy: str = "") -> AttemptOutcome:
        outcome = (FinalRejection if self.final else _WithCauses)(*self)
        outcome._causes, outcome._remedy = (*self._causes, *causes), remedy or self._remedy
        return outcome


class _WithCauses(AttemptOutcome):
    _causes: Causes = ()
    _remedy: str = ""


class FinalRejection(_WithCauses):
    final = True


class CallLost(ResourceUnavailable):
    """A whole call has had no answer. Each of its attempts gets ``cause``."""

    def __init__(self, message: str, cause: Cause, next_step: str) -> None:
        super().__init__(message, next_step=next_step, outcome=Outcome.UNKNOWN)
        self.cause = cause


class Overrun(AttemptOutcome):
    """The outcome of an attempt that was given up while its call went on, and may still succeed."""

    late_result: Future[bytes]
    """Completed with the call's result, on any thread. If the call fails, this future never completes."""

    @classmethod
    def of(cls, outcome: AttemptOutcome, late_result: Future[bytes]) -> Overrun:
        overrun = cls(*outcome)
        overrun.late_result = late_result
        return overrun


class QueryStatus(StrEnum):
    """Whether a command was applied, according to its resource."""

    APPLIED = "applied"
    NOT_APPLIED = "not-applied"
    UNKNOWN = "unknown"


class QueryResult(NamedTuple):
    """What a resource's ``query`` found out about a command."""

    found: QueryStatus
    result: bytes = b""
    """The original result, if applied and known."""


QUERY_FAILED = QueryResult(QueryStatus.UNKNOWN)
"""The answer for a query that has failed. The leader recognises this very object, and asks again later."""

ID_TAKEN = QueryResult(QueryStatus.NOT_APPLIED)
"""A ledger's answer if it has another command under the id. The leader checks for this object by identity."""


class Fence(NamedTuple):
    """The highest token that a resource has accepted, and its holder."""

    token: FencingToken
    holder: str


class StoredFence(NamedTuple):
    """A fence with the resource and cluster that it belongs to."""

    resource: str
    cluster: str
    token: FencingToken
    holder: str


class Resource(Protocol):
    """An external system that effects are applied to, with its own fence (docs/guarantees.md).

    Methods run on the effects loop, not the node's. ``claim`` and ``execute`` raise :class:`StaleLeader`,
    :class:`DuplicateGeneration` or :class:`WrongCluster` if the fence refuses them, and :class:`ResourceUnavailable`
    for an outage. Other exceptions count against the command that causes them.

    Eight members are optional. ``status_warning``: a fault that does not stop the resource, for the status.
    ``missing_effects``: the effects that the target cannot execute yet, for the status.
    ``unusable_effects``: a mapping from each effect that cannot work as it is defined to the reason. Their commands
    wait, and ``open`` is called again from time to time, also during other calls, to bring the mapping up to date.
    ``remedy(error)``: what an operator can do about an outcome's error, or "".
    ``retry_horizon_ns``: how long to retry if no attempt limit is set. ``async revoke(token)``: cancels the work of a
    deposed leader. ``no_modes``: two strings, why it is not a :class:`ModalResource` and what to do instead.
    ``take_over(previous)``: after a reload, keeps state of the adapter of the same class that this one replaces, which
    has no call running and is closed next.

    Three flags are optional too, and false by default. ``dedupes_by_position``: it drops old records and then
    recognises old commands only by log position. A redriven command gets a new position, so its earlier outcome must be
    known first. ``refusal_is_definite``: it deduplicates before refusing, so that a refusal proves that no earlier
    attempt was applied. ``one_per_lane``: it executes the attempts of a batch side by side, so it must get no two of
    one lane.
    """

    name: str
    effects: frozenset[str]
    batch_limit: int
    """Maximum attempts per ``execute`` call."""
    concurrency: int
    """Maximum concurrent ``execute`` calls."""

    @property
    def guarantee(self) -> Guarantee:
        """The current guarantee. ``open`` and ``claim`` may change it.

        If they weaken it, they can give the reason in the optional attribute ``guarantee_reason``.
        """

    @property
    def kind(self) -> str:
        """The value of ``kind`` in the configuration file."""

    async def open(self) -> None:
        """Connect and prepare the target. Called before each claim, so it must be harmless to repeat."""

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        """Durably raise the fence to ``token``, and return the previous fence, if any."""

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        """Execute in order and return one outcome per attempt. If an attempt does not succeed, the later attempts of
        its lane are NOT_ATTEMPTED."""

    async def fence(self) -> Fence | None:
        """The highest fence that the target has stored, or None if it has none."""

    async def close(self) -> None:
        """Release connections and threads. Called when the node stops, even if ``open`` never was."""


@runtime_checkable
class QueryableResource(Resource, Protocol):
    """A resource that can report whether a command was applied."""

    @property
    def absence_is_final(self) -> bool:
        """Whether an answer of NOT_APPLIED after a claim is final for all attempts with lower tokens.

        If not, such an attempt may still reach the target later. The command must then be neither repeated nor
        abandoned because of that answer.
        """

    async def query(self, attempt: Attempt) -> QueryResult:
        """Whether any attempt up to ``attempt`` was applied; UNKNOWN if that cannot be determined. Read-only.

        Raises :class:`FenceError` if this process has lost the fence, or :class:`ResourceUnavailable`.
        """


@runtime_checkable
class PrunableResource(Resource, Protocol):
    """A resource that can delete its records of commands that the cluster has forgotten."""

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        """Delete the records of this incarnation's commands below index ``below``, which the cluster has
        forgotten. Examines at most ``limit`` and returns whether there may be more. Atomic, fenced and safe to
        repeat.

        Raises what ``execute`` raises.
        """


def is_queryable(resource: Resource) -> TypeGuard[QueryableResource]:
    """Whether the resource supports ``query``.

    Unlike ``isinstance``, this check does not require the optional members of :class:`Resource`.
    """
    return hasattr(resource, "query") and hasattr(resource, "absence_is_final")


def is_prunable(resource: Resource) -> TypeGuard[PrunableResource]:
    return hasattr(resource, "forget")


@runtime_checkable
class ReleasableResource(Protocol):
    """A resource whose stored fence and command records (its ledger) can pass to another cluster.

    Its methods are called on the effects loop after ``open``, and need no claim.
    """

    async def foreign_fence(self) -> StoredFence | None:
        """The stored fence if another cluster owns the ledger, otherwise None. Writes nothing."""

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        """Take the ledger from cluster ``owner``, and return whether there was one to take.

        One atomic, durable step: delete the command records, lane positions, claims and refusals, then store the
        fence as this cluster's first claim would. The protected data and the fence mode are kept. The ledger is
        never without an owner, or a surviving node of the old cluster could claim it and repeat its commands.
        """


class FenceMode(StrEnum):
    """How a resource treats other programs' writes, which carry no token. Tokens are checked in every mode."""

    OFF = "off"
    """Writes without a token are not tracked."""
    OBSERVE = "observe"
    """Writes without a token are applied and counted."""
    ENFORCE = "enforce"
    """Writes without a token are refused."""

    @property
    def rank(self) -> int:
        return list(FenceMode).index(self)


class ModeReport(NamedTuple):
    """A resource's mode and counters. Times are nanoseconds since the Unix epoch, 0 for never."""

    mode: FenceMode
    since_ns: int
    """When this mode was set."""
    observed_ns: int
    """When observation began."""
    unfenced: int
    """How many writes were applied without a token. The unit is rows, statements or requests, depending on the kind."""
    would_reject: int
    """Applied writes that ``enforce`` would have refused."""
    last_unfenced_ns: int
    guarded: list[str]
    """The tables, or their equivalent, in which writes without a token are detected."""
    unguarded: list[str]
    """The tables that effects write to, but in which writes without a token cannot be detected."""


OFF = ModeReport(FenceMode.OFF, 0, 0, 0, 0, 0, [], [])


@runtime_checkable
class ModalResource(Protocol):
    """A resource that can detect writes without a token. Called on the effects loop."""

    @property
    def mode_seen(self) -> ModeReport | None:
        """The latest report, or None if modes are unsupported. Readable from any thread."""

    async def mode(self) -> ModeReport: ...

    async def set_mode(self, token: FencingToken, holder: str, mode: FenceMode, quiet_ns: int) -> ModeReport:
        """Advance to the next mode.

        Raises the same errors as ``execute``. It also raises :class:`ModeRefused` for going back, for skipping a mode,
        and for enforcing less than ``quiet_ns`` after a write without a token.
        """
