"""Pages through the commands in log order, whether they are in memory or in the archive."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from heapq import heapify, heappop, heappush, merge
from itertools import batched
from math import inf
from operator import attrgetter, itemgetter

from .archive import Archive, Matches
from .blocks import Run, packed
from .command_state import CommandState
from .filters import Filter, is_scheduled, passing
from .record import CommandRecord
from .state import OutboxState

__all__ = ["Filter", "latest_finished", "records_at", "scan"]

RESIDENT_AT_ONCE = 1024

_Step = tuple[int, CommandRecord | None, int]
_UNREAD = -1
_NO_MATCHES = Matches((), ())


def scan(state: OutboxState, wanted: Filter, after: int, *, newest_first: bool = False) -> Iterator[_Step]:
    """Yield (log index, record, estimated microseconds spent) for each match after the index ``after`` (0 for all).

    Between the matches come steps without a record, so that no step takes long. A caller can stop after any step, and
    begin a new scan after that step's index.
    """
    # The *key* of a command is its index, which is negated if the scan goes from newest to oldest.
    sign = -1 if newest_first else 1
    cursor = -inf if newest_first and not after else sign * after
    archived = () if wanted.scheduled else _archived(state.archive, wanted, cursor, sign)
    # If two steps have the same key, the resident command must come first, or a caller that stopped would miss it.
    for key, command, cost in merge(_resident(state, wanted, cursor, sign), archived, key=itemgetter(0)):
        yield sign * key, command, cost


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
        if ending in archive.blocks[number].summary["state"]:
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


def _resident(state: OutboxState, wanted: Filter, cursor: float, sign: int) -> Iterator[_Step]:
    for chunk in batched(state.by_index.beyond(cursor, sign), RESIDENT_AT_ONCE, strict=False):
        found: Sequence[CommandRecord] = chunk
        for name, test in wanted.tests:
            found = passing(found, map(attrgetter(name), found), test)
        if wanted.scheduled is not None:
            found = [each for each in found if is_scheduled(each, wanted.now_ns) is wanted.scheduled]
        cost = 1 + len(chunk) // 4
        for each in found:
            yield sign * each.index, each, cost
            cost = 1
        if not found:
            yield sign * chunk[-1].index, None, cost


def _archived(archive: Archive, wanted: Filter, cursor: float, sign: int) -> Iterator[_Step]:
    """Commands are archived in the order in which they finished, so the blocks' index ranges overlap.

    The blocks are merged with a heap, and a block is read only when the scan reaches its first index.
    """
    known = archive.matches_of(wanted)
    heap: list[tuple[int, int, int]] = []  # An item is (key, position in the block or _UNREAD, block number).
    for number, block in archive.blocks.items():
        indexes = known[number].indexes if number in known else block.indexes
        if indexes and sign * indexes[-1 if sign > 0 else 0] > cursor:
            at = bisect_right(indexes, cursor) if sign > 0 else bisect_left(indexes, -cursor) - 1
            heap.append((sign * indexes[at], _UNREAD, number))
    heapify(heap)
    counted, reached = archive.read_cost, cursor
    while heap:
        key, position, number = heappop(heap)
        if position != _UNREAD or key - 1 > reached:
            command = None if position == _UNREAD else archive.record(number, position)
            reached = key if command else key - 1
            yield (
                reached,
                command if command and wanted.lane in (None, command.lane) else None,
                5 + archive.read_cost - counted,
            )
            counted = archive.read_cost
        if position == _UNREAD:
            if (matches := known.get(number) or _search(archive, number, wanted)) is not None:
                known[number] = matches
            if matches is not _NO_MATCHES:
                for index, _, _, at in archive.members(number, matches.positions if matches else None):
                    if sign * index > cursor:
                        heappush(heap, (sign * index, at, number))


def _search(archive: Archive, number: int, wanted: Filter) -> Matches | None:
    """The commands of a block that pass the filter, or None if all do. As little as possible is read for that.

    Lanes are compared only by their hashes, so the caller must check them again.
    """
    block, undecided = archive.blocks[number], []
    for name, test in wanted.tests:
        verdicts = set(map(test, block.summary[name])) if name in block.summary else {False, True}
        if True not in verdicts:
            return _NO_MATCHES
        if False in verdicts and name != "lane":
            undecided.append((name, test))
    positions = range(len(block.indexes)) if wanted.lane is None else archive.maybe_in_lane(number, wanted.lane)
    if not positions or ((part := wanted.prefix or wanted.search) and not archive.may_have_in_id(number, part)):
        return _NO_MATCHES
    for name, test in undecided:
        if not (positions := passing(positions, map(archive.column(number, name).__getitem__, positions), test)):
            return _NO_MATCHES
    if len(positions) == len(block.indexes):
        return None
    indexes = sorted(map(archive.column(number, "index").__getitem__, positions))
    return Matches(packed(indexes), packed(list(positions)))
