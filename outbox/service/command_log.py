"""Logs one line per command that finishes or goes in doubt.

The node that leads when the outcome is applied writes it, so around a failover a line may be missing or repeated.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from enum import StrEnum
from itertools import batched
from typing import Any

from ...base.logs import get_logger
from ...base.redaction import code_in
from ...base.values import suggested
from ...raft.core.events import Role
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from .. import failures
from ..state.changes import Changes
from ..state.command_state import CommandState
from ..state.follow_ups import origin_of
from ..state.on_end import is_timer
from ..state.record import CommandRecord

LINES_A_TURN = 64
"""How many lines are written in one turn of the loop, unless thousands wait."""
WAITING_MAX = 20_000
"""Lines buffered for a slow log. Further lines are dropped and counted."""
LINES_A_SECOND = 100
"""The rate limit for successes with ``Lines.SOME``. A line costs the loop about 35 microseconds."""
LINES_AT_ONCE = 1000
"""How many lines may be written in a burst before ``LINES_A_SECOND`` applies."""
IDS_A_LINE = 128
"""Commands that were cancelled before any attempt count towards that limit too, and beyond it so many share a line."""
GATHER_S = 0.05
"""How long the line of a success waits for others. Written at once, it would delay the caller's next command."""
REPORT_INTERVAL_NS = 10_000_000_000
"""How often the number of dropped lines is logged."""

_LOG = get_logger("fencepost.commands")
_CANCELLED = CommandState.CANCELLED


class Lines(StrEnum):
    """The values of ``node.log_commands``."""

    ALL = "all"
    SOME = "some"
    """Every unsuccessful command, and successes up to a rate limit."""
    UNSUCCESSFUL = "unsuccessful"
    NONE = "none"


