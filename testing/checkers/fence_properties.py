"""Checks the history of a fenced resource without a search.

These checks are weaker than searching with ``models/fenced.py``, but take O(n log n) and name the broken rule. Unknown
outcomes are interpreted in the resource's favor.
"""

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import NamedTuple

from .operation import Answer, ApplyValue, Operation, Status, describe


class FenceProperty(StrEnum):
    """The properties of a fence. Each is named after the behaviour that it forbids."""

    LOWER_AFTER_HIGHER = "a lower token was accepted after a higher one"
    ACCEPTED_TWICE = "one operation id was accepted twice"
    ACCEPTED_AFTER_DUPLICATE = "an operation id was accepted after it was reported as a duplicate"
    DUPLICATE_OF_NOTHING = "an operation that was never applied was reported as a duplicate"
    STALE_FOR_NOTHING = "a token was reported as stale although no higher one existed"


class Violation(NamedTuple):
    """One violation of a property."""

    broken: FenceProperty
    operation: Operation
    """The operation with the wrong result, assuming that the others are right."""
    other: Operation | None
    """The earlier or later operation that ``operation`` contradicts, if any."""

    def __str__(self) -> str:
        beside = f"; before: {describe(self.other)}" if self.other is not None else ""
        return f"{self.broken.value}: {describe(self.operation)}{beside}"


class _Apply(NamedTuple):
    operation: Operation
    rank: tuple[int, int]
    idem: str | int

    @property
    def answer(self) -> object:
        """The result, or None if unknown."""
        return self.operation.out if self.operation.status is Status.OK else None

    @property
    def end(self) -> int:
        assert self.operation.return_ is not None
        return self.operation.return_


def violations(history: Sequence[Operation]) -> list[Violation]:
    """All violations among the ``apply`` operations of a history, grouped by key."""
    keys: dict[int | str, list[_Apply]] = {}
    for operation in history:
        if operation.op == "apply" and operation.status is not Status.FAIL:
            assert isinstance(operation.value, ApplyValue)
            keys.setdefault(operation.key, []).append(_Apply(operation, operation.value.rank, operation.value.idem))
    return [violation for applies in keys.values() for violation in _violations(applies)]


def _violations(applies: list[_Apply]) -> Iterator[Violation]:
    answered = sorted((each for each in applies if each.answer is not None), key=lambda each: each.end)
    yield from _lower_after_higher(answered)
    yield from _repeated(answered)
    yield from _without_reason(applies, answered)


def _lower_after_higher(answered: list[_Apply]) -> Iterator[Violation]:
    """Find tokens that passed the fence after a higher token had. Both "accepted" and "duplicate" count as passing."""
    passed = [each for each in answered if each.answer != Answer.STALE]
    highest: _Apply | None = None
    returned = 0
    for each in sorted(passed, key=lambda each: each.operation.invoke):
        while returned < len(passed) and passed[returned].end < each.operation.invoke:
            if highest is None or passed[returned].rank > highest.rank:
                highest = passed[returned]
            returned += 1
        if highest is not None and each.rank < highest.rank:
            yield Violation(FenceProperty.LOWER_AFTER_HIGHER, each.operation, highest.operation)


def _repeated(answered: list[_Apply]) -> Iterator[Violation]:
    accepted: dict[str | int, _Apply] = {}
    duplicates: dict[str | int, _Apply] = {}
    for each in answered:
        if each.answer == Answer.DUPLICATE:
            duplicates.setdefault(each.idem, each)
        elif each.answer == Answer.ACCEPTED:
            if each.idem in accepted:
                yield Violation(FenceProperty.ACCEPTED_TWICE, each.operation, accepted[each.idem].operation)
            accepted.setdefault(each.idem, each)
            known = duplicates.get(each.idem)
            if known is not None and known.end < each.operation.invoke:
                yield Violation(FenceProperty.ACCEPTED_AFTER_DUPLICATE, each.operation, known.operation)


def _without_reason(applies: list[_Apply], answered: list[_Apply]) -> Iterator[Violation]:
    """Find "duplicate" and "stale" answers that no earlier operation justifies."""
    first_use: dict[str | int, int] = {}
    for each in applies:
        if each.answer in (None, Answer.ACCEPTED):
            first_use[each.idem] = min(each.operation.invoke, first_use.get(each.idem, each.operation.invoke))
    may_pass = sorted((each for each in applies if each.answer != Answer.STALE), key=lambda each: each.operation.invoke)
    highest = (-1, -1)
    begun = 0
    for each in answered:
        while begun < len(may_pass) and may_pass[begun].operation.invoke <= each.end:
            highest = max(highest, may_pass[begun].rank)
            begun += 1
        if each.answer == Answer.DUPLICATE and first_use.get(each.idem, each.end + 1) > each.end:
            yield Violation(FenceProperty.DUPLICATE_OF_NOTHING, each.operation, None)
        elif each.answer == Answer.STALE and highest <= each.rank:
            yield Violation(FenceProperty.STALE_FOR_NOTHING, each.operation, None)
