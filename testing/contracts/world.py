"""The interface that users implement to test a handler or resource."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ...application.effects import Effect
from ...outbox.resource import Resource
from ...resources.python.adapter import ClaimHook, Handler, PythonEffect

CLUSTER = "cluster"


@dataclass(frozen=True, slots=True)
class ClaimedEffect:
    """A handler with the claim hook of its resource, on a node of cluster ``cluster_id``."""

    effect: Effect[Any, Any] | PythonEffect | Handler
    claim: ClaimHook
    cluster_id: str = CLUSTER


NodeHandle = Resource | Effect[Any, Any] | ClaimedEffect | PythonEffect | Handler
"""A resource, an effect of an ``Outbox``, a handler with a claim hook, a ``PythonEffect``, or a plain handler."""


class NotShown(Exception):
    """A fault scenario cannot be tested, for the reason in the message. Methods of a :class:`World` may raise this."""


class World(ABC):
    """The external system under test. Each fault scenario gets a new, empty instance.

    :meth:`node` and :meth:`effects` are required. A scenario that needs an optional method which is not implemented
    gets the verdict "not shown".
    """

    payload: Any = b'{"cents":1}'
    """A valid payload: bytes, a JSON-serializable value, or a value of the effect's payload type."""
    other_payload: Any = b'{"cents":2}'
    """A different valid payload."""
    refused_payload: Any = None
    """A payload that is permanently rejected without any effect, if there is one."""
    effect: str = "effect"
    """The effect name, if :meth:`node` returns a resource."""
    steps_in: Sequence[Path | str] = ()
    """Extra paths in whose code a node may be frozen or crashed. By default, the standard library, installed packages
    and fencepost are excluded.
    """

    @abstractmethod
    def node(self) -> NodeHandle:
        """Return a new node's effect, handler or resource. Nodes must share nothing except the external system.

        A resource or async handler runs on its own thread and event loop. A synchronous handler runs on worker threads,
        as in a real node.
        """

    @abstractmethod
    def effects(self) -> Sequence[str]:
        """Return the operation id of each effect, in order. Read the real effects, not the deduplication records."""

    def close(self) -> None:  # noqa: B027 - most worlds have nothing to close
        """Release whatever this object holds, such as connections and files."""

    def foreign(self) -> NodeHandle:
        """Return a node of another cluster that uses the same resource."""
        raise NotShown("the world has no foreign(), which makes a node of another cluster")

    def save(self) -> Any:
        """Return a backup of the current state."""
        raise NotShown("the world has no save() and restore(), which simulate restoring a backup")

    def restore(self, copy: Any) -> None:
        """Restore a backup from :meth:`save` while the nodes stay open."""
        raise NotShown("the world has no restore(), which restores a backup")

    def lost_answer(self) -> AbstractContextManager[None]:
        """A context in which requests are applied but their responses are lost."""
        raise NotShown("the world has no lost_answer(), which applies an effect and drops the response")

    def crash_before(self) -> AbstractContextManager[None]:
        """A context in which the process that executes effects crashes just before an effect. That process must be
        running again when the context exits.
        """
        raise NotShown("the world has no crash_before(), and the handler has no steps of its own")

    def crash_after(self) -> AbstractContextManager[None]:
        """A context in which the process that executes effects crashes just after an effect. That process must be
        running again when the context exits.
        """
        raise NotShown("the world has no crash_after(), and the handler has no steps of its own")

    def frozen(self) -> AbstractContextManager[Callable[[], None]]:
        """A context that holds the first request before its effect and releases it on exit. Other requests proceed.

        Yields a function that waits until the request is held.
        """
        raise NotShown("the world has no frozen(), and the handler has no steps of its own")
