"""Wakes the requests that wait for a command to end."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...raft.outbox.changes import Changes


class Watchers(LoopObserver):
    """Watches the entries that this node applies, starting when the first request waits. Used on the node's loop."""

    def __init__(self, loop: RaftLoop) -> None:
        self._loop = loop
        self._observing = False
        self._events: dict[str, set[asyncio.Event]] = {}

    @contextmanager
    def watch(self, operation_id: str) -> Iterator[asyncio.Event]:
        """An event that is set whenever the command finishes or goes in doubt."""
        if not self._observing:
            self._observing = True
            self._loop.observe(self)
        event, events = asyncio.Event(), self._events.setdefault(operation_id, set())
        events.add(event)
        try:
            yield event
        finally:
            events.remove(event)
            if not events:
                del self._events[operation_id]

    def commands_changed(self, changes: Changes) -> None:
        for operation in changes.settled if self._events else ():
            for event in self._events.get(operation.operation_id, ()):
                event.set()
