"""Hooks for checkers and recorders. A hook that raises ends the run."""

from collections.abc import Callable, Sequence
from typing import Any

from ...base.token import FencingToken
from ...outbox.requests import Answer
from ...raft.core.entry import Entry
from ...raft.core.events import Actions, Event, RoleChange
from ...raft.core.invariants import Summary
from ...raft.core.messages import Message
lazy from .node import SimNode
lazy from .resource import OutsideResource, ResourceCall
lazy from .table import Database
lazy from .users.jobs import Invocation, Reply


class Observer:
    """The base class of observers. The simulator calls only the hooks that a subclass overrides."""

    def node_started(self, node: SimNode) -> None:
        """A process has recovered its log; its loop has not run yet."""

    def node_ended(self, node: SimNode, why: str) -> None:
        """A process was killed, lost power or exited."""

    def on_step(self, node: SimNode, before: Summary, event: Event, actions: Actions) -> None:
        """The core has handled an event. Its ``actions``, such as writes and messages, are not carried out
        yet.
        """

    def on_role(self, node: SimNode, change: RoleChange) -> None:
        """A node's role or leader has changed."""

    def on_sent(self, source: str, to: str, message: Message) -> None:
        """A message has left a node, whether or not it will arrive."""

    def on_delivered(self, source: str, to: str, message: Message) -> None:
        """A message has arrived at a live process."""

    def on_sync(self, node: SimNode, sequence: int) -> None:
        """Writes up to ``sequence`` are durable; the node has not been told yet."""

    def on_applying(self, node: SimNode) -> None:
        """The state machines are about to apply entries."""

    def on_applied(self, node: SimNode, entries: list[Entry], results: list[Any]) -> None:
        """The state machines have applied these entries."""

    def on_effect(self, node: str, resource: str, token: FencingToken) -> None:
        """A node is about to send an ``execute`` call."""

    def on_resource(self, call: ResourceCall) -> None:
        """A resource has accepted or rejected a call."""

    def on_restored(self, resource: OutsideResource) -> None:
        """A resource was restored from a backup."""

    def on_stamp(self, database: Database) -> None:
        """The source has stored another stamp."""

    def on_invoked(self, invocation: Invocation) -> None:
        """A client has sent a request."""

    def on_answered(self, invocation: Invocation, answer: Answer | Reply | None) -> None:
        """A client has received an answer, or stopped waiting (None)."""


class Hooks:
    """For each hook, the callbacks of the observers that override it. ``failed(error)`` ends the run."""

    def __init__(self, failed: Callable[[BaseException], None]) -> None:
        self.failed = failed
        self.node_started: list[Callable[[SimNode], None]] = []
        self.node_ended: list[Callable[[SimNode, str], None]] = []
        self.on_step: list[Callable[[SimNode, Summary, Event, Actions], None]] = []
        self.on_role: list[Callable[[SimNode, RoleChange], None]] = []
        self.on_sent: list[Callable[[str, str, Message], None]] = []
        self.on_delivered: list[Callable[[str, str, Message], None]] = []
        self.on_sync: list[Callable[[SimNode, int], None]] = []
        self.on_applying: list[Callable[[SimNode], None]] = []
        self.on_applied: list[Callable[[SimNode, list[Entry], list[Any]], None]] = []
        self.on_effect: list[Callable[[str, str, FencingToken], None]] = []
        self.on_resource: list[Callable[[ResourceCall], None]] = []
        self.on_restored: list[Callable[[OutsideResource], None]] = []
        self.on_stamp: list[Callable[[Database], None]] = []
        self.on_invoked: list[Callable[[Invocation], None]] = []
        self.on_answered: list[Callable[[Invocation, Answer | Reply | None], None]] = []

    def call(self, callbacks: Sequence[Callable[..., None]], *arguments: object) -> None:
        """Call observers' hooks from inside a node. An error in a hook is passed to ``failed`` and not raised, because
        the node would catch it.
        """
        try:
            for callback in callbacks:
                callback(*arguments)
        except Exception as error:
            self.failed(error)
            raise

    def clear(self) -> None:
        for name, callbacks in vars(self).items():
            if name != "failed":
                callbacks.clear()

    def remove(self, observer: Observer) -> None:
        for name, callbacks in vars(self).items():
            if name != "failed" and getattr(observer, name) in callbacks:
                callbacks.remove(getattr(observer, name))

    def add(self, observer: Observer) -> None:
        for name, callbacks in vars(self).items():
            if name != "failed" and getattr(type(observer), name) is not getattr(Observer, name):
                callbacks.append(getattr(observer, name))
