"""Progress does not depend on how a node happens to batch the entries that it applies."""

from fencepost.outbox.health.progress import ResourceProgress
from fencepost.outbox.state.codec import Discard
from fencepost.outbox.state.transitions import AttemptVerdict

from ..state.script import SECOND_NS, Script


def test_an_attempt_that_ends_a_command_counts_although_a_later_entry_has_changed_it_again():
    script, progress = Script(), ResourceProgress(8 * SECOND_NS)
    script.activate(1)
    command = script.submit("a")
    script.time_ns += 60 * SECOND_NS
    script.dispatch((command, 1))
    script.outcome(command, 1, AttemptVerdict.DEAD, error="no")
    index, ended_ns = script.index, script.time_ns
    script.write(Discard("a", ""))
    progress.record([command], index, [])
    progress.record([command], script.index, [])
    assert (progress.ended_ns, progress.line_moved_ns(command.submitted_ns)) == (ended_ns, ended_ns)
