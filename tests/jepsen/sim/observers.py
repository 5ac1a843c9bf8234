"""Observers and fixtures for the tests of the simulator."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.sim.observer import Observer
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.events import Actions, Event, Unreachable
from fencepost.raft.core.invariants import Summary, check, check_step
from fencepost.raft.core.messages import Message

__all__ = ["MILLISECOND", "SECOND", "CoreInvariants", "Watcher", "running_world"]


class CoreInvariants(Observer):
    """Checks each core's invariants after every step."""

    def on_step(self, node: Any, before: Summary, event: Event, actions: Actions) -> None:
        check_step(before, node.raft, event, actions)
        check(node.raft)


class Watcher(Observer):
    """Records messages, and the broken links that are reported to cores."""

    def __init__(self) -> None:
        self.sent: list[tuple[str, str, Message]] = []
        self.delivered: list[tuple[str, str, Message]] = []
        self.unreachable: list[tuple[str, str]] = []

    def on_sent(self, source: str, to: str, message: Message) -> None:
        self.sent.append((source, to, message))

    def on_delivered(self, source: str, to: str, message: Message) -> None:
        self.delivered.append((source, to, message))

    def on_step(self, node: Any, before: Summary, event: Event, actions: Actions) -> None:
        if isinstance(event, Unreachable):
            self.unreachable.append((node.name, event.peer))

    def clear(self) -> None:
        self.sent.clear()
        self.delivered.clear()
        self.unreachable.clear()

    def between(self, source: str, to: str) -> list[Message]:
        """The messages delivered on one link."""
        return [message for one, other, message in self.delivered if (one, other) == (source, to)]


@contextmanager
def running_world(seed: int = 1, nodes: int = 3, **options: Any) -> Iterator[World]:
    """A world with an active leader, in which every core's invariants are checked."""
    observers = [CoreInvariants(), *options.pop("observers", [])]
    with World(seed, nodes, observers=observers, **options) as world:
        world.start_all()
        world.elect()
        world.run_for(200 * MILLISECOND)
        yield world
