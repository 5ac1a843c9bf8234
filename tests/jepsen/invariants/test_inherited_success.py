"""After a restore, a follow-up may be called succeeded without a call only if its predecessor took effect."""

from contextlib import nullcontext
from copy import copy

from fencepost.jepsen.invariants.outbox.answers import TrueAnswers
from fencepost.jepsen.invariants.outbox.effects import OutcomeRecorded
from fencepost.jepsen.invariants.outbox.losses import TrueLosses
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.loss_table import CommandLoss, LossStatus, Lost
from fencepost.outbox.state.state import FollowUp

from .answering import APPLIED, say
from .scene import scene


def report(name, command_id="order", state=CommandState.SUCCEEDED, result=b"1") -> FollowUp:
    texts = dict.fromkeys(("lane", "command_resource", "command_effect", "error"), "")
    ending = {"command_id": command_id, "state": state, "result": result, "request": b"{}"}
    return FollowUp(id=name, resource="ledger", effect="credit", term=1, time_ns=1, **texts, **ending)


def test_follow_up_inherits_only_the_success_of_the_same_report_in_an_earlier_incarnation() -> None:
    cases = [
        (report("same"), 2, True),
        (report("same incarnation"), 1, False),
        (report("other command", command_id="another"), 2, False),
        (report("other state", state=CommandState.FAILED), 2, False),
        (report("other result", result=b"2"), 2, False),
        (report("predecessor without effect", command_id="unreported"), 2, False),
    ]
    with scene() as it:
        it.world.reports.add(report(APPLIED), 1)
        it.world.reports.add(report("never sent", command_id="unreported"), 1)
        command = copy(it.leader.node.machine.commands[APPLIED])
        for follow_up, incarnation, is_inherited in cases:
            it.world.reports.add(follow_up, incarnation)
            command.operation_id = follow_up.id
            with nullcontext() if is_inherited else it.breaks(TrueAnswers, "never took effect"):
                say(it, follow_up.id, "succeeded")
            with nullcontext() if is_inherited else it.breaks(OutcomeRecorded, "took effect 0 times"):
                it.of(OutcomeRecorded)._check(command, it.world.resources["ledger"])


def test_follow_up_may_be_listed_as_lost_only_if_its_predecessor_has_lost_its_effect() -> None:
    with scene() as it:
        it.world.reports.add(report("old"), 1)
        it.world.reports.add(report("new"), 2)
        loss = CommandLoss(1, Lost.EFFECT, "new", "ledger", LossStatus.OPEN, 0)
        for name, has_happened in (("another", False), ("old", True)):
            it.world.resources["ledger"].lost_effects.add(name)
            assert it.of(TrueLosses)._has_happened(it.leader.node.machine, loss) == has_happened
