"""Explains an illegal history: the first result that cannot be linearized, and a valid order up to it."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from .models.model import Model
from .operation import Operation, Status, as_text, describe
from .search import Verdict, search

ORDER_SHOWN = 12
"""The number of operations to print from the end of a linearization."""


class Explanation(NamedTuple):
    """Why the operations on one key were not found linearizable. Operations are identified by their history index."""

    key: int | str
    verdict: Verdict
    order: tuple[int, ...]
    """If ILLEGAL: a linearization of everything that returned before ``blocked``."""
    state: object
    """The model's state after the operations in ``order``, as a JSON value."""
    blocked: int | None
    """If ILLEGAL: the first operation that cannot be linearized. None if the step limit was reached first."""
    remarks: tuple[str, ...]
    """Violations that the model found without a search. Each one proves the history illegal."""
    steps: int
    """Search steps spent on this key."""


def explain(
    places: Sequence[int], operations: Sequence[Operation], model: Model, steps_max: int
) -> tuple[tuple[int, ...], object, int | None]:
    """Return the order, state and blocked operation of an :class:`Explanation` for one key.

    ``operations`` have hashable values, and ``places`` are their indexes in the whole history. A binary search finds
    the shortest illegal prefix of the history, which works because extending an illegal prefix never makes it legal.
    """
    returns = sorted(
        (i for i, operation in enumerate(operations) if operation.status in (Status.OK, Status.DONE)),
        key=lambda i: (operations[i].return_ is None, operations[i].return_, i),
    )
    legal, illegal = 0, len(returns)
    order: tuple[int, ...] = ()
    while illegal - legal > 1:
        middle = (legal + illegal) // 2
        found = search(until(operations, returns, middle), model, steps_max)
        if found.verdict is Verdict.UNKNOWN:
            return (), model.shown(model.initial), None
        if found.verdict is Verdict.OK:
            legal, order = middle, found.order
        else:
            illegal = middle
    state = model.initial
    seen = until(operations, returns, legal)
    for i in order:
        state = model.step(state, seen[i])
    return tuple(places[i] for i in order), model.shown(state), places[returns[illegal - 1]]


def until(operations: Sequence[Operation], returns: Sequence[int], count: int) -> list[Operation]:
    """The history as it stood after the first ``count`` returns. Operations still pending get an unknown outcome.
    Operations not yet invoked get the status FAIL instead of being removed, so that indexes do not change.
    """
    returned = frozenset(returns[:count])
    last = operations[returns[count - 1]].return_ if count else None
    seen = []
    for i, operation in enumerate(operations):
        if i in returned:
            seen.append(operation)
        elif count and (last is None or operation.invoke <= last):
            seen.append(operation if operation.status is Status.FAIL else operation._replace(status=Status.INFO))
        else:
            seen.append(operation._replace(status=Status.FAIL))
    return seen


def lines(explanation: Explanation, history: Sequence[Operation], numbers: Sequence[int]) -> Iterator[str]:
    """Format the explanation. ``numbers`` holds each operation's line number."""

    def told(place: int) -> str:
        return f"line {numbers[place]}: {describe(history[place])}"

    yield f"key {as_text(explanation.key)}: {explanation.verdict.value} after {explanation.steps:,} steps"
    if explanation.verdict is Verdict.UNKNOWN:
        return
    if explanation.blocked is not None:
        if explanation.order:
            yield "  the earlier operations can be linearized in this order:"
            hidden = len(explanation.order) - ORDER_SHOWN
            if hidden > 0:
                yield f"    ... {hidden} operations, then"
            yield from (f"    {told(place)}" for place in explanation.order[-ORDER_SHOWN:])
        yield f"  which leaves {as_text(explanation.state)}; neither this order nor any other has a place for"
        yield f"    {told(explanation.blocked)}"
    yield from (f"  {remark}" for remark in explanation.remarks)
