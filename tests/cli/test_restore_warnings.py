"""What a restore or forced recovery tells the operator."""

from fencepost import OnEnd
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


def test_it_counts_the_failed_follow_ups():
    script = Script()
    script.machine.failed_follow_ups[RESOURCE] = {7: script.submit("a", b"{}")}
    assert any(line.startswith("failed follow-ups that may") for line in restore_warnings(script.machine).lines)


def test_a_timer_that_is_due_is_not_uncertain():
    script = Script()
    script.write(Command("a", MACHINE, "timer:Expire", "", b"{}"))
    script.submit("b")
    assert restore_warnings(script.machine).uncertain == {RESOURCE: 1}
