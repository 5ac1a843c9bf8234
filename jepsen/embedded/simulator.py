"""An event loop on virtual time, with connections and disks in memory.

The nodes of a test cluster run on it unchanged, with their real transport, client and storage code.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable, Coroutine
from contextvars import Context
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, TypeVar

from ...base.times import Duration, duration_ns
from ...base.units import MILLISECOND, SECOND
from ...runtime.extensions import Platform
from ..sim.agenda import Agenda, Handle
from ..sim.clock import SimClock
from ..sim.files.disk import SimDisk
from ..sim.files.disk_workers import LogWriter, SimRunner
from ..sim.loop import SimLoop

T = TypeVar("T")

_LATENCY_NS = (MILLISECOND // 10, MILLISECOND // 2)
_SYNC_NS = (MILLISECOND // 2, 2 * MILLISECOND)


def simulate(main: Coroutine[Any, Any, T], *, seed: int = 0, timeout_s: Duration = 3600) -> T:
    """Run ``main`` as ``asyncio.run`` does, but on virtual time. A :class:`Cluster` that it creates is simulated.

    Waiting takes no real time. The ``seed`` decides all delays and election timeouts, so it repeats a run exactly. The
    code under test must not use sockets, subprocesses or threads of its own. Plain handlers run on the loop.

    Raises TimeoutError if ``main`` has not returned after ``timeout_s`` of virtual time.
    """
    loop = Simulator(seed)  # type: ignore[abstract]  # asyncio raises for what is left out, such as subprocesses.
    task, limit_ns = loop.create_task(main), duration_ns(timeout_s)
    try:
        if not loop.agenda.run_to(limit_ns, task.done):
            raise TimeoutError(f"still running after {limit_ns / SECOND:g} s of virtual time")
        return task.result()
    except Exception as error:
        error.add_note(f"in the simulation with seed {seed}")
        raise
    finally:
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
            runner=lambda _loop, _name: SimRunner(self, thread(), sync_ns),
            log_writer=lambda store: _LogWriter(store, thread(), sync_ns, on_sync=lambda _: None),
            threads=False,
        )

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

    def run_in_executor(self, executor: object, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]  # The arguments are typed loosely.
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
        # Each end has its own random stream, so that delays do not depend on the order in which connections are closed.
        near = _Socket(self, Random(self._chance.random()), make(), (host, 0), (host, port))
        far = _Socket(self, Random(self._chance.random()), self._servers[port].make(), (host, port), (host, 0))
        near.other, far.other = far, near
        far.protocol.connection_made(far)
        near.protocol.connection_made(near)
        return near, near.protocol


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


class _Socket(asyncio.Transport):
    """One end of a connection. Data and the final close arrive in order, after a random delay."""

    other: _Socket

    def __init__(
        self, loop: SimLoop, chance: Random, protocol: asyncio.Protocol, own: tuple[str, int], remote: tuple[str, int]
    ) -> None:
        super().__init__({"sockname": own, "peername": remote})
        self.protocol = protocol
        self._loop, self._chance = loop, chance
        self._closing = False
        self._arrives_ns = 0

    def _send(self, deliver: Callable[..., None], *arguments: object) -> None:
        now_ns = self._loop.agenda.now_ns
        self._arrives_ns = max(self._arrives_ns, now_ns + self._chance.randint(*_LATENCY_NS))
        self._loop.call_after_ns(self._arrives_ns - now_ns, deliver, *arguments)

    def write(self, data: Any) -> None:
        if not self._closing and data:
            self._send(self.other._receive, bytes(data))

    def _receive(self, data: bytes) -> None:
        if not self._closing:
            self.protocol.data_received(data)

    def close(self) -> None:
        if not self._closing:
            self._closing = True
            self._loop.call_soon(self.protocol.connection_lost, None)
            self._send(self.other.close)

    abort = close

    def is_closing(self) -> bool:
        return self._closing

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Nothing is buffered, so a writer is never paused."""
