"""Declares kinds of fault: how a plan draws their parameters, and how they are injected."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from ....raft.core.options import MILLISECOND
from ..plan import Parameters
from ..stage import Stage

Act = Callable[..., bool | None]
"""Injects a fault now. Returns False if the fault must not be counted as having happened.

After the stage it takes, by name, the parameters that it needs and any of ``TARGETS``.
"""
Draw = Callable[[Random], dict[str, Any]]

TARGETS: dict[str, Callable[[Stage, dict[str, Any]], object]] = {
    "name": lambda stage, drawn: stage.target(drawn["role"], drawn["pick"]),
    "leader": lambda stage, drawn: stage.world.leader(),
    "holder": lambda stage, drawn: stage.contenders.pick(drawn["pick"]),
    "resource": lambda stage, drawn: stage.resource(drawn["which"]),
}
"""Resolved when the fault is due. A fault whose target does not exist is skipped."""


class Kind(NamedTuple):
    draws: tuple[Draw, ...]
    act: Act
    weight: float
    """How often it is chosen, relative to the default of 1."""

    def draw(self, random: Random) -> dict[str, Any]:
        return {name: value for part in self.draws for name, value in part(random).items()}

    def inject(self, stage: Stage, parameters: Parameters) -> bool:
        """Returns whether the fault happened."""
        # A plan edited by hand may have 1e9 where an integer was drawn.
        types = {name: type(value) for name, value in self.draw(Random(0)).items()}
        drawn = {name: types[name](value) for name, value in parameters.items() if name in types}
        _, *wanted = inspect.signature(self.act).parameters
        arguments = [TARGETS[name](stage, drawn) if name in TARGETS else drawn[name] for name in wanted]
        return None not in arguments and self.act(stage, *arguments) is not False


KINDS: dict[str, Kind] = {}
"""By name, such as ``network.loss``."""


def kind(name: str, *draws: Draw, weight: float = 1.0) -> Callable[[Act], Act]:
    """Register the decorated function as a fault with the parameters that ``draws`` produce."""

    def register(act: Act) -> Act:
        KINDS[name] = Kind(draws, act, weight)
        return act

    return register


# -- how parameters are drawn -------------------------------------------------------------------------


def whom(*roles: str) -> Draw:
    """A node that runs: one of these roles, and a number that tells it from others of its role."""
    return lambda random: {"role": random.choice(roles), "pick": random.randrange(1000)}


def lasting(least_ms: int, most_ms: int) -> Draw:
    """For how long. Short ones are as likely as long ones, by order of magnitude."""
    return lambda random: {"for_ns": log_uniform(random, least_ms, most_ms) * MILLISECOND}


def number(name: str, least: int, most: int) -> Draw:
    """A whole number, evenly."""
    return lambda random: {name: random.randint(least, most)}


def share(name: str, least: float, most: float) -> Draw:
    """A chance, to three digits so that a plan can be read."""
    return lambda random: {name: round(random.uniform(least, most), 3)}


def one_of(name: str, *values: int | str) -> Draw:
    return lambda random: {name: random.choice(values)}


def log_uniform(random: Random, least: int, most: int) -> int:
    """A whole number between the two, each order of magnitude as likely as the next."""
    return max(least, min(most, round(float(least * (most / least) ** random.random()))))
