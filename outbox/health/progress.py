"""Measures for how long the due commands of a resource have not advanced. No I/O, and no clock.

The age of a command proves nothing, because a large backlog takes long to drain. Nor does the resource's throughput,
because one command can be stuck while all others succeed. So each command is judged by itself:

- A command that waits for its turn advances whenever a command *ahead* of it ends: an earlier one of its lane, or one
  that was due no later. Commands that overtake it do not count.
- A command whose turn has come advances only by ending. Further attempts do not count, or a command that always fails,
  or always kills its process, would look busy for ever.

All times come from log entries, which every node applies, and applies again after a restart. A new leader therefore
arrives at the same result as the old one. The exception is a node that has loaded a snapshot: see :class:`WaitSearch`.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from operator import itemgetter

from ..state.command_state import CommandState
from ..state.record import AT_REST, CommandRecord, HistoryRow
from ..state.runs import ATTEMPTS_NOTED, Run, run_in_history
from .facts import Waiting

PRECISION = 100
"""Waits are exact to one part in this many of ``stall_after``, so that prompt endings need not be recorded."""
ENDINGS_KEPT = 1000
KEEPS_FAILING_FROM = ATTEMPTS_NOTED
"""Before this attempt, a due retry counts as waiting for its turn, because it may have to pass a long backlog again."""
CRASH_LOOP_TERMS = 3
"""A command that has seen this many elections gets no benefit of the doubt for the time before a snapshot."""
RATE_RESTARTS = 3
"""Each new leader starts the rate limit's interval again. This is excused so often, or restarts could hide any wait."""


class ResourceProgress:
    """When the commands of one resource have ended."""

    def __init__(self, stall_after_ns: int) -> None:
        self._grain_ns = stall_after_ns // PRECISION
        self.ended_ns = 0
        """The last time at which an attempt ended its command."""
        self._endings: list[tuple[int, int]] = []
        """Pairs of the time at which such a command was due, and the time at which it ended. Both are ascending."""
        self._lanes: dict[tuple[str, bool], list[tuple[int, int]]] = {}
        """For each lane, pairs of the position of a command that has ended, and the time. Both are ascending.

        An attempt ends only the first command of a lane, but an operator or a deadline can end any. The commands that
        were dead letters until then are kept apart, under the lane and True, because not every lane waits for them.
        """

    def record(self, changed: Sequence[CommandRecord], index: int, pending: Collection[CommandRecord]) -> None:
        """Note the endings among the commands that the entry at ``index`` has changed.

        Later entries of the same batch may have changed them again, so their histories are read only up to that index.
        """
        if all(each.state is CommandState.CANCELLED and len(each.rows) == 2 for each in changed):
            # Of the waiting commands that one entry has cancelled, only the first of each lane makes a difference.
            changed = list({each.lane: each for each in sorted(changed, key=lambda each: -each.index)}.values())
        rows = _rows_until(changed[0], index)
        time_ns = rows[-1].time_ns if rows else 0
        if any(_has_run_to_its_end(_rows_until(each, index)) for each in changed):
            self.ended_ns = max(self.ended_ns, time_ns)
        old_ns = time_ns - self._grain_ns
        for command in [each for each in changed if each.submitted_ns < old_ns]:
            rows = _rows_until(command, index)
            if command.lane and _has_ended(rows):
                # A redrive may have moved the command to the end of its lane since then.
                position = command.lane_position if command.lane_position <= index else command.index
                lane = command.lane, rows[-2].state == CommandState.DEAD
                self._add_lane_ending(lane, position, time_ns, by_attempt=_has_run_to_its_end(rows))
            if _has_run_to_its_end(rows):
                self._add_ending(max(command.submitted_ns, command.not_before_ns))
        if len(self._lanes) > 4 * len(pending):
            waiting = {each.lane for each in pending}
            self._lanes = {lane: endings for lane, endings in self._lanes.items() if lane[0] in waiting}

    def recall(self, due_ns: int, ended_ns: int) -> None:
        """Note an ending from a snapshot, unless a later one is known."""
        if ended_ns > self.ended_ns:
            self.ended_ns = ended_ns
            self._add_ending(due_ns)

    def _add_lane_ending(self, lane: tuple[str, bool], position: int, time_ns: int, *, by_attempt: bool) -> None:
        endings = self._lanes.setdefault(lane, [])
        while endings and (endings[-1][0] >= position or by_attempt):
            endings.pop()
        endings.append((position, time_ns))
        if len(endings) > ENDINGS_KEPT:
            # Merge the two oldest pairs. A command between them is then reported later, rather than too early.
            endings[:2] = [(endings[0][0], endings[1][1])]

    def _add_ending(self, due_ns: int) -> None:
        endings = self._endings
        while endings and endings[-1][0] >= due_ns:
            endings.pop()
        if not endings or endings[-1][1] + self._grain_ns < self.ended_ns:
            endings.append((due_ns, self.ended_ns))
            del endings[:-ENDINGS_KEPT]

    def line_moved_ns(self, joined_ns: int) -> int:
        """The last time at which a command ended that was due by ``joined_ns``."""
        position = bisect_right(self._endings, joined_ns, key=itemgetter(0))
        return self._endings[position - 1][1] if position else 0

    def lane_moved_ns(self, command: CommandRecord, *, by_dead_letter: bool = False) -> int:
        """The last time at which an earlier command of this one's lane ended, or an earlier dead letter was settled."""
        endings = self._lanes.get((command.lane, by_dead_letter), ())
        position = bisect_left(endings, command.lane_position, key=itemgetter(0))
        return endings[position - 1][1] if position else 0


