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
"""Failed calls of this many lanes in a row start a backoff. A command without a lane counts as a lane."""
PROBE_MIN_NS = SECOND // 2
PROBE_MAX_NS = 4 * SECOND
HOLD_MAX_NS = 60 * SECOND
"""A longer ``Retry-After`` may concern one customer only, so after this long another command probes."""
LATENESS_NS = SECOND // 10
"""How much the commit latency of dispatch entries may vary before the rate limit returns an attempt to the queue."""
FAILED_KEPT = 10_000
UNLIMITED = 1 << 30

_ANSWERED = (AttemptStatus.SUCCEEDED, AttemptStatus.FAILED)


def is_transient_failure(outcome: AttemptOutcome) -> bool:
    """Whether the outcome suggests trouble at the target. A rejection does not, because the target has responded."""
    return outcome.status not in _ANSWERED and bool(outcome.error)


class Throttle:
    """The rate limit and backoff of one resource during one tenure."""

    def __init__(self, policy: DispatchPolicy, now_ns: int) -> None:
        self._interval_ns, self._burst = policy.interval_ns, policy.burst
        self._empty_at_ns = now_ns
        """When the token bucket was or will be empty. It starts empty, because the previous leader may have drained it.
        """
        self._sent_empty_at_ns = now_ns - LATENESS_NS
        """The same for the bucket of :meth:`may_send`."""
        self.held_until_ns = 0
        """The end of the latest ``Retry-After``."""
        self.backing_off = False
        self.probes = 0
        """Probes started in the current backoff."""
        self._probe_at_ns = self._started_ns = 0
        self._window = UNLIMITED
        """The number of concurrent calls that the slow start allows."""
        self.failing: set[str | int] = set()
        """The lanes whose calls have failed since the last good call. A command without a lane is listed by its index.
        """
        self._good_calls = 0
        self._failed: dict[int, int] = {}
        """By index of a command that has failed: the number of good calls before its first failure."""

    def ready_at_ns(self) -> int:
        """The earliest time at which a command may start."""
        rate_ns = self._empty_at_ns + self._interval_ns if self._interval_ns else 0
        return max(self.held_until_ns, self._probe_at_ns if self.backing_off else 0, rate_ns)

    def allowance(self, now_ns: int, running: int) -> int:
        """How many commands a new call may take, while ``running`` calls are in progress."""
        if now_ns < self.ready_at_ns():
            return 0
        if self.backing_off:
            # A hung probe must not hide a recovery, so the next one does not wait for it.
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
        """Check the rate again for a call that has waited for its dispatch entry, and count it if it may go.

        After a stall of the log, the entries of all the calls that were started meanwhile commit together.
        """
        full_ns = now_ns - self._burst * self._interval_ns - LATENESS_NS
        empty_at_ns = max(self._sent_empty_at_ns, full_ns) + commands * self._interval_ns
        if self._interval_ns and empty_at_ns > now_ns:
            return False
        self._sent_empty_at_ns = empty_at_ns
        return True

    def reconfigure(self, policy: DispatchPolicy, now_ns: int) -> None:
        """The resource was reloaded. That may have cured a failure, but does not lift a ``Retry-After``."""
        self._interval_ns, self._burst = policy.interval_ns, policy.burst
        self.probes, self._probe_at_ns = 0, min(self._probe_at_ns, now_ns + PROBE_MIN_NS)

    def start_slowly(self) -> None:
        self._window = 1

    def probe_now(self) -> None:
        """Probe soon, because an operator has changed something.

        Probes still keep their minimum interval. Otherwise retrying a thousand commands would send a thousand probes.
        """
        soon_ns = self._started_ns + PROBE_MIN_NS
        self.held_until_ns, self._probe_at_ns = min(self.held_until_ns, soon_ns), min(self._probe_at_ns, soon_ns)
        self.probes = 0

    def is_holding(self, now_ns: int) -> bool:
        """Whether the target's failures keep commands waiting."""
        return self.backing_off or now_ns < self.held_until_ns

    def ended(self, commands: Sequence[CommandRecord], outcomes: Sequence[AttemptOutcome], now_ns: int) -> bool:
        """Record a call. Returns whether it ended a backoff."""
        if any(outcome.status in _ANSWERED for outcome in outcomes):
            recovered, self.backing_off = self.backing_off, False
            self._window = 1 if recovered else self._window + 1
            self._good_calls += 1
            self.failing.clear()
            return recovered
        for command, outcome in zip(commands, outcomes, strict=True):
            if is_transient_failure(outcome):
                self._count_failure(command, outcome.pause_ns, now_ns)
                break  # A call counts once, however many commands it had.
        return False

    def _count_failure(self, command: CommandRecord, pause_ns: int, now_ns: int) -> None:
        if self._failed.setdefault(command.index, self._good_calls) < self._good_calls:
            # It is singled out. If it fails again with no good call in between, that counts against the resource.
            self._failed[command.index] = self._good_calls
            return
        if len(self._failed) > FAILED_KEPT:
            del self._failed[next(iter(self._failed))]
        if len(self.failing) < FAILING_LANES:
            self.failing.add(command.lane or command.index)
        if pause_ns and len(self.failing) >= min(command.failures + 1, 2):
            # A repeatedly failing command pauses the resource only if another lane fails too. Otherwise it could block
            # all other commands forever.
            self.held_until_ns = max(self.held_until_ns, now_ns + min(pause_ns, HOLD_MAX_NS))
            self.start_slowly()
        if len(self.failing) >= FAILING_LANES and not self.backing_off:
            self.backing_off, self.probes, self._probe_at_ns = True, 0, now_ns + PROBE_MIN_NS
