"""Chooses the voter that a leader prefers as its successor. These are pure functions of what the leader knows."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from ...base.units import SECOND
from ...outbox.health.node_facts import NodeFacts

FIT_FOR_NS = 10 * SECOND
"""How long a voter must have been fit before it is given leadership. Each of its ``setbacks`` doubles this."""
FIT_FOR_MAX_NS = 3600 * SECOND
PROVEN_NS = 3600 * SECOND
"""After a voter has led for this long, its count of setbacks is reset to 0."""


class Candidate(NamedTuple):
    """What a leader knows of another voter that has a priority."""

    priority: int
    obstacle: str
    """Why it should not lead now; empty if it is fit."""
    fit_ns: int
    """For how long it has been fit without a break, in this leader's term."""
    setbacks: int
    """How often in a row it has failed to take over, or has not stayed leader."""

    @property
    def wait_ns(self) -> int:
        return min(FIT_FOR_NS << self.setbacks, FIT_FOR_MAX_NS)

    @property
    def has_waited(self) -> bool:
        return not self.obstacle and self.fit_ns >= self.wait_ns


def obstacle(voter: NodeFacts, leader: NodeFacts, served: Collection[str], *, caught_up: bool) -> str:
    """Why the cluster would be worse off if ``voter`` led. ``served`` are the leader and the members that answer it."""
    if voter.node not in served:
        return "it does not answer"
    if voter.unfit:
        return voter.unfit
    if not caught_up:
        return "it has not caught up"
    if unreached := sorted(set(served) - {voter.node, *voter.reaches}):
        return f"it is not connected to {', '.join(unreached)}"
    if (voter.definitions, voter.has_machine) != (leader.definitions, leader.has_machine):
        return "its definitions are not the leader's"
    if voter.differs_from:
        return "its state differs from another member's"
    if voter.low_disk and not leader.low_disk:
        return "its disk is nearly full"
    if voter.problems and not leader.problems:
        return "its configuration has a problem"
    return ""


def favourite(own_priority: int, candidates: Mapping[str, Candidate]) -> str:
    """The voter to which a leader hands over because of its priority; empty for none."""
    return _highest(
        {node: each for node, each in candidates.items() if each.priority > own_priority and each.has_waited}
    )


def successor(candidates: Mapping[str, Candidate]) -> str:
    """The best target for a transfer that happens anyway, for example at a stop; empty if there is none.

    Here a fit voter qualifies at once, unless it has had setbacks.
    """
    return _highest(
        {node: each for node, each in candidates.items() if each.has_waited or not (each.obstacle or each.setbacks)}
    )


def setbacks_after(setbacks: int, led_ns: int, *, gave_way: bool) -> int:
    """A voter's setbacks once it has stopped leading. It ``gave_way`` if its successor has a higher priority."""
    if led_ns >= PROVEN_NS:
        return 0
    return setbacks if gave_way else setbacks + 1


def _highest(candidates: Mapping[str, Candidate]) -> str:
    return max(candidates, key=lambda node: (candidates[node].priority, node), default="")
