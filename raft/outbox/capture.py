"""A copy-on-write view of the commands, which another thread can read while the machine continues.

Copying them all would block the loop for 0.1 s per 100,000. The machine copies a command before changing it, and the
reader looks for that copy after reading the original, so a torn read is never used.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from .record import CommandRecord
from .tables import INDEX_BITS, RecordsByIndex


def record_of(command: CommandRecord) -> CommandRecord:
    """A copy. The history is the only mutable field."""
    return replace(command, rows=command.rows[:])


class Capture:
    __slots__ = ("drawn", "ended", "kept", "last_index", "parts")

    def __init__(self, by_index: RecordsByIndex, last_applied: int) -> None:
        self.parts = dict(by_index.parts)
        self.last_index = last_applied
        self.kept: dict[int, CommandRecord] = {}
        """The originals of unread commands that have changed, by index."""
        self.drawn = 0
        """The index of the last command read. Written by the reader, read by the machine."""
        self.ended = False

    def records(self) -> Iterator[CommandRecord]:
        kept = self.kept
        for number, part in self.parts.items():
            # Copy the part before listing ``kept``: a command enters ``kept`` before it leaves its part, so none is
            # missed.
            resident = part.copy()
            removed = [index for index in list(kept) if index >> INDEX_BITS == number]
            for index in sorted({*resident, *removed}):
                if index > self.last_index:
                    return
                record = record_of(resident[index]) if index in resident else kept[index]
                record = kept.pop(index, record)
                self.drawn = index  # Set last: until then the machine must keep making a copy.
                yield record


class Captures:
    """The open captures of one state. Used on the machine's thread only."""

    __slots__ = ("active",)

    def __init__(self) -> None:
        self.active: list[Capture] = []
        """Checked before every change, and usually empty."""

    def take(self, by_index: RecordsByIndex, last_applied: int) -> Capture:
        capture = Capture(by_index, last_applied)
        self.active = [each for each in self.active if not each.ended]
        self.active.append(capture)
        return capture

    def keep(self, command: CommandRecord) -> None:
        """Copy a command that is about to change, for each capture that has yet to read it."""
        index = command.index
        ended = False
        for capture in self.active:
            if capture.ended:
                ended = True
            elif index not in capture.parts.get(index >> INDEX_BITS, ()):
                continue  # It was not resident, and may have come back from the archive for a redrive.
            elif capture.drawn < index <= capture.last_index and index not in capture.kept:
                capture.kept[index] = record_of(command)
        if ended:
            self.active = [each for each in self.active if not each.ended]
