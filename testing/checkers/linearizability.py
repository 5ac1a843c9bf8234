"""Checks linearizability key by key: a history is linearizable if and only if each object's subhistory is (Herlihy and
Wing, "Linearizability", 1990, theorem 1)."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ...base.errors import HistoryInvalid
from .explanation import Explanation, explain
from .models.model import Model
from .operation import Operation, describe
from .search import Verdict, search
from .validation import problems
from .values import freeze

STEPS_MAX = 5_000_000
"""Search steps per key before the verdict is UNKNOWN."""


class Judgement(NamedTuple):
    """The verdict on a history, with evidence."""

    verdict: Verdict
    """ILLEGAL if any key is illegal. Otherwise UNKNOWN if any key is unknown, and OK if none is."""
    orders: Mapping[int | str, tuple[int, ...]]
    """A linearization of each OK key, as history indexes. It omits failed operations, and operations with an unknown
    outcome that the order does not need.
    """
    explanations: tuple[Explanation, ...]
    """An explanation for each key whose verdict is not OK."""
    steps: int
    """Total search steps."""


def check(history: Sequence[Operation], model: Model, *, steps_max: int = STEPS_MAX) -> Judgement:
    """Check ``history``, which need not be sorted, against ``model``.

    A key that needs more than ``steps_max`` steps is UNKNOWN. Raises :class:`HistoryInvalid` for a malformed history.
    """
    for problem in problems(history, model):
        raise HistoryInvalid(f"operation {problem.place}, {describe(history[problem.place])}: {problem.text}")
    keys: dict[int | str, list[int]] = {}
    for place, operation in enumerate(history):
        keys.setdefault(operation.key, []).append(place)
    orders: dict[int | str, tuple[int, ...]] = {}
    explanations: list[Explanation] = []
    steps = 0
    for key, places in keys.items():
        operations = [freeze(history[place]) for place in places]
        found = search(operations, model, steps_max)
        steps += found.steps
        if found.verdict is Verdict.OK:
            orders[key] = tuple(places[i] for i in found.order)
            continue
        remarks = tuple(model.remarks([history[place] for place in places]))
        if found.verdict is Verdict.ILLEGAL:
            shown = explain(places, operations, model, steps_max)
        else:
            shown = (), model.shown(model.initial), None
        verdict = Verdict.ILLEGAL if remarks else found.verdict
        explanations.append(Explanation(key, verdict, *shown, remarks, found.steps))
    verdicts = {explanation.verdict for explanation in explanations}
    worst = next((verdict for verdict in (Verdict.ILLEGAL, Verdict.UNKNOWN) if verdict in verdicts), Verdict.OK)
    return Judgement(worst, orders, tuple(explanations), steps)
