"""Forgets finished commands by age or by count. Unfinished commands and dead letters are always kept.

Commands that finished at the same time are forgotten together, so their order need not survive a snapshot.
"""

from __future__ import annotations

from ..core.entry import Entry
from .bookkeeping import forget, sweep
from .codec import Retention
from .operation_id import believed_time_ns, time_in_id_ns
from .state import OutboxState
from .state_digest import record_term, sum_of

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


def forget_old(state: OutboxState) -> None:
    """Called after every entry."""
    ended, now_ns = state.ended, state.cluster_time_ns
    window_ns, ended_max = state.retention
    left, last_ns = FORGOTTEN_AT_ONCE, -1
    while ended:
        operation = ended[0]
        ended_ns = operation.finished_ns
        old = window_ns and ended_ns + window_ns <= now_ns
        many = ended_max and len(ended) > ended_max and ended_ns + COUNT_AGE_NS <= now_ns
        if ended_ns != last_ns and (left <= 0 or not (old or many)):
            break
        ended.popleft()
        left, last_ns = left - 1, ended_ns
        forget(state, operation)
        time_ns = believed_time_ns(operation.operation_id, operation.submitted_ns)
        if time_ns > state.forgotten_ids_ns:
            state.forgotten_ids_ns = time_ns
    if last_ns >= 0:
        sweep(state)
