"""The rate limit of a resource, as a token bucket. It only delays attempts, so it is not replicated. No I/O."""

from ....base.units import SECOND
from ..policy import DispatchPolicy

LATENESS_NS = SECOND // 10
"""The tolerance of the second check, in :meth:`RateLimit.may_send`.

Dispatch entries take varying times to commit. Variation up to this much does not send an attempt back to the queue.
"""


class RateLimit:
    """Counts the attempts at one resource during one term of leadership. Times are cluster time."""

    def __init__(self, policy: DispatchPolicy, now_ns: int) -> None:
        self.reconfigure(policy)
        self.began_ns = now_ns
        self._empty_at_ns = now_ns
        """When the bucket was or will be empty. It starts empty, because the previous leader may have drained it."""
        self._sent_empty_at_ns = now_ns - LATENESS_NS
        """Like ``_empty_at_ns``, for the second bucket, which :meth:`may_send` uses."""

    def reconfigure(self, policy: DispatchPolicy) -> None:
        self._interval_ns, self._burst = policy.interval_ns, policy.burst

    def ready_at_ns(self) -> int:
        """The earliest time at which an attempt may start."""
        return self._empty_at_ns + self._interval_ns if self._interval_ns else 0

    def allowance(self, wanted: int, now_ns: int) -> int:
        """How many of ``wanted`` attempts may start now."""
        if not self._interval_ns:
            return wanted
        return max(0, min((now_ns - self._empty_at_ns) // self._interval_ns, self._burst, wanted))

    def started(self, commands: int, now_ns: int) -> None:
        if self._interval_ns:
            full_ns = now_ns - self._burst * self._interval_ns
            self._empty_at_ns = max(self._empty_at_ns, full_ns) + commands * self._interval_ns

    def may_send(self, commands: int, now_ns: int) -> bool:
        """Check the limit again just before a call is sent. If the call may go, count it against the limit.

        Calls wait for their dispatch entries. After a stall of the log many entries commit together, and without this
        check all their calls would be sent at once.
        """
        full_ns = now_ns - self._burst * self._interval_ns - LATENESS_NS
        empty_at_ns = max(self._sent_empty_at_ns, full_ns) + commands * self._interval_ns
        if self._interval_ns and empty_at_ns > now_ns:
            return False
        self._sent_empty_at_ns = empty_at_ns
        return True
