"""Pages through the commands in log order, whether they are in memory or in the archive."""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from heapq import heappop, heappush, merge
from math import inf

from .archive import Archive
from .blocks import Run
from .command_state import CommandState
from .record import CommandRecord
from .state import OutboxState

_Item = tuple[int, str, CommandRecord | Run, int, int]
"""One command of a scan: (log index, id, record or archived run, block number, position in the block).

The index is negated when the scan goes from newest to oldest.
"""


@dataclass(frozen=True, kw_only=True)
class Filter:
    states: Collection[str] = ()
    resource: str | None = None
    effect: str | None = None
    lane: str | None = None
    search: str = ""
    """Only commands whose operation id contains this text match."""

    def admits(self, operation_id: str, fields: CommandRecord | Run) -> bool:
        """Whether a command matches the filter, ignoring the lane. An archived command's lane needs another read."""
        return (
            (not self.states or fields.state in self.states)
            and (not self.effect or fields.effect == self.effect)
            and (not self.resource or fields.resource == self.resource)
            and self.search in operation_id
        )


def scan(
    state: OutboxState, wanted: Filter, after: int, *, newest_first: bool = False
) -> Iterator[tuple[int, CommandRecord | None, int]]:
    """Yield (log index, record, cost of the lookup) for each command after the index ``after`` (0 for all).

    The record is None if the command does not match ``wanted``.
    """
    sign = -1 if newest_first else 1
    cursor = sign * after or -inf
    resident: Iterator[_Item] = (
        (sign * each.index, each.operation_id, each, 0, 0) for each in state.by_index.beyond(cursor, sign)
    )
    archived = _archived(state.archive, wanted.states, cursor, sign)
    archive, counted = state.archive, state.archive.read_cost
    for key, operation_id, fields, number, position in merge(resident, archived):
        command = None
        if wanted.admits(operation_id, fields):
            found = fields if isinstance(fields, CommandRecord) else archive.record(number, position)
            command = found if wanted.lane in (None, found.lane) else None
        yield sign * key, command, 1 + archive.read_cost - counted
        counted = archive.read_cost


def latest_finished(
    state: OutboxState, ending: CommandState, *, resource: str = "", since_ns: int = 0
) -> Iterator[list[CommandRecord]]:
    """Yield the commands that have succeeded or were cancelled, the latest first, in one or more pages, possibly empty.

    A page reads one block of the archive at most. The state may change between two pages.
    """

    def is_wanted(each: CommandRecord | Run) -> bool:
        return each.state is ending and resource in ("", each.resource) and each.finished_ns >= since_ns

    archive, page = state.archive, list(filter(is_wanted, reversed(state.ended)))
    left = sum(counts[ending] for name, counts in state.counts.items() if resource in ("", name)) - len(page)
    for number in reversed(range(archive.first, archive.next_number)):
        if not left or number < archive.first:
            break
        if ending in archive.blocks[number].states:
            members = list(archive.members(number))
            found = [archive.record(number, at) for *_, run, at in reversed(members) if is_wanted(run)]
            left = 0 if members and members[0][2].finished_ns < since_ns else left - len(found)
            yield page + found
            page = []
    yield page


def records_at(state: OutboxState, indexes: list[int]) -> Iterator[CommandRecord]:
    """Yield, in any order, the commands that have these log indexes and are not forgotten. ``indexes`` is sorted."""
    yield from filter(None, map(state.by_index.get, indexes))
    archive, wanted = state.archive, set(indexes)
    for number, block in archive.blocks.items():
        if indexes and block.indexes[-1] >= indexes[0] and not wanted.isdisjoint(block.indexes):
            yield from (archive.record(number, at) for index, *_, at in archive.members(number) if index in wanted)


def _archived(archive: Archive, states: Collection[str], cursor: float, sign: int) -> Iterator[_Item]:
    """Yield the archived commands beyond ``cursor``, sorted by log index.

    Commands are archived in the order in which they finished, so the blocks' index ranges overlap. The blocks are
    merged with a heap, and a block is read only when the scan reaches its first index.
    """
    starts = []
    for number, block in archive.blocks.items():
        at = bisect_right(block.indexes, cursor) if sign > 0 else bisect_left(block.indexes, -cursor) - 1
        if 0 <= at < len(block.indexes):
            starts.append((sign * block.indexes[at], number))
    heap: list[_Item] = []
    for start, number in sorted(starts):
        while heap and heap[0][0] < start:
            yield heappop(heap)
        if not states or any(state in states for state in archive.blocks[number].states):
            for index, operation_id, run, position in archive.members(number):
                if sign * index > cursor:
                    heappush(heap, (sign * index, operation_id, run, number, position))
    yield from sorted(heap)
