"""The components of a running embedded node, from start to close."""

import asyncio
import os
import weakref
from pathlib import Path
from typing import Any

from ..api.local_connection import LocalConnection
from ..base.errors import DirectoryLocked, FencepostError, SnapshotFailed, TransportError
from ..base.forks import reset_signals_in_children
from ..machines.applying.applier import ProposalApplier
from ..machines.hosts.interface import MachineHost, no_query
from ..raft.core.events import TakeSnapshot
from ..server.calls.enqueued_commands import Awaited, Decode
from ..server.calls.submitting import Submissions
from ..server.calls.wakeups import Watch
from ..server.closing import as_error
from ..server.config.extensions import Extensions
from ..server.config.settings import NodeConfiguration
from ..server.node import Server
from ..server.process.starting import Patience
from .reading import Reads
from .status import StatusBoard

SNAPSHOT_POLL_S = 0.02

_STARTED: weakref.WeakSet[Server] = weakref.WeakSet()
_HOSTS: weakref.WeakValueDictionary[str, MachineHost] = weakref.WeakValueDictionary()
"""The latest host of each data directory. A new node waits for it, since a long call can keep its machine open."""


class RunningNode:
    """A started embedded node. It may be used only on the event loop that created it."""

    @classmethod
    async def open(
        cls,
        configuration: NodeConfiguration,
        extensions: Extensions,
        host: MachineHost | None,
        timeout_s: float,
        decode: Decode,
    ) -> RunningNode:
        """Open the data directory and read the log. Raises the same errors as :class:`Server`."""
        reset_signals_in_children()
        directory = os.path.realpath(configuration.node.data_dir)  # noqa: ASYNC240 - as quick as opening it below
        if (earlier := _HOSTS.get(directory)) is not None and earlier.is_closing:
            raise DirectoryLocked(
                f"an earlier node of this process is still using {earlier.applier.name}",
                next_step="close that node and wait for its last proposal or query to end, or restart the process",
            ) from BlockingIOError()  # With this cause, the start waits as it does for any lock.
        server = Server(configuration, extensions=extensions, loads_later=True)
        _STARTED.add(server)
        try:
            await server.load()
        except BaseException:
            _STARTED.discard(server)
            raise
        if host is not None:
            _HOSTS[directory] = host
        return cls(server, host.applier if host else None, timeout_s, decode)

    def __init__(
        self, server: Server, machine: ProposalApplier[Any, Any] | None, timeout_s: float, decode: Decode
    ) -> None:
        event_loop = asyncio.get_running_loop()
        self.server = server
        self.watch = Watch(self.server.loop, self.server.directory.incarnation, machine)
        self.server.loop.observe(self.watch)
        self.connection = LocalConnection(self.server.service, event_loop)
        awaited = Awaited(server.loop, server.machine, self._catch_up, timeout_s, decode)
        if machine is not None:
            server.loop.observe(awaited)
            server.changes.listeners.append(awaited.commands_changed)
        self.submissions = Submissions(self.server, self.connection, event_loop, awaited, timeout_s=timeout_s)
        self.reads = Reads(self, timeout_s)
        self._guard: asyncio.Task[None] | None = None
        self.server.closers.append(self._end_submissions)
        self.status = StatusBoard(server, self.watch)
        server.loop.observe(self.status)

    async def start(self, patience: Patience) -> None:
        if self.server.staging is not None:  # Open the machine first, so a refused state keeps the node offline.
            await self.server.staging.opened
            self.raise_if_failed()
        await self.server.start(patience)
        self._guard = asyncio.create_task(self._when_failed(), name="fencepost-embedding")

    async def _catch_up(self, timeout_s: float) -> None:
        await self.reads.ask(no_query, "linearizable", timeout_s)

    async def snapshot(self) -> int:
        """See :meth:`Node.snapshot`."""
        loop, keeper = self.server.loop, self.server.snapshots
        index = loop.applier.last_applied
        keeper.forget_failure()
        while (covered := loop.raft.stored_snapshot_index) < index:
            self.check()
            if keeper.failure is not None:
                raise keeper.failure
            if loop.applier.stalled:
                raise SnapshotFailed(loop.applier.stalled)
            loop.feed(TakeSnapshot(loop.now()))
            await self.watch.leadership_changed(within_s=SNAPSHOT_POLL_S)
        return covered

    async def _when_failed(self) -> None:
        failure = await asyncio.shield(self.server.loop.failed)
        await self.submissions.end(as_error(failure))

    async def _end_submissions(self) -> None:
        """End the submissions. The stopped Raft loop has already given each pending request its true outcome."""
        if self._guard is not None:
            self._guard.cancel()
        await self.submissions.end(self.failure or TransportError("the node was closed"))

    @property
    def failure(self) -> FencepostError | None:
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
    paths = [server.directory.path for server in list(_STARTED) if not server.closing.begun]
    return os.path.realpath(data_dir) in map(os.path.realpath, paths)
