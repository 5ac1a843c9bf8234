"""Measures for how long the due commands of a resource have not advanced. No I/O, and no clock.

The age of a command proves nothing, because a large backlog takes long to drain. Nor does the resource's throughput,
because one command can be stuck while all others succeed. So each command is judged by itself:

- A command that waits for its turn advances whenever a command *ahead* of it ends: an earlier one of its lane, or one
  that was due no later. Commands that overtake it do not count.
- A command whose turn has come advances only by ending. Further attempts do not count, or a command that always fails,
  or always kills its process, would look busy for ever.

All times come from log entries, which every node applies, and applies again after a restart. A new leader therefore
arrives at the same result as the old one. The exception is a command whose history is full: see ``_last_run``.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable, Sequence
from operator import itemgetter
from typing import NamedTuple

from ..state.bookkeeping import HISTORY_ROWS_MAX
from ..state.command_state import CommandState
from ..state.record import AT_REST, CommandRecord
from .facts import Waiting

PRECISION = 100
"""Waits are exact to one part in this many of ``stall_after``, so that prompt endings need not be recorded."""
ENDINGS_KEPT = 1000
KEEPS_FAILING_FROM = 3
"""Before this attempt, a due retry counts as waiting for its turn, because it may have to pass a long backlog again."""
LONG_HISTORY = HISTORY_ROWS_MAX // 2
CRASH_LOOP_TERMS = 3
"""A command that has seen this many elections gets no benefit of the doubt for the time before a snapshot."""


class Run(NamedTuple):
    """When a command was submitted, redriven or resolved, and the times of its first attempts since then."""

    opened_ns: int
    attempts: list[int]
    guessed: bool


class Progress:
    """When the commands of one resource have ended, and when its last pause did."""

    def __init__(self, stall_after_ns: int) -> None:
        self._grain_ns = stall_after_ns // PRECISION
        self.resumed_ns = 0
        self.ended_ns = 0
        """The last time at which an attempt ended its command."""
        self._endings: list[tuple[int, int]] = []
        """Pairs of the time at which such a command was due, and the time at which it ended. Both are ascending."""
        self._lanes: dict[tuple[str, bool], tuple[int, int]] = {}
        """The position and the time of each lane's last ending.

        Commands that were never attempted have a slot of their own, since they may have been anywhere in the lane.
        """
        self.runs: dict[CommandRecord, Run] = {}
        """The runs of the commands whose history is long, and may lose their first attempts."""

    def keep_run(self, command: CommandRecord) -> None:
        if command.state in AT_REST:
            self.runs.pop(command, None)
        elif not (run := _last_run(command)).guessed and len(run.attempts) == KEEPS_FAILING_FROM:
            self.runs[command] = run

    def run_of(self, command: CommandRecord) -> Run:
        run = _last_run(command)
        return self.runs.get(command, run) if run.guessed else run

    def record(self, changed: Sequence[CommandRecord], pending: Collection[CommandRecord]) -> None:
        """Note the endings among the commands that one entry has changed."""
        time_ns = changed[0].rows[-1].time_ns if changed[0].rows else 0
        if any(map(_has_run_to_its_end, changed)):
            self.ended_ns = max(self.ended_ns, time_ns)
        old_ns = time_ns - self._grain_ns
        for command in [each for each in changed if each.submitted_ns < old_ns and each.state in AT_REST]:
            if command.lane:
                self._lanes[command.lane, command.attempt > 0] = command.lane_position, time_ns
            if _has_run_to_its_end(command):
                self._add_ending(max(command.submitted_ns, command.not_before_ns))
        if len(self._lanes) > 4 * len(pending):
            waiting = {each.lane for each in pending}
            self._lanes = {key: last for key, last in self._lanes.items() if key[0] in waiting}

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

    def lane_moved_ns(self, command: CommandRecord) -> int:
        """The last time at which an earlier command of this one's lane ended."""
        lasts = (self._lanes.get((command.lane, attempted), (0, 0)) for attempted in (False, True))
        return max((time_ns for position, time_ns in lasts if position < command.lane_position), default=0)


class WaitSearch:
    """Finds the command that has not advanced for longest, among those that :meth:`visit` gets in their lanes' order.

    ``interval_ns`` is the rate limit's time between attempts. ``snapshot_ns`` is the time of the snapshot that this
    node has loaded. It knows few endings and no pause from before, and so assumes that work advanced until then.
    """

    def __init__(self, progress: Progress, *, interval_ns: int, snapshot_ns: int, term: int) -> None:
        self._progress = progress
        self._interval_ns = interval_ns
        self._snapshot_ns = snapshot_ns
        self._term = term
        self._lanes: set[str] = set()
        self.longest: Waiting | None = None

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
        progress = self._progress
        opened_ns, attempts, _ = progress.run_of(command)
        due_ns = max(opened_ns, command.not_before_ns, progress.resumed_ns, progress.lane_moved_ns(command))
        if len(attempts) >= KEEPS_FAILING_FROM:
            # Its earlier retries may have waited for their turn, and that was not its fault while the line moved.
            *_, retried_ns, failing_ns = attempts
            return max(due_ns, attempts[0], min(progress.line_moved_ns(retried_ns), failing_ns))
        assumed_ns = self._snapshot_ns if self._term < command.term + CRASH_LOOP_TERMS else 0
        if attempts and (command.state is CommandState.DISPATCHED or command.next_try_ns > now_ns):
            own_ns = attempts[-1]
        else:
            joined_ns = max(due_ns, command.next_try_ns, *attempts)
            own_ns = max(joined_ns, progress.line_moved_ns(joined_ns), assumed_ns) + self._interval_ns
        # If nothing at all ends, then a command does not advance by being started, or by going back into the line.
        return max(due_ns, min(own_ns, max(due_ns, progress.ended_ns, assumed_ns) + self._interval_ns))


def _has_run_to_its_end(command: CommandRecord) -> bool:
    """Whether an attempt has ended the command. An operator or a deadline can end commands while nothing works."""
    return command.state in AT_REST and len(command.rows) > 1 and command.rows[-2].state == CommandState.DISPATCHED


def _last_run(command: CommandRecord) -> Run:
    rows = command.history
    start = next((at + 1 for at in reversed(range(len(rows) - 1)) if rows[at].state in AT_REST), 0)
    attempts = {row.attempt: row.time_ns for row in reversed(rows[start:]) if row.state == CommandState.DISPATCHED}
    times = sorted(attempts.values())[:KEEPS_FAILING_FROM]
    # A long history loses its oldest rows, except the submission. The first attempts must not move forward with them,
    # so a node that has not seen them assumes the earliest time. That happens after a snapshot, or if it applied the
    # whole history at once. It may then report the command too soon, but not late.
    guessed = len(times) == KEEPS_FAILING_FROM and not start and min(attempts) > 1
    return Run(rows[start].time_ns, [rows[0].time_ns] * len(times) if guessed else times, guessed)
