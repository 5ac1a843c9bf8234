"""Moves finished commands into the archive.

Every node cuts the same blocks at the same entries, which is what lets nodes share volumes. So the numbers here are
part of the format.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate, groupby, islice
from operator import attrgetter

from .record import CommandRecord
from .state import OutboxState
from .state_digest import command_hash_sum, sum_of

RECORD_WEIGHT = 1024
"""A command weighs this, plus the bytes of its payload and result."""
BLOCK_COMMANDS = 256
"""A full block weighs about this many empty commands. The first blocks are smaller, like the first volumes."""
CATCH_UP = 8
"""A backlog from before an upgrade is archived gradually: this multiple of the newly finished weight at a time."""
CATCH_UP_COMMANDS = 1024
"""A step also archives at most this many commands plus twice those just finished, in case one payload is huge."""

_finished_ns = attrgetter("finished_ns")
_index = attrgetter("index")


def seal(state: OutboxState, finished: int) -> None:
    """Called after an entry that added ``finished`` commands to ``state.ended``."""
    state.unsealed += sum(_weights(islice(reversed(state.ended), finished)))
    block_weight = min(4 + state.archive.next_number, BLOCK_COMMANDS) * RECORD_WEIGHT
    if state.unsealed < block_weight:
        return
    commands, weights = _take(state, CATCH_UP * state.unsealed, CATCH_UP_COMMANDS + 2 * finished)
    state.unsealed = 0
    state.remove_records(commands)
    hash_sum = state.hash_sum - sum([command_hash_sum(each) for each in commands if each.stored_digest])
    start, sums = 0, list(accumulate(weights, initial=0))
    last_cut = bisect_left(sums, sums[-1] - block_weight // 2 + 1)  # Less than half a block joins the one before.
    while (end := bisect_left(sums, sums[start] + block_weight)) < last_cut:
        hash_sum += state.archive.append(commands[start:end]).hash
        start = end
    state.hash_sum = sum_of(hash_sum + state.archive.append(commands[start:]).hash)


def _take(state: OutboxState, allowance: int, count: int) -> tuple[list[CommandRecord], list[int]]:
    """The oldest finished commands, and their weights."""
    commands: list[CommandRecord] = []
    weights: list[int] = []
    for _, group in groupby(state.ended, _finished_ns):
        tied = sorted(group, key=_index)  # Their order in ``ended`` does not survive a snapshot.
        commands += tied
        weights += (added := _weights(tied))
        allowance -= sum(added)
        if allowance <= 0 or len(commands) >= count:
            break
    for _ in commands:
        state.ended.popleft()
    return commands, weights


def _weights(commands: Iterable[CommandRecord]) -> list[int]:
    return [RECORD_WEIGHT + len(each.payload) + len(each.result) for each in commands]
