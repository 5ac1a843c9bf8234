"""Moves finished operations into the archive.

Every node cuts the same blocks at the same entries, which is what lets nodes share volumes. So the numbers here are
part of the format.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate, groupby, islice
from operator import attrgetter

from .operation import Operation
from .state import OutboxState
from .state_digest import operation_terms, sum_of

OPERATION_WEIGHT = 1024
"""An operation weighs this, plus the bytes of its payload and result."""
BLOCK_OPERATIONS = 256
"""A block weighs about as much as this many empty operations. The first blocks are smaller, like the first volumes."""
CATCH_UP = 8
"""After an upgrade, this many times the newly finished weight is sealed, so that no entry takes long."""
CATCH_UP_OPERATIONS = 1024
"""But no more than this many beyond twice those just finished: a large payload outweighs a thousand small ones."""

_finished_ns = attrgetter("finished_ns")
_index = attrgetter("index")


def seal(state: OutboxState, finished: int) -> None:
    """Called after an entry that added ``finished`` operations to ``state.ended``."""
    state.unsealed += sum(_weights(islice(reversed(state.ended), finished)))
    block_weight = min(4 + state.archive.next_number, BLOCK_OPERATIONS) * OPERATION_WEIGHT
    if state.unsealed < block_weight:
        return
    operations, weights = _take(state, CATCH_UP * state.unsealed, CATCH_UP_OPERATIONS + 2 * finished)
    state.unsealed = 0
    state.remove_operations(operations)
    terms = state.terms - sum([operation_terms(each) for each in operations if each.stored_digest])
    start, sums = 0, list(accumulate(weights, initial=0))
    last_cut = bisect_left(sums, sums[-1] - block_weight // 2 + 1)  # Less than half a block joins the one before.
    while (end := bisect_left(sums, sums[start] + block_weight)) < last_cut:
        terms += state.archive.append(operations[start:end]).term
        start = end
    state.terms = sum_of(terms + state.archive.append(operations[start:]).term)


def _take(state: OutboxState, allowance: int, count: int) -> tuple[list[Operation], list[int]]:
    """The oldest finished operations, and their weights."""
    operations: list[Operation] = []
    weights: list[int] = []
    for _, group in groupby(state.ended, _finished_ns):
        tied = sorted(group, key=_index)  # Their order in ``ended`` does not survive a snapshot.
        operations += tied
        weights += (added := _weights(tied))
        allowance -= sum(added)
        if allowance <= 0 or len(operations) >= count:
            break
    for _ in operations:
        state.ended.popleft()
    return operations, weights


def _weights(operations: Iterable[Operation]) -> list[int]:
    return [OPERATION_WEIGHT + len(each.payload) + len(each.result) for each in operations]
