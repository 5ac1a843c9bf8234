"""Retry, dispatch and activation policies, and the verdict that the leader records for each attempt."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from ...base.backoff import backoff
from ...base.units import SECOND
from ...raft.ports import Randomness
from ..resource import AttemptOutcome, AttemptStatus, Guarantee
from ..state.backlog_limits import Limits
from ..state.causes import Cause, Causes
from ..state.codec import OutcomeRow
from ..state.command_state import CommandState
from ..state.delivery_ids import delivered
from ..state.phrases import DROPPED, STORED_ANSWER
from ..state.record import CommandRecord
from ..state.runs import Run, has_kept_its_place, run_index
from ..state.transitions import AttemptVerdict
from ..state.uncertainty import Doubt
from .calls.batch import storable
from .choosing.interruptions import WORKERS_LOST_MAX, leaders_lost, workers_lost

RETRY_NS = 23 * 3600 * SECOND
"""How long a command is retried if neither its policy nor its resource sets a limit."""
DEFAULT_ATTEMPTS = 10
"""A command gets this many attempts even after that time, which may have passed during a pause or an outage."""


@dataclass(frozen=True, slots=True)
class RetryPolicy:
    """Exponential backoff with full jitter: up to ``backoff_ns * 2**(n-1)`` after failure n, capped."""

    max_attempts: int | None = None
    """After this many failures a command becomes dead, or goes in doubt if its last attempt got no answer.

    With None, a command is retried until it has had :data:`DEFAULT_ATTEMPTS` attempts and its horizon has passed.
    If its resource has no horizon, :data:`RETRY_NS` takes that place.
    """
    backoff_ns: int = 100_000_000
    backoff_max_ns: int = 30_000_000_000
    lost_max: int = 20
    """A command goes in doubt once its leader was lost during this many attempts, since it may be crashing leaders."""
    by_effect: Mapping[str, RetryPolicy] = field(default_factory=dict)
    """Policies that replace this one for single effects, by effect name."""

    def of(self, effect: str) -> RetryPolicy:
        return self.by_effect.get(effect, self)

    def crashes_leaders(self, command: CommandRecord) -> bool:
        """Whether the leader was lost during so many attempts that the command may be the cause.

        Half of the losses must be recent. A command that fails for hours also meets ordinary failovers.
        """
        return command.lost_attempts >= self.lost_max and leaders_lost(command) >= self.lost_max // 2

    def exhausted(
        self, command: CommandRecord, cluster_time_ns: int, horizon_ns: int, causes: Causes = (), run: Run | None = None
    ) -> str:
        """Describes the limit that one more failure, with ``causes``, would reach. Empty if the command may be retried.

        ``run`` has the time of the first attempt, if that is no longer in the command's history.
        """
        if workers_lost(command) + (Cause.WORKER_LOST in causes) >= WORKERS_LOST_MAX:
            return f"it has lost its worker {WORKERS_LOST_MAX} times, and may be the cause"
        limit = DEFAULT_ATTEMPTS if self.max_attempts is None else self.max_attempts
        if command.failures + 1 < limit:
            return ""
        if self.max_attempts is not None:
            return f"the limit is {limit} failed attempts"
        if cluster_time_ns - (run.attempts[0] if run else began_ns(command)) < (horizon_ns or RETRY_NS):
            return ""
        return f"the horizon of {(horizon_ns or RETRY_NS) / 1e9:g} s has passed"

    def pause_ns(self, failures: int, randomness: Randomness) -> int:
        return randomness.between(0, backoff(self.backoff_ns, self.backoff_max_ns, failures))


class OnDead(StrEnum):
    """What a dead letter does to its lane."""

    CONTINUE = "continue"
    BLOCK = "block"
    """Block the lane until the dead letter is redriven or discarded."""


@dataclass(frozen=True, slots=True)
class DispatchPolicy:
    """How commands are started at one resource."""

    concurrency: int = 0
    """The maximum number of concurrent calls; 0 uses the resource's own limit."""
    slow_start: int = 16
    """The batch size right after an activation. It doubles with each success, so a failing resource gets
    few attempts.
    """
    horizon_ns: int = 0
    """A possibly applied command goes in doubt this long after its first attempt, because the resource may have
    forgotten its idempotency key. 0: no limit."""
    on_dead: OnDead = OnDead.BLOCK
    interval_ns: int = 0
    """The rate limit, as the mean time between two attempts; 0 for none."""
    burst: int = 1
    """How many attempts the rate limit lets start at once after a quiet time."""
    limits: Limits = field(default_factory=Limits)


@dataclass(frozen=True, slots=True)
class ActivationPolicy:
    """What a leader does when a resource is unreachable."""

    required: bool = True
    """Whether the leader needs this resource in order to be ready. If so, a leader that cannot reach the resource steps
    down, in case another node can.
    """
    timeout_ns: int = 30_000_000_000
    """How long the leader waits before it steps down."""
    before: Callable[[Mapping[str, str], Callable[[], bool]], Awaitable[None]] | None = None
    """A hook that must succeed once per term before the fence is claimed.

    It receives environment variables, and a function that tells whether this node still leads.
    """


