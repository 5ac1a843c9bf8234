"""Deduplication and lane order for one batch, shared by all ledgers except Redis, which uses Lua. No I/O."""

from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter

from ....outbox.resource import Attempt, AttemptOutcome, AttemptStatus
from ....outbox.state.causes import Cause
from ....outbox.state.phrases import LANE_FORGOTTEN
from ....raft.core.entry import new_tuple
from ..outcomes import BEHIND, Known, doubt, replay, succeeded, superseded

Position = tuple[int, int]
"""(incarnation, log index): indexes are comparable only within one incarnation."""


class Decisions:
    """Decides which attempts of a batch are executed, and collects their outcomes.

    The caller fills ``known`` and ``reached`` from the ledger. It then executes, in order, each attempt for which
    :meth:`is_due` returns True.
    """

    def __init__(self, attempts: Sequence[Attempt], incarnation: int) -> None:
        self.attempts = attempts
        self._incarnation = incarnation
        self.known: dict[str, Known] = {}
        self.reached: dict[str, Position] = {}
        """The position of the latest applied command of each lane."""
        self.forgotten: dict[str, Position] = {}
        """For each lane, the position up to which the ledger has dropped its records."""
        self.floor: Position = (0, 0)
        """The position up to which the ledger has dropped records of all lanes."""
        self.blocked: set[str] = set()
        self.outcomes = [BEHIND] * len(attempts)
        self.applied: list[tuple[Attempt, bytes]] = []
        self.moved: dict[str, int] = {}
        """The new log index of each lane that this batch advanced."""

    @property
    def all_applied(self) -> bool:
        return len(self.applied) == len(self.attempts)

    def are_all_due(self) -> bool:
        """Whether every attempt is new and in lane order, as is usual. Call this before any outcome is set."""
        if self.known or any(self.floor) or len({each.operation_id for each in self.attempts}) < len(self.attempts):
            return False
        reached = dict(self.reached)
        for attempt in [each for each in self.attempts if each.lane]:
            place = (self._incarnation, attempt.index)
            if place <= reached.get(attempt.lane, self.floor):
                return False
            reached[attempt.lane] = place
        return True

    def runs(self) -> Iterator[tuple[int, list[Attempt]]]:
        """Yield each group of consecutive attempts that have the same effect, with its start position in the batch."""
        start = 0
        for _, group in groupby(self.attempts, attrgetter("effect")):
            yield start, (run := list(group))
            start += len(run)

    def succeed(self, start: int, results: list[bytes]) -> None:
        """Mark the attempts from position ``start`` on as succeeded, one for each result.

        :meth:`are_all_due` must have returned True, and no lane may be blocked.
        """
        part = slice(start, start + len(results))
        attempts, outcomes = self.attempts[part], {result: succeeded(result) for result in set(results)}
        self.outcomes[part] = [outcomes[result] for result in results]
        self.applied += zip(attempts, results, strict=True)
        self.moved |= {each.lane: each.index for each in attempts if each.lane}

    def is_due(self, position: int) -> bool:
        """Whether the attempt must be executed. If not, this method has set its outcome."""
        attempt = self.attempts[position]
        lane, place = attempt.lane, (self._incarnation, attempt.index)
        if attempt.operation_id in self.known:
            outcome = replay(attempt, self.known[attempt.operation_id])
        elif place <= self.floor and attempt.age_ns:
            # Without an age, no earlier attempt can have been applied, so there is no record to miss.
            outcome = _forgotten("OPERATION_FORGOTTEN: the ledger", attempt, self.floor)
        elif lane not in self.reached or place > self.reached[lane]:
            return lane not in self.blocked
        elif lane in self.forgotten and place <= self.forgotten[lane]:
            outcome = _forgotten(f"{LANE_FORGOTTEN}: lane {lane!r}", attempt, self.forgotten[lane])
            outcome = outcome._because(Cause.LANE_MOVED)
        else:
            outcome = superseded(attempt, self.reached[lane][1])
        self.decide(position, outcome)
        return False

    def decide(self, position: int, outcome: AttemptOutcome) -> None:
        """Set an attempt's outcome, unless an earlier attempt has blocked its lane."""
        attempt = self.attempts[position]
        lane = attempt.lane
        if lane in self.blocked:
            return
        self.outcomes[position] = outcome
        if outcome.status is not AttemptStatus.SUCCEEDED:
            if lane:
                self.blocked.add(lane)
        elif not outcome.replayed:
            self.known[attempt.operation_id] = new_tuple(Known, (attempt.digest, outcome.result))
            self.applied.append((attempt, outcome.result))
            if lane:
                self.reached[lane] = (self._incarnation, attempt.index)
                self.moved[lane] = attempt.index


def _forgotten(subject: str, attempt: Attempt, up_to: Position) -> AttemptOutcome:
    return doubt(f"{subject} keeps no records up to index {up_to[1]}, so {attempt.index} was either applied or skipped")
