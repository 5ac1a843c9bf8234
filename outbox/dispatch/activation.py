"""The states of a resource between an election and its first effect (docs/lifecycle.md).

FOLLOWER -> ELECTED -> RECOVERING -> FENCING -> RECONCILING -> ACTIVE -> DRAINING -> REVOKED
"""

from enum import StrEnum

from ..state.codec import StageSeconds


class ActivationState(StrEnum):
    FOLLOWER = "follower"
    ELECTED = "elected"
    """The leader's no-op is not committed yet."""
    RECOVERING = "recovering"
    """Applying the log up to the no-op, to learn what earlier leaders finished."""
    FENCING = "fencing"
    """Claiming the token at the resource."""
    RECONCILING = "reconciling"
    """The fence is claimed, and the activation entry is being committed."""
    ACTIVE = "active"
    DRAINING = "draining"
    """Running effects finish, and no new ones start."""
    REVOKED = "revoked"


STAGES = ("detect", "elect", "catch-up", "fence", "reconcile", "first-effect")
"""The timed stages of a failover, in order."""


class StageClock:
    """Times the stages of one failover. Arguments are monotonic nanoseconds."""

    def __init__(self) -> None:
        self._marks: dict[str, int] = {}
        self._begun: dict[str, int] = {}
        self._started_at = 0

    def start(self, at: int) -> None:
        """``at`` is the last contact with the previous leader, or the node's start."""
        self._started_at = at
        self._marks.clear()
        self._begun.clear()

    def reached(self, stage: str, at: int) -> None:
        """Record that ``stage`` ended at ``at``. Later calls for the same stage are ignored."""
        self._marks.setdefault(stage, at)

    def begun(self, stage: str, at: int) -> None:
        """Record that ``stage`` began only at ``at``, so that the idle time before it is not counted."""
        self._begun.setdefault(stage, at)

    def has(self, stage: str) -> bool:
        return stage in self._marks

    def seconds(self) -> list[StageSeconds]:
        """Stages reached so far with the seconds each took, in order."""
        result = []
        before = self._started_at
        for stage in STAGES:
            at = self._marks.get(stage)
            if at is None:
                break
            result.append(StageSeconds(stage, max(at - max(before, self._begun.get(stage, 0)), 0) / 1e9))
            before = at
        return result
