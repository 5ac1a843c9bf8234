"""Wakes the requests that wait for a command to end."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from ...outbox.service.change_feed import ChangeFeed
from ...outbox.state.changes import Changes


class Watchers:
    """Watches the entries that this node applies. Used on the node's loop."""

    def __init__(self, changes: ChangeFeed) -> None:
        changes.listeners.append(self.commands_changed)
        self._events: dict[str, set[asyncio.Event]] = {}

    @contextmanager
    def watch(self, operation_id: str) -> Iterator[asyncio.Event]:
        """An event that is set whenever the command finishes or goes in doubt."""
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
