"""The commands that a queue has set aside because their effect is unusable. No I/O."""

import heapq
from collections import defaultdict
from collections.abc import Container

from ...state.command_state import CommandState
from ...state.record import CommandRecord
from ..scans import SLICE, drop_outdated

_WAITING = (CommandState.COMMITTED, CommandState.RETRY_WAIT)


class HeldCommands:
    """Keeps each effect's commands in the order in which they become due. A command is kept only once."""

    def __init__(self) -> None:
        self._heaps = defaultdict[str, list[tuple[int, int]]](list)
        """For each effect, a heap of (not-before time, index)."""
        self._commands: dict[int, CommandRecord] = {}
        self._added = 0

    def __bool__(self) -> bool:
        return bool(self._commands)

    def add(self, command: CommandRecord) -> None:
        if command.index not in self._commands:
            self._commands[command.index] = command
            heapq.heappush(self._heaps[command.effect], (command.not_before_ns, command.index))
            self._added += 1
            drop_outdated(self._heaps[command.effect], self._added, self._forget_if_ended)

    def _forget_if_ended(self, item: tuple[int, int]) -> bool:
        """Forget the command if it has ended, for example by expiring. On True, the caller must remove ``item``."""
        if has_ended := self._commands[item[1]].state not in _WAITING:
            del self._commands[item[1]]
        return has_ended

    def first_due(self, effect: str, now_ns: int) -> CommandRecord | None:
        heap = self._heaps[effect]
        while heap and self._forget_if_ended(heap[0]):
            heapq.heappop(heap)
        return self._commands[heap[0][1]] if heap and heap[0][0] <= now_ns else None

    def take(self, effects: Container[str]) -> list[CommandRecord]:
        """Remove and return some commands of these effects. The list is empty only if none is left."""
        heaps = (heap for effect, heap in self._heaps.items() if effect in effects)
        return [self._commands.pop(heapq.heappop(heap)[1]) for heap in heaps for _ in range(min(len(heap), SLICE))]
