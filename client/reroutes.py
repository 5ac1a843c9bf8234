"""Failover time as a client sees it, which no node can measure."""


class Reroutes:
    """Counts how often the answering node changes, and measures the gap in service each time.

    A gap starts at the old node's last answer or at the next request, whichever is later, and ends at the new node's
    first answer. It covers detection, election, activation and the search for the leader, but no idle time.
    """

    __slots__ = ("_answered_ns", "_served_by", "count", "last_s", "longest_s")

    def __init__(self) -> None:
        self.count = 0
        self.last_s = 0.0
        self.longest_s = 0.0
        self._served_by: object = None
        self._answered_ns = 0

    def answered(self, by: object, asked_ns: int, now_ns: int) -> None:
        """Record answers from ``by``. ``asked_ns`` is the monotonic start time of the first request."""
        if by != self._served_by:
            if self._served_by is not None:
                self.last_s = max(now_ns - max(self._answered_ns, asked_ns), 0) / 1e9
                self.longest_s = max(self.longest_s, self.last_s)
                self.count += 1
            self._served_by = by
        self._answered_ns = now_ns
