"""The arguments and exceptions of Python handlers (docs/handlers.md)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from ..base.errors import FencepostError, Outcome
from ..base.times import Duration, seconds
from ..base.token import FencingToken


class Retryable(FencepostError):
    """The effect was definitely not applied, and another attempt may succeed.

    Raise it for a refused connection, a full queue, or HTTP 429. Do not raise it for a timeout after sending, or for a
    5xx: a gateway may answer even 503 after it has passed the request on. Those outcomes are unknown, which any
    ordinary exception reports.

    ``after_s`` is the pause that the target asked for, as with ``Retry-After``. This command waits at least that long,
    and so does its lane. If several lanes are asked to wait, the whole effect is held, for up to a minute.
    """

    code = "EFFECT_RETRYABLE"
    outcome = Outcome.RETRY

    def __init__(
        self,
        message: str = "the handler asked for a retry",
        *,
        after_s: Duration = 0,
        tried: Sequence[str] = (),
        next_step: str = "",
        outcome: Outcome | None = None,
    ) -> None:
        super().__init__(message, tried=tried, next_step=next_step, outcome=outcome)
        self.after_s = max(seconds(after_s), 0)


class Permanent(FencepostError):
    """The effect was definitely not applied and never will be. The command fails without a retry.

    Raise it when the target rejects the request, as with HTTP 400 or 422. If an earlier attempt had an unknown
    outcome, the command goes in doubt instead, because that attempt may have been applied.

    With ``final``, the command fails even then. Pass it only if the rejection is the target's answer for this
    idempotency key, earlier attempts included. A declined card is such an answer; a gateway's 401 or 404 is not.
    """

    code = "EFFECT_PERMANENT"
    outcome = Outcome.REFUSED
    final = False

    def __init__(
        self,
        message: str,
        *,
        final: bool = False,
        tried: Sequence[str] = (),
        next_step: str = "",
        outcome: Outcome | None = None,
    ) -> None:
        super().__init__(message, tried=tried, next_step=next_step, outcome=outcome)
        if final:
            self.final = True


@dataclass(frozen=True, slots=True)
class EffectContext:
    """A handler's first argument, which describes the current attempt."""

    operation_id: str
    """Use it as the idempotency key. It is the same across attempts, leaders and restarts."""
    index: int
    """The command's log index."""
    entry_term: int
    """The term of the command's log entry. Do not use it for fencing; use ``token``."""
    token: FencingToken
    """The executing leader's fencing token. Pass it to targets that check tokens."""
    attempt: int
    """The attempt number, starting at 1."""
    deadline: float
    """The ``time.monotonic()`` value at which the attempt times out."""
    log: Any
    """A structlog logger bound to this attempt."""
    effect: str = ""
    lane: str = ""
    holder: str = ""
    """Identifies the executing leader. Two different holders with the same token are a DUPLICATE_GENERATION error."""
    cluster_id: str = ""
    """The cluster that issued the token. Tokens of different clusters are not comparable."""
    metadata: Mapping[str, str] = field(default_factory=dict, hash=False)
    """The strings that were submitted with the command, including its ``traceparent`` if it has one."""


@dataclass(frozen=True, slots=True)
class ClaimContext:
    """A claim hook's argument. A new leader calls the hook before it executes any effect."""

    token: FencingToken
    """The new leader's token. The target must refuse lower ones from now on."""
    holder: str
    cluster_id: str
    deadline: float
    """The ``time.monotonic()`` value at which the claim times out. It is retried later."""
    log: Any
    """A structlog logger bound to this claim."""
