"""The commands that a queue has set aside because their effect is unusable. No I/O."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Container

from ...state.command_state import CommandState
from ...state.record import CommandRecord
from ..scans import SLICE

_WAITING = (CommandState.COMMITTED, CommandState.RETRY_WAIT)


class HeldCommands:
    """Keeps each effect's commands in the order in which they become due. A command is kept only once."""

    def __init__(self) -> None:
        self._heaps = defaultdict[str, list[tuple[int, int]]](list)
        """For each effect, a heap of (not-before time, index)."""
        self._commands: dict[int, CommandRecord] = {}
        self._sweep_at = SLICE

    def __bool__(self) -> bool:
        return bool(self._commands)

    def add(self, command: CommandRecord) -> None:
        if command.index not in self._commands:
            self._commands[command.index] = command
            heapq.heappush(self._heaps[command.effect], (command.not_before_ns, command.index))
        if len(self._commands) > self._sweep_at:
            self._sweep()

    def _sweep(self) -> None:
        """Forget the commands that were cancelled or have expired, of which there can be any number over time."""
        self._commands = {index: each for index, each in self._commands.items() if each.state in _WAITING}
        for heap in self._heaps.values():
            heap[:] = [item for item in heap if item[1] in self._commands]
            heapq.heapify(heap)
        self._sweep_at = SLICE + 2 * len(self._commands)

    def first_due(self, effect: str, now_ns: int) -> CommandRecord | None:
        heap = self._heaps[effect]
        while heap and self._commands[heap[0][1]].state not in _WAITING:
            del self._commands[heapq.heappop(heap)[1]]
        return self._commands[heap[0][1]] if heap and heap[0][0] <= now_ns else None

    def take(self, effects: Container[str]) -> list[CommandRecord]:
        """Remove and return some commands of these effects. The list is empty only if none is left."""
        heaps = (heap for effect, heap in self._heaps.items() if effect in effects)
        return [self._commands.pop(heapq.heappop(heap)[1]) for heap in heaps for _ in range(min(len(heap), SLICE))]
