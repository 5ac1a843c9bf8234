"""A command that a restored machine enqueues again gets the ending that a source has kept."""

import pytest

from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import Enqueued, LostEnding, Place, Redrive, digest
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.enqueued import command_of
from fencepost.outbox.state.revival import may_be_revived
from fencepost.outbox.state.uncertainty import Doubt, IncarnationStart, may_have_been_applied

from .ended_helpers import at_level, restored
from .script import RESOURCE

REFUND = Enqueued(1, 0, 1, 1, "refund", RESOURCE, "credit", "", b"7")
START = IncarnationStart(2, 1, 0)


def enqueued_again(state, *, payload=b"7", cancel=False, discarded=False):
    script = at_level(9)
    for each in (CommandState.IN_DOUBT, CommandState(state)):  # A second restore records the ending again.
        script.amend(LostEnding("refund", digest(command_of(REFUND)), 1, each, "HTTP 503", cancel, discarded))
    script.machine.adopt(restored(script.machine.snapshot()))
    script.amend(Place(script.term, (0, 0), Enqueued(1, 0, 1, 1, "refund", RESOURCE, "credit", "", payload)))
    copy = restored(script.machine.snapshot())
    assert (copy.state_digest(), copy.lost_endings) == (script.machine.state_digest(), {})
    return script, script.machine.commands["refund"]


@pytest.mark.parametrize("state", ["dead", "failed"])
def test_a_failure_stands_and_may_have_been_redriven(state):
    script, command = enqueued_again(state)
    assert (command.state, command.error, command.token) == (state, "HTTP 503", FencingToken(1, 0))
    assert may_have_been_applied(script.machine, command, 1, START) is Doubt.RESTORE
    assert script.write(Redrive("refund", "")) == [command]


def test_a_cancellation_and_a_discard_stand():
    assert enqueued_again("cancelled", cancel=True)[1].state == "cancelled"
    _, discarded = enqueued_again("failed", discarded=True)
    assert (discarded.state, may_be_revived(discarded)) == ("failed", False)


@pytest.mark.parametrize(("state", "cancel"), [("in-doubt", True), ("committed", False), ("succeeded", False)])
def test_any_other_command_may_have_been_applied(state, cancel):
    _, command = enqueued_again(state, cancel=cancel)
    assert (command.state, command.maybe_applied, bool(command.cancel_ns)) == ("committed", True, cancel)


def test_other_content_under_the_id_waits_for_an_operator():
    _, command = enqueued_again("cancelled", payload=b"8", cancel=True)
    assert (command.state, command.cancel_ns, "other content" in command.error) == ("dead", 0, True)
