"""Limits a relay's unfinished commands, so that a backlog waits in the table and not in every node's memory."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable

from .table import Row, scope

LANE_COMMANDS_MAX = 2000
RESOURCE_COMMANDS_MAX = 20_000
COMMAND_BYTES = 4096
"""A command counts once more for each of these in its payload."""
_PATIENCE_S = 0.25


class Window:
    def __init__(self, unfinished: Callable[[str, list[int]], Awaitable[list[int]]]) -> None:
        self._unfinished = unfinished
        self._commands: defaultdict[str, dict[int, tuple[str, int]]] = defaultdict(dict)
        """Scope and weight, by resource and log index. Finished commands are removed only when a limit is reached."""
        self._load: dict[str, int] = {}
        self._full: set[str] = set()
        self._checked_at = 0.0
        self.paused: set[str] = set()
        """Resources and lanes whose rows must stay in the table."""

    def add(self, row: Row, index: int) -> None:
        commands = self._commands[row.resource]
        if index not in commands:
            lane = scope(row.resource, row.lane) if row.lane else ""
            commands[index] = lane, 1 + len(row.payload or "") // COMMAND_BYTES
            self._count(row.resource, *commands[index])

    def _count(self, resource: str, lane: str, weight: int) -> None:
        for key, limit in ((resource, RESOURCE_COMMANDS_MAX), (lane, LANE_COMMANDS_MAX)):
            if load := self._load.pop(key, 0) + weight:
                self._load[key] = load
            if key and load >= (limit // 2 if key in self.paused else limit):
                self._full.add(key)
            else:
                self._full.discard(key)

    async def adjust(self) -> bool:
        """Pause what is full, and resume what is half empty. Returns whether anything was resumed."""
        started = time.monotonic()
        if self._full - self.paused or (self.paused and started > self._checked_at + _PATIENCE_S):
            await self._recount()
        # Skipping a paused backlog costs a scan of it, so a resource that is merely busy gets a moment.
        while self._full - self.paused and time.monotonic() < started + _PATIENCE_S:
            await asyncio.sleep(_PATIENCE_S / 5)
            await self._recount()
        resumed, self.paused = self.paused - self._full, set(self._full)
        return bool(resumed)

    async def _recount(self) -> None:
        for resource, commands in self._commands.items():
            unfinished = await self._unfinished(resource, list(commands))
            if len(unfinished) < len(commands):
                for index in commands.keys() - unfinished:
                    lane, weight = commands.pop(index)
                    self._count(resource, lane, -weight)
        self._checked_at = time.monotonic()
