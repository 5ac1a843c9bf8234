"""What the targets of the simulation and of real processes share."""

from random import Random
from typing import Protocol

from .events import Row, Taken
from .rules import History


class Projection(Protocol):
    """A fenced table that gets a row for each record."""

    async def rows(self) -> list[Row]:
        """In the order in which they took effect."""

    async def empty(self, start: int) -> None:
        """Delete the rows from this offset on."""


class Stub:
    """A provider that applies each id once. It refuses some requests, and answers some with an error after all."""

    def __init__(self, history: History, chance: Random) -> None:
        self._history, self._chance, self._ids = history, chance, set[str]()
        self.is_down = False

    def answer(self, delivery: str, operation_id: str, row: Row) -> int:
        """Returns an HTTP status."""
        if self.is_down or self._chance.random() < 0.03:
            return 429
        if operation_id in self._ids:
            self._history.counts["repeated requests"] += 1
        else:
            self._ids.add(operation_id)
            self._history.add(Taken(delivery, operation_id, row))
        return 500 if self._chance.random() < 0.03 else 200
