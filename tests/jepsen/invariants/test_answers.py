"""The checker detects answers to clients that contradict what the resource did, and accepts true answers."""

import pytest

from fencepost.jepsen.invariants.outbox.answers import TrueAnswers
from fencepost.jepsen.invariants.outbox.effects import EffectOnce
from fencepost.jepsen.sim.resource import ResourceCall

from .answering import APPLIED, say
from .scene import Scene, scene


def effect(it: Scene, operation_id: str, place: int = 1) -> ResourceCall:
    call = it.call()
    return call._replace(attempts=(call.attempts[0]._replace(operation_id=operation_id, index=place),))


def test_success_reported_without_an_effect_is_found() -> None:
    with scene() as it:
        say(it, APPLIED, "succeeded")
        with it.breaks(TrueAnswers, "never took effect"):
            say(it, "other", "succeeded")


def test_applied_command_reported_as_not_applied_is_found() -> None:
    with scene() as it:
        say(it, APPLIED, "dead", may_have_been_applied=True)
        for state in ("dead", "failed", "cancelled"):
            with it.breaks(TrueAnswers, f"is {state}, and it took effect"):
                say(it, APPLIED, state)


def test_command_reported_as_not_applied_may_take_effect_later_only_if_it_was_redriven() -> None:
    with scene() as it:
        redriven_at = it.ledger.last_index + 1
        for name, state in (("redriven", "dead"), ("not redriven", "dead"), ("cancelled", "cancelled")):
            say(it, name, state)
        it.ledger.redriven |= {"redriven", "cancelled"}
        it.tell(TrueAnswers, effect(it, "redriven", redriven_at))
        for call in (
            effect(it, "redriven"),
            effect(it, "not redriven", redriven_at),
            effect(it, "cancelled", redriven_at),
        ):
            with it.breaks(TrueAnswers, "and then it took effect"):
                it.tell(TrueAnswers, call)


def test_answer_that_denies_an_effect_applied_by_an_earlier_leader_is_found() -> None:
    with scene() as it:
        say(it, APPLIED, "committed", may_have_been_applied=False)
        it.world.kill(it.leader.name)
        it.refresh()
        with it.breaks(TrueAnswers, "cannot have been applied"):
            say(it, APPLIED, "committed", may_have_been_applied=False)


@pytest.mark.parametrize("in_the_backup", [True, False])
def test_cancellation_holds_after_a_restore_if_it_is_in_the_backup(in_the_backup: bool) -> None:
    with scene() as it:
        say(it, "other", "cancelled")
        it.properties.begin_incarnation(it.ledger.last_index - (not in_the_backup), it.term, forced=False)
        if in_the_backup:
            with it.breaks(TrueAnswers, "and then it took effect"):
                it.tell(TrueAnswers, effect(it, "other"))
        else:
            it.tell(TrueAnswers, effect(it, "other"))


def test_two_effects_in_one_call_are_found() -> None:
    with scene() as it, it.breaks(EffectOnce, "took effect twice"):
        call = effect(it, "other")
        it.tell(EffectOnce, call._replace(attempts=2 * call.attempts))
