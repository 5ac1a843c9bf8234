"""Limits how long one kind of work can keep the node's loop before timers and sockets get their turn.

The cost of work cannot be told from its count. One repeated id may need two disk reads, one entry may make the outbox
forget a thousand commands, and an application's state machine may do anything. So budgets are in elapsed time. In the
simulation no time passes within a turn, and they never run out.
"""

from collections import deque
from collections.abc import Callable, Iterable

from .handle import LoopHandle

BUDGET_NS = 10_000_000
"""How long one kind of work may run before it yields the loop.

Four kinds have a budget each: applying entries, new submissions and proposals, replays of archived commands, and
queries.
"""
WAITING_BYTES_MAX = 128 << 20
"""The memory that the jobs in one queue may hold."""
REQUEST_BYTES = 256
"""Roughly the memory of a waiting request without its payload."""


class Budget:
    """A time budget that is used up inside ``with budget:``, and then renewed in the next iteration of the loop.

    The budget is not renewed in every iteration, because that would cost a callback each time, but as soon as half of
    it is used. Otherwise it would now and then end within a batch, whose callers would then stay two groups.
    """

    def __init__(self, loop: LoopHandle, renewed: Callable[[], None]) -> None:
        self.spent = False
        self._loop = loop
        self._renewed = renewed
        self._left_ns = BUDGET_NS
        self._ends_at = 0
        self._is_renewing = False

    def __enter__(self) -> None:
        self._ends_at = self._loop.now() + self._left_ns

    def __exit__(self, *_: object) -> None:
        self._left_ns = self._ends_at - self._loop.now()
        self.spent = self._left_ns <= 0
        if self._left_ns <= BUDGET_NS // 2 and not self._is_renewing:
            self._is_renewing = True
            self._loop.soon(self._renew)

    def has_time(self) -> bool:
        """Whether time is left. Long work calls this between its steps, inside the ``with`` block."""
        return self._loop.now() < self._ends_at

    def _renew(self) -> None:
        was_spent, self.spent = self.spent, False
        self._left_ns, self._is_renewing = BUDGET_NS, False
        if was_spent:
            self._renewed()


class WorkQueue:
    """Runs jobs in order: at once while its budget lasts, and otherwise in later iterations of the loop."""

    def __init__(self, loop: LoopHandle) -> None:
        self._budget = Budget(loop, self._resume)
        self._jobs: deque[tuple[Callable[[], None], int]] = deque()
        self._waiting_bytes = 0
        self._running = False

    def offer(self, job: Callable[[], None], payloads: Iterable[bytes] = ()) -> bool:
        """Run or queue the job, or return False if the queue is at its memory limit.

        ``payloads`` count towards that limit while the job waits.
        """
        if not self._budget.spent and not self._running:
            self._jobs.append((job, 0))
            self._resume()
        elif self._waiting_bytes < WAITING_BYTES_MAX:
            size = sum([REQUEST_BYTES + len(each) for each in payloads], REQUEST_BYTES)
            self._jobs.append((job, size))
            self._waiting_bytes += size
        else:
            return False
        return True

    def _resume(self) -> None:
        self._running = True
        try:
            while self._jobs and not self._budget.spent:
                job, size = self._jobs.popleft()
                self._waiting_bytes -= size
                with self._budget:
                    job()
        finally:
            self._running = False
