"""Runs the queries of ``Node.read`` on threads. The queries of one loop iteration share a thread and a view."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from ....base.errors import NotLeader
from ....raft.node.loop import RaftLoop
from ....raft.node.runner import BlockingRunner
from .state import Closing, DiskState

THREADS_MAX = 4
GROUP_NS = 20_000_000
"""After this time a thread hands back the queries that it has not begun, so that idle threads can share them."""

Answer = tuple[Any, int, BaseException | None]
"""A query's result, the index of the state that it saw, and its exception."""


class Query(Protocol):
    with_index: bool
    answer: asyncio.Future[Answer]

    @property
    def function(self) -> Callable[..., Any]: ...


class DiskReads:
    def __init__(self, state: DiskState[Any, Any], loop: RaftLoop, make_runner: Callable[[], BlockingRunner]) -> None:
        self._state = state
        self._loop = loop
        self._make_runner = make_runner
        self._runners: list[BlockingRunner] = []
        self._idle: list[BlockingRunner] = []
        self._waiting: list[Query] = []
        self._running: dict[int, list[Query]] = {}
        self.unavailable = "the state machine is being opened"
        """Why the machine's files are behind the applied index; empty if they are not."""

    def ask(self, query: Query) -> None:
        """Answer from a state that is at least as new as the applied one, or with NotLeader if there is none."""
        if self.unavailable:
            _fail([query], NotLeader(self.unavailable))
            return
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
            queries = self._running[id(runner)] = self._waiting[first::threads]
            work = partial(self._read, queries, self._loop.applier.last_applied)
            runner.run(work, self._loop.guarded(partial(self._answered, runner)))
        if threads:
            self._waiting = []
        return None

    def _read(self, queries: list[Query], applied_index: int) -> list[Answer]:
        answers: list[Answer] = []
        now = self._loop.now
        with self._state.view(with_index=any(query.with_index for query in queries)) as (view, stored_index):
            # The entries between the position and the applied index did not reach the machine.
            index, deadline = max(stored_index, applied_index), now() + GROUP_NS
            for query in queries:
                try:
                    answers.append((None if query.answer.done() else query.function(view), index, None))
                except BaseException as error:  # This fails only the read.
                    answers.append((None, 0, error))
                if now() > deadline:
                    break
        return answers

    def _answered(self, runner: BlockingRunner, answers: list[Answer], error: BaseException | None) -> None:
        queries, left = self._running.pop(id(runner)), []
        self._idle.append(runner)
        if error is not None:
            _fail(queries, NotLeader(self.unavailable) if isinstance(error, Closing) else error)
        else:
            left = queries[len(answers) :]
            for query, answer in zip(queries, answers, strict=False):
                if not query.answer.done():
                    query.answer.set_result(answer)
        self._waiting[:0] = left
        self._dispatch(THREADS_MAX if left else 1)

    def stop(self) -> None:
        self.unavailable = "the node has stopped"
        for queries in (self._waiting, *self._running.values()):
            _fail(queries, NotLeader(self.unavailable))
        for runner in self._runners:
            runner.stop()


def _fail(queries: list[Query], error: BaseException) -> None:
    for query in queries:
        if not query.answer.done():
            query.answer.set_result((None, 0, error))
