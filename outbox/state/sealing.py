"""Moves finished commands from memory into the archive, as immutable blocks.

Every node must build the same blocks at the same log entries, so that nodes can share the archive's files. The
constants here are therefore part of the format.
"""

from bisect import bisect_left
from collections.abc import Iterable
from itertools import accumulate, groupby, islice
from operator import attrgetter

from .record import CommandRecord
from .state import OutboxState
from .state_digest import command_hash_sum, sum_of

RECORD_WEIGHT = 1024
"""A command's *weight* estimates its size in bytes: this fixed overhead, plus its payload and result."""
BLOCK_COMMANDS = 256
"""A full block holds about this many commands, or fewer if they are large. A cluster's first blocks are smaller."""
CATCH_UP = 8
"""Commands that finished before an upgrade introduced the archive are archived gradually.

Each step archives up to this many times the size of the commands that have finished since the previous step.
"""
CATCH_UP_COMMANDS = 1024
"""One step archives at most this many commands, plus twice the number that have just finished.

Without this limit, one huge payload would allow a step to archive a very large number of small commands.
"""

_finished_ns = attrgetter("finished_ns")
_index = attrgetter("index")


def seal(state: OutboxState, finished: int) -> None:
    """Archive finished commands once there are enough for a block. ``finished`` commands have just finished."""
    state.unsealed += sum(_weights(islice(reversed(state.ended), finished)))
    block_weight = min(4 + state.archive.next_number, BLOCK_COMMANDS) * RECORD_WEIGHT
    if state.unsealed >= block_weight:
        _archive(state, finished, block_weight)
    if state.unhashed:
        state.hash_sum = sum_of(state.hash_sum + sum(map(command_hash_sum, state.unhashed)))
        state.unhashed.clear()


def _archive(state: OutboxState, finished: int, block_weight: int) -> None:
    commands, weights = _take(state, CATCH_UP * state.unsealed, CATCH_UP_COMMANDS + 2 * finished)
    state.unsealed = 0
    state.remove_records(commands)
    hashed = [each for each in commands if each.stored_digest and each not in state.unhashed]
    hash_sum = state.hash_sum - sum(map(command_hash_sum, hashed))
    if state.unhashed:
        state.unhashed.difference_update(commands)
    start, sums = 0, list(accumulate(weights, initial=0))
    # A remainder of less than half a block is added to the previous block.
    last_cut = bisect_left(sums, sums[-1] - block_weight // 2 + 1)
    while (end := bisect_left(sums, sums[start] + block_weight)) < last_cut:
        hash_sum += state.archive.append(commands[start:end], state.level).hash
        start = end
    state.hash_sum = sum_of(hash_sum + state.archive.append(commands[start:], state.level).hash)


def _take(state: OutboxState, allowance: int, count: int) -> tuple[list[CommandRecord], list[int]]:
    """Remove the oldest finished commands from ``state.ended``. Returns them and their estimated sizes."""
    commands: list[CommandRecord] = []
    weights: list[int] = []
    for _, group in groupby(state.ended, _finished_ns):
        # Sort commands that finished at the same time, because their order in ``ended`` differs after loading a
        # snapshot.
        tied = sorted(group, key=_index)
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
