"""The state at one moment, drawn later and elsewhere while the machine goes on (scenario S19).

Copying every operation would hold the loop for a tenth of a second per hundred thousand of them. So only
how many there are is noted, and one that is about to change is copied then: *copy on write*.
Whoever draws reads an operation first and looks for its copy afterwards. The machine does it the other
way round, copy first and change then; so a reading that a change has cut through is never used.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from .operation import Operation
from .tables import OperationsByIndex


def record_of(operation: Operation) -> Operation:
    """A copy. The history is the only mutable field."""
    return replace(operation, history=operation.history[:])


class Capture:
    __slots__ = ("by_index", "count", "drawn", "ended", "kept", "last_index", "operations")

    def __init__(self, in_order: list[Operation], by_index: OperationsByIndex, last_applied: int) -> None:
        self.operations = in_order
        self.by_index = by_index
        self.count = len(in_order)
        self.last_index = last_applied
        self.kept: dict[int, Operation] = {}
        """By index: operations that have changed since and were not drawn yet, as they were."""
        self.drawn = 0
        """Index of the last operation that was drawn. It is raised by the one who draws, and read by the machine."""
        self.ended = False

    def records(self) -> Iterator[Operation]:
        kept, known = self.kept, self.by_index.get
        for operation in islice(self.operations, self.count):
            index = operation.index
            # One that was forgotten before this is not in it; one that is forgotten now has its copy made first.
            record = record_of(operation) if known(index) is operation else None
            record = kept.pop(index, record)
            self.drawn = index  # Only now: as long as it might be needed the machine makes a copy.
            if record is not None:
                yield record


class Captures:
    """Of one machine: who is still drawing. Used on the machine's thread only."""

    __slots__ = ("active",)

    def __init__(self) -> None:
        self.active: list[Capture] = []
        """Looked at before every change, so it is a plain list. Empty most of the time."""

    def take(self, in_order: list[Operation], by_index: OperationsByIndex, last_applied: int) -> Capture:
        capture = Capture(in_order, by_index, last_applied)
        self.active = [each for each in self.active if not each.ended]
        self.active.append(capture)
        return capture

    def keep(self, operation: Operation) -> None:
        """``operation`` is about to change: whoever has not drawn it yet gets it as it is now."""
        index = operation.index
        ended = False
        for capture in self.active:
            if capture.ended:
                ended = True
            elif capture.drawn < index <= capture.last_index and index not in capture.kept:
                capture.kept[index] = record_of(operation)
        if ended:
            self.active = [each for each in self.active if not each.ended]
