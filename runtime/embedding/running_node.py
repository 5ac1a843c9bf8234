"""The components of a running embedded node, from start to close."""

from __future__ import annotations

import asyncio

from ...raft.core.errors import FencepostError, TransportError
from ..config import NodeConfiguration
from ..connection import LocalConnection
from ..extensions import Extensions
from ..node import Server
from .machine import EmbeddedMachine
from .submitting import Submissions
from .watch import Watch


class RunningNode:
    """A started embedded node. It may be used only on the event loop that created it."""

    def __init__(self, configuration: NodeConfiguration, extensions: Extensions, *, timeout_s: float) -> None:
        """Open the data directory and read the log. Raises the same errors as :class:`Server`."""
        event_loop = asyncio.get_running_loop()
        self.server = Server(configuration, extensions=extensions)
        machine = extensions.machine if isinstance(extensions.machine, EmbeddedMachine) else None
        self.watch = Watch(self.server.loop, self.server.directory.incarnation, machine)
        self.server.loop.observe(self.watch)
        self.server.transport.on_removed = self.watch.note_removal
        self.connection = LocalConnection(self.server.service, event_loop)
        self.submissions = Submissions(self.server, self.connection, event_loop, timeout_s=timeout_s)
        self._guard: asyncio.Task[None] | None = None
        self._closed = False

    async def start(self) -> None:
        await self.server.start()
        self._guard = asyncio.create_task(self._when_failed(), name="fencepost-embedding")

    async def _when_failed(self) -> None:
        failure = await asyncio.shield(self.server.loop.failed)
        await self.submissions.end(as_error(failure))

    async def close(self, *, hand_over: bool) -> None:
        """Close the node within a bounded time.

        Safe to call twice. Everything is closed even if the call is cancelled.
        """
        if self._closed:
            return
        self._closed = True
        try:
            if hand_over and not self.server.loop.stopped:
                await self.server.drain()
        finally:
            # Stop the Raft loop first, so that it can fail each pending request with the correct outcome.
            self.server.loop.stop()
            await self.submissions.end(TransportError("the node was closed"))
            if self._guard is not None:
                self._guard.cancel()
            await self.server.close()

    @property
    def failure(self) -> FencepostError | None:
        """The error that stopped the node, if any."""
        failed = self.server.loop.failed
        return as_error(failed.result()) if failed.done() else None

    def raise_if_failed(self) -> None:
        if self.failure is not None:
            raise self.failure

    def check(self) -> None:
        """Raise if the node has failed or was closed."""
        if self._closed or self.server.loop.stopped:  # A failure always stops the loop.
            self.raise_if_failed()
            raise TransportError("the node was closed", next_step="create a new Node with the same data_dir")


def as_error(failure: BaseException) -> FencepostError:
    if isinstance(failure, FencepostError):
        return failure
    notes = "; ".join(getattr(failure, "__notes__", ()))
    error = FencepostError(f"the node has failed: {type(failure).__name__}: {failure}", next_step=notes)
    error.__cause__ = failure
    return error
