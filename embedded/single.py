"""A cluster of one node, which runs in one of an application's processes."""

import asyncio
import os
import sys
import threading
import uuid
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Self

from ..application import web_servers
from ..application.outbox import Outbox
from ..application.runtimes import Runtime, runtime_on
from ..base.errors import ConfigurationError, DirectoryEmpty, DirectoryLocked, FencepostError
from ..base.forks import PerProcess
from ..base.logs import get_logger
from ..base.loop_thread import LoopThread
from ..base.settings import parse_address
from ..server.closing import as_error
from ..server.config.cluster_files import HTTP_PORT_OFFSET, client_address
from ..server.drill.permits import Part
from ..sources.ownership import check_claim, check_owner
from ..sources.settings import create_table
from ..sources.shortfall import check_tables
from ..sources.table import Owner, SourceState
from ..storage.directory.formatting import IDENTITY, RESTORING, Identity
from ..storage.directory.identity import ensure_identity, read_identity
from ..storage.disk import RealDisk
from .running_node import RunningNode
from .settings import NodeSettings
lazy from .node import Node

ADDRESS = "127.0.0.1:7001"
"""The default peer address. It is chosen so that the command line finds the node without options."""
POLL_S = 0.2
"""How often a process that stands by tries to take the directory, and one with the node looks for new effects."""
AFTER_FAILURE_S = 5.0
"""How long a process whose node has failed leaves the directory to the others."""

_LOG = get_logger("fencepost.embedding")


