"""What a restore or forced recovery tells the operator."""

import pytest

from fencepost import OnEnd
from fencepost.base.levels import VERDICTS_LEVEL
from fencepost.cli.restore_warnings import restore_warnings
from fencepost.outbox.state.codec import Command, Definitions
from fencepost.outbox.state.on_end import MACHINE

from ..outbox.state.script import RESOURCE, Script


def test_it_says_that_follow_ups_may_be_delivered_again():
    script = Script()
    script.machine.level_raised(3, 0)
    script.activate(1, guarantee="keyed")
    script.submit("a", b"{}")
    assert not any("follow-up" in line for line in restore_warnings(script.machine).lines)
    script.write(Definitions(1, [(RESOURCE, "credit", OnEnd("shop", "settle"))]))
    assert sum("follow-up" in line for line in restore_warnings(script.machine).lines) == 1


@pytest.mark.parametrize(("level", "gets_new_ids"), [(VERDICTS_LEVEL - 1, True), (VERDICTS_LEVEL, False)])
def test_it_warns_of_what_a_machine_enqueues_for_an_ending_only_if_that_gets_a_new_id(level, gets_new_ids):
    script = Script()
    script.machine.level_raised(level, 0)
    script.activate(1, guarantee="keyed")
    script.write(Definitions(1, [(RESOURCE, "credit", OnEnd(MACHINE, "settle"))]))
    lines = restore_warnings(script.machine).lines
    assert any("enqueues for such an ending" in line for line in lines) == gets_new_ids


def test_it_counts_the_failed_follow_ups():
    script = Script()
    script.machine.failed_follow_ups[RESOURCE] = {7: script.submit("a", b"{}")}
    assert any(line.startswith("failed follow-ups that may") for line in restore_warnings(script.machine).lines)


def test_a_timer_that_is_due_is_not_uncertain():
    script = Script()
    script.write(Command("a", MACHINE, "timer:Expire", "", b"{}"))
    script.submit("b")
    assert restore_warnings(script.machine).uncertain == {RESOURCE: 1}