@dataclass(kw_only=True)
class WaitSearch:
    """Finds the command that has not advanced for longest, among those that :meth:`visit` gets in lane order."""

    progress: ResourceProgress
    runs: Mapping[int, Run]
    term: int
    resumed_ns: int
    """When the resource's last pause ended."""
    dead_blocks: bool
    """Whether a lane waits for its dead letters."""
    interval_ns: int
    """The rate limit's time between attempts."""
    limited_ns: int
    """When this leader began to count attempts for the rate limit."""
    snapshot_ns: int
    """The time of the snapshot that this node has loaded. It knows only some endings from before, and so assumes that
    the line moved until then.
    """
    longest: Waiting | None = None
    _lanes: set[str] = field(default_factory=set)

    def visit(self, commands: Iterable[CommandRecord], now_ns: int) -> None:
        for command in commands:
            # A command in doubt waits for a person, and is not due. The next one of its lane is.
            if command.state in AT_REST or command.lane in self._lanes:
                continue
            if command.lane:
                self._lanes.add(command.lane)  # The rest of the lane advances, or is excused, with this command.
            before_ns = self.longest.since_ns if self.longest else now_ns
            if command.submitted_ns >= before_ns or command.not_before_ns >= before_ns:
                continue
            if (since_ns := self.since_ns(command, now_ns)) < before_ns:
                self.longest = Waiting(command, since_ns)

    def since_ns(self, command: CommandRecord, now_ns: int) -> int:
        """The time since which an unfinished command, the first of its lane, has not advanced."""
        progress = self.progress
        opened_ns, attempts = self.runs.get(command.index) or run_in_history(command)
        due_ns = max(opened_ns, command.not_before_ns, self.resumed_ns, progress.lane_moved_ns(command))
        if self.dead_blocks:
            due_ns = max(due_ns, progress.lane_moved_ns(command, by_dead_letter=True))
        if len(attempts) >= KEEPS_FAILING_FROM:
            # Its earlier retries may have waited for their turn, and that was not its fault while the line moved.
            *_, retried_ns, failing_ns = attempts
            return max(due_ns, attempts[0], min(max(progress.line_moved_ns(retried_ns), self.snapshot_ns), failing_ns))
        assumed_ns = self.snapshot_ns if self.term < command.term + CRASH_LOOP_TERMS else 0
        if attempts and (command.state is CommandState.DISPATCHED or command.next_try_ns > now_ns):
            own_ns = attempts[-1]
        else:
            joined_ns = max(due_ns, command.next_try_ns, *attempts)
            own_ns = self._after_rate(max(joined_ns, progress.line_moved_ns(joined_ns), assumed_ns))
        # If nothing at all ends, then a command does not advance by being started, or by going back into the line.
        return max(due_ns, min(own_ns, self._after_rate(max(due_ns, progress.ended_ns, assumed_ns))))

    def _after_rate(self, moved_ns: int) -> int:
        """When the rate limit lets the next command start at the latest, if the line has moved at this time."""
        return max(moved_ns, min(self.limited_ns, moved_ns + RATE_RESTARTS * self.interval_ns)) + self.interval_ns


def _rows_until(command: CommandRecord, index: int) -> Sequence[HistoryRow]:
    rows = command.rows
    return [each for each in rows if each.index <= index] if rows and rows[-1].index > index else rows


def _has_ended(rows: Sequence[HistoryRow]) -> bool:
    """Whether the last row is an ending, and not only a note on a command that had ended before."""
    return len(rows) > 1 and rows[-1].state in AT_REST and rows[-1].state != rows[-2].state


def _has_run_to_its_end(rows: Sequence[HistoryRow]) -> bool:
    """Whether an attempt has ended the command. An operator or a deadline can end commands while nothing works."""
    return len(rows) > 1 and rows[-1].state in AT_REST and rows[-2].state == CommandState.DISPATCHED
