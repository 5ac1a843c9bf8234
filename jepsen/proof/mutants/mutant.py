"""A planted fault, and the result of a search for it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from types import ModuleType
from typing import Any, NamedTuple

from ..planting import NotPlanted, planted

Check = Callable[[], object]
"""Raises AssertionError if the code that it checks misbehaves."""


class Constant(NamedTuple):
    """A module-level string, such as an SQL statement."""

    module: ModuleType
    name: str

    @contextmanager
    def planted(self, line: str, fault: str) -> Iterator[None]:
        """Replace ``line`` by ``fault`` in the string while the block runs."""
        text: str = getattr(self.module, self.name)
        if line not in text:
            raise NotPlanted(f"{self.name} does not contain {line!r}")
        setattr(self.module, self.name, text.replace(line, fault))
        try:
            yield
        finally:
            setattr(self.module, self.name, text)


Target = Callable[..., Any] | Constant


class Mutant(NamedTuple):
    """A fault: ``line`` of ``target`` is replaced by ``fault``. By default, simulated runs must catch it."""

    name: str
    area: str
    target: Target
    line: str
    fault: str
    sees: Check | None = None
    """A check that must fail with the fault and pass without it.

    If None, simulated runs are tried until a run fails.
    """
    hides: tuple[str, str] | None = None
    """Set only for a fault that is planted in a property check. Holds the property's name, and the name of a product
    fault that the check then fails to catch.
    """
    also: tuple[tuple[Target, str, str], ...] = ()
    """Further (target, line, fault) replacements, for a rule that the product enforces in several places."""
    tests: tuple[str, ...] = ()
    """Pytest node ids; one without parameters stands for all its cases. At least one case must fail with the fault."""
    violates: str = ""
    """If set, the test must fail because the property of this name is violated."""
    says: str = ""
    """If set, the text of the test's error must match this regular expression."""

    @contextmanager
    def plant(self) -> Iterator[None]:
        """Apply the fault while the block runs."""
        with ExitStack() as stack:
            for target, line, fault in ((self.target, self.line, self.fault), *self.also):
                stack.enter_context(
                    target.planted(line, fault) if isinstance(target, Constant) else planted(target, line, fault)
                )
            yield


def mutants_of(area: str) -> Callable[..., Mutant]:
    """The constructor of :class:`Mutant` with the area filled in."""
    return lambda name, *fields: Mutant(name, area, *fields)


def caught_by_tests(area: str, folder: str) -> Callable[..., Mutant]:
    """A constructor for mutants that name their tests, relative to ``folder``."""

    def mutant(
        name: str,
        target: Target,
        line: str,
        fault: str,
        *tests: str,
        copy: Target | None = None,
        violates: str = "",
        says: str = "",
    ) -> Mutant:
        """Make a mutant. If ``copy`` is given, the same line is replaced in that second target too."""
        also = ((copy, line, fault),) if copy else ()
        paths = tuple(f"{folder}/{test}" for test in tests)
        return Mutant(name, area, target, line, fault, also=also, tests=paths, violates=violates, says=says)

    return mutant


class Trial(NamedTuple):
    """The result of trying to catch one mutant with a series of seeds."""

    mutant: str
    seeds: int
    """The number of seeds that were run, including the one that caught the mutant."""
    about: str
    """The property that the last seed violated; empty if the mutant was not caught."""

    @property
    def caught(self) -> bool:
        return bool(self.about)
