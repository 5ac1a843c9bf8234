"""The components of a running embedded node, from start to close."""

from __future__ import annotations

import asyncio
import os
import weakref
from pathlib import Path

from ...base.errors import FencepostError, TransportError
from ...base.forks import reset_signals_in_children
from ..config.extensions import Extensions
from ..config.settings import NodeConfiguration
from ..connection import LocalConnection
from ..node import Server
from ..process.starting import Patience
from .machine import EmbeddedMachine
from .submitting import Submissions
from .watch import Watch

_STARTED: weakref.WeakSet[RunningNode] = weakref.WeakSet()


class RunningNode:
    """A started embedded node. It may be used only on the event loop that created it."""

    def __init__(self, configuration: NodeConfiguration, extensions: Extensions, *, timeout_s: float) -> None:
        """Open the data directory and read the log. Raises the same errors as :class:`Server`."""
        reset_signals_in_children()
        event_loop = asyncio.get_running_loop()
        self.server = Server(configuration, extensions=extensions)
        machine = extensions.machine if isinstance(extensions.machine, EmbeddedMachine) else None
        self.watch = Watch(self.server.loop, self.server.directory.incarnation, machine)
        self.server.loop.observe(self.watch)
        self.server.transport.on_removed = self.watch.note_removal
        self.connection = LocalConnection(self.server.service, event_loop)
        self.submissions = Submissions(self.server, self.connection, event_loop, timeout_s=timeout_s)
        self._guard: asyncio.Task[None] | None = None
        self.server.closers.append(self._end_submissions)
        _STARTED.add(self)

    async def start(self, patience: Patience) -> None:
        await self.server.start(patience)
        self._guard = asyncio.create_task(self._when_failed(), name="fencepost-embedding")

    async def _when_failed(self) -> None:
        failure = await asyncio.shield(self.server.loop.failed)
        await self.submissions.end(as_error(failure))

    async def _end_submissions(self) -> None:
        """The Raft loop has stopped by now, and has failed each pending request with the correct outcome."""
        if self._guard is not None:
            self._guard.cancel()
        await self.submissions.end(self.failure or TransportError("the node was closed"))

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
        if self.server.closing.begun or self.server.loop.stopped:  # A failure always stops the loop.
            self.raise_if_failed()
            raise TransportError("the node was closed", next_step="create a new Node with the same data_dir")


def is_in_use_here(data_dir: Path) -> bool:
    """Whether a node of this process has the directory and is not closing, so that waiting for it would be in vain."""
    paths = [node.server.directory.path for node in list(_STARTED) if not node.server.closing.begun]
    return os.path.realpath(data_dir) in map(os.path.realpath, paths)


def as_error(failure: BaseException) -> FencepostError:
    if isinstance(failure, FencepostError):
        return failure
    notes = "; ".join(getattr(failure, "__notes__", ()))
    error = FencepostError(f"the node has failed: {type(failure).__name__}: {failure}", next_step=notes)
    error.__cause__ = failure
    return error
