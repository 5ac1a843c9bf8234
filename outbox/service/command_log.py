"""Logs one line per finished command.

The node that leads when the outcome is applied writes it, so around a failover a line may be missing or repeated.
"""

from __future__ import annotations

from collections import deque
from enum import StrEnum
from typing import Any

from ...base.logs import get_logger
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..state.changes import Changes
from ..state.command_state import CommandState
from ..state.record import TERMINAL, CommandRecord

LINES_A_TURN = 64
"""The most lines that are written in one turn of the loop."""
WAITING_MAX = 20_000
"""Lines buffered for a slow log. Further lines are dropped and counted."""
LINES_A_SECOND = 100
"""The rate limit for successes with ``Lines.SOME``. A line costs the loop about 35 microseconds."""
LINES_AT_ONCE = 1000
"""How many lines may be written in a burst before ``LINES_A_SECOND`` applies."""
REPORT_INTERVAL_NS = 10_000_000_000
"""How often the number of dropped lines is logged."""

_LOG = get_logger("fencepost.commands")


class Lines(StrEnum):
    """The values of ``node.log_commands``."""

    ALL = "all"
    SOME = "some"
    """Every unsuccessful command, and successes up to a rate limit."""
    UNSUCCESSFUL = "unsuccessful"
    NONE = "none"


class CommandLog(LoopObserver):
    """Buffers lines during a turn and writes them after it."""

    def __init__(self, loop: RaftLoop, lines: Lines) -> None:
        self._loop = loop
        self._lines = lines
        self._waiting: deque[dict[str, Any]] = deque()
        self._allowed = float(LINES_AT_ONCE)
        self._allowed_at = loop.now()
        self._left_out = 0
        self._reported_at = loop.now() - REPORT_INTERVAL_NS

    def commands_changed(self, changes: Changes) -> None:
        lines = self._lines
        if lines is Lines.NONE or not self._loop.holds_lease():
            return
        now = self._loop.now()
        self._allowed = min(self._allowed + (now - self._allowed_at) / 1e9 * LINES_A_SECOND, LINES_AT_ONCE)
        self._allowed_at = now
        limited, unwanted, succeeded = lines is Lines.SOME, lines is Lines.UNSUCCESSFUL, CommandState.SUCCEEDED
        for command in changes.settled:
            success = command.state is succeeded
            if unwanted if success else command.state not in TERMINAL:
                continue
            if (success and limited and self._allowed < 1) or len(self._waiting) >= WAITING_MAX:
                self._left_out += 1
                if self._left_out == 1:
                    self._report_skipped(now)
            else:
                self._allowed -= success and limited
                self._keep(command)
        self._report_skipped(now)

    def _keep(self, command: CommandRecord) -> None:
        """Format the line now, because the command may be redriven before it is written."""
        self._waiting.append(line_of(command))
        if len(self._waiting) == 1:
            # Write the lines later, so that this turn's replies are sent first.
            self._loop.soon(self._write)

    def _write(self) -> None:
        for _ in range(min(LINES_A_TURN, len(self._waiting))):
            _write(self._waiting.popleft())
        if self._waiting:
            self._loop.soon(self._write)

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
        "resource": command.resource,
        "effect": command.effect,
        "lane": command.lane,
        "state": command.state.value,
        "index": command.index,
        "attempts": command.attempt,
        "failures": command.failures,
        "token": "" if command.token is None else str(command.token),
        "error": command.error,
        **{f"{state.value.replace('-', '_')}_s": round(seconds, 6) for state, seconds in spent.items()},
        "total_s": round(max(command.finished_ns - command.submitted_ns, 0) / 1e9, 6),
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


def _write(line: dict[str, Any]) -> None:
    if line["state"] == CommandState.SUCCEEDED.value:
        _LOG.info("command finished", **line)
    else:
        _LOG.warning("command finished", **line)
