"""Declares kinds of fault: how a plan draws their parameters, and how they are injected."""

from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from ....base.signatures import signature_of
from ....base.units import MILLISECOND
from ..plan import Parameters
from ..stage import Stage

Act = Callable[..., bool | None]
"""The type of a function that injects a fault. The function returns False if the fault must not be counted as having
happened.

Its first argument is the ``Stage``. Its other arguments are filled by name, from the fault's random parameters and from
``TARGETS``.
"""
Draw = Callable[[Random], dict[str, Any]]

TARGETS: dict[str, Callable[[Stage, dict[str, Any]], object]] = {
    "name": lambda stage, drawn: stage.target(drawn["role"], drawn["pick"]),
    "leader": lambda stage, drawn: stage.world.leader(),
    "holder": lambda stage, drawn: stage.contenders.pick(drawn["pick"]),
    "resource": lambda stage, drawn: stage.resource(drawn["which"]),
}
"""Finds each type of target at the moment when a fault is due. A fault whose target does not exist is skipped."""


class Kind(NamedTuple):
    draws: tuple[Draw, ...]
    act: Act
    weight: float
    """How often this kind of fault is chosen, relative to the default of 1."""

    def draw(self, random: Random) -> dict[str, Any]:
        return {name: value for part in self.draws for name, value in part(random).items()}

    def inject(self, stage: Stage, parameters: Parameters) -> bool:
        """Inject this kind of fault with the given parameters, and return whether it happened."""
        # Convert each parameter to the type that is normally drawn. A plan edited by hand may have 1e9 for an integer.
        types = {name: type(value) for name, value in self.draw(Random(0)).items()}
        drawn = {name: types[name](value) for name, value in parameters.items() if name in types}
        _, *wanted = signature_of(self.act).parameters
        arguments = [TARGETS[name](stage, drawn) if name in TARGETS else drawn[name] for name in wanted]
        return None not in arguments and self.act(stage, *arguments) is not False


KINDS: dict[str, Kind] = {}
"""All kinds of fault, by name, such as ``network.loss``."""


def kind(name: str, *draws: Draw, weight: float = 1.0) -> Callable[[Act], Act]:
    """Register the decorated function as a fault with the parameters that ``draws`` produce."""

    def register(act: Act) -> Act:
        KINDS[name] = Kind(draws, act, weight)
        return act

    return register


# -- how parameters are drawn -------------------------------------------------------------------------


def target_node(*roles: str) -> Draw:
    """Draw the parameters that choose a fault's target node: one of ``roles``, and a number that selects among the
    nodes in that role.
    """
    return lambda random: {"role": random.choice(roles), "pick": random.randrange(1000)}


def lasting(least_ms: int, most_ms: int) -> Draw:
    """Draw a duration. Each order of magnitude is equally likely."""
    return lambda random: {"for_ns": log_uniform(random, least_ms, most_ms) * MILLISECOND}


def number(name: str, least: int, most: int) -> Draw:
    """Draw an integer uniformly."""
    return lambda random: {name: random.randint(least, most)}


def share(name: str, least: float, most: float) -> Draw:
    """Draw a fraction, rounded to three digits to keep plans readable."""
    return lambda random: {name: round(random.uniform(least, most), 3)}


def one_of(name: str, *values: int | str) -> Draw:
    return lambda random: {name: random.choice(values)}


def log_uniform(random: Random, least: int, most: int) -> int:
    """An integer in the range, with each order of magnitude equally likely."""
    return max(least, min(most, round(float(least * (most / least) ** random.random()))))
