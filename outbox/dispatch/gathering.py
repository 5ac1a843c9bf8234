"""Decides when a busy resource waits, so that its outcomes and its next dispatches share one log write.

A write costs every node a sync and two messages, which is far more than a command costs. The calls of a keyed or naked
resource end one by one, and each would cause a write for its outcome and another for the dispatch that takes its place.
So after a write, the dispatcher proposes no successes and starts no calls for a short time. The commands that arrive
meanwhile also fill the next batches.

This only delays. No command is dispatched before a call is free for it, so no more commands count as possibly applied
than without the wait.
"""

from collections.abc import Callable, Collection

from .calls.batch import Batch

GROUP_MIN = 4
"""The dispatcher waits only for the calls of at least this many commands that started together.

Under a lighter load there is little to share, and every write is made at once.
"""
GROUP_NS = 50_000_000
"""How long such a group is waited for. Calls that hang must not slow down the others."""
COMMITS = 3
"""Writes are this many times as far apart as a commit takes, so that a fast cluster waits less than a slow one."""
WAIT_MAX_NS = 15_000_000


class Gathering:
    """The wait ends after its time, or as soon as the latest group of calls has ended."""

    def __init__(self, monotonic_ns: Callable[[], int]) -> None:
        self._now = monotonic_ns
        self._group: set[Batch] = set()
        self._group_until_ns = self._until_ns = self._wait_ns = 0
        self.is_waiting = False
        """Whether the dispatcher has been told to wait. It then needs no wake-up for a call that ends."""

    def left_ns(self) -> int:
        """How much longer the dispatcher must wait. After 0, its next proposal begins a new wait."""
        left_ns = min(self._until_ns, self._group_until_ns) - self._now() if self._group else 0
        self.is_waiting = left_ns > 0
        if not self.is_waiting:
            self._until_ns = left_ns = 0
        return left_ns

    def started(self, batches: Collection[Batch]) -> None:
        if sum([len(each.commands) for each in batches]) >= GROUP_MIN:
            self._group, self._group_until_ns = set(batches), self._now() + GROUP_NS

    def ended(self, batch: Batch) -> None:
        self._group.discard(batch)
        if not self._group:
            self.is_waiting = False

    def proposed(self) -> int:
        """Note that an entry was proposed. Returns the time, for :meth:`applied`."""
        now_ns = self._now()
        # A wait is never extended. Failures are proposed at once, and a stream of them would stop all other commands.
        self._until_ns = self._until_ns or now_ns + self._wait_ns
        return now_ns

    def applied(self, proposed_ns: int) -> None:
        self._wait_ns = min(COMMITS * (self._now() - proposed_ns), WAIT_MAX_NS)
