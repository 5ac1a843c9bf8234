"""Long polls: calls that are answered when their subject changes, or after a timeout."""

import asyncio
from collections.abc import Callable
from typing import Any

from ...base.errors import Busy, FencepostError
from ...base.replies import Reply
from ...raft.node.calls import contained
from ...raft.node.loop import RaftLoop

POLLS_MAX = 10_000


class Polls[K]:
    def __init__(self, loop: RaftLoop) -> None:
        self._timers = loop.event_loop
        self._waiting: dict[K, dict[Reply[Any], tuple[Callable[[], Any], asyncio.TimerHandle]]] = {}
        self.count = 0

    def add(self, key: K, reply: Reply[Any], body: Callable[[], Any], timeout_s: float) -> None:
        if self.count >= POLLS_MAX:
            raise Busy(f"{POLLS_MAX} calls are already waiting for a change", next_step="retry later")
        self.count += 1
        timer = self._timers.call_later(timeout_s, self._answer, key, reply)
        self._waiting.setdefault(key, {})[reply] = (body, timer)

    def wake(self, key: K, error: FencepostError | None = None) -> None:
        for reply in list(self._waiting.get(key, ())):
            self._answer(key, reply, error)

    def fail(self, error: FencepostError) -> None:
        for key in list(self._waiting):
            self.wake(key, error)

    def _answer(self, key: K, reply: Reply[Any], error: FencepostError | None = None) -> None:
        body, timer = self._waiting[key].pop(reply)
        timer.cancel()
        self.count -= 1
        if not self._waiting[key]:
            del self._waiting[key]
        # Build the answer after this turn, so that one answer covers all of the turn's changes.
        self._timers.call_soon(contained(reply, lambda: reply(None if error else body(), error)))
