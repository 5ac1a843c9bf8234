"""Runs the queries of ``Node.read`` on threads. The queries of one loop iteration share a thread and a view.

A query ends with its caller. Only a group that outlasts ``GROUP_S`` is watched for that, so quick reads pay nothing. By
then the loop has taken the unbegun queries away, and so an interrupt can only hit the group's last query.
"""

import asyncio
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from ....base.errors import NotLeader, StorageError
from ....base.logs import get_logger
from ....base.values import encodable
from ....raft.node.loop import RaftLoop
from ....raft.node.runner import BlockingRunner
from ....storage.shortage import Shortage
from ..interface import Answer, Query, no_query
from .state import Closing, DiskState

_LOG = get_logger("fencepost.embedding")

THREADS_MAX = 4
GROUP_S = 0.02
"""After this time the loop takes a thread's finished and unbegun queries, so that a slow one does not hold them up."""
ORPHANS_MAX = 12
"""The most queries that may run on without a caller before no new one begins. ``THREADS_MAX`` leaves them out."""
STUCK_S = 5.0
"""A query is reported if it runs on for this long without its caller."""


class _Group:
    """The queries of one thread. Both that thread and the loop take from ``rest``, but the first always runs."""

    timer: asyncio.TimerHandle

    def __init__(self, queries: list[Query]) -> None:
        self.queries = queries
        self.rest = deque(queries[1:])
        self.answers: list[Answer] = []
        self.lock = threading.Lock()
        """Keeps the thread from leaving its view while the loop interrupts it."""
        self.lent: tuple[Any, int] | None = None
        """The view and the id of the thread, while queries run."""
        self.share = ExitStack()
        """Holds the shared lock that keeps the machine from being replaced or closed."""
        self.orphaned_at: float | None = None
        self.stuck = ""

    def whereabouts(self) -> str:
        """The function and line of the running query, and those of the innermost call."""
        frame = sys._current_frames().get(lent[1]) if (lent := self.lent) else None
        places = []
        for each, line in traceback.walk_stack(frame) if frame else ():
            if each.f_code.co_filename == __file__:
                break
            places.append(f"{each.f_code.co_qualname} ({each.f_code.co_filename}:{line})")
        return encodable(", in ".join(dict.fromkeys(places[-1:] + places[:1]))) or "the machine's view()"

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
    def __init__(
        self, state: DiskState[Any, Any], loop: RaftLoop, make_runner: Callable[[], BlockingRunner], shortage: Shortage
    ) -> None:
        self._state = state
        self._loop = loop
        self._shortage = shortage
        self._make_runner = make_runner
        self._runners: list[BlockingRunner] = []
        self._idle: list[BlockingRunner] = []
        self._waiting: list[Query] = []
        self._running: dict[int, _Group] = {}
        self._orphans: list[_Group] = []
        self.interrupted = 0

    @property
    def unavailable(self) -> str:
        return "the node has stopped" if self._loop.stopped else self._loop.applier.unavailable

    @property
    def is_blocked(self) -> bool:
        return len(self._orphans) >= ORPHANS_MAX

    @property
    def stuck(self) -> list[str]:
        """Where each query is that has outlasted its caller by ``STUCK_S``."""
        return [each.stuck for each in self._orphans if each.stuck]

    def ask(self, query: Query) -> None:
        """Answer from a state that is at least as new as the applied one, or with NotLeader if there is none."""
        if query.function is no_query:  # This needs no thread, so slow queries cannot hold up a backup.
            if not query.answer.done():
                query.answer.set_result((None, self._loop.applier.last_applied, None))
            return
        self._waiting.append(query)
        if len(self._waiting) == 1 or self.is_blocked:
            self._loop.soon(self._dispatch)

    def _dispatch(self, threads: int = 1) -> None:
        if self.unavailable:
            waiting, self._waiting = self._waiting, []
            return _fail(waiting, NotLeader(self.unavailable))
        if self.is_blocked:  # This may last for ever, so the reads that have timed out must not pile up.
            self._waiting = [query for query in self._waiting if not query.answer.done()]
            return None
        threads = min(threads, THREADS_MAX - len(self._running) + len(self._orphans), len(self._waiting))
        for first in range(threads):
            if not self._idle:
                self._runners.append(self._make_runner())
                self._idle.append(self._runners[-1])
            runner = self._idle.pop()
            group = self._running[id(runner)] = _Group(self._waiting[first::threads])
            self._watch(group, GROUP_S)
            work = partial(self._read, group, self._loop.applier.last_applied)
            runner.run(work, self._loop.guarded(partial(self._answered, runner)))
        if threads:
            self._waiting = []
        return None

    def _read(self, group: _Group, applied_index: int) -> None:
        with_index = any(query.with_index for query in group.queries)
        with self._state.view(group.share, with_index=with_index) as (view, stored_index):
            # Entries between these two indexes did not change the machine, so the view is valid at the later one.
            index = max(stored_index, applied_index)
            group.lent = view, threading.get_ident()
            for query in group.begin_each():
                try:
                    group.answers.append((None if query.answer.done() else query.function(view), index, None))
                except BaseException as raised:  # This fails only the read.
                    error = self._for_caller(raised)
                    # Log it, since the caller may tell no operator. An interrupted query's error proves nothing.
                    if isinstance(error, StorageError) and group.orphaned_at is None:
                        _LOG.error("query_storage_failed", error=error, next_step=error.next_step)
                    group.answers.append((None, index, error))
            with group.lock:
                group.lent = None

    def _for_caller(self, error: BaseException) -> BaseException:
        """Turn a lack of file descriptors into ``NotLeader``, so that the caller repeats the read until its timeout."""
        return NotLeader(self._shortage.reason()) if self._shortage.note(error) else error

    def _watch(self, group: _Group, after_s: float) -> None:
        group.timer = self._loop.event_loop.call_later(after_s, self._loop.guarded(partial(self._relieve, group)))

    def _relieve(self, group: _Group) -> None:
        self._waiting[:0] = group.take_unbegun()
        group.deliver()
        if self.unavailable:  # The state is about to be replaced or closed, or must not be served.
            _fail(group.queries, NotLeader(self.unavailable))
        if len(group.answers) < len(group.queries) and group.queries[-1].answer.done():
            self._interrupt(group)
        if not (group.stuck and self._loop.stopped):
            self._watch(group, STUCK_S if group.stuck else GROUP_S)
        self._dispatch(THREADS_MAX)

    def _interrupt(self, group: _Group) -> None:
        """Interrupt a query whose caller has gone. This is repeated, since a library may lose an interrupt."""
        now = self._loop.event_loop.time()
        if group.orphaned_at is None:
            group.orphaned_at = now
            self._orphans.append(group)
            self.interrupted += 1
        elif now >= group.orphaned_at + STUCK_S and not group.stuck:
            group.stuck = group.whereabouts()
            _LOG.error("query_stuck", query=group.stuck, next_step="correct the query, and restart the program")
        with group.lock:
            try:
                if group.lent is not None and self._state.interrupt_query(group.lent[0]):
                    group.share.close()
            except Exception:  # The query then counts as one that cannot be interrupted.
                if now == group.orphaned_at:
                    _LOG.exception("query_not_interrupted")

    def _answered(self, runner: BlockingRunner, _: None, error: BaseException | None) -> None:
        group = self._running.pop(id(runner))
        group.timer.cancel()
        if group.orphaned_at is not None:
            self._orphans.remove(group)
        self._idle.append(runner)
        if error is not None:
            _fail(group.queries, NotLeader(self.unavailable) if isinstance(error, Closing) else self._for_caller(error))
        group.deliver()
        self._dispatch()

    def stop(self) -> None:
        for group in self._running.values():
            group.timer.cancel()
            self._relieve(group)
        self._dispatch()
        for runner in self._runners:
            runner.stop()


def _fail(queries: list[Query], error: BaseException) -> None:
    for query in queries:
        if not query.answer.done():
            query.answer.set_result((None, 0, error))
