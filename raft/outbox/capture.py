"""A copy-on-write view of the operations, which another thread can read while the machine continues.

Copying them all would block the loop for 0.1 s per 100,000. The machine copies an operation before changing it, and the
reader looks for that copy after reading the original, so a torn read is never used.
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
        """The originals of unread operations that have changed, by index."""
        self.drawn = 0
        """The index of the last operation read. Written by the reader, read by the machine."""
        self.ended = False

    def records(self) -> Iterator[Operation]:
        kept, known = self.kept, self.by_index.get
        for operation in islice(self.operations, self.count):
            index = operation.index
            # Skip operations forgotten before the capture. Those forgotten since then are in ``kept``.
            record = record_of(operation) if known(index) is operation else None
            record = kept.pop(index, record)
            self.drawn = index  # Set last: until then the machine must keep making a copy.
            if record is not None:
                yield record


class Captures:
    """The open captures of one state. Used on the machine's thread only."""

    __slots__ = ("active",)

    def __init__(self) -> None:
        self.active: list[Capture] = []
        """Checked before every change, and usually empty."""

    def take(self, in_order: list[Operation], by_index: OperationsByIndex, last_applied: int) -> Capture:
        capture = Capture(in_order, by_index, last_applied)
        self.active = [each for each in self.active if not each.ended]
        self.active.append(capture)
        return capture

    def keep(self, operation: Operation) -> None:
        """Copy an operation that is about to change, for each capture that has yet to read it."""
        index = operation.index
        ended = False
        for capture in self.active:
            if capture.ended:
                ended = True
            elif capture.drawn < index <= capture.last_index and index not in capture.kept:
                capture.kept[index] = record_of(operation)
        if ended:
            self.active = [each for each in self.active if not each.ended]
