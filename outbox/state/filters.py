"""Which commands a listing selects.

A filter is a list of tests, each of one field. A test runs over that field of many commands at once, because a call of
a Python function for each command would cost more than the tests do.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from itertools import compress
from operator import methodcaller
from typing import Any

from .codec import ONLY_TO_CANCEL_NS
from .record import TERMINAL, CommandRecord

Test = Callable[[Any], bool]


@dataclass(frozen=True, kw_only=True)
class Filter:
    """The fields mean what they do in the request ``command.list``."""

    states: tuple[str, ...] = ()
    resource: str = ""
    effect: str = ""
    lane: str | None = None
    prefix: str = ""
    search: str = ""
    error: str = ""
    since_ns: int = 0
    until_ns: int | None = None
    scheduled: bool | None = None
    now_ns: int = field(default=0, compare=False)
    """The time by which ``scheduled`` is judged. It makes no difference to finished commands."""

    @cached_property
    def tests(self) -> list[tuple[str, Test]]:
        """Pairs of a field's name and its test, for all but ``scheduled``. An archive reads the last fields slowest."""
        error = self.error.casefold()
        tests: list[tuple[object, str, Test]] = [
            (self.states, "state", frozenset(self.states).__contains__),
            (self.resource, "resource", self.resource.__eq__),
            (self.effect, "effect", self.effect.__eq__),
            (self.since_ns, "submitted_ns", self.since_ns.__le__),
            (self.until_ns is not None, "submitted_ns", (self.until_ns or 0).__gt__),
            (self.prefix, "operation_id", methodcaller("startswith", self.prefix)),
            (self.search, "operation_id", methodcaller("__contains__", self.search)),
            (self.lane is not None, "lane", (self.lane or "").__eq__),
            (error, "error", lambda text: error in text.casefold()),
        ]
        return [(name, test) for is_given, name, test in tests if is_given]


def passing[T](items: Sequence[T], values: Iterable[Any], test: Test) -> list[T]:
    """The items whose values, given in the same order, pass the test."""
    return list(compress(items, map(test, values)))


def is_scheduled(command: CommandRecord, now_ns: int) -> bool:
    return now_ns < command.not_before_ns < ONLY_TO_CANCEL_NS and command.state not in TERMINAL
