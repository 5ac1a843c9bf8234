"""Rejects malformed histories, so that a recorder's bug is not reported as a violation."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from .models.model import Model
from .operation import Operation, Status, as_text, describe, own_order
from .values import freeze


class Problem(NamedTuple):
    """An invalid operation, by its index in the history."""

    place: int
    text: str


def problems(history: Sequence[Operation], model: Model) -> list[Problem]:
    """The operations of ``history`` that are invalid for ``model``."""
    found = []
    for place, operation in enumerate(history):
        text = _problem(operation, model)
        if text:
            found.append(Problem(place, text))
    return found or [*_overlaps(history), *_shared_positions(history)]


def _problem(operation: Operation, model: Model) -> str:
    if operation.op not in model.operations:
        return (
            f"{operation.op!r} is not an operation of a {model.name}, which has {', '.join(sorted(model.operations))}"
        )
    if operation.return_ is None:
        if operation.status is Status.OK:
            return "has status ok but no return time"
    elif operation.return_ < operation.invoke and operation.status is not Status.INFO:
        return f"returns at {operation.return_}, before it is invoked at {operation.invoke}"
    try:
        freeze(operation)
    except TypeError as error:
        return str(error)
    return model.complaint(operation)


def _shared_positions(history: Sequence[Operation]) -> Iterator[Problem]:
    """Two operations must not have the same log position."""
    held: dict[int, int] = {}
    for place, operation in enumerate(history):
        if operation.position is not None and held.setdefault(operation.position, place) != place:
            other = describe(history[held[operation.position]])
            yield Problem(place, f"position {operation.position} is already taken by: {other}")


def _overlaps(history: Sequence[Operation]) -> Iterator[Problem]:
    """Report overlapping operations of one process on one key. Overlap is allowed if the earlier outcome is unknown."""
    recorded = [place for place, operation in enumerate(history) if operation.status is not Status.DONE]
    order = sorted(recorded, key=lambda place: own_order(history[place]))
    latest: dict[tuple[int | str, int | str], Operation] = {}
    found = []
    for place in order:
        operation = history[place]
        whose = (operation.process, operation.key)
        before = latest.get(whose)
        if before is not None and before.return_ is not None and operation.invoke < before.return_:
            found.append(
                Problem(
                    place,
                    f"process {as_text(operation.process)} is invoked at {operation.invoke}, while its operation "
                    f"at the same key is under way from {before.invoke} to {before.return_}",
                )
            )
        if operation.status in (Status.OK, Status.FAIL):
            latest[whose] = operation
    yield from sorted(found)
