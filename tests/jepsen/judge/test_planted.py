"""The judge catches faults that are planted in real processes, and passes the same plans without them."""

import sys

import pytest

from fencepost.jepsen.rigs.cluster.preludes import NO_LANES
from fencepost.jepsen.rigs.judge.processes import Product
from fencepost.jepsen.rigs.judge.rules import Violation
from fencepost.jepsen.rigs.judge.run import run
from fencepost.jepsen.rigs.judge.site import Plan

pytestmark = [pytest.mark.endure, pytest.mark.servers]

CALM = Plan(0, "single", "sqlite", "steady", ())
# The seeds choose what the events hit.
MAIL_LOSES_RESPONSES = Plan(10, "cluster", "sqlite", "steady", ("failing_customer",))
BOOKING_DIES = Plan(0, "single", "postgres", "busy", ("handler_raises",), attempts=3)
MAIL_HANGS = Plan(2, "single", "sqlite", "quiet", ("handler_hangs",))
FAILOVER = Plan(0, "single", "postgres", "steady", ("failover",))
RESTORE = Plan(0, "single", "sqlite", "steady", ("restores",), keep_rows=False, restores=1)


def mutant(name):
    return f"""
from fencepost.jepsen.proof.mutants import MUTANTS
fault = MUTANTS[{name!r}].plant()
fault.__enter__()
"""


def changed(module, function, line, fault):
    return f"""
from fencepost.jepsen.proof.planting import planted
import fencepost.{module} as module
fault = planted(module.{function}, {line!r}, {fault!r})
fault.__enter__()
"""


FAULTS = {
    "a naked command is repeated": (
        MAIL_LOSES_RESPONSES,
        mutant("a naked attempt without a response is retried"),
        r"rule 1: mail-\d+ took effect \d+ times",
    ),
    "lanes are ignored": (MAIL_HANGS, NO_LANES, r"rule 1: \S+ overtook"),
    "cancellations do not reach the log": (
        CALM,
        changed("sources.cancellations", "Cancellations._cancels", "dict.fromkeys(names)", "()"),
        r"rule 1: charge-\d+ took effect after a timely cancellation",
    ),
    "endings are not reported back": (CALM, mutant("on_end is not recorded"), r"rule 2: \S+ has stood still"),
    "the strict check hides dead letters": (
        BOOKING_DIES,
        changed("outbox.health.findings", "_open_decisions", "resource.dead", "0"),
        r"rule 2: book-\d+ does not end, although the operator followed the manual",
    ),
    "lost effects are not listed": (
        FAILOVER,
        changed("outbox.state.losses", "apply_losses", "command.state is CommandState.SUCCEEDED", "False"),
        r"rule 4: the effect of \S+ is lost, but is not listed",
    ),
    "a restore renames follow-ups": (
        RESTORE,
        changed("outbox.state.follow_up_ids", "new_follow_up_id", "state.level >= STABLE_IDS_LEVEL", "False"),
        r"rule 1: (order \d+ was refunded, and is paid again|charged-\d+ took effect 2 times)",
    ),
    "the hold does not hold": (
        RESTORE,
        changed("storage.directory.formatting", "Identity.is_held.fget", "not self.released", "False"),
        r"rule 1: \S+ took effect during the hold",
    ),
    "scheduled work raises an alarm": (
        CALM,
        changed("outbox.health.findings", "_of_resource", "not resource.defined and ", ""),
        "rule 3: nothing is wrong",
    ),
}


@pytest.mark.parametrize(("plan", "prelude", "verdict"), FAULTS.values(), ids=FAULTS)
def test_planted_fault_is_caught(plan, prelude, verdict, tmp_path):
    with pytest.raises(Violation, match=verdict):
        run(plan, Product(sys.executable, prelude=prelude), tmp_path)


@pytest.mark.parametrize("plan", list(dict.fromkeys(plan for plan, *_ in FAULTS.values())), ids=str)
def test_same_plan_passes_without_the_fault(plan, tmp_path):
    run(plan, Product(sys.executable), tmp_path)


def test_crash_in_an_earlier_event_is_not_taken_for_a_refusal_to_start(tmp_path):
    events = "handler_kills", "accept_older_copies"
    run(Plan(1, "single", "sqlite", "steady", events), Product(sys.executable), tmp_path)
    crash, repair = (tmp_path / "judge.log").read_text().split("event: accept_older_copies")
    assert "and is restarted" in crash
    assert "operator: cluster " in repair


def test_shop_uses_every_option_of_this_release():
    """The shop does without an option that it cannot find, so a renamed one would silently go untested."""
    assert Product(sys.executable).lacks == []
