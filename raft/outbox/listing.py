"""Pages through the operations in log order, whether they are resident or archived."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from heapq import heappop, heappush, merge
from math import inf

from .archive import Archive
from .blocks import Run
from .operation import Operation
from .state import OutboxState

READ_COST = 4
"""Reading an archived operation counts as scanning this many, plus one per KiB."""

_Item = tuple[int, str, Operation | Run, int, int]
"""Signed index, id, and a resident operation or a run with block number and position."""


@dataclass(frozen=True, kw_only=True)
class Filter:
    states: Collection[str] = ()
    resource: str | None = None
    effect: str | None = None
    lane: str | None = None
    search: str = ""
    """A substring of the id."""

    def admits(self, operation_id: str, fields: Operation | Run) -> bool:
        """Checks everything but the lane, which is not in a block's head."""
        return (
            (not self.states or fields.state in self.states)
            and (not self.effect or fields.effect == self.effect)
            and (not self.resource or fields.resource == self.resource)
            and self.search in operation_id
        )


def scan(
    state: OutboxState, wanted: Filter, after: int, *, newest_first: bool = False
) -> Iterator[tuple[int, Operation | None, int]]:
    """For each index beyond ``after`` (0 to start): the index, its operation if it matches, and the cost of looking."""
    sign = -1 if newest_first else 1
    cursor = sign * after or -inf
    resident: Iterator[_Item] = (
        (sign * each.index, each.operation_id, each, 0, 0) for each in state.by_index.beyond(cursor, sign)
    )
    archived = _archived(state.archive, wanted.states, cursor, sign)
    for key, operation_id, fields, number, position in merge(resident, archived):
        operation, cost = None, 1
        if wanted.admits(operation_id, fields):
            if isinstance(fields, Operation):
                operation = fields
            else:
                operation = state.archive.operation(number, position)
                cost = READ_COST + (len(operation.payload) + len(operation.result)) // 1024
        yield sign * key, operation if operation is not None and wanted.lane in (None, operation.lane) else None, cost


def operations_at(state: OutboxState, indexes: list[int]) -> Iterator[Operation]:
    """The remembered operations with these sorted indexes, in any order."""
    yield from filter(None, map(state.by_index.get, indexes))
    archive = state.archive
    for number, block in archive.blocks.items():
        if wanted := set(indexes[bisect_left(indexes, block.low) : bisect_right(indexes, block.high)]):
            yield from (archive.operation(number, at) for index, *_, at in archive.members(number) if index in wanted)


def _archived(archive: Archive, states: Collection[str], cursor: float, sign: int) -> Iterator[_Item]:
    """Blocks are in finishing order, so their index ranges overlap. Each is opened when its range is reached."""
    starts = [
        (block.low if sign > 0 else -block.high, number)
        for number, block in archive.blocks.items()
        if (block.high if sign > 0 else -block.low) > cursor
    ]
    heap: list[_Item] = []
    for start, number in sorted(starts):
        while heap and heap[0][0] < start:
            yield heappop(heap)
        if not states or any(state in states for state in archive.blocks[number].states):
            for index, operation_id, run, position in archive.members(number):
                if sign * index > cursor:
                    heappush(heap, (sign * index, operation_id, run, number, position))
    yield from sorted(heap)
