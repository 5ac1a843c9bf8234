"""Running totals over the unfinished commands of one resource, so that status and admission need no scan.

They are derived from the commands, and rebuilt when a snapshot is loaded.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import attrgetter

from .codec import Enqueued
from .command_state import CommandState
from .record import CommandRecord

OUTCOME_OPEN = frozenset({CommandState.DISPATCHED, CommandState.IN_DOUBT})
COMMAND_BYTES = 4096
_PERIOD_NS = 1 << 40
"""Due times are grouped into periods of about 18 minutes, so that adding or removing one moves few others."""


def load_of(size: int) -> int:
    """The *load* of a command is one, plus one for each ``COMMAND_BYTES`` of its payload."""
    return 1 + size // COMMAND_BYTES


@dataclass(slots=True)
class Backlog:
    """The totals of one resource.

    A command that was not yet due when it was submitted counts as *scheduled*, even after it has become due.
    """

    payload_bytes: int = 0
    """The payload bytes of the commands that are not scheduled."""
    lanes: dict[str, int] = field(default_factory=dict)
    """The load of the commands that are not scheduled, by lane. The lane "" has the commands without a lane."""
    scheduled: int = 0
    scheduled_bytes: int = 0
    due_times: dict[int, list[int]] = field(default_factory=dict)
    """The sorted not-before times of the scheduled commands, by period."""
    attempted: dict[int, CommandRecord] = field(default_factory=dict)
    """The commands that are dispatched or in doubt, by index."""

    def count(self, command: CommandRecord, sign: int) -> None:
        """Add an unfinished command to the totals, or with a ``sign`` of -1 remove it."""
        if command.not_before_ns > command.submitted_ns:
            self.scheduled += sign
            self.scheduled_bytes += sign * len(command.payload)
            self._count_time(command.not_before_ns, sign)
        else:
            self.count_due((command,), sign)

    def count_due(self, commands: Iterable[CommandRecord], sign: int) -> None:
        """:meth:`count` for commands that are known not to be scheduled."""
        lanes, payload_bytes = self.lanes, 0
        for command in commands:
            lane, size = command.lane, len(command.payload)
            payload_bytes += size
            if load := lanes.get(lane, 0) + (sign if size < COMMAND_BYTES else sign * load_of(size)):
                lanes[lane] = load
            elif sign:
                del lanes[lane]
        self.payload_bytes += sign * payload_bytes

    def _count_time(self, time_ns: int, sign: int) -> None:
        times = self.due_times.setdefault(time_ns // _PERIOD_NS, [])
        if sign > 0:
            insort(times, time_ns)
        elif sign < 0:
            del times[bisect_right(times, time_ns) - 1]
        if not times:
            del self.due_times[time_ns // _PERIOD_NS]

    def not_yet_due(self, now_ns: int) -> tuple[int, int | None]:
        """The number of commands whose not-before time is still ahead, and the earliest of these times."""
        period = now_ns // _PERIOD_NS
        current = self.due_times.get(period, [])
        later = [times for each, times in self.due_times.items() if each > period]
        later.append(current[bisect_right(current, now_ns) :])
        return sum(map(len, later)), min((times[0] for times in later if times), default=None)

    def load(self, lane_max: int, total_max: int) -> int:
        """The load of the commands that are not scheduled, up to ``total_max``. A lane adds at most ``lane_max``."""
        if len(self.lanes) >= total_max:
            return total_max
        loads = [load if load < lane_max or not lane else lane_max for lane, load in self.lanes.items()]
        return min(sum(loads), total_max)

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


@dataclass(slots=True)
class Unplaced:
    """Totals over what a state machine has enqueued, for as long as that waits among the follow-ups."""

    commands: dict[tuple[str, bool], tuple[int, int]] = field(default_factory=dict)
    """The number of commands and their payload bytes, by resource and by whether they are scheduled."""
    cancellations: dict[str, int] = field(default_factory=dict)
    """The number of cancellations, by operation id."""

    def count(self, enqueued: Enqueued, sign: int) -> None:
        if enqueued.cancels:
            if count := self.cancellations.pop(enqueued.id, 0) + sign:
                self.cancellations[enqueued.id] = count
            return
        key = enqueued.resource, enqueued.not_before_ns > enqueued.time_ns
        count, size = self.commands.pop(key, (0, 0))
        if count + sign:
            self.commands[key] = count + sign, size + sign * len(enqueued.payload)
