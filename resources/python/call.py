"""One call of a user's function, from the wait for a thread until the function has really ended.

The steps are written once, as a coroutine. For an async function it runs as a task. For a plain one it never suspends,
and runs on a thread. Either way it has context variables of its own, so nothing that it activates reaches another call.

A thread cannot be stopped, so a call may be answered before it ends. That is safe because an interrupted call enters no
further phase. If the answer says that the function has not started, or the commit has not begun, it never will.
"""

import asyncio
import contextvars
import inspect
import math
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from typing import Any, NamedTuple, Protocol

from ...base.errors import FenceError
from ...base.mailbox import Mailbox
from ...outbox.resource import Attempt, AttemptOutcome
from .around import AroundHook, awaited, with_django_thread, within
from .endings import CallEnd, Interrupted, NotStarted, Phase, printable
from .generators import check_result
from .handler import HandlerRecord
from .hook_locals import seeing, values_here

LOOP_POLL_S = 0.5
"""How often a thread that waits for the event loop checks that the loop still runs."""

_JSON_TYPES = frozenset({dict, list, str, int, float, bool, type(None)})
"""The usual results, which need no closer look."""

_tasks: set[object] = set()
"""asyncio keeps only weak references to tasks."""


class TransactionStep(Protocol):
    """The transaction of one attempt."""

    @property
    def needs_claim(self) -> bool: ...

    async def claim(self) -> None:
        """Runs before the hooks, because its commit would also end a transaction that a hook has prepared."""

    async def run(self, call: Call) -> AttemptOutcome:
        """Open it, await ``call.invoke(connection)``, advance to ``COMMITTING``, and commit. Runs inside the hooks."""

    def ended(self) -> None:
        """The call has really ended, and uses no connection any more. Runs on any thread."""

    async def settle(self, end: CallEnd, ordinary: AttemptOutcome) -> AttemptOutcome:
        """After a failed call, find the outcome. ``ordinary`` is what it would be without a transaction."""


class StartBy(NamedTuple):
    """The value of ``time.monotonic()`` after which a function must not start, and the reason."""

    time: float
    why: str


ANY_TIME = StartBy(math.inf, "")