class CommandLog(LoopObserver):
    """Buffers lines during a turn and writes them after it."""

    def __init__(self, loop: RaftLoop, lines: Lines, is_replaced: Callable[[str], bool] = lambda name: False) -> None:
        """``is_replaced`` says whether the rebuild of a delivery does a command's work again."""
        self._loop, self._is_replaced = loop, is_replaced
        self._lines = lines
        self._waiting: deque[dict[str, Any]] = deque()
        self._is_due = False
        self._allowed = float(LINES_AT_ONCE)
        self._allowed_at = loop.now()
        self._replayed_to = loop.raft.commit_index
        """A restart applies the entries up to this index again. Their endings are no news."""
        self._left_out = 0
        self._reported_at = loop.now() - REPORT_INTERVAL_NS

    def commands_changed(self, changes: Changes) -> None:
        lines = self._lines
        if lines is Lines.NONE or self._loop.raft.role is not Role.LEADER:
            return
        now = self._loop.now()
        self._allowed = min(self._allowed + (now - self._allowed_at) / 1e9 * LINES_A_SECOND, LINES_AT_ONCE)
        self._allowed_at = now
        limited, unwanted, succeeded = lines is Lines.SOME, lines is Lines.UNSUCCESSFUL, CommandState.SUCCEEDED
        cancelled: defaultdict[str, list[str]] = defaultdict(list)
        for command in changes.settled:
            is_unattempted = limited and command.state is _CANCELLED and not command.attempt
            success = command.state is succeeded or _is_cancelled_timer(command.state, command.resource, command.effect)
            if (success and unwanted) or command.rows[-1].index <= self._replayed_to:
                continue
            if is_unattempted and self._allowed < 1 and not success:
                cancelled[command.resource].append(command.operation_id)
            elif (success and limited and self._allowed < 1) or len(self._waiting) >= WAITING_MAX:
                self._left_out += 1
                if self._left_out == 1:
                    self._report_skipped(now)
            else:
                self._allowed -= (success and limited) or is_unattempted
                self._keep(command)
        for resource, ids in cancelled.items():
            for part in batched(ids, IDS_A_LINE, strict=False):
                _LOG.warning("commands_cancelled", resource=resource, ids=list(part))
        self._report_skipped(now)

    def _keep(self, command: CommandRecord) -> None:
        """Format the line now, because the command may be redriven before it is written."""
        line, traceback = line_of(command), failures.take(command.operation_id)
        if command.state is not CommandState.SUCCEEDED and self._is_replaced(command.operation_id):
            line["replaced"] = True
            line.pop("next_step", None)
        if traceback and _needs_a_person(line):
            line["exception"] = traceback
        self._waiting.append(line)
        # Write the lines later, so that this turn's replies are sent first.
        if command.state is not CommandState.SUCCEEDED:
            self._write_soon()
        elif len(self._waiting) == 1:
            self._loop.event_loop.call_later(GATHER_S, self._loop.guarded(self._write_soon))

    def _write_soon(self) -> None:
        if not self._is_due:
            self._is_due = True
            self._loop.soon(self._write)

    def _write(self) -> None:
        self._is_due = False
        # A cancellation of many commands adds hundreds of lines in each turn, and none of them may be dropped.
        for _ in range(min(max(LINES_A_TURN, len(self._waiting) // 32), len(self._waiting))):
            _write(self._waiting.popleft())
        if self._waiting:
            self._write_soon()

    def _report_skipped(self, now: int) -> None:
        if self._left_out and now - self._reported_at >= REPORT_INTERVAL_NS:
            _LOG.info("commands_left_out", lines=self._left_out)
            self._left_out, self._reported_at = 0, now

    def stopped(self) -> None:
        while self._waiting:
            _write(self._waiting.popleft())
        self._report_skipped(self._reported_at + REPORT_INTERVAL_NS)


def line_of(command: CommandRecord) -> dict[str, Any]:
    """The fields of a command's log line. Those ending in ``_s`` are the seconds of cluster time in each state."""
    spent = seconds_by_state(command)
    return {
        "id": command.operation_id,
        **({"follows": origin} if (origin := origin_of(command)) else {}),
        "resource": command.resource,
        "effect": command.effect,
        "lane": command.lane,
        "state": command.state.value,
        **({"cancel_requested": True} if command.cancel_ns else {}),
        "index": command.index,
        "attempts": command.attempt,
        "failures": command.failures,
        "token": "" if command.token is None else str(command.token),
        "error": code_in(command.error),
        **({"next_step": suggested("command show", command.operation_id)} if command.error else {}),
        **{f"{state.value.replace('-', '_')}_s": round(seconds, 6) for state, seconds in spent.items()},
        "total_s": round(max(command.rows[-1].time_ns - command.submitted_ns, 0) / 1e9, 6),
    }


def seconds_by_state(command: CommandRecord) -> dict[CommandState, float]:
    """The time that the command spent in each earlier state.

    If rows were trimmed from a long history, their time is added to the last state before the gap.
    """
    spent: dict[CommandState, float] = {}
    rows = command.history
    for position in range(len(rows) - 1):
        state = CommandState(rows[position].state)
        seconds = max(rows[position + 1].time_ns - rows[position].time_ns, 0) / 1e9
        spent[state] = spent.get(state, 0.0) + seconds
    return spent


def _is_cancelled_timer(state: str, resource: str, effect: str) -> bool:
    """Most timers end like this, so it is logged as a success is."""
    return state == CommandState.CANCELLED and is_timer(resource, effect)


def _needs_a_person(line: dict[str, Any]) -> bool:
    """A failure is an answer, which a follow-up can report. Nothing reports the failure of the follow-up itself."""
    state = "" if "replaced" in line else line["state"]
    return state in (CommandState.DEAD, CommandState.IN_DOUBT) or (state == CommandState.FAILED and "follows" in line)


def _write(line: dict[str, Any]) -> None:
    if line["state"] == CommandState.SUCCEEDED.value or _is_cancelled_timer(
        line["state"], line["resource"], line["effect"]
    ):
        _LOG.info("command finished", **line)
    else:
        event = "command_in_doubt" if line["state"] == CommandState.IN_DOUBT.value else "command finished"
        (_LOG.error if _needs_a_person(line) else _LOG.warning)(event, **line)
