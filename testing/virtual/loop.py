"""An asyncio event loop on virtual time: one thread of a simulated process.

A thread is *hindered* while it is paused, blocked or slowed down. Its due callbacks then queue up and run late, in
their original order.
"""

import asyncio
import inspect
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

from .agenda import Agenda, Handle
from .clock import SimClock
from .violation import Violation

TASKS_KEPT = 32
"""Finished tasks are pruned once there are more than this many."""


class SimLoop(asyncio.AbstractEventLoop):
    """The event loop of one simulated thread. Its timers follow ``clock``, including that clock's drift."""

    def __init__(self, agenda: Agenda, clock: SimClock) -> None:
        self.agenda = agenda
        self.clock = clock
        self.hindered = False
        self.dead = False
        self.stopped = False
        self.unwinds = False
        self._append = agenda.ready.append
        self._cost_ns = 0
        self._busy_until_ns = 0
        self._backlog: deque[Handle] = deque()
        self._awaited = False
        """Whether a call of ``_free``, which runs the queued callbacks once the thread is free again, is already
        scheduled.
        """
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._prune_above = TASKS_KEPT

    # -- the asyncio interface ----------------------------------------------------------------------

    def time(self) -> float:
        return self.clock.monotonic_ns() / 1e9

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> Handle:  # type: ignore[override]  # The simulator has its own handles.
        handle = Handle(self, callback, args)
        self._append(handle)
        return handle

    call_soon_threadsafe = call_soon  # type: ignore[assignment]  # The simulator has its own handles.

    def call_later(  # type: ignore[override]  # The simulator has its own handles.
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        return self.call_after_ns(self.clock.true_ns(int(delay * 1e9 + 0.999)), callback, *args)

    def call_at(  # type: ignore[override]  # The simulator has its own handles.
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> Handle:
        return self.call_later(when - self.time(), callback, *args)

    def call_after_ns(self, delay_ns: int, callback: Callable[..., object], *args: Any) -> Handle:
        """Like ``call_later``, but in true time, for events that come from outside the thread."""
        handle = Handle(self, callback, args)
        self.agenda.put(self.agenda.now_ns + delay_ns, handle)
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task[T](  # type: ignore[override]  # Only the arguments in use.
        self, coro: Coroutine[Any, Any, T], *, name: str | None = None, context: Context | None = None
    ) -> asyncio.Task[T]:
        task = asyncio.Task(coro, loop=self, name=name)
        self._tasks[task] = None
        if len(self._tasks) > self._prune_above:
            self._tasks = {task: None for task in self._tasks if not task.done()}
            self._prune_above = max(TASKS_KEPT, 2 * len(self._tasks))
        return task

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return not self.dead

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run on a task exception that nobody retrieved, unless the task's process is dead."""
        if not self.dead:
            error = context.get("exception")
            self.agenda.put(self.agenda.now_ns, Handle(self, _raise, (f"{context['message']}: {error!r}", error)))

    # -- delays -------------------------------------------------------------------------------------

    def defer(self, handle: Handle) -> None:
        """Queue a due callback that cannot run yet."""
        if self.dead:
            _drop(handle)
            return
        self._backlog.append(handle)
        self._await_free()

    def block(self, duration_ns: int) -> None:
        """Stall the thread, as a long callback or a garbage collection would."""
        self._busy_until_ns = max(self._busy_until_ns, self.agenda.now_ns) + duration_ns
        self.hindered = True
        self._await_free()

    def slow_down(self, cost_ns: int) -> None:
        """Make every callback take ``cost_ns``; 0 restores full speed."""
        self._cost_ns = cost_ns
        self.hindered = True
        self._await_free()

    def set_stopped(self, stopped: bool) -> None:
        self.stopped = stopped
        self.hindered = True
        self._await_free()

    def die(self) -> None:
        """Drop all callbacks and close all tasks."""
        self.dead = self.hindered = True
        if self.unwinds:
            self._unwind()
        while self._backlog:
            _drop(self._backlog.pop())
        tasks, self._tasks = self._tasks, {}
        for task in tasks:
            coroutine = task.get_coro()
            if coroutine is not None and not task.done() and not getattr(coroutine, "cr_running", False):
                coroutine.close()

    def _unwind(self) -> None:
        """Cancel the tasks and run them to their ends, since one that awaits in ``finally`` cannot be closed."""
        ready = self._backlog
        ready.extend(handle for handle in self.agenda.ready if handle.loop is self)
        self._append, previous = ready.append, asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        while ready or any(task.cancel() for task in self._tasks):
            if ready and (handle := ready.popleft()).callback is not None:
                handle.callback(*handle.arguments)
        asyncio._set_running_loop(previous)

    def _await_free(self) -> None:
        if not self._awaited and not self.stopped and not self.dead:
            self._awaited = True
            self.agenda.put(max(self._busy_until_ns, self.agenda.now_ns), Handle(_Free(), self._free, ()))  # type: ignore[arg-type]  # _Free stands in for a loop.

    def _free(self) -> None:
        self._awaited = False
        if self.dead or self.stopped:
            return
        agenda, backlog = self.agenda, self._backlog
        if self._busy_until_ns > agenda.now_ns:
            self._await_free()
        elif not self._cost_ns:
            self.hindered = False
            agenda.ready.extend(backlog)
            backlog.clear()
        elif backlog:
            # Run one callback. Any callbacks that it schedules are queued after the backlog.
            handle = backlog.popleft()
            self._busy_until_ns = agenda.now_ns + self._cost_ns
            if backlog:
                self._await_free()
            callback = handle.callback
            if callback is not None:
                asyncio._set_running_loop(self)
                callback(*handle.arguments)


class _Free:
    """A dummy event loop for the callbacks that end a thread's stall. They cannot belong to the stalled loop, which
    would not run them.
    """

    hindered = False


def _drop(handle: Handle) -> None:
    """Close the coroutine that another thread has handed to a dead one, or Python warns that it was never awaited."""
    callback = handle.callback
    if inspect.isfunction(callback) and callback.__qualname__.startswith("run_coroutine_threadsafe."):
        for coroutine in filter(inspect.iscoroutine, inspect.getclosurevars(callback).nonlocals.values()):
            coroutine.close()


def _raise(text: str, error: BaseException | None) -> None:
    raise Violation(text) from error
