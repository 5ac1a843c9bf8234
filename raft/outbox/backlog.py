"""Running totals over the unfinished commands of one resource, so that status and admission need no scan.

They are derived from the commands, and rebuilt when a snapshot is loaded.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from operator import attrgetter

from ..core.command_state import CommandState
from .record import CommandRecord

OUTCOME_OPEN = frozenset({CommandState.DISPATCHED, CommandState.IN_DOUBT})


@dataclass(slots=True)
class Backlog:
    """The totals of one resource.

    A command that was not yet due when it was submitted counts as *scheduled*, even after it has become due.
    """

    payload_bytes: int = 0
    """The payload bytes of the commands that are not scheduled."""
    scheduled: int = 0
    scheduled_bytes: int = 0
    attempted: dict[int, CommandRecord] = field(default_factory=dict)
    """The commands that are dispatched or in doubt, by index."""

    def count(self, command: CommandRecord, sign: int) -> None:
        """Add an unfinished command to the totals, or with a ``sign`` of -1 remove it."""
        if command.not_before_ns > command.submitted_ns:
            self.scheduled += sign
            self.scheduled_bytes += sign * len(command.payload)
        else:
            self.payload_bytes += sign * len(command.payload)

    def track(self, command: CommandRecord) -> None:
        """Add the command to ``attempted`` or remove it from there. Call this after the command's state has changed."""
        if command.state in OUTCOME_OPEN:
            self.attempted[command.index] = command
        else:
            self.attempted.pop(command.index, None)

    def in_state(self, state: CommandState) -> list[CommandRecord]:
        """The commands of ``attempted`` that are in this state, sorted by lane position."""
        return sorted(
            [each for each in self.attempted.values() if each.state is state], key=attrgetter("lane_position")
        )
