"""Resolves unknown outcomes from the committed log.

A write with an unknown outcome justifies a later read of its value, so a few of them on a busy key can hide a lost
update or a stale read.

``committed`` maps an operation's identity to its log position, or to None if it was never committed (the log must cover
the whole history). Operations missing from the mapping, usually reads, are left unchanged.
"""

from collections.abc import Callable, Hashable, Mapping, Sequence
from enum import StrEnum
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

from .operation import Operation, Status, describe, identity_of

Committed = Mapping[Any, int | None]
"""The log position, if known, of each committed operation. The key is any hashable value that identifies it."""
IdentityOf = Callable[[Operation], Hashable]


def settle(
    history: Sequence[Operation],
    committed: Committed,
    identity: IdentityOf = identity_of,
) -> list[Operation]:
    """Return ``history`` with log positions added, and each INFO in ``committed`` turned into FAIL or DONE.

    The log orders operations across keys, so a DONE takes effect after every earlier entry was invoked and before any
    later entry returned. If those bounds conflict it keeps its own times; :func:`contradictions` reports that.

    ``identity`` returns an operation's key in ``committed``, by default ``(process, key, invoke)``. Raises ValueError
    if two operations share a position.
    """
    order = _order(history, committed, identity)
    starts = list(accumulate((history[place].invoke for _, place in order), max))
    known_ends = [_end(history[place]) for _, place in order]
    ends = list(accumulate(reversed(known_ends), _sooner))[::-1]
    settled = list(history)
    for place, operation in enumerate(history):
        name = identity(operation)
        if operation.status is Status.INFO and name in committed and committed[name] is None:
            settled[place] = operation._replace(status=Status.FAIL, return_=None)
    for at, (position, place) in enumerate(order):
        operation = history[place]._replace(position=position)
        if operation.status is Status.INFO:
            start, end = starts[at], ends[at]
            if end is not None and end < start:
                start, end = operation.invoke, None
            operation = operation._replace(status=Status.DONE, invoke=start, return_=end)
        settled[place] = operation
    return settled


class Contradiction(StrEnum):
    """The ways in which a history can contradict the log."""

    LOST = "acknowledged but not in the log"
    DENIED = "definitely rejected but in the log"
    DISORDER = "before the other in time, and after it in the log"


class Disagreement(NamedTuple):
    """An operation on which client and log disagree. This is a bug even if the history is linearizable."""

    about: Contradiction
    operation: Operation
    other: Operation | None
    """For DISORDER: a second operation, which began after ``operation`` returned and yet has a lower log position."""

    def __str__(self) -> str:
        beside = f"; {describe(self.other)}" if self.other is not None else ""
        return f"{self.about.value}: {describe(self.operation)}{beside}"


def contradictions(
    history: Sequence[Operation],
    committed: Committed,
    identity: IdentityOf = identity_of,
) -> list[Disagreement]:
    """Compare the recorded history with the log, reporting at most one DISORDER per operation. Arguments and errors are
    those of :func:`settle`."""
    found = []
    for operation in history:
        name = identity(operation)
        if name in committed:
            if operation.status is Status.OK and committed[name] is None:
                found.append(Disagreement(Contradiction.LOST, operation, None))
            elif operation.status is Status.FAIL and committed[name] is not None:
                found.append(Disagreement(Contradiction.DENIED, operation, None))
    latest: Operation | None = None
    for _, place in _order(history, committed, identity):
        operation = history[place]
        end = _end(operation)
        if latest is not None and end is not None and end < latest.invoke:
            found.append(Disagreement(Contradiction.DISORDER, operation, latest))
        if latest is None or operation.invoke > latest.invoke:
            latest = operation
    return found


def _order(history: Sequence[Operation], committed: Committed, identity: IdentityOf) -> list[tuple[int, int]]:
    """Sorted (log position, history index) pairs of the committed operations."""
    order = []
    for place, operation in enumerate(history):
        position = committed.get(identity(operation))
        if position is not None:
            order.append((position, place))
    order.sort()
    for (position, one), (next_position, other) in pairwise(order):
        if position == next_position:
            raise ValueError(f"position {position} has {describe(history[one])} and {describe(history[other])}")
    return order


def _end(operation: Operation) -> int | None:
    """The time by which the operation is known to have taken effect."""
    return operation.return_ if operation.status in (Status.OK, Status.DONE) else None


def _sooner(one: int | None, other: int | None) -> int | None:
    return other if one is None else one if other is None else min(one, other)
