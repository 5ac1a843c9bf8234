"""What a forked child must not share with its parent.

A program that embeds a node, or a handler that it calls, may fork at any time, for example through ``multiprocessing``.
The child then has copies of all descriptors, signal handlers and objects, but none of the threads. Code that owns such
a thing declares it here, and the hooks at the end of this file put the child right before it runs.
"""

import asyncio
import os
import signal
import socket
import threading
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Protocol


class HasDescriptor(Protocol):
    def fileno(self) -> int:
        """The descriptor; negative once it is closed."""


_WITHHELD: weakref.WeakSet[HasDescriptor] = weakref.WeakSet()
_PER_PROCESS: weakref.WeakSet[PerProcess[object]] = weakref.WeakSet()
_RESET_SIGNALS = threading.Event()
_INHERITED: list[object] = []
"""The parent's objects, kept so that the child never frees them.

Freeing the parent's event loop would unregister its sockets from the poller that both processes share.
"""
_FORKING = threading.local()


def withhold(owner: HasDescriptor) -> None:
    """Keep a socket or a locked file from children. A child's copy would hold it open after this process closed it."""
    _WITHHELD.add(owner)


def reset_signals_in_children() -> None:
    """From now on, give children the default behaviour for every signal that an event loop of this process handles.

    A program that only uses a client is left alone, so this is called once the process runs a node or handlers.
    """
    _RESET_SIGNALS.set()


def handle_signal(number: signal.Signals, callback: Callable[[], object], *, at_once: bool = False) -> None:
    """Call ``callback`` on the running loop when this process gets the signal. Children get the default behaviour.

    With ``at_once``, the callback interrupts the loop instead, which may be blocked in writing to a full pipe.
    """
    asyncio.get_running_loop().add_signal_handler(number, (lambda: None) if at_once else callback)
    if at_once:
        signal.signal(number, lambda *_: callback())
    reset_signals_in_children()
    # The command line blocks SIGHUP until it has a handler. One that has arrived meanwhile is delivered now.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [number])


class PerProcess[T]:
    """A value of which each process makes its own on first use, such as a thread with its connections.

    Two threads may call ``make`` at once, and then one result is dropped. A lock would prevent that, but a fork could
    leave it held forever. In a child, ``disown`` is called with the parent's value.
    """

    def __init__(self, make: Callable[[], T], disown: Callable[[T], object] = lambda value: None) -> None:
        self._make = make
        self._disown = disown
        # The key is the process id, because some servers fork from C code and skip Python's fork hooks.
        self._values: dict[int, T] = {}
        _PER_PROCESS.add(self)  # type: ignore[arg-type]  # The set never writes a value.

    def get(self) -> T:
        pid = os.getpid()
        return self._values[pid] if pid in self._values else self._values.setdefault(pid, self._make())

    def pop(self) -> T | None:
        """Remove this process's value and return it, or None if it has made none."""
        return self._values.pop(os.getpid(), None)

    def _forked(self) -> None:
        while self._values:
            _, value = self._values.popitem()
            _INHERITED.append(value)
            self._disown(value)


def _signals_to_reset() -> list[int]:
    def belongs_to_a_loop(handler: object) -> bool:
        # asyncio installs a function of its own, and uvloop a method of the loop.
        of_asyncio = getattr(handler, "__module__", "") == "asyncio.unix_events"
        return of_asyncio or isinstance(getattr(handler, "__self__", None), asyncio.AbstractEventLoop)

    numbers = signal.valid_signals() if _RESET_SIGNALS.is_set() else ()
    return [number for number in numbers if belongs_to_a_loop(signal.getsignal(number))]


def _before_fork() -> None:
    # A signal may reach the child before its handlers are reset. Blocking makes the kernel keep it until then.
    _FORKING.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _signals_to_reset())


def _after_fork() -> None:
    if (mask := _FORKING.__dict__.pop("mask", None)) is not None:  # A fork from C code may skip the first hook.
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    try:
        _reset_signals()
        _replace_descriptors()
        for each in _PER_PROCESS:
            each._forked()
    finally:
        _after_fork()


def _reset_signals() -> None:
    """An event loop's handler only writes the signal to a socket, which the parent's loop would take for its own."""
    for number in _signals_to_reset():
        signal.set_wakeup_fd(-1)
        signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)


def _replace_descriptors() -> None:
    """Point each withheld descriptor at an idle socket.

    Closing it instead would free its number, and its owner in the child might later close somebody else's file.
    """
    descriptors = [descriptor for each in _WITHHELD if (descriptor := each.fileno()) >= 0]
    _WITHHELD.clear()
    if descriptors:
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as idle:
            idle.setblocking(False)
            for descriptor in descriptors:
                os.dup2(idle.fileno(), descriptor, inheritable=False)


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
