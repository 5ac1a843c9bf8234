"""Runs the commands of one call side by side, and starts none that the leader may have given up."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from ....base.errors import FenceError, FencepostError
from ....outbox.dispatch.calls.batch import storable
from ....outbox.resource import Attempt, AttemptOutcome, AttemptStatus
from ....resources.common.outcomes import waits
from ....resources.python.call import HandlerCall, wait_for_threads
from ....resources.python.runner import TOO_LATE, HandlerRunner, Leader
from ....resources.service import protocol
from ....resources.service.protocol import Verdict

QUICK_S = 0.05
"""Plain handlers that return within this time are awaited together, which costs far less than a task for each."""

_OUTCOMES = {status: outcome for outcome, status in protocol.STATUSES.items() if outcome != "missing"}


class Job(NamedTuple):
    attempt: Attempt
    timeout_s: float
    began: float
    """The value of ``time.monotonic()`` from which the timeout runs."""

    @property
    def start_by(self) -> float:
        """A handler that started later would probably time out, and leave the outcome unknown for no good reason."""
        return self.began + self.timeout_s / 2

    def left_s(self) -> float:
        """What remains of the timeout. Small delays are ignored, so that errors name the timeout as it was set."""
        waited_s = time.monotonic() - self.began
        return self.timeout_s - round(waited_s, 1) if waited_s > 0.1 else self.timeout_s


async def execute_all(runner: HandlerRunner, leader: Leader, jobs: Sequence[Job]) -> list[Verdict]:
    """Run the jobs, and return a verdict for each in their order."""
    begun = [None if runner.has_earlier_call(leader, job.attempt) else _begin(runner, leader, job) for job in jobs]
    if len(jobs) == 1:
        return [await _finish(runner, leader, jobs[0], begun[0])]
    threads = {at: call for at, call in enumerate(begun) if isinstance(call, HandlerCall) and call.thread}
    async with asyncio.TaskGroup() as group:

        def task(at: int) -> asyncio.Task[Verdict]:
            return group.create_task(_finish(runner, leader, jobs[at], begun[at]))

        tasks = {at: task(at) for at in range(len(jobs)) if at not in threads}
        await wait_for_threads([call.thread for call in threads.values() if call.thread], QUICK_S)
        tasks.update({at: task(at) for at, call in threads.items() if not call.has_returned})
    return [
        tasks[at].result() if at in tasks else await _finish(runner, leader, job, begun[at])
        for at, job in enumerate(jobs)
    ]


def rejection_of(error: FenceError) -> str:
    """The outcome that reports this rejection of a token."""
    return next((name for name, each in protocol.REJECTIONS.items() if isinstance(error, each)), "not_attempted")


def explained(error: FencepostError) -> str:
    """The error with its next step, for which a reply has no field."""
    return storable(f"{error.message}; {error.next_step}" if error.next_step else error.message)


def _begin(runner: HandlerRunner, leader: Leader, job: Job) -> HandlerCall | AttemptOutcome:
    if time.monotonic() > job.start_by:
        return TOO_LATE
    call = runner.begin(leader, job.attempt, job.left_s(), job.start_by)
    if runner.hung and isinstance(call, HandlerCall) and call.thread and call.thread.cancel():
        return waits(runner.hung)  # Answer at once, so that the leader can try another worker.
    return call


async def _finish(
    runner: HandlerRunner, leader: Leader, job: Job, call: HandlerCall | AttemptOutcome | None
) -> Verdict:
    call = call or await runner.earlier_outcome(leader, job.attempt, job.left_s()) or _begin(runner, leader, job)
    try:
        outcome = await runner.finish(leader, job.attempt, call) if isinstance(call, HandlerCall) else call
    except FenceError as error:
        return Verdict(outcome=rejection_of(error), error=explained(error))
    except FencepostError as error:  # The handler's database cannot be used, and nothing was applied.
        outcome = waits(explained(error))
    if outcome.status is AttemptStatus.SUCCEEDED:
        return Verdict(outcome="done", result=msgspec.Raw(outcome.result))
    error_text, after_s = storable(outcome.error), protocol.seconds_of(outcome.pause_ns)
    return Verdict(outcome=_OUTCOMES[outcome.status], error=error_text, after_s=after_s, final=outcome.final)
