"""The places of the callers that follow the log. They have a limit of their own, because they never leave."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ...base.errors import TooManyFollowers
from ...base.principal import Principal
from ...raft.node.observers import LoopObserver
from ..config.configured_node import ConfiguredNode
from .pacing import Pacer

FOLLOWERS_MAX = 256
"""The port admits this many further connections, so followers take no place of another request or a health probe."""
READS_PER_S = 400
"""The most reads of all followers together. A follower that has waited for its turn gets a longer page.

Each append would otherwise cost one read for each follower, and leave no time for the writers.
"""
_BURST_S = 0.1


class Followers(LoopObserver):
    """Used on the node's loop."""

    def __init__(self, node: ConfiguredNode) -> None:
        self._node = node
        self._ends: set[Callable[[], None]] = set()
        self._next_read_at = 0.0
        self.encoding = Pacer(0.25)
        """Followers that catch up wait here for each other, and no other request waits for them."""
        node.loop.observe(self)

    def __len__(self) -> int:
        return len(self._ends)

    @contextmanager
    def place(self, principal: Principal, end: Callable[[], None]) -> Iterator[None]:
        """Hold a place, if one is free. ``end`` is called if the node stops or the credential is revoked."""
        if len(self._ends) >= FOLLOWERS_MAX:
            raise TooManyFollowers(
                f"{FOLLOWERS_MAX} callers follow the log on this node's HTTP API, which is the limit",
                next_step="follow on another node, or follow the whole log once in place of many streams",
            )
        self._ends.add(end)
        unwatch = self._node.gate.watch(principal, end)
        try:
            yield
        finally:
            unwatch()
            self._ends.remove(end)

    async def turn(self) -> None:
        """Wait until a follower may read again."""
        now = self._node.loop.event_loop.time()
        self._next_read_at = max(self._next_read_at, now - _BURST_S) + 1 / READS_PER_S
        if self._next_read_at > now:
            await asyncio.sleep(self._next_read_at - now)

    def stopped(self) -> None:
        for end in self._ends:
            end()
