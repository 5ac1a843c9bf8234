"""Decides how much a resource is asked to do right now: its rate limit, its ``Retry-After``, and its backoff.

When every call fails, more calls only use up the commands' attempts and add load to a target that is in trouble. The
resource then *backs off*: it starts one command at a time as a probe, with growing pauses, until one gets through. It
then starts slowly, with one more concurrent call after each good one.

One bad command or lane must not stop the others. So a backoff needs failures of several lanes in a row, and a command
that has failed while others succeeded is *singled out*: its failures and its ``Retry-After`` concern only itself.

All of this only delays attempts, so none of it is replicated. Times are cluster time. No I/O.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..core.options import SECOND
from ..outbox.record import CommandRecord
from ..ports import AttemptOutcome, AttemptStatus
from .policy import DispatchPolicy

FAILING_LANES = 5
"""The whole resource backs off when calls in this many different lanes fail with no success in between.

Each command without a lane counts as a lane of its own.
"""
PROBE_MIN_NS = SECOND // 2
PROBE_MAX_NS = 4 * SECOND
HOLD_MAX_NS = 60 * SECOND
"""The longest time for which a ``Retry-After`` pauses the whole resource.

A longer delay may concern only one customer, so after this time another command is tried.
"""
LATENESS_NS = SECOND // 10
"""The tolerance of the second rate check, in :meth:`Throttle.may_send`.

Dispatch entries take varying times to commit. Variation up to this much does not send an attempt back to the queue.
"""
FAILED_KEPT = 10_000
UNLIMITED = 1 << 30

_ANSWERED = (AttemptStatus.SUCCEEDED, AttemptStatus.FAILED)


def is_transient_failure(outcome: AttemptOutcome) -> bool:
    """Whether the outcome suggests trouble at the target. A rejection does not, because the target has responded."""
    return outcome.status not in _ANSWERED and bool(outcome.error)


class Throttle:
    """The rate limit and backoff of one resource during one term of leadership."""

    def __init__(self, policy: DispatchPolicy, now_ns: int) -> None:
        self._interval_ns, self._burst = policy.interval_ns, policy.burst
        self._empty_at_ns = now_ns
        """When the token bucket was or will be empty. It starts empty, because the previous leader may have drained it.
        """
        self._sent_empty_at_ns = now_ns - LATENESS_NS
        """Like ``_empty_at_ns``, for the second token bucket, which :meth:`may_send` uses."""
        self.held_until_ns = 0
        """The end of the latest ``Retry-After``."""
        self.backing_off = False
        self.probes = 0
        """How many trial calls (probes) have been started during the current backoff."""
        self._probe_at_ns = self._started_ns = 0
        self._window = UNLIMITED
        """The limit on concurrent calls. It starts low after a backoff, and grows with each answered call."""
        self.failing: set[str | int] = set()
        """The lanes whose calls have failed since the target last answered. A command without a lane is listed by
        index.
        """
        self._good_calls = 0
        self._failed: dict[int, int] = {}
        """For each failed command, by index: how many calls the target had answered when the command last failed."""

    def ready_at_ns(self) -> int:
        """The earliest time at which a command may start."""
        rate_ns = self._empty_at_ns + self._interval_ns if self._interval_ns else 0
        return max(self.held_until_ns, self._probe_at_ns if self.backing_off else 0, rate_ns)

    def allowance(self, now_ns: int, running: int) -> int:
        """How many commands a new call may take, while ``running`` calls are in progress."""
        if now_ns < self.ready_at_ns():
            return 0
        if self.backing_off:
            # Allow one trial command even if the previous one is still running. A hung call must not hide a recovery.
            return 1
        if running >= self._window:
            return 0
        return min((now_ns - self._empty_at_ns) // self._interval_ns, self._burst) if self._interval_ns else UNLIMITED

    def started(self, commands: int, now_ns: int) -> None:
        self._started_ns = now_ns
        if self._interval_ns:
            full_ns = now_ns - self._burst * self._interval_ns
            self._empty_at_ns = max(self._empty_at_ns, full_ns) + commands * self._interval_ns
        if self.backing_off:
            self.probes += 1
            self._probe_at_ns = now_ns + min(PROBE_MIN_NS << min(self.probes, 8), PROBE_MAX_NS)

    def may_send(self, commands: int, now_ns: int) -> bool:
        """Check the rate limit again just before a call is sent. If the call may go, count it against the limit.

        Calls wait for their dispatch entries. After a stall of the log many entries commit together, and without this
        check all their calls would be sent at once.
        """
        full_ns = now_ns - self._burst * self._interval_ns - LATENESS_NS
        empty_at_ns = max(self._sent_empty_at_ns, full_ns) + commands * self._interval_ns
        if self._interval_ns and empty_at_ns > now_ns:
            return False
        self._sent_empty_at_ns = empty_at_ns
        return True

    def reconfigure(self, policy: DispatchPolicy, now_ns: int) -> None:
        """Adopt the policy after a reload. The reload may have fixed a failure, so try again soon, but still obey a
        ``Retry-After``.
        """
        self._interval_ns, self._burst = policy.interval_ns, policy.burst
        self.probes, self._probe_at_ns = 0, min(self._probe_at_ns, now_ns + PROBE_MIN_NS)

    def start_slowly(self) -> None:
        self._window = 1

    def probe_now(self) -> None:
        """Make the next trial call (probe) of a backoff soon, because an operator has changed something.

        Probes still keep their minimum interval. Otherwise retrying a thousand commands would send a thousand probes.
        """
        soon_ns = self._started_ns + PROBE_MIN_NS
        self.held_until_ns, self._probe_at_ns = min(self.held_until_ns, soon_ns), min(self._probe_at_ns, soon_ns)
        self.probes = 0

    def is_holding(self, now_ns: int) -> bool:
        """Whether the target's failures keep commands waiting."""
        return self.backing_off or now_ns < self.held_until_ns

    def ended(self, commands: Sequence[CommandRecord], outcomes: Sequence[AttemptOutcome], now_ns: int) -> bool:
        """Record the outcomes of a call. Returns whether the call ended the resource's backoff."""
        answered = any(outcome.status in _ANSWERED for outcome in outcomes)
        counted = answered  # A call counts at most once against the resource, however many commands it had.
        for command, outcome in zip(commands, outcomes, strict=True):
            if not is_transient_failure(outcome):
                continue
            singled_out = self._failed.setdefault(command.index, self._good_calls) < self._good_calls
            if len(self._failed) > FAILED_KEPT:
                del self._failed[next(iter(self._failed))]
            if not counted and not singled_out:
                counted = True
                self._count_failure(command, outcome.pause_ns, now_ns)
        if not answered:
            return False
        recovered, self.backing_off = self.backing_off, False
        self._window = 1 if recovered else self._window + 1
        self._good_calls += 1
        self.failing.clear()
        return recovered

    def _count_failure(self, command: CommandRecord, pause_ns: int, now_ns: int) -> None:
        if len(self.failing) < FAILING_LANES:
            self.failing.add(command.lane or command.index)
        if pause_ns and len(self.failing) >= min(command.failures + 1, 2):
            # Obey the ``Retry-After`` for the whole resource. If this command has failed before, another lane must be
            # failing too. Otherwise one command could block all the others forever.
            self.held_until_ns = max(self.held_until_ns, now_ns + min(pause_ns, HOLD_MAX_NS))
            self.start_slowly()
        if len(self.failing) >= FAILING_LANES and not self.backing_off:
            self.backing_off, self.probes, self._probe_at_ns = True, 0, now_ns + PROBE_MIN_NS
