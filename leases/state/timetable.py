"""A schedule for deadlines that are usually postponed before they are reached, such as those of leases."""

import heapq

NEVER = 1 << 63


class Timetable[K]:
    """Groups keys by deadline, rounded up to ``step_ns``. Unlike in a heap, moving a key leaves no stale
    item behind.
    """

    def __init__(self, step_ns: int) -> None:
        self._step_ns = step_ns
        self._at: dict[K, int] = {}
        self._slots: dict[int, dict[K, None]] = {}
        self._times = [NEVER]

    @property
    def next_ns(self) -> int:
        """Nothing is due before this time."""
        return self._times[0]

    def get(self, key: K) -> int | None:
        return self._at.get(key)

    def set(self, key: K, at_ns: int) -> None:
        at_ns += -at_ns % self._step_ns
        if key in self._at:
            if self._at[key] == at_ns:
                return
            self.discard(key)
        self._at[key] = at_ns
        slot = self._slots.get(at_ns)
        if slot is None:
            slot = self._slots[at_ns] = {}
            heapq.heappush(self._times, at_ns)
        slot[key] = None

    def discard(self, key: K) -> None:
        at_ns = self._at.pop(key, None)
        if at_ns is not None:
            slot = self._slots[at_ns]
            del slot[key]
            if not slot:
                slot.clear()  # Clearing an empty collection releases the memory of its hash table.

    def take_due(self, now_ns: int, limit: int) -> list[K]:
        due: list[K] = []
        while self._times[0] <= now_ns and len(due) < limit:
            if slot := self._slots[self._times[0]]:
                key, _ = slot.popitem()
                del self._at[key]
                due.append(key)
            else:
                del self._slots[heapq.heappop(self._times)]
        return due
