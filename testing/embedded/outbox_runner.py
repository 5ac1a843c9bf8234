"""Runs an application's outbox in its tests, and moves its clock."""

import asyncio
import inspect
import time
import uuid
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any, Self

lazy import time_machine

from ...api.commands import CommandSummary
from ...application.definitions import source_of
from ...application.outbox import Outbox
from ...application.runtimes import runtime_on
from ...base.errors import ConfigurationError
from ...base.times import Duration, moment_ns, seconds
from ...sources.settings import create_table
from .claims import DISPOSABLE, free_source, in_use, take_ledger
from .cluster import Cluster
from .django_databases import in_test_database
from .draining import Drain


class OutboxRunner:
    """Runs ``outbox`` for one test, on the databases that it names. Use it in a ``with`` block, or call :meth:`close`.

    Commands run only during :meth:`drain` and :meth:`advance`, on a node whose async handlers share the caller's event
    loop. Nothing waits for a backoff or a rate limit. A command is stuck once it has failed ``attempts`` times in one
    drain, or if the drain takes longer than ``timeout_s``.

    A source that names a database of Django reads its test database instead. The runner creates the sources' tables.
    Raises :class:`ConfigurationError` if a real cluster has used one of them.
    """

    def __init__(self, outbox: Outbox, *, attempts: int = 5, timeout_s: Duration = 30) -> None:
        self._outbox = outbox
        self._attempts, self._timeout_s = attempts, seconds(timeout_s)
        with ExitStack() as stack:
            self._tables = {name: in_test_database(name, table, stack) for name, table in outbox._sources.items()}
            self._sources = {name: source_of(name, table) for name, table in self._tables.items()}
            _on_thread(self._take_sources())
            self._databases = stack.pop_all()
        cluster_id = f"{DISPOSABLE}-{uuid.uuid4().hex[:12]}"
        self._cluster = Cluster(1, outbox=lambda: outbox, cluster_id=cluster_id, election_timeout_s=60)
        self._cluster._claims = AsyncExitStack()  # The runner prepares the databases itself.
        self._untaken = dict(outbox._attached)
        self._reported: dict[int, CommandSummary] = {}
        self._travel = ExitStack()
        # With a factory, the runner leaves the thread's current loop alone.
        self._loop = asyncio.Runner(loop_factory=asyncio.new_event_loop)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Put the clock back, and discard the commands and rows that have not run."""
        self._travel.close()
        self._loop.close()
        with self._databases:
            while self._sources:
                _on_thread(free_source(self._sources.popitem()[1], rows=True))

    async def _take_sources(self) -> None:
        for name, source in self._sources.items():
            if owner := await free_source(source):
                raise in_use(f"source {name!r}", owner[0])
            await create_table(source)

    def drain(self) -> list[CommandSummary]:
        """Run commands until nothing is due, including follow-ups and what handlers enqueue. Returns those that ended.

        Raises :class:`Stuck` for a refused row, and for a command that keeps failing, is in doubt or has become a dead
        letter. Raises :class:`ConfigurationError` if a real cluster has used one of the resources.
        """
        return self.advance(timedelta())

    def advance(self, to: timedelta | datetime) -> list[CommandSummary]:
        """Move this process's clock forward, by a ``timedelta`` or to a ``datetime`` with a time zone.

        The clock stops for a :meth:`drain` at each time at which a command is due, and keeps ticking afterwards.
        """
        return self._run(self.advance_async(to))

    async def drain_async(self) -> list[CommandSummary]:
        """:meth:`drain` for async tests."""
        return await self.advance_async(timedelta())

    async def advance_async(self, to: timedelta | datetime) -> list[CommandSummary]:
        """:meth:`advance` for async tests."""
        if not inspect.isbuiltin(time.monotonic):  # The event loop's timers might never fire.
            raise ConfigurationError("time.monotonic is patched, as by freezegun; use advance() or time_machine")
        now_ns = time.time_ns()
        if (end_ns := moment_ns(to, now_ns)) < now_ns:
            raise ConfigurationError(f"cannot advance to {to}: the clock only moves forward")
        ended = []
        while True:
            drain = await self._drain()
            ended += drain.ended
            if drain.next_due_ns is None or drain.next_due_ns > end_ns:
                self._move_to(end_ns)
                return ended
            self._move_to(drain.next_due_ns)

    async def _drain(self) -> Drain:
        """Each drain starts the node again, because a single node reads the wall clock only when it is elected."""
        for name, attached in list(self._untaken.items()):
            if owner := await take_ledger(attached.make, self._cluster.cluster_id):
                self._sources.clear()
                raise in_use(f"resource {name!r}", owner)
            del self._untaken[name]
        runtime, defined = self._outbox._runtime, self._outbox._attached
        unlimited = {name: replace(it, dispatch=replace(it.dispatch, interval_ns=0)) for name, it in defined.items()}
        self._outbox._runtime, self._outbox._attached = runtime_on("node"), unlimited
        tables, self._outbox._sources = self._outbox._sources, self._tables
        try:
            await self._cluster.start()
            drain = Drain(self._cluster.nodes["n1"]._running, self._attempts, self._reported)
            await drain.run(self._timeout_s)
        finally:
            self._outbox._runtime, self._outbox._attached, self._outbox._sources = runtime, defined, tables
            await self._cluster.stop("n1", hand_over=False)
        return drain

    def _move_to(self, time_ns: int) -> None:
        if time_ns > time.time_ns():
            self._travel.close()
            self._travel.enter_context(time_machine.travel(time_ns / 1e9 + 0.001))

    def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        if asyncio._get_running_loop() is not None:
            work.close()
            raise ConfigurationError("an event loop is running", next_step="await drain_async() or advance_async()")
        return self._loop.run(work)


def _on_thread(work: Coroutine[Any, Any, object]) -> None:
    """Run ``work`` to its end, whether or not the caller's thread runs an event loop."""
    with ThreadPoolExecutor(1) as thread:
        thread.submit(asyncio.run, work).result()
