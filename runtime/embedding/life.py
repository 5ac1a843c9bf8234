"""The components of a running embedded node, from start to close."""

from __future__ import annotations

import asyncio

from ...raft.core.errors import FencepostError, TransportError
from ..config import NodeConfiguration
from ..node import ComposedNode
from ..parts import Parts
from .connection import LocalConnection
from .machine import EmbeddedMachine
from .submitting import Submissions
from .watch import Watch


class Life:
    """Bound to the event loop that created it."""

    def __init__(self, configuration: NodeConfiguration, parts: Parts, *, timeout_s: float) -> None:
        """Open the data directory and read the log. Raises the same errors as :class:`ComposedNode`."""
        event_loop = asyncio.get_running_loop()
        self.composed = ComposedNode(configuration, parts=parts)
        machine = parts.machine if isinstance(parts.machine, EmbeddedMachine) else None
        self.watch = Watch(self.composed.loop, self.composed.directory.incarnation, machine)
        self.composed.loop.observe(self.watch)
        self.composed.transport.on_removed = self.watch.note_removal
        self.connection = LocalConnection(self.composed.service, event_loop)
        self.submissions = Submissions(self.composed, self.connection, event_loop, timeout_s=timeout_s)
        self._guard: asyncio.Task[None] | None = None
        self._closed = False

    async def start(self) -> None:
        await self.composed.start()
        self._guard = asyncio.create_task(self._when_failed(), name="fencepost-embedding")

    async def _when_failed(self) -> None:
        failure = await asyncio.shield(self.composed.loop.failed)
        await self.submissions.end(as_error(failure))

    async def close(self, *, hand_over: bool) -> None:
        """Idempotent and bounded. Cancellation leaves nothing open."""
        if self._closed:
            return
        self._closed = True
        try:
            if hand_over and not self.composed.loop.stopped:
                await self.composed.drain()
        finally:
            # Stop the loop first: it knows the outcome of each pending request.
            self.composed.loop.stop()
            await self.submissions.end(TransportError("the node was closed"))
            if self._guard is not None:
                self._guard.cancel()
            await self.composed.close()

    @property
    def failure(self) -> FencepostError | None:
        """The error that stopped the node, if any."""
        failed = self.composed.loop.failed
        return as_error(failed.result()) if failed.done() else None

    def raise_if_failed(self) -> None:
        if self.failure is not None:
            raise self.failure

    def check(self) -> None:
        """Raise if the node has failed or was closed."""
        if self._closed or self.composed.loop.stopped:  # A failure always stops the loop.
            self.raise_if_failed()
            raise TransportError("the node was closed", next_step="create a new Node with the same data_dir")


def as_error(failure: BaseException) -> FencepostError:
    if isinstance(failure, FencepostError):
        return failure
    notes = "; ".join(getattr(failure, "__notes__", ()))
    error = FencepostError(f"the node has failed: {type(failure).__name__}: {failure}", next_step=notes)
    error.__cause__ = failure
    return error
