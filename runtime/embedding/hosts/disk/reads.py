"""Runs the queries of ``Node.read`` on threads. The queries of one loop iteration share a thread and a view."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from .....base.errors import NotLeader, StorageError
from .....base.logs import get_logger
from .....raft.node.loop import RaftLoop
from .....raft.node.runner import BlockingRunner
from ..interface import Answer, Query
from .state import Closing, DiskState

_LOG = get_logger("fencepost.embedding")

THREADS_MAX = 4
GROUP_S = 0.02
"""After this time the loop takes a thread's finished and unbegun queries, so that a slow one does not hold them up."""


class _Group:
    """The queries of one thread. Both that thread and the loop take from ``rest``, but the first always runs."""

    timer: asyncio.TimerHandle

    def __init__(self, queries: list[Query]) -> None:
        self.queries = queries
        self.rest = deque(queries[1:])
        self.answers: list[Answer] = []

    def begin_each(self) -> Iterator[Query]:
        yield self.queries[0]
        with suppress(IndexError):
            while True:
                yield self.rest.popleft()

    def take_unbegun(self) -> list[Query]:
        taken = []
        with suppress(IndexError):
            while True:
                taken.append(self.rest.pop())
        self.queries = self.queries[: len(self.queries) - len(taken)]
        return taken[::-1]

    def deliver(self) -> None:
        for query, answer in zip(self.queries, self.answers, strict=False):
            if not query.answer.done():
                query.answer.set_result(answer)


class DiskReads:
    def __init__(self, state: DiskState[Any, Any], loop: RaftLoop, make_runner: Callable[[], BlockingRunner]) -> None:
        self._state = state
        self._loop = loop
        self._make_runner = make_runner
        self._runners: list[BlockingRunner] = []
        self._idle: list[BlockingRunner] = []
        self._waiting: list[Query] = []
        self._running: dict[int, _Group] = {}

    @property
    def unavailable(self) -> str:
        return "the node has stopped" if self._loop.stopped else self._loop.applier.unavailable

    def ask(self, query: Query) -> None:
        """Answer from a state that is at least as new as the applied one, or with NotLeader if there is none."""
        self._waiting.append(query)
        if len(self._waiting) == 1:
            self._loop.soon(self._dispatch)

    def _dispatch(self, threads: int = 1) -> None:
        if self.unavailable:
            waiting, self._waiting = self._waiting, []
            return _fail(waiting, NotLeader(self.unavailable))
        threads = min(threads, THREADS_MAX - len(self._running), len(self._waiting))
        for first in range(threads):
            if not self._idle:
                self._runners.append(self._make_runner())
                self._idle.append(self._runners[-1])
            runner = self._idle.pop()
            group = self._running[id(runner)] = _Group(self._waiting[first::threads])
            group.timer = self._loop.event_loop.call_later(GROUP_S, self._loop.guarded(partial(self._relieve, group)))
            work = partial(self._read, group, self._loop.applier.last_applied)
            runner.run(work, self._loop.guarded(partial(self._answered, runner)))
        if threads:
            self._waiting = []
        return None

    def _read(self, group: _Group, applied_index: int) -> None:
        with self._state.view(with_index=any(query.with_index for query in group.queries)) as (view, stored_index):
            # The entries between the position and the applied index did not reach the machine.
            index = max(stored_index, applied_index)
            for query in group.begin_each():
                try:
                    group.answers.append((None if query.answer.done() else query.function(view), index, None))
                except BaseException as error:  # This fails only the read.
                    if isinstance(error, StorageError):  # The caller may not tell an operator.
                        _LOG.error("query_storage_failed", error=error.message, next_step=error.next_step)
                    group.answers.append((None, index, error))

    def _relieve(self, group: _Group) -> None:
        self._waiting[:0] = group.take_unbegun()
        group.deliver()
        self._dispatch(THREADS_MAX)

    def _answered(self, runner: BlockingRunner, _: None, error: BaseException | None) -> None:
        group = self._running.pop(id(runner))
        group.timer.cancel()
        self._idle.append(runner)
        if error is not None:
            _fail(group.queries, NotLeader(self.unavailable) if isinstance(error, Closing) else error)
        group.deliver()
        self._dispatch()

    def stop(self) -> None:
        _fail(self._waiting, NotLeader(self.unavailable))
        for group in self._running.values():
            group.timer.cancel()
            _fail(group.queries, NotLeader(self.unavailable))
        for runner in self._runners:
            runner.stop()


def _fail(queries: list[Query], error: BaseException) -> None:
    for query in queries:
        if not query.answer.done():
            query.answer.set_result((None, 0, error))
