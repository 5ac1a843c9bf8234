"""Helpers for the rules: they keep counts, tables, the digest and open captures in step with each change."""

from __future__ import annotations

from collections import deque
from typing import TypeVar

from ..core.entry import Entry
from ..core.token import FencingToken
from .operation import FINAL, TERMINAL, HistoryRow, Operation, OperationState
from .state import ActivationRecord, ElectionRecord, OutboxState
from .state_digest import counters_term, course_term, kept_row_term, operation_terms, record_term, sum_of

HISTORY_ROWS_MAX = 128
"""History rows kept per operation: the first and the most recent."""

FENCED = "fenced"
"""The ``raft.ports.Guarantee`` under which no earlier leader's attempt can arrive after a claim."""

_DEAD = OperationState.DEAD
_R = TypeVar("_R", ActivationRecord, ElectionRecord)


def is_current(state: OutboxState, entry: Entry, resource: str, token: FencingToken) -> bool:
    """Whether the token is of the entry's own term and no higher one is active at the resource.

    The terms differ if a leader prepared the entry, was deposed, and appended it after being re-elected.
    """
    if token.term != entry.term:
        return False
    active = state.tokens.get(resource)
    return active is None or token >= active.token


def is_fenced(state: OutboxState, resource: str) -> bool:
    """Whether the leader that was activated last found the resource to be fenced."""
    active = state.tokens.get(resource)
    return active is not None and active.guarantee == FENCED


def is_certainly_unapplied(state: OutboxState, entry: Entry, operation: Operation) -> bool:
    """Whether no recorded attempt was or can still be applied, given that the last one has ended.

    At a fenced resource, a definite answer to the current leader also settles attempts lost with earlier leaders: none
    can arrive after the claim, and one that arrived before would have been recognised.
    """
    if operation.unsure or not operation.lost:
        return not operation.unsure
    token = operation.token
    return is_fenced(state, operation.resource) and token is not None and token.term == entry.term


def remember(state: OutboxState, records: deque[_R], record: _R) -> None:
    terms = state.terms + record_term(record)
    if len(records) == records.maxlen:
        terms -= record_term(records[0])
    state.terms = sum_of(terms)
    records.append(record)


def begin_change(state: OutboxState, operation: Operation) -> None:
    """Call before changing an operation's fields, and :func:`finish_change` afterwards."""
    if state.captures.active:
        state.captures.keep(operation)
    expand(state, operation)
    state.terms -= counters_term(operation) + course_term(operation)


def expand(state: OutboxState, operation: Operation) -> None:
    """Give a compact operation its own history and digest terms."""
    if not operation.stored_digest:
        operation.rows, operation.stored_digest = operation.history, operation.digest
        state.terms += operation_terms(operation)


def finish_change(
    state: OutboxState,
    entry: Entry,
    operation: Operation,
    after: OperationState,
    attempt: int,
    token: FencingToken | None,
    note: str,
) -> None:
    """Move the operation to ``after``, with a history row."""
    counts, before = state.counts[operation.resource], operation.state
    counts[before] -= 1
    counts[after] += 1
    operation.state = after
    backlog = state.backlogs[operation.resource]
    backlog.count(operation, (before in TERMINAL) - (after in TERMINAL))
    backlog.track(operation)
    operation.rows.append(HistoryRow(entry.index, entry.time_ns, after, attempt, token, note))
    state.terms += counters_term(operation) + course_term(operation)
    state.terms = sum_of(state.terms + kept_row_term(operation, operation.rows[-1]))
    trim_history(state, [operation])
    if after in TERMINAL:
        _end(state, entry, operation, before)


def _end(state: OutboxState, entry: Entry, operation: Operation, before: OperationState) -> None:
    """Move a newly terminal operation out of the pending or dead table."""
    operation.finished_ns = entry.time_ns
    table = state.dead if before is _DEAD else state.pending
    del table[operation.resource][operation.index]
    if operation.state is _DEAD:
        state.dead[operation.resource][operation.index] = operation
    elif operation.state in FINAL:
        state.ended.append(operation)


def trim_history(state: OutboxState, operations: list[Operation]) -> None:
    for operation in operations:
        if len(operation.rows) > HISTORY_ROWS_MAX:
            gone = slice(1, len(operation.rows) - HISTORY_ROWS_MAX + 1)
            state.terms = sum_of(state.terms - sum([kept_row_term(operation, row) for row in operation.rows[gone]]))
            del operation.rows[gone]