def began_ns(command: CommandRecord) -> int:
    """A lower bound on the time of the command's first attempt since its last redrive.

    Attempts before a redrive do not matter, because they are known not to have been applied.
    """
    rows, start = command.history, run_index(command)
    if command.has_had(Cause.UNRECORDED, after=start):
        if command.not_before_ns and start == command.index:
            return command.not_before_ns  # A row that a source has kept was due before it entered this log.
        redriven_ns = max((row.time_ns for row in rows if row.index == start), default=0)
        return max(command.submitted_ns, command.not_before_ns, redriven_ns)
    if start != command.index:
        rows = [row for row in rows if row.index >= start]
        # The rows of the redrive and its first attempts may have been trimmed from a long history.
        if not rows or rows[0].index != start:
            return command.submitted_ns
        begun = (row.time_ns for row in rows if row.state == CommandState.DISPATCHED)
        return min(begun, default=rows[0].time_ns)
    # Accept only the first attempt's row, which may have been trimmed from the history. The time of a later attempt
    # would not be a lower bound.
    begun = (row.time_ns for row in rows if row.state == CommandState.DISPATCHED and row.attempt == 1)
    return min(begun, default=max(command.submitted_ns, command.not_before_ns))


STEP_DOWNS_MAX = 2
"""The limit on consecutive step-downs for one unreachable resource. After that, the node stays leader and serves the
other resources.
"""


def judge(
    command: CommandRecord,
    attempt: int,
    outcome: AttemptOutcome,
    *,
    guarantee: Guarantee,
    policy: RetryPolicy,
    cluster_time_ns: int,
    randomness: Randomness,
    suspended: bool = False,
    no_response: bool = False,
    refusal_is_definite: bool = True,
    horizon_ns: int = 0,
    doubt: Doubt = Doubt.NONE,
    run: Run | None = None,
) -> OutcomeRow:
    """The outcome row for one attempt (docs/lifecycle.md).

    ``suspended``: dispatch waits for a new claim, so no backoff is needed.
    ``no_response``: this attempt may have been applied despite this outcome, and the resource would recognise a repeat.
    ``refusal_is_definite``: a fenced resource's refusal proves that no earlier attempt was applied.
    ``horizon_ns``: how long to retry if the policy sets no limit; 0 for the default.
    ``doubt``: whether the command may have been applied before this attempt.
    """
    status, result, error, replayed, pause_ns = outcome
    if status == AttemptStatus.SUCCEEDED:
        return OutcomeRow(command.index, attempt, AttemptVerdict.SUCCEEDED, result, "", 0)
    error, causes = storable(error), outcome._causes
    if Cause.DROPPED in causes:
        return OutcomeRow(command.index, attempt, AttemptVerdict.DROPPED, b"", DROPPED, 0, causes)
    verdict = AttemptVerdict.RETRY
    # A refusal proves that no earlier attempt was applied only if it comes from a fenced resource, or is the resource's
    # answer for the operation id.
    tells = replayed or outcome.final or (refusal_is_definite and guarantee is Guarantee.FENCED)
    doubtful = (doubt or no_response) and not tells
    if doubt is Doubt.EARLIER_LEADER and not (tells and status == AttemptStatus.RETRY):
        # The log stops showing this doubt once this leader has made an attempt, so the outcome must carry it on.
        no_response = True
    if status == AttemptStatus.NOT_ATTEMPTED:
        verdict = AttemptVerdict.NO_RESPONSE if no_response else AttemptVerdict.NOT_ATTEMPTED
    elif status == AttemptStatus.FAILED:
        verdict = AttemptVerdict.IN_DOUBT if doubtful else AttemptVerdict.FAILED
        if replayed or outcome.final:
            verdict = AttemptVerdict.REJECTED
        if replayed:
            error, causes = error + STORED_ANSWER, (*causes, Cause.STORED_ANSWER)
        if Cause.SUPERSEDED in causes and not doubtful and has_kept_its_place(command):
            # Its lane had gone on under another ``on_dead``. A failure would be final, but a dead letter can be
            # redriven once more, to the end of the lane.
            verdict = AttemptVerdict.DEAD
        elif not doubtful and delivered(command.operation_id):
            # After a failure the stream would go on, and a redrive would then put this record after newer ones.
            verdict = AttemptVerdict.DEAD
    elif status == AttemptStatus.DOUBT:
        verdict = AttemptVerdict.IN_DOUBT
    elif status == AttemptStatus.UNKNOWN and guarantee is Guarantee.NAKED:
        # The resource does not deduplicate, so a retry could apply the command twice.
        verdict = AttemptVerdict.IN_DOUBT
    elif limit := policy.exhausted(command, cluster_time_ns, horizon_ns, causes, run):
        # If an unanswered attempt may have been applied, the command goes in doubt. Reporting it as dead would invite
        # the client to submit it again under a new id.
        verdict = AttemptVerdict.IN_DOUBT if status == AttemptStatus.UNKNOWN or doubtful else AttemptVerdict.DEAD
        error = f"{error} (attempt {attempt}, {limit})"
    elif status == AttemptStatus.UNKNOWN or no_response:
        verdict = AttemptVerdict.UNANSWERED
    next_try_ns = 0
    if verdict is AttemptVerdict.RETRY or verdict is AttemptVerdict.UNANSWERED:
        next_try_ns = cluster_time_ns + max(pause_ns, policy.pause_ns(command.failures, randomness))
    elif status == AttemptStatus.NOT_ATTEMPTED and error and not suspended:
        # The command was not attempted. If there is an error, the resource was not ready, so back off without counting
        # a failure. Without an error, the command only waited for an earlier command in its lane.
        next_try_ns = cluster_time_ns + policy.pause_ns(attempt - 1, randomness)
    return OutcomeRow(command.index, attempt, verdict, b"", error, next_try_ns, causes)
