"""Invariants of the outbox's state and transitions. They scan the whole state: for tests and simulation only."""

from __future__ import annotations

from collections.abc import Iterator, Sized
from itertools import pairwise
from operator import attrgetter
from typing import NamedTuple, TypeVar

from ..core.token import FencingToken
from .backlog import Backlog
from .codec import Retention
from .operation import FINAL, TERMINAL, HistoryRow, Operation, OperationState
from .retention import COUNT_AGE_NS
from .state import OutboxState
from .state_digest import operation_terms, other_terms, sum_of
from .transitions import ARROWS


class OperationView(NamedTuple):
    """An immutable copy of an operation."""

    identity: tuple[str, str, str, str, bytes, bytes, int, int, int]
    history: tuple[HistoryRow, ...]
    state: OperationState
    attempt: int
    failures: int
    lost: int
    token: FencingToken | None
    result: bytes
    error: str
    finished_ns: int
    place: int = 0


class View(NamedTuple):
    """The state at one applied index, for comparison with a later one."""

    last_applied: int
    cluster_time_ns: int
    tokens: dict[str, FencingToken]
    operations: dict[str, OperationView]
    dispatchable_from_ns: dict[str, int]
    """Not-before times by operation id."""
    retention: Retention
    ended: int
    """The number of operations in a final state."""


def view(state: OutboxState) -> View:
    return View(
        state.last_applied,
        state.cluster_time_ns,
        {resource: activation.token for resource, activation in state.tokens.items()},
        {operation_id: _view(operation) for operation_id, operation in state.operations.items()},
        {operation_id: each.not_before_ns for operation_id, each in state.operations.items() if each.not_before_ns},
        state.retention,
        len(state.ended) + state.archive.count,
    )


_identity = attrgetter(
    "operation_id", "resource", "effect", "lane", "payload", "digest", "index", "term", "submitted_ns"
)
_progress = attrgetter(*OperationView._fields[2:])


def _view(operation: Operation) -> OperationView:
    return OperationView(_identity(operation), tuple(operation.history), *_progress(operation))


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
    for operation in [*state.by_id.values(), *archived]:
        for what in _operation_violations(state, operation):
            yield f"operation {operation.operation_id!r}: {what}"


def _archive_violations(state: OutboxState, archived: list[Operation]) -> Iterator[str]:
    hidden = state.archive.hidden
    if len(archived) + len(hidden) != state.archive.count:
        yield f"{len(archived)} operations are archived, but the count is {state.archive.count}"
    if (
        min([each.index for each in archived] + [index for _, index in hidden], default=0)
        != state.archive.lowest_index()
    ):
        yield "the lowest archived index is wrong"
    for operation in archived:
        found = state.operations.get(operation.operation_id)
        if operation.state not in FINAL:
            yield f"operation {operation.operation_id!r} is archived while it is {operation.state}"
        if found is None or found.index != operation.index:
            yield f"archived operation {operation.operation_id!r} is not found by its id"


def _index_violations(state: OutboxState, archived: list[Operation]) -> Iterator[str]:
    """The lookup tables must match the operations, from which a restore rebuilds them."""
    in_order = list(state.by_id.values())
    if state.level < 3 and (state.on_end or state.follow_ups):
        yield "follow-ups below feature level 3"
    if [operation.index for operation in in_order] != sorted({operation.index for operation in in_order}):
        yield "operations are not in log order, or two share an index"
    if {operation.index: operation for operation in in_order} != state.by_index:
        yield "by_index does not agree with operations"
    if in_order != state.in_order:
        yield "in_order does not agree with operations"
    pending: dict[str, list[int]] = {}
    dead: dict[str, dict[int, Operation]] = {}
    counts: dict[str, dict[OperationState, int]] = {}
    for operation in in_order + archived:
        indexes = pending.setdefault(operation.resource, [])
        letters = dead.setdefault(operation.resource, {})
        counts.setdefault(operation.resource, dict.fromkeys(OperationState, 0))[operation.state] += 1
        if operation.state not in TERMINAL:
            indexes.append(operation.index)
        elif operation.state is OperationState.DEAD:
            letters[operation.index] = operation
    for indexes in pending.values():
        indexes.sort(key=lambda index: state.by_index[index].place)
    if {name: list(each) for name, each in _filled(state.pending)} != dict(_filled(pending)):
        yield "pending does not agree with operations"
    for name, backlog in state.backlogs.items():
        counted = Backlog()
        for index in pending.get(name, ()):
            counted.count(state.by_index[index], 1)
            counted.track(state.by_index[index])
        if backlog != counted:
            yield f"the backlog of {name!r} does not agree with operations"
    if dict(_filled(state.dead)) != dict(_filled(dead)):
        yield "dead does not agree with operations"
    final = sorted([each for each in in_order if each.state in FINAL], key=lambda each: (each.finished_ns, each.index))
    if sorted(state.ended, key=lambda each: (each.finished_ns, each.index)) != final:
        yield "ended does not agree with operations"
    if any(before.finished_ns > after.finished_ns for before, after in pairwise([*archived, *state.ended])):
        yield "ended is not sorted by finish time"
    if {name: each for name, each in state.counts.items() if any(each.values())} != counts:
        yield f"counts are {state.counts}, and counting gives {counts}"
    for operation_id, operation in state.by_id.items():
        if operation.operation_id != operation_id:
            yield f"operation {operation.operation_id!r} is stored under {operation_id!r}"
    blocks = sum([block.term for block in state.archive.blocks.values()])
    if state.terms != sum_of(other_terms(state) + blocks + sum([operation_terms(operation) for operation in in_order])):
        yield "the sum of terms differs from the recomputed sum"


