"""Each invariant detects its fault. The tests plant the faults by corrupting the state directly."""

from collections.abc import Callable

import pytest

from fencepost.base.token import FencingToken
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.codec import Activation
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.record import HistoryRow
from fencepost.outbox.state.transitions import ARROWS, TAKE_OVER_BY_GUARANTEE, TRANSITIONS, Trigger

from .script import RESOURCE, Script
from .steps import View, check_step, view


def _machine() -> OutboxMachine:
    script = Script()
    script.activate(2)
    a, b, _ = script.submit("a"), script.submit("b"), script.submit("c")
    script.dispatch((a, 1), (b, 1))
    script.succeed(a, 1)
    return script.machine


def _set(operation_id: str, **changes: object) -> Callable[[OutboxMachine], None]:
    def plant(machine: OutboxMachine) -> None:
        for name, value in changes.items():
            setattr(machine.commands[operation_id], name, value)

    return plant


def _higher_token(machine: OutboxMachine) -> None:
    machine.tokens[RESOURCE] = Activation(RESOURCE, FencingToken(1, 9), "n9", "fenced")


STATES = {
    "pending forgets one": lambda machine: machine.pending[RESOURCE].popitem(),
    "counts are off": lambda machine: machine.counts[RESOURCE].update({CommandState.DEAD: 1}),
    "index points elsewhere": lambda machine: machine.by_index.update({2: machine.by_index[3]}),
    "out of order": lambda machine: machine.by_index.update([machine.by_index.popitem()]),
    "stored under another id": lambda machine: machine.by_id.update(x=machine.by_id.pop("c")),
    "terminal without an end": _set("a", finished_ns=0),
    "success with an error": _set("a", error="why"),
    "result without success": _set("b", result=b"1"),
    "dispatched without a token": _set("b", token=None),
    "dispatched under a lower token": _higher_token,
    "next try of a dispatched one": _set("b", next_try_ns=7),
    "more failures than attempts": _set("b", failures=5),
    "history does not end in the state": _set("b", state=CommandState.RETRY_WAIT),
    "history runs ahead": lambda machine: setattr(machine, "last_applied", 1),
}  # fmt: skip


def test_intact_state_passes() -> None:
    check(_machine())


@pytest.mark.parametrize("plant", STATES.values(), ids=STATES)
def test_corrupted_state_is_detected(plant: Callable[[OutboxMachine], object]) -> None:
    machine = _machine()
    plant(machine)
    with pytest.raises(AssertionError, match="invariant"):
        check(machine)


def _after(change: Callable[[OutboxMachine], object]) -> tuple[View, View]:
    machine = _machine()
    before = view(machine)
    machine.last_applied += 1
    change(machine)
    return before, view(machine)


STEPS = {
    "a command is gone": lambda machine: machine.by_id.pop("c"),
    "a result changes": _set("a", result=b"other"),
    "a terminal state is left": _set("a", state=CommandState.COMMITTED),
    "an identity changes": _set("c", payload=b"other"),
    "an attempt is taken back": _set("b", attempt=0),
    "a token goes down": _set("b", token=FencingToken(1, 1)),
    "no row of history": _set("b", state=CommandState.DEAD),
    "an illegal transition": lambda machine: machine.commands["c"].history.append(
        HistoryRow(machine.last_applied, 1, "failed", 0, None, "")
    ),
    "the active token goes down": lambda machine: machine.tokens.clear(),
    "time goes backwards": lambda machine: setattr(machine, "cluster_time_ns", 0),
    "the applied index does not advance": lambda machine: setattr(machine, "last_applied", machine.last_applied - 1),
}


@pytest.mark.parametrize("plant", STEPS.values(), ids=STEPS)
def test_invalid_step_is_detected(plant: Callable[[OutboxMachine], object]) -> None:
    with pytest.raises(AssertionError, match="invariant"):
        check_step(*_after(plant))


def test_a_step_without_change_passes() -> None:
    check_step(*_after(lambda machine: None))


def test_transition_table_has_exactly_the_expected_transitions() -> None:
    assert {
        ("committed", "dispatched"), ("retry-wait", "dispatched"),
        ("committed", "succeeded"), ("dispatched", "succeeded"), ("retry-wait", "succeeded"), ("in-doubt", "succeeded"),
        ("dispatched", "failed"), ("dispatched", "dead"), ("dispatched", "retry-wait"),
        ("dispatched", "committed"), ("dispatched", "in-doubt"),
        ("committed", "cancelled"), ("retry-wait", "cancelled"), ("dispatched", "cancelled"), ("in-doubt", "cancelled"),
        ("committed", "committed"), ("retry-wait", "retry-wait"), ("dispatched", "dispatched"),
        ("committed", "in-doubt"), ("retry-wait", "in-doubt"), ("committed", "dead"), ("retry-wait", "dead"),
        ("in-doubt", "dead"), ("in-doubt", "retry-wait"), ("dead", "committed"), ("dead", "failed"),
        ("dead", "succeeded"), ("dead", "dead"), ("failed", "committed"), ("in-doubt", "in-doubt"),
        ("succeeded", "committed"),
    } == ARROWS  # fmt: skip
    assert set(TRANSITIONS) == set(Trigger)


def test_every_guarantee_has_a_rule_for_attempts_of_an_earlier_leader() -> None:
    assert set(TAKE_OVER_BY_GUARANTEE) == {guarantee.value for guarantee in Guarantee}
