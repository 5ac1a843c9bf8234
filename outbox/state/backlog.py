"""Running totals over the unfinished commands of one resource, so that status and admission need no scan.

They are derived from the commands, and rebuilt when a snapshot is loaded.
"""

from bisect import bisect_left, bisect_right, insort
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
class ScheduledLane:
    """The scheduled commands of a lane, and the other commands behind them."""

    positions: list[int] = field(default_factory=list)
    """The lane positions of the scheduled commands, ascending."""
    behind: list[tuple[int, int, int]] = field(default_factory=list)
    """For each of them: the number, the payload bytes and the load of the commands between it and the next one."""
    load: int = 0
    """The sum of those loads."""

    def add(self, at: int, commands: int, payload_bytes: int, load: int) -> None:
        before = self.behind[at]
        self.behind[at] = before[0] + commands, before[1] + payload_bytes, before[2] + load


@dataclass(slots=True)
class Backlog:
    """The totals of one resource. Each command is of one of three kinds.

    A command that was not yet due when it was submitted counts as *scheduled*, even after it has become due. Any other
    command is *behind* while a scheduled one is ahead of it in its lane, and otherwise it is *due*.
    """

    payload_bytes: int = 0
    """The payload bytes of the due commands."""
    lanes: dict[str, int] = field(default_factory=dict)
    """The load of the due commands, by lane. The lane "" has the commands without a lane."""
    scheduled: int = 0
    scheduled_bytes: int = 0
    behind: int = 0
    behind_bytes: int = 0
    scheduled_lanes: dict[str, ScheduledLane] = field(default_factory=dict)
    due_times: dict[int, list[int]] = field(default_factory=dict)
    """The sorted not-before times of the scheduled commands, by period."""
    attempted: dict[int, CommandRecord] = field(default_factory=dict)
    """The commands that are dispatched or in doubt, by index."""

    @property
    def all_bytes(self) -> int:
        return self.payload_bytes + self.scheduled_bytes + self.behind_bytes

    @classmethod
    def of(cls, pending: Iterable[CommandRecord]) -> Backlog:
        """The totals of these commands, which must be in the order of their lane positions."""
        backlog = cls()
        for command in pending:
            backlog.count(command, 1)
            backlog.track(command)
        return backlog

    def count(self, command: CommandRecord, sign: int) -> None:
        """Add an unfinished command to the totals, or with a ``sign`` of -1 remove it.

        A scheduled command can be added only at the end of its lane.
        """
        if command.not_before_ns <= command.submitted_ns:
            self.count_unscheduled((command,), sign)
        elif sign:
            self.scheduled += sign
            self.scheduled_bytes += sign * len(command.payload)
            self._count_time(command.not_before_ns, sign)
            if command.lane:
                (self._enter_lane if sign > 0 else self._leave_lane)(command.lane, command.lane_position)

    def count_unscheduled(self, commands: Iterable[CommandRecord], sign: int) -> None:
        """:meth:`count` for commands that are known not to be scheduled."""
        lanes, scheduled_lanes, payload_bytes = self.lanes, self.scheduled_lanes, 0
        for command in commands:
            lane, size = command.lane, len(command.payload)
            if lane in scheduled_lanes and self._count_behind(scheduled_lanes[lane], command, sign):
                continue
            payload_bytes += size
            if load := lanes.get(lane, 0) + (sign if size < COMMAND_BYTES else sign * load_of(size)):
                lanes[lane] = load
            elif sign:
                del lanes[lane]
        self.payload_bytes += sign * payload_bytes

    def _count_behind(self, lane: ScheduledLane, command: CommandRecord, sign: int) -> bool:
        """Returns False, and counts nothing, if the command is ahead of all scheduled commands of its lane."""
        if ahead := bisect_left(lane.positions, command.lane_position):
            size, load = sign * len(command.payload), sign * load_of(len(command.payload))
            lane.add(ahead - 1, sign, size, load)
            lane.load += load
            self.behind += sign
            self.behind_bytes += size
        return ahead > 0

    def _enter_lane(self, name: str, position: int) -> None:
        lane = self.scheduled_lanes.get(name) or self.scheduled_lanes.setdefault(name, ScheduledLane())
        lane.positions.append(position)
        lane.behind.append((0, 0, 0))

    def _leave_lane(self, name: str, position: int) -> None:
        """The commands behind the one that leaves now wait for the previous scheduled one, or else they are due."""
        lane = self.scheduled_lanes[name]
        at = bisect_left(lane.positions, position)
        del lane.positions[at]
        commands, payload_bytes, load = lane.behind.pop(at)
        if at:
            lane.add(at - 1, commands, payload_bytes, load)
        elif commands:
            lane.load -= load
            self.behind -= commands
            self.behind_bytes -= payload_bytes
            self.payload_bytes += payload_bytes
            self.lanes[name] = self.lanes.get(name, 0) + load
        if not lane.positions:
            del self.scheduled_lanes[name]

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
        """The load of the due commands, up to ``total_max``. A lane adds at most ``lane_max``."""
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
