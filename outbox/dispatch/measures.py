"""Per-resource effect counters since the node started."""

from collections.abc import Callable, Sequence
from typing import Any

from ...base.measures import EFFECT_BOUNDS_S, Seconds
from ...base.token import FencingToken
from ..resource import Attempt, AttemptOutcome, AttemptStatus
from .activation import ActivationState


class ResourceMeasures:
    """Used on the node's loop only."""

    def __init__(self, monotonic_ns: Callable[[], int]) -> None:
        self._monotonic_ns = monotonic_ns
        self.attempts = 0
        self.retries = 0
        """The number of attempts other than a command's first."""
        self.outcomes: dict[Any, int] = dict.fromkeys(AttemptStatus, 0)
        self.replayed = 0
        """Duplicate attempts that the resource recognised and skipped."""
        self.refused: list[tuple[FencingToken, Sequence[Attempt]]] = []
        """The batches that were refused for a stale token. They stay here until the node records them as events."""
        self.seconds = Seconds(EFFECT_BOUNDS_S)
        """A histogram of the duration of ``execute`` calls."""
        self.stage_seconds: dict[ActivationState, float] = {}
        """The seconds spent in each state of the latest activation."""
        self._state = ActivationState.FOLLOWER
        self._entered_ns = 0

    # -- calls ----------------------------------------------------------------------------------------

    def begun(self, attempts: Sequence[Attempt]) -> int:
        """Count a call. Returns the start time for :meth:`ended`."""
        self.attempts += len(attempts)
        self.retries += len([attempt for attempt in attempts if attempt.number > 1])
        return self._monotonic_ns()

    def ended(self, begun_ns: int) -> None:
        self.seconds.observe((self._monotonic_ns() - begun_ns) / 1e9)

    def judged(self, outcomes: Sequence[AttemptOutcome]) -> int:
        """Count the outcomes of a batch. Returns how many are successes."""
        before = self.outcomes[AttemptStatus.SUCCEEDED]
        for outcome in outcomes:
            self.outcomes[outcome.status] += 1
            if outcome.replayed:
                self.replayed += 1
        return self.outcomes[AttemptStatus.SUCCEEDED] - before

    # -- activation -----------------------------------------------------------------------------------

    def entered(self, state: ActivationState) -> None:
        """Record a state change. ELECTED starts a new activation."""
        now = self._monotonic_ns()
        if state is ActivationState.ELECTED:
            self.stage_seconds = {}
        elif self._state in _ON_THE_WAY:
            spent = self.stage_seconds.get(self._state, 0.0)
            self.stage_seconds[self._state] = spent + (now - self._entered_ns) / 1e9
        self._state, self._entered_ns = state, now


_ON_THE_WAY = frozenset(
    {ActivationState.ELECTED, ActivationState.RECOVERING, ActivationState.FENCING, ActivationState.RECONCILING}
)
