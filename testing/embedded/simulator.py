"""An event loop on virtual time, with connections and disks in memory.

The nodes of a test cluster run on it unchanged, with their real transport, client and storage code.
"""

import asyncio
import errno
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextvars import Context
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

from ...base.times import Duration, duration_ns
from ...base.units import MILLISECOND, SECOND
from ...raft.node.runner import Completion
from ...server.config.extensions import Platform
from ..virtual.agenda import Agenda, Handle
from ..virtual.clock import SimClock
from ..virtual.files.disk import SimDisk
from ..virtual.files.disk_workers import LogWriter, SimRunner
from ..virtual.loop import SimLoop
from ..virtual.sockets import Socket

_LATENCY_NS = (MILLISECOND // 10, MILLISECOND // 2)
_SYNC_NS = (MILLISECOND // 2, 2 * MILLISECOND)
_UNTIMED_THREADS = ("fencepost-loading", "fencepost-initial-state", "fencepost-results")
"""These threads get no simulated delays. A running node never waits for them, and drawing random delays would change
what users' existing seeds do."""


def simulate[T](main: Coroutine[Any, Any, T], *, seed: int = 0, timeout_s: Duration = 3600) -> T:
    """Run ``main`` as ``asyncio.run`` does, but on virtual time. A :class:`Cluster` that it creates is simulated.

    Waiting takes no real time. The ``seed`` decides all delays and election timeouts, so it repeats a run exactly. The
    code under test must not use sockets, subprocesses or threads of its own. Plain handlers run on the loop.

    Raises TimeoutError if ``main`` has not returned after ``timeout_s`` of virtual time.
    """
    loop = Simulator(seed)  # type: ignore[abstract]  # asyncio raises for what is left out, such as subprocesses.
    task, limit_ns = loop.create_task(main), duration_ns(timeout_s)
    # As in asyncio, an abandoned generator is closed in a task, so that it may await while it cleans up.
    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(None, loop.close_generator)
    try:
        if not loop.agenda.run_to(limit_ns, task.done):
            raise TimeoutError(f"still running after {limit_ns / SECOND:g} s of virtual time")
        return task.result()
    except Exception as error:
        error.add_note(f"in the simulation with seed {seed}")
        raise
    finally:
        sys.set_asyncgen_hooks(*hooks)
        loop.cancel_all()


def running_simulator() -> Simulator | None:
    loop = asyncio._get_running_loop()
    return loop if isinstance(loop, Simulator) else None


class Simulator(SimLoop):
    simulated = True

    def __init__(self, seed: int) -> None:
        agenda = Agenda()
        super().__init__(agenda, SimClock(agenda, offset_ns=1000 * SECOND))
        self._chance = Random(seed)
        self._servers: dict[int, _Server] = {}
        self._disks: dict[Path, SimDisk] = {}
        self.free_port = count(1001, 101).__next__
        """Returns an unused peer port whose client port is unused too."""

    def between(self, low: int, high: int) -> int:
        """A random integer from ``low`` to ``high``. Implements ``ports.Randomness``."""
        return self._chance.randint(low, high)

    def platform(self, data_dir: Path) -> Platform:
        """The platform for one start of a node. The simulated disk is kept across restarts."""

        def sync_ns() -> int:
            return self.between(*_SYNC_NS)

        def thread() -> SimLoop:
            return SimLoop(self.agenda, self.clock)  # type: ignore[abstract]  # It omits sockets and subprocesses.

        return Platform(
            clock=self.clock,
            randomness=self,
            entropy=self._chance.randbytes,
            disk=self._disks.setdefault(data_dir, SimDisk()),
            runner=lambda _loop, name: _AtOnce() if name in _UNTIMED_THREADS else SimRunner(self, thread(), sync_ns),
            log_writer=lambda store: _LogWriter(store, thread(), sync_ns, on_sync=lambda _: None),
            threads=False,
        )

    def close_generator(self, generator: AsyncGenerator[Any]) -> None:
        if not self.dead:
            self.create_task(generator.aclose())

    def cancel_all(self) -> None:
        """Cancel the tasks that are left, give them time to clean up, and stop."""
        tasks = [task for task in self._tasks if task.cancel()]
        try:
            self.agenda.run_to(self.agenda.now_ns + 60 * SECOND, lambda: all(task.done() for task in tasks))
        finally:
            self.die()

    # -- the asyncio interface ----------------------------------------------------------------------

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Handle:  # type: ignore[override]  # The simulator has its own handles.
        return (
            super().call_soon(callback, *args) if context is None else super().call_soon(context.run, callback, *args)
        )

    def run_in_executor[T](self, executor: object, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]  # The arguments are typed loosely.
        done: asyncio.Future[T] = self.create_future()
        try:
            done.set_result(func(*args))
        except Exception as error:
            done.set_exception(error)
        return done

    async def create_server(self, make: Callable[[], asyncio.Protocol], host: str, port: int) -> _Server:  # type: ignore[override]  # Only the arguments in use.
        return _Server(self._servers, make, host, port or self.free_port())

    async def create_connection(  # type: ignore[override]  # Only the arguments in use.
        self, make: Callable[[], asyncio.Protocol], host: str, port: int
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        await asyncio.sleep(self.between(*_LATENCY_NS) / SECOND)  # The handshake takes simulated time.
        if port not in self._servers:
            raise ConnectionRefusedError(errno.ECONNREFUSED, f"nothing listens on {host}:{port}")
        near = Socket(self, self._latencies(), make(), sockname=(host, 0), peername=(host, port))
        far = Socket(self, self._latencies(), self._servers[port].make(), sockname=(host, port), peername=(host, 0))
        return near.connect(far)

    def _latencies(self) -> Callable[[], int]:
        """Each end has its own random stream, so that delays do not depend on the order in which connections close."""
        return partial(Random(self._chance.random()).randint, *_LATENCY_NS)


class _AtOnce:
    """A ``BlockingRunner`` whose jobs take no time."""

    def run(self, work: Callable[[], Any], done: Completion) -> None:
        try:
            result = work()
        except Exception as error:
            done(None, error)
        else:
            done(result, None)

    def stop(self) -> None:
        pass

    async def close(self) -> None:
        pass


class _LogWriter(LogWriter):
    def close(self) -> None:
        super().close()
        self.thread.die()


class _Server:
    def __init__(self, servers: dict[int, _Server], make: Callable[[], asyncio.Protocol], host: str, port: int) -> None:
        self.make = make
        self.sockets = [SimpleNamespace(getsockname=lambda: (host, port))]
        self._servers, self._port = servers, port
        servers[port] = self

    def close(self) -> None:
        if self._servers.get(self._port) is self:
            del self._servers[self._port]
