"""Invariants of the outbox's state and transitions. They scan the whole state: for tests and simulation only."""

from __future__ import annotations

from collections.abc import Iterator, Sized
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple, TypeVar

from ...base.token import FencingToken
from .backlog import Backlog
from .codec import Retention
from .command_state import CommandState
from .record import FINAL, TERMINAL, CommandRecord, HistoryRow
from .retention import COUNT_AGE_NS
from .state import OutboxState
from .state_digest import command_hash_sum, other_hash_sum, sum_of
from .transitions import ARROWS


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


def check(state: OutboxState) -> None:
    """Raise AssertionError with every violated state invariant."""
    _raise(list(violations(state)))


def check_step(before: View, after: View) -> None:
    """Raise AssertionError if the step from ``before`` to ``after`` is illegal."""
    _raise(list(step_violations(before, after)))


def _raise(found: list[str]) -> None:
    if found:
        raise AssertionError("outbox invariant violated: " + "; ".join(found))


# -- state invariants ------------------------------------------------------------------------------


def violations(state: OutboxState) -> Iterator[str]:
    archived = list(state.archive)
    yield from _index_violations(state, archived)
    yield from _archive_violations(state, archived)
    for command in [*state.by_id.values(), *archived]:
        for what in _record_violations(state, command):
            yield f"command {command.operation_id!r}: {what}"


def _archive_violations(state: OutboxState, archived: list[CommandRecord]) -> Iterator[str]:
    hidden = state.archive.hidden
    if len(archived) + len(hidden) != state.archive.count:
        yield f"{len(archived)} commands are archived, but the count is {state.archive.count}"
    if (
        min([each.index for each in archived] + [index for _, index in hidden], default=0)
        != state.archive.lowest_index()
    ):
        yield "the lowest archived index is wrong"
    for command in archived:
        found = state.commands.get(command.operation_id)
        if command.state not in FINAL:
            yield f"command {command.operation_id!r} is archived while it is {command.state}"
        if found is None or found.index != command.index:
            yield f"archived command {command.operation_id!r} is not found by its id"


def _index_violations(state: OutboxState, archived: list[CommandRecord]) -> Iterator[str]:
    """Check that the lookup tables match the commands. Loading a snapshot rebuilds the tables from the commands."""
    in_order = list(state.by_id.values())
    if state.level < 3 and (state.on_end or state.follow_ups):
        yield "follow-ups below feature level 3"
    if [command.index for command in in_order] != sorted({command.index for command in in_order}):
        yield "commands are not in log order, or two share an index"
    if {command.index: command for command in in_order} != state.by_index:
        yield "by_index does not agree with commands"
    if in_order != state.in_order:
        yield "in_order does not agree with commands"
    pending: dict[str, list[int]] = {}
    dead: dict[str, dict[int, CommandRecord]] = {}
    counts: dict[str, dict[CommandState, int]] = {}
    for command in in_order + archived:
        indexes = pending.setdefault(command.resource, [])
        letters = dead.setdefault(command.resource, {})
        counts.setdefault(command.resource, dict.fromkeys(CommandState, 0))[command.state] += 1
        if command.state not in TERMINAL:
            indexes.append(command.index)
        elif command.state is CommandState.DEAD:
            letters[command.index] = command
    for indexes in pending.values():
        indexes.sort(key=lambda index: state.by_index[index].lane_position)
    if {name: list(each) for name, each in _filled(state.pending)} != dict(_filled(pending)):
        yield "pending does not agree with commands"
    for name, backlog in state.backlogs.items():
        counted = Backlog()
        for index in pending.get(name, ()):
            counted.count(state.by_index[index], 1)
            counted.track(state.by_index[index])
        if backlog != counted:
            yield f"the backlog of {name!r} does not agree with commands"
    if dict(_filled(state.dead)) != dict(_filled(dead)):
        yield "dead does not agree with commands"
    final = sorted([each for each in in_order if each.state in FINAL], key=lambda each: (each.finished_ns, each.index))
    if sorted(state.ended, key=lambda each: (each.finished_ns, each.index)) != final:
        yield "ended does not agree with commands"
    if any(before.finished_ns > after.finished_ns for before, after in pairwise([*archived, *state.ended])):
        yield "ended is not sorted by finish time"
    if {name: each for name, each in state.counts.items() if any(each.values())} != counts:
        yield f"counts are {state.counts}, and counting gives {counts}"
    for operation_id, command in state.by_id.items():
        if command.operation_id != operation_id:
            yield f"command {command.operation_id!r} is stored under {operation_id!r}"
    blocks = sum([block.hash for block in state.archive.blocks.values()])
    if state.hash_sum != sum_of(
        other_hash_sum(state) + blocks + sum([command_hash_sum(command) for command in in_order])
    ):
        yield "the hash sum differs from the recomputed sum"


_T = TypeVar("_T", bound=Sized)


def _filled(tables: dict[str, _T]) -> Iterator[tuple[str, _T]]:
    return ((name, table) for name, table in tables.items() if table)


def _record_violations(state: OutboxState, command: CommandRecord) -> Iterator[str]:
    finished = command.state in TERMINAL
    active = state.tokens.get(command.resource)
    if finished != bool(command.finished_ns):
        yield f"{command.state} with finished_ns {command.finished_ns}"
    if command.state is CommandState.SUCCEEDED and command.error:
        yield "succeeded with an error"
    if command.state is not CommandState.SUCCEEDED and command.result:
        yield f"{command.state} with a result"
    if command.state is CommandState.DISPATCHED:
        if command.token is None or command.attempt < 1:
            yield "dispatched without token or attempt"
        elif active is not None and command.token < active.token:
            # An activation takes over all commands that were dispatched under a lower token, so none may remain
            # (docs/lifecycle.md).
            yield f"dispatched under {command.token} while {active.token} is active"
    if command.state is CommandState.CANCELLED and not command.cancel_ns:
        yield "cancelled without a request"
    if command.state is CommandState.DEAD and not command.error:
        yield "dead without a reason"
    if not command.index <= command.lane_position <= state.last_applied:
        yield f"index {command.index} and place {command.lane_position}"
    if command.next_try_ns and command.state is not CommandState.RETRY_WAIT:
        yield f"{command.state} with a time for its next try"
    if command.failures + command.lost_attempts > command.attempt:
        yield f"{command.failures} failed and {command.lost_attempts} lost of {command.attempt} attempts"
    yield from _history_violations(state, command)


def _history_violations(state: OutboxState, command: CommandRecord) -> Iterator[str]:
    history = command.history
    first, last = history[0], history[-1]
    if (first.index, first.state, first.time_ns) != (
        command.index,
        CommandState.COMMITTED,
        command.submitted_ns,
    ):
        yield "its history does not start with its commit"
    if last.state != command.state:
        yield f"{command.state}, and its history ends with {last.state}"
    if last.index > state.last_applied or last.time_ns > state.cluster_time_ns:
        yield "its history runs ahead of what was applied"
    for number, (row, following) in enumerate(pairwise(history)):
        if following.index < row.index or following.time_ns < row.time_ns:
            yield f"history row {number + 1} lies before the row above it"
        # A long history is trimmed after its first row, so the first two rows need not form a legal transition.
        if number and (row.state, following.state) not in ARROWS:
            yield f"history goes from {row.state} to {following.state}"


# -- transition invariants -------------------------------------------------------------------------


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
    window_ns, ended_max = after.retention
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