class SingleNode:
    """What :meth:`Node.single` returns. Use it once, with ``async with``, ``with``, or :meth:`start` and :meth:`stop`.

    Entering returns when this process runs the node, or has found that another one does. It raises if the node cannot
    start. A later failure is logged as ``node failed`` and kept in ``error``, and the node is started again.
    """

    def __init__(
        self,
        make: Callable[..., Node[Any, Any]],
        data_dir: Path,
        outbox: Outbox,
        address: str,
        http: bool,
        create: bool,
        **settings: Any,
    ) -> None:
        self.node: Node[Any, Any] | None = None
        """The node, while this process runs it."""
        self.error: FencepostError | None = None
        """The failure of this process's node, until some process runs the node again. Leaving raises it."""
        try:
            client = client_address(parse_address(address))
            page = client_address(address, HTTP_PORT_OFFSET) if http else ""
        except ValueError as error:
            raise ConfigurationError(f"address: {error}") from None
        self._data_dir = data_dir.absolute()
        self._settings = partial(
            NodeSettings, data_dir=self._data_dir, peer=address, client=client, http=page, **settings
        )
        self._new = Identity(f"c-{uuid.uuid4().hex[:12]}", 1, "n1", uuid.uuid4().hex, ("n1",))
        """The identity that an empty directory gets."""
        self._founded = False
        """Whether the directory has held a cluster while this process ran."""
        self._make = make
        self._outbox = outbox
        self._taken_in = 0
        """The revision of the outbox that the node was last given."""
        self._create_tables = create
        self._created: set[str] = set()
        """The sources whose tables were created. In a drill or a held cluster, creating them waits for permission."""
        self._runtime: Runtime | None = None
        # The node has a thread of its own, so that a request or handler that blocks cannot stall it.
        self._thread = PerProcess(lambda: LoopThread("fencepost-node"), lambda _: self._forked())
        self._task: asyncio.Task[None] | None = None
        self._stopping = asyncio.Event()
        self._leaving = PerProcess(threading.RLock, lambda _: self._forked())
        self._left = _done()

    async def __aenter__(self) -> Self:
        # The application's connection pools belong to its loop, so handlers that use them must run there too.
        entering = self._enter(runtime_on(asyncio.get_running_loop()))
        try:
            web_servers.outlast_hypercorn(self.stop)
            await asyncio.shield(asyncio.wrap_future(entering))
        except BaseException:
            with suppress(FencepostError):
                await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await asyncio.shield(asyncio.wrap_future(self._leave()))
        if self.error is not None and not any(exception):
            raise self.error

    def start(self) -> Self:
        """The blocking form of entering, for a module that a server imports. The node stops before the process ends.

        The parent process of a server or reloader leaves the node to its children, and logs ``node_start_deferred``.
        A command such as ``migrate`` starts no node while it loads the application, and logs ``node_start_skipped``.
        So does a process of a pool.
        """
        return self._start(caller=sys._getframemodulename(1) or "")

    def _start(self, caller: str | None) -> Self:
        start = web_servers.Start(self._data_dir, self._start_here, self.stop, self._is_active)
        web_servers.start_where_served(start, caller)
        return self

    def _is_active(self) -> bool:
        return self._task is not None and not self._stopping.is_set()

    def _start_here(self) -> None:
        web_servers.load_django_urls()
        entering = self._enter(runtime_on("own"))
        try:
            web_servers.stop_before_exit(self.stop)
            entering.result()
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        """Finish the running effects and leave the node to another process. Safe to call twice, and after a fork."""
        self._leave().result()

    def __enter__(self) -> Self:
        return self._start(caller=None)

    def __exit__(self, *exception: object) -> None:
        self.stop()
        if self.error is not None and not any(exception):
            raise self.error

    def _enter(self, runtime: Runtime) -> Future[None]:
        if self._runtime is not None:
            raise ConfigurationError("a node can only be entered once", next_step="call Node.single again")
        self._runtime = runtime
        return self._thread.get().submit(self._begin())

    def _leave(self) -> Future[None]:
        """Begin to stop. Every caller gets the same future, so that none lets the process end too early."""
        with self._leaving.get():
            if (thread := self._thread.pop()) is not None:
                self._left = thread.submit(self._end())
                self._left.add_done_callback(lambda _: thread.stop())
            return self._left

    def _forked(self) -> None:
        """Forget the parent's node in a forked child, which may then run its own, as a worker of gunicorn does."""
        self._outbox._submitter = self._outbox._owner_loop = self._outbox._take_in = self.node = self.error = None
        self._runtime = self._task = None
        self._stopping = asyncio.Event()
        self._left = _done()

    # -- on the node's thread -----------------------------------------------------------------------

    async def _begin(self) -> None:
        self._task = asyncio.current_task()
        # Check the sources even if this process only stands by, so that a bad release fails while the old one runs.
        sources = self._outbox._source_settings().values()
        for source in sources:
            source.connector(os.environ)
        await self._take_over()
        # The process that has the node may not have created the tables yet, so do that here too.
        if self.node is None and not _has_waiting_cluster(self._data_dir):
            for source in sources if self._create_tables else ():
                await create_table(source)
            await check_tables(sources)
        self._task = asyncio.create_task(self._supervise(), name="fencepost-single")

    async def _end(self) -> None:
        self._stopping.set()
        while self._task is not None and not self._task.done():
            await asyncio.wait([self._task])

    async def _supervise(self) -> None:
        stopping = asyncio.create_task(self._stopping.wait())
        with web_servers.offering_to_parent(self._data_dir):
            while self.node is not None or not stopping.done():
                try:
                    if self.node is not None:
                        await self._run(self.node, stopping)
                    await asyncio.wait([stopping], timeout=POLL_S)
                    if self._is_wanted():
                        await self._take_over()
                        self.error = None
                except Exception as error:  # Retry after any error, or the application would run without effects.
                    failure = self.error = as_error(error)
                    _LOG.error("node failed", code=failure.code, error=failure, next_step=failure.next_step)
                    await asyncio.wait([stopping], timeout=AFTER_FAILURE_S)

    def _is_wanted(self) -> bool:
        if not self._stopping.is_set() and web_servers.hands_over(self._data_dir):
            self._stopping.set()
        if not self._stopping.is_set() and web_servers.is_orphan():
            reason = "the parent of this process has ended, so a new release may need the node"
            _LOG.warning("node_given_up", data_dir=str(self._data_dir), reason=reason, next_step="restart the program")
            self._stopping.set()
        return not self._stopping.is_set()

    async def _run(self, node: Node[Any, Any], stopping: asyncio.Task[Any]) -> None:
        """Wait until the node stops or is to stop, and close it, which unlocks the directory. Raises its failure."""
        stopped = asyncio.create_task(node.stopped())
        try:
            while self._is_wanted() and not stopped.done():
                revision = self._outbox._revision
                await asyncio.wait([stopped, stopping], timeout=POLL_S, return_when=asyncio.FIRST_COMPLETED)
                if revision == self._outbox._revision:  # Otherwise a module may be halfway through its definitions.
                    await self._take_in()
                await self._create_allowed_tables(node)
        finally:
            self.node = None
            await node.close()
        await stopped

    async def _take_in(self) -> None:
        """Give the node what the outbox has gained since the start."""
        if self.node is not None and self._taken_in != (revision := self._outbox._revision):
            server = self.node._started.server
            for name, source in self._outbox._source_settings().items():
                is_new = name not in server.configuration.sources
                if self._create_tables and is_new and not server.directory.identity.needs_permission:
                    self._created.add(name)
                    with suppress(FencepostError):  # The reload or the relay reports it, and other work goes on.
                        await create_table(source)
            await server.reloader.extend(self._outbox._add_to)
            self._taken_in = revision

    async def _create_allowed_tables(self, node: Node[Any, Any]) -> None:
        server = node._started.server
        is_released = server.directory.identity.released
        if self._create_tables and (server.drill.is_on or is_released):
            for name, source in self._outbox._source_settings().items():
                if name not in self._created and (is_released or server.drill.is_confirmed(Part("source", name))):
                    self._created.add(name)
                    with suppress(FencepostError):  # The relay reports it, and other work goes on.
                        await create_table(source)

    async def _take_over(self) -> None:
        """Start the node, unless another process has its directory."""
        if web_servers.awaits_its_function():  # A fork server has no parent whose end it would notice.
            return
        if os.path.exists(self._data_dir / IDENTITY):  # noqa: ASYNC240 - like the rest of the start
            self._founded = True
        elif self._founded:  # Refuse to found a new cluster, which would look healthy but lack the old commands.
            raise DirectoryEmpty(
                f"{self._data_dir} was deleted or moved while the application ran",
                next_step="put it back, or restore a backup into it with fencepost snapshot restore",
            )
        with suppress(DirectoryLocked):
            owners = {}
            with ensure_identity(self._data_dir, self._new) as identity:
                for name, source in () if identity.needs_permission else self._outbox._source_settings().items():
                    if self._create_tables:
                        await create_table(source)
                        self._created.add(name)
                    owners[name] = await check_owner(source, identity, self._data_dir)
            self._founded = True
            settings = self._settings(cluster_id=identity.cluster_id, node_id=identity.node_id)
            node = self._make(settings, outbox=self._outbox, start_wait_s=0)
            self._taken_in, self._outbox._take_in = self._outbox._revision, self._take_in
            node._runtime = self._runtime or node._runtime
            node._before_start = partial(self._check_claims, owners)
            try:
                self.node = await node.__aenter__()
            except ConfigurationError as error:
                if isinstance(error.__cause__, OSError):
                    error.next_step = "give each application on this machine an address of its own, like 127.0.0.1:7005"
                raise
            if len(node.status.voters) == 1:  # No other node can lead, so there is nothing to wait for.
                node._started.server.loop.campaign()

    def _check_claims(self, states: dict[str, SourceState], running: RunningNode) -> None:
        """Refuse to start if a source was claimed in a later term. A lone voter must then have an outdated log."""
        raft, directory = running.server.loop.raft, running.server.directory
        own = Owner(directory.cluster_id, directory.incarnation, raft.current_term)
        for name, state in states.items() if len(raft.configuration.voters) == 1 else ():
            check_claim(name, state, own, self._data_dir, raft.log.last_time_ns)


def _has_waiting_cluster(data_dir: Path) -> bool:
    """Whether the directory's cluster awaits permission to act, or is being restored and so may come to."""
    if (data_dir / RESTORING).exists():
        return True
    return (data_dir / IDENTITY).exists() and read_identity(RealDisk(), data_dir).needs_permission


def _done() -> Future[None]:
    future: Future[None] = Future()
    future.set_result(None)
    return future
