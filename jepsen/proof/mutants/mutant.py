"""A planted fault."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

from ..planting import planted

Target = Callable[..., Any]
"""The function in which a line is replaced."""


class Mutant(NamedTuple):
    """A fault: ``line`` of ``target`` is replaced by ``fault``."""

    name: str
    area: str
    target: Target
    line: str
    fault: str
    hides: tuple[str, str] | None = None
    """Set only for a fault that is planted in a property check. Holds the property's name, and the name of a product
    fault that the check then fails to catch.
    """
    also: tuple[tuple[Target, str, str], ...] = ()
    """Further (target, line, fault) replacements, for a rule that the product enforces in several places."""

    @contextmanager
    def plant(self) -> Iterator[None]:
        """Apply the fault while the block runs."""
        with ExitStack() as stack:
            for target, line, fault in ((self.target, self.line, self.fault), *self.also):
                stack.enter_context(planted(target, line, fault))
            yield


def mutants_of(area: str) -> Callable[..., Mutant]:
    """The constructor of :class:`Mutant` with the area filled in."""
    return lambda name, *fields: Mutant(name, area, *fields)
