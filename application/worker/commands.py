"""Runs the commands of one call side by side, and starts none that the leader may have given up."""

import asyncio
import time
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from ...base.errors import FenceError, FencepostError, Outcome, StaleLeader
from ...outbox.dispatch.calls.batch import storable
from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus
from ...outbox.state.codec import OMITTED_RESULT
from ...resources.common.errors import OtherServer
from ...resources.common.outcomes import waits
from ...resources.python.call import Call, StartBy, TransactionStep
from ...resources.python.runner import HandlerRunner, Leader
from ...resources.service import protocol
from ...resources.service.protocol import Verdict
from ..database.runner import DatabaseRunner

TOO_LATE = waits("the worker did not start the handler, because the call had waited for half of its timeout")

_OUTCOMES = {status: outcome for outcome, status in protocol.STATUSES.items() if outcome != "missing"}


class Job(NamedTuple):
    attempt: Attempt
    timeout_s: float
    began: float
    """The value of ``time.monotonic()`` from which the timeout runs."""

    @property
    def start_by(self) -> float:
        """The latest start. A handler that began later would probably time out, and leave its outcome unknown."""
        return self.began + self.timeout_s / 2

    def left_s(self) -> float:
        """What remains of the timeout. Small delays are ignored, so that errors name the timeout as it was set."""
        waited_s = time.monotonic() - self.began
        return self.timeout_s - round(waited_s, 1) if waited_s > 0.1 else self.timeout_s


async def execute_all(runner: HandlerRunner, leader: Leader, jobs: Sequence[Job]) -> list[Verdict]:
    """Run the jobs, and return a verdict for each in their order."""
    hung = runner.hung if any(runner.needs_thread(job.attempt.effect) for job in jobs) else ""
    needs_slots = isinstance(runner, DatabaseRunner)
    begun = [
        None if needs_slots or runner.has_earlier_call(leader, job.attempt) else _begin(runner, leader, job, hung)
        for job in jobs
    ]
    try:
        if len(jobs) > 1 and None in begun:
            # Run these together, or their waits for an earlier call, a slot or the ledger would add up.
            return await asyncio.gather(*map(partial(_finish, runner, leader), jobs, begun))
        # Each call runs and times out by itself, so awaiting them in turn loses no time and needs no tasks. The last
        # one comes first, because the others have usually ended by then, and need not wake the loop.
        return [await _finish(runner, leader, jobs[at], begun[at]) for at in reversed(range(len(jobs)))][::-1]
    except asyncio.CancelledError:
        for each in begun:
            if isinstance(each, Call):
                each.interrupt("it was cancelled")
        raise


def rejection_of(error: FenceError) -> Verdict:
    """The verdict that reports this rejection of a token."""
    outcome = next((name for name, each in protocol.REJECTIONS.items() if isinstance(error, each)), "not_attempted")
    if isinstance(error, StaleLeader) and error.fence_token:  # The leader derives the next step from the token.
        return Verdict(outcome=outcome, error=storable(error.message), fence_token=protocol.Token.of(error.fence_token))
    return Verdict(outcome=outcome, error=explained(error))


def explained(error: FencepostError) -> str:
    """The error with its next step, for which a reply has no field."""
    return storable(f"{error.message}; {error.next_step}" if error.next_step else error.message)


def _begin(
    runner: HandlerRunner, leader: Leader, job: Job, hung: str, transaction: TransactionStep | None = None
) -> Call | AttemptOutcome:
    if time.monotonic() > (start_by := job.start_by):
        return TOO_LATE
    if hung and runner.needs_thread(job.attempt.effect):
        return waits(hung)  # Answer at once, so that the leader can try another worker.
    return runner.begin(leader, job.attempt, job.left_s(), StartBy(start_by, TOO_LATE.error), transaction)


async def _wait_and_run(runner: HandlerRunner, leader: Leader, job: Job) -> Call | AttemptOutcome:
    if earlier := await runner.earlier_outcome(leader, job.attempt, job.left_s()):
        return earlier
    if not isinstance(runner, DatabaseRunner):
        return _begin(runner, leader, job, runner.hung)
    if hung := runner.hung:
        return waits(hung)
    wait_s = job.start_by - time.monotonic()
    return await runner.execute(leader, job.attempt, wait_s, partial(_begin, runner, leader, job, ""))


async def _finish(runner: HandlerRunner, leader: Leader, job: Job, call: Call | AttemptOutcome | None) -> Verdict:
    try:
        call = call or await _wait_and_run(runner, leader, job)
        outcome = await runner.finish(call) if isinstance(call, Call) else call
    except OtherServer as error:
        word = "unknown" if error.outcome is Outcome.UNKNOWN else "not_attempted"
        return Verdict(outcome=word, error=storable(error.message), cause=protocol.OTHER_SERVER)
    except FenceError as error:
        return rejection_of(error)
    except FencepostError as error:  # The handler's database cannot be used, and nothing was applied.
        outcome = waits(explained(error))
    if outcome.status is AttemptStatus.SUCCEEDED:
        return Verdict(
            outcome="done",
            result=msgspec.Raw(outcome.result),
            result_omitted=outcome.result == OMITTED_RESULT,
            replayed=outcome.replayed,
        )
    return Verdict(
        outcome=_OUTCOMES[outcome.status],
        error=storable(outcome.error),
        after_s=protocol.seconds_of(outcome.pause_ns),
        final=outcome.final,
        cause=next((name for (_, name), cause in protocol.CAUSES.items() if cause in outcome._causes), ""),
    )
