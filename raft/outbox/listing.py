"""Pages through the commands in log order, whether they are resident or archived."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from heapq import heappop, heappush, merge
from math import inf

from .archive import Archive
from .blocks import Run
from .record import CommandRecord
from .state import OutboxState

_Item = tuple[int, str, CommandRecord | Run, int, int]
"""(signed index, id, resident record or archived run, block number, position in the block)."""


@dataclass(frozen=True, kw_only=True)
class Filter:
    states: Collection[str] = ()
    resource: str | None = None
    effect: str | None = None
    lane: str | None = None
    search: str = ""
    """A substring of the id."""

    def admits(self, operation_id: str, fields: CommandRecord | Run) -> bool:
        """Checks everything but the lane, which is not in a block's head."""
        return (
            (not self.states or fields.state in self.states)
            and (not self.effect or fields.effect == self.effect)
            and (not self.resource or fields.resource == self.resource)
            and self.search in operation_id
        )


def scan(
    state: OutboxState, wanted: Filter, after: int, *, newest_first: bool = False
) -> Iterator[tuple[int, CommandRecord | None, int]]:
    """Yield each command's index after ``after`` (0 for all), its record if it matches, and the cost of the lookup."""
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


def records_at(state: OutboxState, indexes: list[int]) -> Iterator[CommandRecord]:
    """The remembered commands with these sorted indexes, in any order."""
    yield from filter(None, map(state.by_index.get, indexes))
    archive, wanted = state.archive, set(indexes)
    for number, block in archive.blocks.items():
        if indexes and block.indexes[-1] >= indexes[0] and not wanted.isdisjoint(block.indexes):
            yield from (archive.record(number, at) for index, *_, at in archive.members(number) if index in wanted)


def _archived(archive: Archive, states: Collection[str], cursor: float, sign: int) -> Iterator[_Item]:
    """Blocks are in finishing order, so their index ranges overlap. Each is opened when its next index is due."""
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
