"""Reduces a failing plan to a smaller plan that fails in the same way.

Faults are removed by delta debugging (Zeller and Hildebrandt, 2002). In between, the shrinker tries shorter runs, fewer
nodes, fewer clients and empty initial disks. Each try is a full run.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ...base.units import SECOND
from .plan import Plan

NODES_MIN = 3
SAFETY_MIN_NS = SECOND


class Failure(NamedTuple):
    """How a run failed."""

    about: str
    """The violation without times and names, so that failures can be compared."""
    at_ns: int
    text: str


Try = Callable[[Plan], Failure | None]
"""A function that runs a plan from its beginning and returns the failure, if any."""


class Shrunk(NamedTuple):
    plan: Plan
    failure: Failure
    tries: int


class Shrinker:
    """Searches for a smaller failing plan, using the function ``attempt`` to run each candidate. After ``tries_max``
    runs, it returns the smallest failing plan so far.
    """

    def __init__(self, attempt: Try, *, tries_max: int = 200) -> None:
        self._attempt = attempt
        self._tries_max = tries_max
        self.tries = 0

    def shrink(self, plan: Plan, failure: Failure) -> Shrunk:
        """A smaller plan that fails in the same way, or the plan itself."""
        best = Shrunk(plan, failure, 0)
        while True:
            before = best.plan
            for smaller in (self._shorter, self._fewer_faults, self._fewer_nodes_and_clients, self._from_boot):
                best = smaller(best)
            if best.plan == before or self.tries >= self._tries_max:
                return best._replace(tries=self.tries)

    def _try(self, best: Shrunk, plan: Plan) -> Shrunk | None:
        """Run ``plan`` if it differs from ``best``. Return it as the new best if it fails in the same way, otherwise
        None.
        """
        if self.tries >= self._tries_max or plan == best.plan:
            return None
        self.tries += 1
        failure = self._attempt(plan)
        if failure is None or failure.about != best.failure.about:
            return None
        return Shrunk(plan, failure, self.tries)

    def _shorter(self, best: Shrunk) -> Shrunk:
        """Drop everything after the failure, then halve the fault phase for as long as the plan still fails."""
        best = self._try(best, best.plan._replace(quiet_ns=0)) or best
        if best.failure.at_ns < best.plan.safety_ns:
            early = [place for place, fault in enumerate(best.plan.faults) if fault.at_ns <= best.failure.at_ns]
            if len(early) < len(best.plan.faults):
                best = self._try(best, best.plan.keeping(early)) or best
        return self._repeat(best, lambda plan: plan._replace(safety_ns=_halved(plan.safety_ns)))

    def _repeat(self, best: Shrunk, reduce: Callable[[Plan], Plan]) -> Shrunk:
        """Apply ``reduce`` while it changes the plan and the failure remains."""
        while tried := self._try(best, reduce(best.plan)):
            best = tried
        return best

    def _fewer_faults(self, best: Shrunk) -> Shrunk:
        """Remove faults by delta debugging: try leaving out ever smaller parts of the plan's list of faults."""
        parts = 2
        while best.plan.faults:
            places = list(range(len(best.plan.faults)))
            parts = min(parts, len(places))
            for part in _split(places, parts):
                gone = frozenset(part)
                tried = self._try(best, best.plan.keeping(place for place in places if place not in gone))
                if tried is not None:
                    best, parts = tried, max(parts - 1, 2)
                    break
            else:
                if parts == len(places):
                    break
                parts = min(2 * parts, len(places))
            if self.tries >= self._tries_max:
                break
        return best

    def _fewer_nodes_and_clients(self, best: Shrunk) -> Shrunk:
        best = self._repeat(best, lambda plan: plan._replace(nodes=plan.nodes - 2) if plan.nodes > NODES_MIN else plan)
        return self._repeat(best, lambda plan: plan._replace(clients=plan.clients - 1) if plan.clients > 1 else plan)

    def _from_boot(self, best: Shrunk) -> Shrunk:
        return self._try(best, best.plan._replace(hard_state="")) or best


def _split(places: Sequence[int], parts: int) -> list[Sequence[int]]:
    size, left = divmod(len(places), parts)
    found, start = [], 0
    for number in range(parts):
        end = start + size + (number < left)
        found.append(places[start:end])
        start = end
    return found


def _halved(duration_ns: int) -> int:
    """Half the duration, rounded up to 0.1 s to keep the replay's command line readable."""
    tenth = SECOND // 10
    return min(duration_ns, max(SAFETY_MIN_NS, -(-(duration_ns // 2) // tenth) * tenth))
