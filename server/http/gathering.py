"""Lets the appends of many connections begin together. A proposal costs as much as dozens of records in it."""

import asyncio
from collections.abc import Callable

GATHER_S = 0.01
"""The longest that an append is held back."""
_CROWD = 16


class Gathering:
    """Holds appends back until as many have come as were in progress last time, if those were a crowd.

    Writers that each wait for their answer would otherwise form two groups, which take turns with a proposal each.
    """

    def __init__(self) -> None:
        self.in_progress = 0
        """The appends that were added and have not ended. Their owners lower it."""
        self._awaited = 0
        self._held: list[Callable[[], None]] = []
        self._timer: asyncio.TimerHandle | None = None

    def add(self, begin: Callable[[], None]) -> None:
        self.in_progress += 1
        self._held.append(begin)
        if len(self._held) >= self._awaited:
            self._release()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(GATHER_S, self._release)

    def _release(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        held, self._held, self._timer = self._held, [], None
        self._awaited = self.in_progress if self.in_progress >= _CROWD else 0
        for begin in held:
            begin()