_T = TypeVar("_T", bound=Sized)


def _filled(tables: dict[str, _T]) -> Iterator[tuple[str, _T]]:
    return ((name, table) for name, table in tables.items() if table)


def _operation_violations(state: OutboxState, operation: Operation) -> Iterator[str]:
    finished = operation.state in TERMINAL
    active = state.tokens.get(operation.resource)
    if finished != bool(operation.finished_ns):
        yield f"{operation.state} with finished_ns {operation.finished_ns}"
    if operation.state is OperationState.SUCCEEDED and operation.error:
        yield "succeeded with an error"
    if operation.state is not OperationState.SUCCEEDED and operation.result:
        yield f"{operation.state} with a result"
    if operation.state is OperationState.DISPATCHED:
        if operation.token is None or operation.attempt < 1:
            yield "dispatched without token or attempt"
        elif active is not None and operation.token < active.token:
            # Activation takes over everything of a lower token, at once (docs/lifecycle.md).
            yield f"dispatched under {operation.token} while {active.token} is active"
    if operation.state is OperationState.CANCELLED and not operation.cancel_ns:
        yield "cancelled without a request"
    if operation.state is OperationState.DEAD and not operation.error:
        yield "dead without a reason"
    if not operation.index <= operation.place <= state.last_applied:
        yield f"index {operation.index} and place {operation.place}"
    if operation.next_try_ns and operation.state is not OperationState.RETRY_WAIT:
        yield f"{operation.state} with a time for its next try"
    if operation.failures + operation.lost > operation.attempt:
        yield f"{operation.failures} failed and {operation.lost} lost of {operation.attempt} attempts"
    yield from _history_violations(state, operation)


def _history_violations(state: OutboxState, operation: Operation) -> Iterator[str]:
    history = operation.history
    first, last = history[0], history[-1]
    if (first.index, first.state, first.time_ns) != (
        operation.index,
        OperationState.COMMITTED,
        operation.submitted_ns,
    ):
        yield "its history does not start with its commit"
    if last.state != operation.state:
        yield f"{operation.state}, and its history ends with {last.state}"
    if last.index > state.last_applied or last.time_ns > state.cluster_time_ns:
        yield "its history runs ahead of what was applied"
    for number, (row, following) in enumerate(pairwise(history)):
        if following.index < row.index or following.time_ns < row.time_ns:
            yield f"history row {number + 1} lies before the row above it"
        # Trimming may leave a gap after the first row.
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
    if len(after.operations) > len(before.operations) + 1:
        yield "one entry made more than one operation"
    for operation_id, old in before.operations.items():
        new = after.operations.get(operation_id)
        if new is None:
            if not _may_be_forgotten(old, before, after):
                yield f"operation {operation_id!r} is gone"
            continue
        not_before_ns = before.dispatchable_from_ns.get(operation_id, 0)
        dispatched = new.state is OperationState.DISPATCHED and new.attempt > old.attempt
        if dispatched and after.cluster_time_ns < not_before_ns:
            yield f"operation {operation_id!r}: dispatched before its time"
        if new is not old and new != old:
            for what in _change_violations(old, new, after.last_applied):
                yield f"operation {operation_id!r}: {what}"


def _may_be_forgotten(old: OperationView, before: View, after: View) -> bool:
    """Whether the retention allows it. The count limit is checked against the state before the step."""
    window_ns, ended_max = after.retention
    age_ns = after.cluster_time_ns - old.finished_ns
    many = ended_max and before.ended >= ended_max and age_ns >= COUNT_AGE_NS
    return old.state in FINAL and bool((window_ns and age_ns >= window_ns) or many)


def _change_violations(old: OperationView, new: OperationView, index: int) -> Iterator[str]:
    redriven = new.place != old.place
    if old.state in FINAL and not (redriven and old.state is OperationState.FAILED):
        yield f"changed after it was {old.state}"
    if new.identity != old.identity:
        yield "its identity changed"
    if redriven and (old.state not in TERMINAL or (new.state, new.place) != (OperationState.COMMITTED, index)):
        yield f"its place went from {old.place} to {new.place}, and it from {old.state} to {new.state}"
    counted_less = new.failures < old.failures or new.lost < old.lost
    if new.attempt < old.attempt or (counted_less and not redriven):
        yield "an attempt was taken back"
    if old.token is not None and (new.token is None or new.token < old.token):
        yield f"its token went down from {old.token} to {new.token}"
    if new.state is OperationState.DISPATCHED and old.state is OperationState.DISPATCHED and new.token != old.token:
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
    """Lane order. The dispatcher enforces it; apply does not, since it must record a success even out of order."""
    for pending in state.pending.values():
        heads: dict[str, Operation] = {}
        for operation in pending.values():
            if operation.lane:
                heads.setdefault(operation.lane, operation)
        if not heads:
            continue
        resource = next(iter(heads.values())).resource
        for operation in state.operations.values():
            head = heads.get(operation.lane)
            if head is None or operation.resource != resource or operation.place <= head.place:
                continue
            if operation.state is OperationState.SUCCEEDED:
                yield f"{operation.operation_id!r} is done before {head.operation_id!r}, lane {operation.lane!r}"
