"""Forgets finished commands by age or by count. Unfinished commands and dead letters are always kept.

Commands that finished at the same time are forgotten together, so their order need not survive a snapshot.
"""

from __future__ import annotations

from ..core.entry import Entry
from .codec import Retention
from .operation_id import believed_time_ns, latest_believed_ns, time_in_id_ns
from .state import OutboxState
from .state_digest import operation_terms, record_term, sum_of

COUNT_AGE_NS = 600 * 1_000_000_000
"""The count limit spares commands younger than this, because their clients may still retry."""

FORGOTTEN_AT_ONCE = 64
"""Commands forgotten per entry, plus ties, so that no entry takes much longer than others."""


def apply_retention(state: OutboxState, entry: Entry, retention: Retention) -> None:
    was = state.retention
    state.terms -= record_term(was) if any(was) else 0
    state.retention = retention
    state.terms = sum_of(state.terms + (record_term(retention) if any(retention) else 0))


def is_expired(state: OutboxState, operation_id: str) -> bool:
    """Whether an unknown id is old enough to have been forgotten."""
    return 0 < time_in_id_ns(operation_id) <= state.forgotten_ids_ns


def next_due_ns(state: OutboxState) -> int:
    """Cluster time at which the next operation is to be forgotten; 0 if none is."""
    count = state.archive.count + len(state.ended)
    if not count:
        return 0
    window_ns, ended_max = state.retention.age_limit_ns, state.retention.ended_max
    if ended_max and count > ended_max:
        window_ns = min(window_ns or COUNT_AGE_NS, COUNT_AGE_NS)
    return _oldest_ns(state) + window_ns if window_ns else 0


def _oldest_ns(state: OutboxState) -> int:
    return state.archive.oldest().finished_ns if state.archive.count else state.ended[0].finished_ns


def forget_old(state: OutboxState) -> None:
    """Called after every entry at whose time something is due."""
    enough, last_ns = state.forgotten + FORGOTTEN_AT_ONCE, -1
    while state.archive.count or state.ended:
        ended_ns = _oldest_ns(state)
        if ended_ns != last_ns and (state.forgotten >= enough or not 0 < next_due_ns(state) <= state.cluster_time_ns):
            break
        last_ns = ended_ns
        count, time_ns = forget_run(state) if state.archive.count else _forget_resident(state)
        state.forgotten += count
        if time_ns > state.forgotten_ids_ns:
            state.forgotten_ids_ns = time_ns


def forget_run(state: OutboxState) -> tuple[int, int]:
    """Remove the oldest archived run. Returns its length and the latest time in its ids."""
    run = state.archive.oldest()
    ids, emptied = state.archive.forget_oldest()
    if emptied is not None:
        state.terms = sum_of(state.terms - emptied.term)
    state.counts[run.resource][run.state] -= run.length
    return run.length, latest_believed_ns(ids, run.submitted_ns)


def _forget_resident(state: OutboxState) -> tuple[int, int]:
    operation = state.ended.popleft()
    state.remove_operations([operation])
    state.terms = sum_of(state.terms - operation_terms(operation))
    state.counts[operation.resource][operation.state] -= 1
    return 1, believed_time_ns(operation.operation_id, operation.submitted_ns)
