"""Tells the components that follow commands what each batch of applied entries changed."""

from collections.abc import Callable
from typing import Any

from ...raft.core.entry import Entry
from ...raft.node.observers import LoopObserver
from ..state.changes import Changes, changes_of


class ChangeFeed(LoopObserver):
    """Summarizes a batch once for all its listeners, and calls them in order. An exception in one stops the node."""

    def __init__(self, *listeners: Callable[[Changes], None]) -> None:
        self.listeners = list(listeners)

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if any(results) and any(changes := changes_of(entries, results)):
            for listener in self.listeners:
                listener(changes)
