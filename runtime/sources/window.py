"""Limits a relay's unfinished commands, so that a backlog waits in the table and not in every node's memory.

Each resource has a window of unfinished commands, and a stuck lane keeps its share of it. A few stuck lanes could
therefore fill the window and block all others. To prevent that, once the window is half full, each lane starts with a
small limit that grows as the lane finishes commands, as in TCP's slow start.

The log does not record which commands came from a source. So a new relay counts as its own all unfinished commands that
a source could have submitted. Otherwise each new leader would add a full window.
"""

from __future__ import annotations

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence

from ...raft.outbox.record import CommandRecord
from .table import Row, qualified

LANE_COMMANDS_MAX = 2000
LANE_COMMANDS_FIRST = 8
RESOURCE_COMMANDS_MAX = 20_000
COMMAND_BYTES = 4096
"""Large commands count more towards the limits: a command counts once, plus once per this many payload bytes."""
_GROWTH = 16
_PATIENCE_S = 0.25
_REFILL_S = 3.0


class Window:
    """Tracks the unfinished commands of each resource and lane.

    The *load* is their number, with large commands counting several times (see ``COMMAND_BYTES``). A *key* is a
    resource name, or the :func:`~.table.qualified` name of a lane.
    """

    def __init__(
        self,
        pending: Callable[[str], Awaitable[list[CommandRecord]]],
        unfinished: Callable[[str, list[int]], Awaitable[list[int]]],
    ) -> None:
        self._pending = pending
        self._unfinished = unfinished
        self._commands: defaultdict[str, dict[int, tuple[str, int]]] = defaultdict(dict)
        """The lane and size-adjusted count of each submitted command, by resource and log index.

        Finished commands are removed only when a limit is reached.
        """
        self._load: Counter[str] = Counter()
        self._grown: dict[str, int] = {}
        self._counted_at = self._refilled_at = 0.0
        self.paused: dict[str, int] = {}
        """The resources and lanes whose rows must stay in the table, each with its load at the time it was paused."""

    async def admit(self, rows: Sequence[Row]) -> list[Row]:
        """Return the rows that fit within the limits, and pause the lanes or resources of the other rows."""
        for resource in {row.resource for row in rows}.difference(self._commands):
            self._inherit(resource, await self._pending(resource))
        fitting, full = self._fit(rows)
        # Pausing is costly, because later reads must scan past the paused rows. So first wait briefly for a busy
        # resource to finish commands.
        for pause_s in (0, *[_PATIENCE_S / 5] * 5):
            if not full:
                break
            await asyncio.sleep(pause_s)
            finished = await self._recount()
            fitting, full = self._fit(rows)
            if pause_s and finished.keys().isdisjoint(full):
                break
        self.paused |= full
        return fitting

    def _inherit(self, resource: str, operations: list[CommandRecord]) -> None:
        self._commands.setdefault(resource, {})
        for operation in operations:
            if self._load[resource] >= RESOURCE_COMMANDS_MAX:
                break
            lane, _ = _cost(operation)
            timed = operation.not_before_ns or operation.deadline_ns
            if not timed and not (lane and self._load[lane] >= LANE_COMMANDS_MAX):
                self.add(operation, operation.index)

    def pause(self, resources: Iterable[str]) -> None:
        """Leave the rows of these resources in the table for a while, even if the limits are not reached."""
        self.paused |= {resource: self._load[resource] for resource in resources}

    def _fit(self, rows: Sequence[Row]) -> tuple[list[Row], dict[str, int]]:
        fitting, full = [], {}
        loads: dict[str, int] = {}
        for row in rows:
            lane, weight = _cost(row)
            total, own = loads.get(row.resource) or self._load[row.resource], loads.get(lane) or self._load[lane]
            crowded = total >= RESOURCE_COMMANDS_MAX // 2
            if total >= RESOURCE_COMMANDS_MAX:
                full[row.resource] = total
            elif lane and own >= (self._grown.get(lane, LANE_COMMANDS_FIRST) if crowded else LANE_COMMANDS_MAX):
                full[lane] = own
            else:
                fitting.append(row)
                loads[row.resource], loads[lane] = total + weight, own + weight
        return fitting, full

    def add(self, row: Row | CommandRecord, index: int) -> None:
        commands = self._commands[row.resource]
        if index not in commands:
            lane, weight = commands[index] = _cost(row)
            self._load[row.resource] += weight
            self._load[lane] += weight

    async def resume(self) -> bool:
        """Resume the lanes and resources whose load has halved since their pause. Returns whether any was resumed."""
        now = time.monotonic()
        if not self.paused or now < self._counted_at + _PATIENCE_S:
            return False
        await self._recount()
        resumed = {key for key, load in self.paused.items() if self._load[key] <= load // 2}
        # Also resume after a delay, since stuck commands may keep the load from ever halving.
        if now >= self._refilled_at + _REFILL_S:
            self._refilled_at = now
            resumed |= {key for key in self._commands if key in self.paused and self._load[key] < RESOURCE_COMMANDS_MAX}
        if len(self._grown) > RESOURCE_COMMANDS_MAX:
            self._grown.clear()
        for key in resumed:
            self._grown[key] = min(self.paused.pop(key) * _GROWTH, LANE_COMMANDS_MAX)
        return bool(resumed)

    async def _recount(self) -> Counter[str]:
        """Stop tracking finished commands, and return how much load they accounted for."""
        finished: Counter[str] = Counter()
        for resource, commands in self._commands.items():
            unfinished = await self._unfinished(resource, list(commands))
            if len(unfinished) < len(commands):
                for index in commands.keys() - unfinished:
                    lane, weight = commands.pop(index)
                    finished[resource] += weight
                    finished[lane] += weight
        self._load -= finished
        self._counted_at = time.monotonic()
        return finished


def _cost(row: Row | CommandRecord) -> tuple[str, int]:
    return row.lane and qualified(row.resource, row.lane), 1 + len(row.payload or "") // COMMAND_BYTES
