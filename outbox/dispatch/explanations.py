"""Tells an operator why a command waits, and what a pause puts at risk. Every scan here is bounded."""

from collections.abc import Iterable
from itertools import islice

from ...base.units import SECOND
from ..state.command_state import CommandState
from ..state.record import CommandRecord
from ..state.state import OutboxState
from .policy import began_ns

SCANNED_MAX = 20_000


def in_words(duration_ns: int) -> str:
    seconds = max(duration_ns, 0) / SECOND
    for unit, length in (("days", 86_400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.1f} s"


def own_reason(command: CommandRecord, now_ns: int) -> str:
    """The reason for waiting that lies in the command itself, such as a running attempt; empty if there is none."""
    if command.state is CommandState.IN_DOUBT:
        return "it is in doubt, and is not tried again until it is resolved"
    if command.state is CommandState.DISPATCHED:
        return f"attempt {command.attempt} is running"
    if 0 < command.deadline_ns <= now_ns:
        return "its deadline has passed, so it is not tried again"
    return ""


def unread_reason(source: str) -> str:
    which = f"source {source!r}" if source else "each source"
    return f"scheduled commands wait until {which} is read for cancellations"


def oldest_due(state: OutboxState, resource: str, now_ns: int) -> CommandRecord | None:
    """The first unfinished command that is due, and is not behind one that is scheduled for later.

    The scan passes any number of scheduled commands, which ``max_pending`` bounds, but only some of those behind them.
    """
    pending, backlog = state.pending.get(resource), state.backlogs.get(resource)
    if not pending or not backlog or backlog.not_yet_due(now_ns)[0] + backlog.behind == len(pending):
        return None
    for command in islice((each for each in pending.values() if each.not_before_ns <= now_ns), SCANNED_MAX):
        lane = backlog.scheduled_lanes.get(command.lane)
        if lane is None or command.lane_position <= lane.positions[0]:
            return command
    return None


def pause_warnings(pending: Iterable[CommandRecord], horizon_ns: int, now_ns: int) -> list[str]:
    """Warnings about the first deadline and the first horizon that would pass during a pause, which stops neither."""
    commands = [each for each in islice(pending, SCANNED_MAX) if each.state is not CommandState.IN_DOUBT]
    deadlines = [(each.deadline_ns, each.operation_id) for each in commands if each.deadline_ns]
    attempted = (each for each in commands if each.attempt or each.maybe_applied)
    horizons = [(began_ns(each) + horizon_ns, each.operation_id) for each in attempted] if horizon_ns else []
    warnings = []
    for what, times, consequence in (
        ("deadline", deadlines, "it is not executed after that"),
        ("retry horizon", horizons, "after that it goes in doubt if an attempt may have been applied"),
    ):
        if times:
            at_ns, operation_id = min(times)
            others = f" (the first of {len(times):,})" if len(times) > 1 else ""
            warnings.append(f"the {what} of {operation_id!r}{others} ends in {in_words(at_ns - now_ns)}; {consequence}")
    return warnings
