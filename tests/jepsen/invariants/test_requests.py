"""The checker finds effects out of the order of submission, lost submissions, and attempts after a cancellation."""

from random import Random

from fencepost.jepsen.invariants.outbox.requests import CancelHolds, SubmissionOrder, TimelyCancelWins
from fencepost.jepsen.invariants.outbox.rows import NothingVanishes
from fencepost.jepsen.sim.resource import ResourceCall
from fencepost.jepsen.sim.table import Database
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command

from .scene import SECOND, Scene, scene


def call_with(it: Scene, operation_id: str, **fields: int) -> ResourceCall:
    call = it.call()
    return call._replace(attempts=(call.attempts[0]._replace(operation_id=operation_id, **fields),))


def test_effects_out_of_order_and_lost_submissions_are_found() -> None:
    with scene() as it:
        it.world.submitted |= {name: Command(name, "ledger", "credit", "lane", b"{}") for name in "abc"}
        it.tell(SubmissionOrder, call_with(it, "c"))
        it.ledger.moved.add("a")
        it.tell(SubmissionOrder, call_with(it, "a"))
        with it.breaks(SubmissionOrder, "'b' was submitted before 'c'"):
            it.tell(SubmissionOrder, call_with(it, "b"))
        with it.breaks(NothingVanishes, "not in the log"):
            it.of(NothingVanishes).finished()


def test_only_an_earlier_leader_or_a_redrive_may_follow_a_cancellation_with_an_attempt() -> None:
    with scene() as it:
        later_ns = it.leader.node.loop.cluster_time_ns() + 60 * SECOND
        it.submit("a", wait=Wait.COMMITTED, not_before_ns=later_ns)
        cancel = it.world.client().call("command.cancel", id="a")
        it.world.run_until(lambda: cancel.done)
        call = call_with(it, "a")
        it.tell(CancelHolds, call._replace(token=call.token._replace(term=it.term - 1)))
        it.tell(CancelHolds, call_with(it, "a", index=it.ledger.last_index + 1))
        with it.breaks(CancelHolds, "after attempt 0, and attempt 1 followed"):
            it.tell(CancelHolds, call)


def test_only_a_cancellation_that_came_too_late_may_be_followed_by_a_call() -> None:
    with scene() as it:
        it.world.database = Database(Random(0), lambda: 0)
        it.world.database.cancel("late", in_time=False)
        it.world.database.cancel("timely", in_time=True)
        it.tell(TimelyCancelWins, call_with(it, "late"))
        with it.breaks(TimelyCancelWins, "'timely' was cancelled in time"):
            it.tell(TimelyCancelWins, call_with(it, "timely"))
