"""Small histories with known verdicts, which expose the mutants of the history checkers."""

from collections.abc import Callable
from typing import Any

from ....base.token import FencingToken
from ....testing.checkers import (
    Append,
    ApplyValue,
    CasValue,
    Contradiction,
    Fenced,
    FenceProperty,
    Model,
    Operation,
    Register,
    Status,
    Verdict,
    check,
    contradictions,
    settle,
    violations,
)

Check = Callable[[], object]
"""Raises AssertionError if the code that it checks misbehaves."""


def _write(value: int, invoke: int, end: int | None, *, who: int = 1, status: Status = Status.OK) -> Operation:
    return Operation(who, "write", "x", value, None, invoke, end, status)


def _read(value: int, invoke: int, end: int, *, who: int = 2) -> Operation:
    return Operation(who, "read", "x", None, value, invoke, end)


def _apply(term: int, idem: str, answer: str, invoke: int) -> Operation:
    return Operation(f"{term}", "apply", "r", ApplyValue(FencingToken(1, term), idem), answer, invoke, invoke + 1)


def _judged(history: list[Operation], model: Model, verdict: Verdict) -> None:
    found = check(history, model).verdict
    if found is not verdict:
        raise AssertionError(f"{len(history)} operations of a {model.name} are called {found}, and are {verdict}")


def registers() -> None:
    """Check a stale read, an impossible cas, and legal concurrent histories."""
    stale = [_write(1, 1, 2), _write(2, 3, 4), _read(1, 5, 6)]
    _judged(stale, Register(), Verdict.ILLEGAL)
    failed = Operation(2, "cas", "x", CasValue(7, 8), True, 3, 4)
    _judged([_write(1, 1, 2), failed], Register(), Verdict.ILLEGAL)
    concurrent = [_write(1, 1, 9), _write(2, 2, 8, who=3), _read(2, 3, 4), _read(1, 5, 6)]
    _judged(concurrent, Register(), Verdict.OK)
    # The first order that the search tries is a dead end, so it has to backtrack.
    back = [_write(1, 1, 10), _write(2, 1, 10, who=3), _write(3, 1, 10, who=4), _read(2, 11, 12), _read(2, 13, 14)]
    _judged(back, Register(), Verdict.OK)
    other_key = [_write(1, 1, 2), Operation(2, "read", "y", None, 5, 3, 4)]
    _judged(other_key, Register(), Verdict.ILLEGAL)


def lists() -> None:
    """Check a lost append, reordered appends, and a legal history."""

    def append(value: int, invoke: int) -> Operation:
        return Operation(1, "append", "l", value, None, invoke, invoke + 1)

    lost = [append(1, 1), append(2, 3), Operation(2, "read", "l", None, (1,), 5, 6)]
    _judged(lost, Append(list), Verdict.ILLEGAL)
    turned = [append(1, 1), append(2, 3), Operation(2, "read", "l", None, (2, 1), 5, 6)]
    _judged(turned, Append(list), Verdict.ILLEGAL)
    _judged([append(1, 1), append(2, 3), Operation(2, "read", "l", None, (1, 2), 5, 6)], Append(list), Verdict.OK)


def fences() -> None:
    """Check a lower token after a higher one, an id accepted twice, and a legal history."""
    _judged([_apply(2, "a", "accepted", 1), _apply(1, "b", "accepted", 3)], Fenced(), Verdict.ILLEGAL)
    _judged([_apply(2, "a", "accepted", 1), _apply(2, "a", "accepted", 3)], Fenced(), Verdict.ILLEGAL)
    right = [_apply(2, "a", "accepted", 1), _apply(1, "b", "stale", 3), _apply(3, "a", "duplicate", 5)]
    _judged(right, Fenced(), Verdict.OK)


def fence_rules() -> None:
    """The fence properties must find each kind of violation without a search."""
    wrong = {
        FenceProperty.LOWER_AFTER_HIGHER: [_apply(2, "a", "accepted", 1), _apply(1, "b", "accepted", 3)],
        FenceProperty.ACCEPTED_TWICE: [_apply(2, "a", "accepted", 1), _apply(2, "a", "accepted", 3)],
        FenceProperty.DUPLICATE_OF_NOTHING: [_apply(2, "a", "duplicate", 1)],
        FenceProperty.STALE_FOR_NOTHING: [_apply(2, "a", "accepted", 1), _apply(3, "b", "stale", 3)],
    }
    for broken, history in wrong.items():
        if [each.broken for each in violations(history)] != [broken]:
            raise AssertionError(f"{broken.value}: not seen")


def settled() -> None:
    """Check that ``settle`` resolves unknown outcomes from the log, and that contradictions with the log are found."""
    unknown = _write(1, 1, None, status=Status.INFO)
    history = [unknown, _write(2, 2, 3, who=2), _read(1, 4, 5, who=3)]
    _judged(settle(history, {(1, "x", 1): 7, (2, "x", 2): 8}), Register(), Verdict.ILLEGAL)
    _judged(settle(history, {(1, "x", 1): None, (2, "x", 2): 8}), Register(), Verdict.ILLEGAL)
    _judged(settle(history, {(1, "x", 1): 8, (2, "x", 2): 7}), Register(), Verdict.OK)
    wrong: dict[Contradiction, tuple[list[Operation], dict[Any, int | None]]] = {
        Contradiction.LOST: ([_write(1, 1, 2)], {(1, "x", 1): None}),
        Contradiction.DENIED: ([_write(1, 1, 2, status=Status.FAIL)], {(1, "x", 1): 5}),
        Contradiction.DISORDER: ([_write(1, 1, 2), _write(2, 3, 4, who=2)], {(1, "x", 1): 9, (2, "x", 3): 8}),
    }
    for about, (said, log) in wrong.items():
        if [each.about for each in contradictions(said, log)] != [about]:
            raise AssertionError(f"{about.value}: not seen")


SEEN_BY: dict[str, Check] = {
    "a register read may return any value": registers,
    "the result of a cas is not checked": registers,
    "the search ignores return times": registers,
    "the search never backtracks": registers,
    "the search skips unvisited configurations": registers,
    "any list may be read": lists,
    "the fence is not in the model": fences,
    "a lower token after a higher one is overlooked": fence_rules,
    "an id that was accepted twice is overlooked": fence_rules,
    "an uncommitted unknown write stays unknown": settled,
    "settling drops log positions": settled,
    "a lost acknowledged write is overlooked": settled,
    "a committed refused write is overlooked": settled,
}
"""By the name of a mutant: a check that must fail with it and pass without it."""
