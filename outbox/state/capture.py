"""A copy-on-write view of the commands, which another thread can read while the machine continues.

Copying all commands would block the loop for 0.1 s per 100,000. Instead, the machine saves a copy of a command just
before changing it. The reader first reads the live command and then prefers the saved copy, if there is one. So the
reader never uses a command that changed while it was being read.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from .record import CommandRecord
from .tables import INDEX_BITS, RecordsByIndex


def record_of(command: CommandRecord) -> CommandRecord:
    """An independent copy of the command. Only the history list needs copying, because other values are immutable."""
    return replace(command, rows=command.rows[:])


class Capture:
    __slots__ = ("drawn", "ended", "kept", "last_index", "parts")

    def __init__(self, by_index: RecordsByIndex, last_applied: int) -> None:
        self.parts = dict(by_index.parts)
        self.last_index = last_applied
        self.kept: dict[int, CommandRecord] = {}
        """Copies of commands as they were when the capture began, by index. Only changed, unread commands have one."""
        self.drawn = 0
        """The index of the last command read. Written by the reader, read by the machine."""
        self.ended = False

    def records(self) -> Iterator[CommandRecord]:
        kept = self.kept
        for number, part in self.parts.items():
            # Copy this shard of the table before listing ``kept``. The machine saves a command in ``kept`` before it
            # removes the command from the shard, so in this order no command is missed.
            resident = part.copy()
            removed = [index for index in list(kept) if index >> INDEX_BITS == number]
            for index in sorted({*resident, *removed}):
                if index > self.last_index:
                    return
                record = record_of(resident[index]) if index in resident else kept[index]
                record = kept.pop(index, record)
                # Advance this last, because the machine stops saving copies of the commands up to this index.
                self.drawn = index
                yield record


class Captures:
    """The copy-on-write views of one state that are still being read. Used on the machine's thread only."""

    __slots__ = ("active",)

    def __init__(self) -> None:
        self.active: list[Capture] = []
        """The captures in progress. This list is checked before every change to a command, and is usually empty."""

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
                # The command was not in memory when the capture began. A redrive may have fetched it from the archive
                # since.
                continue
            elif capture.drawn < index <= capture.last_index and index not in capture.kept:
                capture.kept[index] = record_of(command)
        if ended:
            self.active = [each for each in self.active if not each.ended]
