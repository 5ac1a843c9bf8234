"""Bounds the age of a node's state while it has committed entries to apply."""

from collections import deque

KEPT_MAX = 256
"""If more commits than this wait to be applied, the age is unknown."""


class Freshness:
    def __init__(self) -> None:
        self._current: deque[tuple[int, int]] = deque(maxlen=KEPT_MAX)
        """Each is an index, and the latest time at which the state after it is known to have been the cluster's."""

    def note(self, index: int, current_at: int) -> None:
        if self._current and self._current[-1][0] == index:
            self._current.pop()
        self._current.append((index, current_at))

    def age_ns(self, last_applied: int, now: int) -> int | None:
        return next((now - at for index, at in reversed(self._current) if index <= last_applied), None)
