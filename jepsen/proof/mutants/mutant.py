"""A planted fault, and the result of a search for it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from ..planting import planted

Check = Callable[[], object]
"""Raises AssertionError if what it looks at does not do what it must."""


class Mutant(NamedTuple):
    name: str
    area: str
    function: Callable[..., Any]
    line: str
    fault: str
    sees: Check | None = None
    """What must fail under the fault, and passes without it. None: seeds are run until one fails."""
    hides: tuple[str, str] | None = None
    """For a mutant of a property: the property's name, and a mutant of the product that it then fails to report."""

    def plant(self) -> Any:
        """A context manager that applies the fault."""
        return planted(self.function, self.line, self.fault)


def mutants_of(area: str) -> Callable[..., Mutant]:
    """The constructor of :class:`Mutant` with the area filled in."""
    return lambda name, *fields: Mutant(name, area, *fields)


class Trial(NamedTuple):
    """One hunt for one mutant."""

    mutant: str
    seeds: int
    """How many were run, the one that caught it included."""
    about: str
    """What the seed that caught it violated; empty if none did."""

    @property
    def caught(self) -> bool:
        return bool(self.about)