class Call:
    """Create it on the mailbox's loop, :meth:`start` it, and await :meth:`answer`.

    ``hook_locals()`` returns the thread-local objects that the hooks use.
    ``cleanup_s`` is how long the answer waits for a cancelled async function; by default, until that has ended.
    ``on_end`` is called on any thread when the call has really ended, while an exception still has its traceback.
    """

    def __init__(
        self,
        handler: HandlerRecord,
        context: Any,
        attempt: Attempt | None = None,
        *,
        mailbox: Mailbox,
        threads: ThreadPoolExecutor,
        timeout_s: float,
        start_by: StartBy = ANY_TIME,
        hooks: Sequence[AroundHook] = (),
        hook_locals: Callable[[], Sequence[threading.local]] = tuple,
        transaction: TransactionStep | None = None,
        cleanup_s: float | None = None,
        on_end: Callable[[Call, CallEnd], None] = lambda call, end: None,
    ) -> None:
        self.context = context
        self.transaction = transaction
        self.threads = None if handler.on_loop else threads
        self.deadline = time.monotonic() + timeout_s
        self._handler, self._attempt, self._hooks, self._start_by = handler, attempt, hooks, start_by
        self._mailbox, self._cleanup_s, self._on_end, self._hook_locals = mailbox, cleanup_s, on_end, hook_locals
        self._waiter: asyncio.Future[CallEnd] | None = None
        self._end: CallEnd | None = None
        self._timer = mailbox.loop.call_later(timeout_s, self._time_out, timeout_s)
        self._thread: Future[CallEnd] | None = None
        self._task: asyncio.Task[CallEnd] | None = None
        self._lock = threading.Lock()
        """Orders the changes of the next three attributes, which the loop and the thread share."""
        self.phase = Phase.QUEUED
        self.interruption = ""
        """Why the call was interrupted, if it was."""
        self.late_result: Future[Any] | None = None
        """Set when the call is interrupted. If the function still returns a result, this future gets it."""

    @property
    def is_answered(self) -> bool:
        return self._end is not None

    @property
    def is_cancellable(self) -> bool:
        return self._task is not None or self.phase is Phase.QUEUED

    # -- on the event loop --------------------------------------------------------------------------

    def start(self) -> None:
        inherits = self.threads is None if self._handler.inherits_context is None else self._handler.inherits_context
        variables = contextvars.copy_context() if inherits else contextvars.Context()
        if self.threads is None:
            variables.run(self._create_task, self._on_loop()).add_done_callback(self._ended)
            return
        with self._lock:
            try:
                self._thread = self.threads.submit(variables.run, self._on_thread)
            except RuntimeError as error:
                # A pool that cannot start a thread raises, but leaves the work in its queue for another thread.
                self.interruption = f"the process has no thread for the handler: {error}"
        if self._thread is None:
            self._finish(CallEnd(self.phase, error=NotStarted(self.interruption)))
        else:
            self._thread.add_done_callback(self._ended)

    async def answer(self, *, grace_s: float = 0) -> CallEnd:
        """Wait until the call has ended or is given up. Cancelling this interrupts the call, and lets it clean up.

        With ``grace_s``, the call is interrupted only if it has not ended by itself within that time.
        """
        try:
            return self._end or await self._wait()
        except asyncio.CancelledError:
            try:
                if grace_s and self._task is not None:
                    await asyncio.wait([self._task], timeout=grace_s)
            finally:
                if self._task is None or not self._task.cancelling():  # A program may cancel all tasks of its loop.
                    self.interrupt("it was cancelled")
            await self._wait()
            raise
        finally:
            self._timer.cancel()

    def interrupt(self, why: str) -> None:
        """Only the first interruption counts, because a second cancellation would cut a ``finally`` block short."""
        with self._lock:
            if self.interruption or self.phase is Phase.ENDED:
                return
            self.interruption, self.late_result = why, Future()
            end, task, thread = self._interrupted(), self._task, self._thread
        if task is not None and task.cancel():
            if self._cleanup_s is not None:
                self._timer.cancel()
                self._timer = self._mailbox.loop.call_later(self._cleanup_s, self._answer, end)
        elif thread is not None:
            self._answer(end)
            thread.cancel()

    def _time_out(self, timeout_s: float) -> None:
        self.interrupt(f"no answer within {timeout_s:g} s")

    async def _wait(self) -> CallEnd:
        self._waiter = self._mailbox.loop.create_future()
        return self._end or await self._waiter

    def _answer(self, end: CallEnd) -> None:
        self._end = self._end or end
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(self._end)

    def _create_task(self, work: Coroutine[Any, Any, CallEnd]) -> asyncio.Task[CallEnd]:
        task = self._task = self._mailbox.loop.create_task(work)
        _tasks.add(task)
        return task

    # -- where the function runs --------------------------------------------------------------------

    def advance(self, phase: Phase) -> None:
        """Enter a phase. Raises :class:`Interrupted` or :class:`NotStarted` if the call must not go on."""
        with self._lock:
            if self.interruption:
                raise Interrupted(self.interruption)
            if phase <= Phase.RUNNING and time.monotonic() > self._start_by.time:
                raise NotStarted(self._start_by.why)
            self.phase = phase

    async def invoke(self, *arguments: Any) -> Any:
        """Decode the payload, and call the function with ``arguments`` after it."""
        if self._handler.decode is not None:
            self.advance(Phase.DECODING)
            arguments = self._handler.decode(self._attempt), *arguments
        self.advance(Phase.RUNNING)
        result = self._handler.function(self.context, *arguments)
        if type(result) not in _JSON_TYPES and inspect.isawaitable(result):
            # A blocking driver's connection must stay on its thread.
            result = self._await_on_loop(result) if self.threads and not self.transaction else await awaited(result)
        if type(result) not in _JSON_TYPES:
            check_result(result, self._handler.function, self.context)
        return result

    def encode(self, result: Any) -> Any:
        return self._handler.encode(self.context, result)

    async def _on_loop(self) -> CallEnd:
        # The callback is for a task that is cancelled before it starts. Finishing here saves a turn of the loop.
        assert self._task is not None
        self._task.remove_done_callback(self._ended)
        end = await self._caught(self._steps)
        if not self._mailbox.loop.is_closed():  # Otherwise the task is being garbage-collected.
            self._finish(end)
        return end

    def _on_thread(self) -> CallEnd:
        end: CallEnd = run_blocking(self._caught(self._steps))
        return end

    def _steps(self) -> Awaitable[Any]:
        if self.transaction and self.transaction.needs_claim:
            return self._claim_first(self.transaction)
        return self._with_hooks()

    async def _claim_first(self, transaction: TransactionStep) -> Any:
        self.advance(Phase.OPENING)
        await within((), None, transaction.claim, on_thread=self.threads is not None)
        return await self._with_hooks()

    def _with_hooks(self) -> Awaitable[Any]:
        self.advance(Phase.QUEUED)
        return within(self._hooks, self.context, self._within_hooks, on_thread=self.threads is not None)

    async def _within_hooks(self) -> Any:
        if self.transaction is None:
            return self.encode(await self.invoke())
        self.advance(Phase.OPENING)
        return await self.transaction.run(self)

    async def _caught(self, work: Callable[[], Awaitable[Any]]) -> CallEnd:
        """Return any exception as a value. If a task raised ``SystemExit``, that would stop the event loop."""
        try:
            value = await work()
        except BaseException as error:
            cancelled = isinstance(error, asyncio.CancelledError) and self.interruption
            return self._interrupted() if cancelled else CallEnd(self.phase, error=error)
        return CallEnd(self.phase, value)

    def _await_on_loop(self, work: Awaitable[Any]) -> Any:
        """A plain decorator has returned its async function's coroutine. The hooks stay open on this thread."""
        done, loop, values = threading.Event(), self._mailbox.loop, values_here(self._hook_locals())

        def ended(_: object) -> None:
            if inspect.iscoroutine(work):
                work.close()  # It may have been cancelled before it started.
            done.set()

        def start() -> None:
            task = self._create_task(self._caught(lambda: with_django_thread(seeing(values, awaited(work)))))
            task.add_done_callback(ended)
            if self.interruption:
                task.cancel()

        loop.call_soon_threadsafe(start)
        while not done.wait(LOOP_POLL_S):
            if not loop.is_running():
                raise asyncio.CancelledError("its event loop has stopped")
        assert self._task is not None
        end = self._end_of(self._task)
        if end.error is not None:
            # A hook that translates exceptions must see a timeout as it would around an undecorated function.
            raise asyncio.CancelledError if isinstance(end.error, Interrupted) else end.error
        return end.value

    # -- on either ----------------------------------------------------------------------------------

    def _interrupted(self) -> CallEnd:
        return CallEnd(self.phase, error=Interrupted(self.interruption or "it was cancelled"))

    def _end_of(self, work: Future[CallEnd] | asyncio.Task[CallEnd]) -> CallEnd:
        return self._interrupted() if work.cancelled() else work.result()

    def _ended(self, work: Future[CallEnd] | asyncio.Task[CallEnd]) -> None:
        self._finish(self._end_of(work))

    def _finish(self, end: CallEnd) -> None:
        with self._lock:
            self.phase, self._thread = Phase.ENDED, None
        _tasks.discard(self._task)
        try:
            # Do this before ``_on_end`` lets a waiting retry start, so that the leader learns of the success first.
            if self.late_result is not None and end.error is None:
                self.late_result.set_result(end.value)
            self._on_end(self, end)
        finally:
            if self.transaction is not None:
                self.transaction.ended()
            if end.error is not None:
                _detach(end.error)
            if self.threads is None:
                self._answer(end)
            else:
                # The thread stores the end before it looks for a waiter, and _wait() does the reverse. So the loop is
                # woken only if somebody waits, and no waiter is missed.
                self._end = self._end or end
                if self._waiter is not None:
                    self._mailbox.post(self._answer, end)


def run_blocking(work: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine without an event loop. Wherever it tries to suspend, it gets a TypeError."""
    with closing(work):
        try:
            work.send(None)
            while True:
                work.throw(
                    TypeError("a handler that awaits must be defined with async def, and needs an asyncio driver")
                )
        except StopIteration as stop:
            return stop.value


def _detach(error: BaseException) -> None:
    """Drop the tracebacks of an exception and of its causes.

    They hold the function's local variables, often in a cycle that only a rare full garbage collection would free.
    """
    if isinstance(error, FenceError):  # It may be raised again, and its message may be any object.
        error.message = printable(getattr(error, "message", error))
    pending: list[BaseException | None] = [error]
    for each in pending:
        if each is not None and each.__traceback__ is not None:
            each.with_traceback(None)
            pending += (
                each.__cause__,
                each.__context__,
                *(each.exceptions if isinstance(each, BaseExceptionGroup) else ()),
            )
