"""What one entry may change in the outbox's state. The rules for a single state are in outbox/state/invariants.py."""

from collections.abc import Iterator
from operator import attrgetter
from typing import NamedTuple

from fencepost.base.token import FencingToken
from fencepost.outbox.state.codec import Retention
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.record import FINAL, TERMINAL, CommandRecord, HistoryRow
from fencepost.outbox.state.retention import COUNT_AGE_NS
from fencepost.outbox.state.state import OutboxState
from fencepost.outbox.state.transitions import ARROWS


class RecordView(NamedTuple):
    """An immutable copy of a command."""

    identity: tuple[str, str, str, str, bytes, bytes, int, int, int]
    history: tuple[HistoryRow, ...]
    state: CommandState
    attempt: int
    failures: int
    lost_attempts: int
    token: FencingToken | None
    result: bytes
    error: str
    finished_ns: int
    lane_position: int = 0


class View(NamedTuple):
    """The state at one applied index, for comparison with a later one."""

    last_applied: int
    cluster_time_ns: int
    tokens: dict[str, FencingToken]
    commands: dict[str, RecordView]
    dispatchable_from_ns: dict[str, int]
    """Not-before times by operation id."""
    retention: Retention
    ended: int
    """The number of commands in a final state."""


def view(state: OutboxState) -> View:
    return View(
        state.last_applied,
        state.cluster_time_ns,
        {resource: activation.token for resource, activation in state.tokens.items()},
        {operation_id: _view(command) for operation_id, command in state.commands.items()},
        {operation_id: each.not_before_ns for operation_id, each in state.commands.items() if each.not_before_ns},
        state.retention,
        len(state.ended) + state.archive.count,
    )


_identity = attrgetter(
    "operation_id", "resource", "effect", "lane", "payload", "digest", "index", "term", "submitted_ns"
)
_progress = attrgetter(*RecordView._fields[2:])


def _view(command: CommandRecord) -> RecordView:
    return RecordView(_identity(command), tuple(command.history), *_progress(command))


def check_step(before: View, after: View) -> None:
    """Raise AssertionError if the step from ``before`` to ``after`` is illegal."""
    if found := list(step_violations(before, after)):
        raise AssertionError("outbox invariant violated: " + "; ".join(found))


def step_violations(before: View, after: View) -> Iterator[str]:
    if after.last_applied <= before.last_applied:
        yield f"last applied went from {before.last_applied} to {after.last_applied}"
    if after.cluster_time_ns < before.cluster_time_ns:
        yield "cluster time went backwards"
    for resource, token in before.tokens.items():
        if resource not in after.tokens or after.tokens[resource] < token:
            yield f"the active token of {resource} went down from {token}"
    if len(after.commands) > len(before.commands) + 1:
        yield "one entry made more than one command"
    for operation_id, old in before.commands.items():
        new = after.commands.get(operation_id)
        if new is None:
            if not _may_be_forgotten(old, before, after):
                yield f"command {operation_id!r} is gone"
            continue
        not_before_ns = before.dispatchable_from_ns.get(operation_id, 0)
        dispatched = new.state is CommandState.DISPATCHED and new.attempt > old.attempt
        if dispatched and after.cluster_time_ns < not_before_ns:
            yield f"command {operation_id!r}: dispatched before its time"
        if new is not old and new != old:
            for what in _change_violations(old, new, after.last_applied):
                yield f"command {operation_id!r}: {what}"


def _may_be_forgotten(old: RecordView, before: View, after: View) -> bool:
    """Whether the retention allows the command to be forgotten. The count limit uses the count before the step."""
    window_ns, ended_max, _ = after.retention
    age_ns = after.cluster_time_ns - old.finished_ns
    many = ended_max and before.ended >= ended_max and age_ns >= COUNT_AGE_NS
    return old.state in FINAL and bool((window_ns and age_ns >= window_ns) or many)


def _change_violations(old: RecordView, new: RecordView, index: int) -> Iterator[str]:
    redriven = new.lane_position != old.lane_position
    if old.state in FINAL and not (redriven and old.state is CommandState.FAILED):
        yield f"changed after it was {old.state}"
    if new.identity != old.identity:
        yield "its identity changed"
    if redriven and (old.state not in TERMINAL or (new.state, new.lane_position) != (CommandState.COMMITTED, index)):
        yield f"its place went from {old.lane_position} to {new.lane_position}, and it from {old.state} to {new.state}"
    counted_less = new.failures < old.failures or new.lost_attempts < old.lost_attempts
    if new.attempt < old.attempt or (counted_less and not redriven):
        yield "an attempt was taken back"
    if old.token is not None and (new.token is None or new.token < old.token):
        yield f"its token went down from {old.token} to {new.token}"
    if new.state is CommandState.DISPATCHED and old.state is CommandState.DISPATCHED and new.token != old.token:
        yield "dispatched again while under way"
    if new.history == old.history:
        yield "changed without a row of history"
    added = [row for row in new.history if row.index == index]
    state: str = old.state
    for row in added:
        if (state, row.state) not in ARROWS:
            yield f"went from {state} to {row.state}"
        state = row.state
    if state != new.state:
        yield f"its history says {state} and it is {new.state}"


def lane_violations(state: OutboxState) -> Iterator[str]:
    """Check that each lane's commands took effect in order.

    Only the dispatcher enforces this order. The state machine must record a success even if it is out of order.
    """
    for pending in state.pending.values():
        heads: dict[str, CommandRecord] = {}
        for command in pending.values():
            if command.lane:
                heads.setdefault(command.lane, command)
        if not heads:
            continue
        resource = next(iter(heads.values())).resource
        for command in state.commands.values():
            head = heads.get(command.lane)
            if head is None or command.resource != resource or command.lane_position <= head.lane_position:
                continue
            if command.state is CommandState.SUCCEEDED:
                yield f"{command.operation_id!r} is done before {head.operation_id!r}, lane {command.lane!r}"
