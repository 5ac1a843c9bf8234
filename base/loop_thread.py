"""An event loop on a background thread. It also works if gevent has replaced threads by greenlets."""

import asyncio
import os
import selectors
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext, suppress
from importlib import import_module
from typing import Any


class LoopStopped(RuntimeError):
    """The loop takes no more work."""


class LoopThread:
    """Runs coroutines for other threads. It belongs to one process; see ``forks.PerProcess``.

    The default is asyncio's own loop even if the program chose another, since other loops have native state that a fork
    breaks. ``last()`` runs on the loop after :meth:`stop`.
    """

    def __init__(
        self,
        name: str,
        *,
        new_loop: Callable[[], asyncio.AbstractEventLoop] = asyncio.SelectorEventLoop,
        last: Callable[[], Coroutine[Any, Any, None]] | None = None,
    ) -> None:
        self._name = name
        self._new_loop = new_loop
        self._last = last
        # The lock is reentrant because the garbage collector may call ``stop`` at any time.
        self._lock = threading.RLock()
        self._running: tuple[asyncio.AbstractEventLoop, threading.Thread] | None = None
        self._stopped = False

    def start(self) -> asyncio.AbstractEventLoop:
        """Return the loop, and start the thread on the first call. Raises :class:`LoopStopped` after :meth:`stop`."""
        with self._lock:
            if self._stopped:
                raise LoopStopped
            if self._running is None:
                if green := threads_are_greenlets():
                    _patch_lock_of_thread_pools()
                loop = _cooperative_loop() if green else self._new_loop()
                thread = threading.Thread(target=self._main, args=(loop, green), name=self._name, daemon=True)
                try:
                    thread.start()
                except RuntimeError:  # The process is out of threads. The next call tries again.
                    loop.close()
                    raise
                self._running = loop, thread
            return self._running[0]

    def submit[T](self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Run ``work`` on the loop, in the caller's context. Raises what :meth:`start` raises."""
        with self._lock:
            try:
                return asyncio.run_coroutine_threadsafe(work, self.start())
            except RuntimeError:
                work.close()
                raise

    def stop(self) -> None:
        """Make the thread end, without waiting for it. Safe to call twice."""
        with self._lock:
            if self._running is not None and not self._stopped:
                loop, _ = self._running
                loop.call_soon_threadsafe(loop.stop)
            self._stopped = True

    def join(self) -> None:
        """Wait until the thread has ended. On the thread itself, return at once."""
        if self._running is not None and self._running[1] is not threading.current_thread():
            self._running[1].join()

    def _main(self, loop: asyncio.AbstractEventLoop, green: bool) -> None:
        with _hidden_from_other_greenlets() if green else nullcontext():
            while True:
                # asyncio lets these two exceptions escape from the loop if any task raises them, such as a handler.
                # Only that task has failed, so keep the loop running.
                with suppress(SystemExit, KeyboardInterrupt):
                    loop.run_forever()
                    break
            if self._last is not None:
                loop.run_until_complete(self._last())
            loop.close()


# -- gevent -----------------------------------------------------------------------------------------
#
# The loop runs on a greenlet, like every other thread of such a program. A real thread would not do: handlers use the
# program's connections, and gevent ties a socket to the real thread that opened it.


def threads_are_greenlets() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def _patch_lock_of_thread_pools() -> None:
    """Replace the lock that all thread pools share, if it is older than gevent's patches.

    A pool holds it while it starts a thread, which lets other greenlets run. One that then waited for a native lock
    would block them all. gevent does this itself only since 26.8, and only in a process without other threads.
    """
    pools = vars(import_module("concurrent.futures.thread"))
    if isinstance(pools.get("_global_shutdown_lock"), sys.modules["gevent.monkey"].get_original("_thread", "LockType")):
        pools["_global_shutdown_lock"] = threading.Lock()


def start_in_signal_handler(thread: threading.Thread) -> None:
    """Starting a thread waits for it. A signal may have interrupted gevent's own loop, where nothing may wait."""
    if threads_are_greenlets():
        sys.modules["gevent"].spawn(thread.start)
    else:
        thread.start()


def halt_outside(pid: int) -> None:
    """Never return in a child of the process ``pid``. Unlike a thread, a greenlet survives a fork.

    It must not end there either, because ``threading`` has forgotten it and would raise.
    """
    if os.getpid() != pid:
        threading.Event().wait()


def _cooperative_loop() -> asyncio.AbstractEventLoop:
    """A loop that waits through gevent's selector, so that other greenlets run meanwhile."""
    pid = os.getpid()

    class Selector(selectors.DefaultSelector):
        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            ready = super().select(timeout)
            halt_outside(pid)  # A child would consume the parent's wake-ups.
            return ready

    return asyncio.SelectorEventLoop(Selector())


_PUT_ASIDE: dict[object, tuple[asyncio.AbstractEventLoop | None, object, Any]] = {}
"""For each loop's greenlet: its asyncio state while it is suspended, and that of the other greenlets while it runs."""
_TRACED: set[object] = set()
"""The main greenlet of each real thread whose switches are traced."""


@contextmanager
def _hidden_from_other_greenlets() -> Iterator[None]:
    """Give the current greenlet an asyncio state of its own.

    asyncio records the running loop and task for each real thread, which all greenlets share. Every request would
    therefore seem to run inside our loop: Django would refuse its queries, and no second loop could run a task.
    """
    greenlet = sys.modules["greenlet"]
    main = current = greenlet.getcurrent()
    while main.parent is not None:
        main = main.parent

    def switched(event: str, origin_and_target: tuple[object, object]) -> None:
        for each in origin_and_target:
            if each in _PUT_ASIDE:
                _swap_state(each)
        if earlier is not None:
            earlier(event, origin_and_target)

    if main not in _TRACED:
        _TRACED.add(main)
        earlier = greenlet.gettrace()
        greenlet.settrace(switched)
    _PUT_ASIDE[current] = None, None, (None, None)
    _swap_state(current)
    try:
        yield
    finally:
        _swap_state(current)
        del _PUT_ASIDE[current]


def _swap_state(greenlet: object) -> None:
    loop, task, generator_hooks = _PUT_ASIDE[greenlet]
    _PUT_ASIDE[greenlet] = asyncio._get_running_loop(), _swap_task(None), sys.get_asyncgen_hooks()
    asyncio._set_running_loop(loop)
    _swap_task(task)
    sys.set_asyncgen_hooks(*generator_hooks)


def _swap_task(task: object) -> object:
    loop = asyncio._get_running_loop()
    return None if loop is None else asyncio.tasks._swap_current_task(loop, task)  # type: ignore[attr-defined]
