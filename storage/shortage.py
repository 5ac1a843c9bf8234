"""Lets a node outlast a time in which its process, or the system, has no file descriptors left.

A file that could not be opened has damaged nothing, unlike a write or a sync that failed. So the thread that needs the
file waits, and opens it again. To the rest of the node that is a slow disk, which it already copes with.

The node's event loop must not wait, because the program may need that loop to close its connections. It opens few files
and closes them at once, so it borrows from some descriptors that the node has set aside.
"""

import os
import resource
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from errno import EMFILE, ENFILE
from typing import Protocol

from ..base.logs import get_logger

PAUSE_S = 0.05
"""The time between two tries."""
SPARES = 8
"""How many descriptors are set aside for the event loop. It needs several, because another thread can take a descriptor
in the moment after the loop has freed it."""
LOOP_WAIT_S = 30.0
"""If no spare descriptor is left, the event loop blocks for up to this long. Then the open fails, and the node
stops."""
ENOUGH = 8
"""With fewer free descriptors than this, an error that does not give its reason is put down to a shortage."""
DOUBTS_MAX = 5
"""If enough descriptors are free after such an error, the work is still retried this many times, because the shortage
may have ended just before the check."""
LINGER_S = 0.5
"""A shortage is reported until no open has failed for this long."""
REMEDY = (
    "close files or connections, or raise the limit (ulimit -n or LimitNOFILE for a process, fs.file-max for the "
    "system); nothing is damaged"
)

_SQLITE_READONLY, _SQLITE_CANTOPEN = 8, 14
"""SQLite does not say why it cannot open a file. It tries once more for reading only, which may succeed."""
_LOG = get_logger("fencepost.storage")
_SERVING: ContextVar[Shortage | None] = ContextVar("fencepost_shortage", default=None)
"""Unlike a ``threading.local``, a context variable keeps working per thread if gevent patches ``threading`` later."""


def is_exhausted(error: OSError) -> bool:
    return error.errno in (EMFILE, ENFILE)


def _probe(count: int) -> OSError | None:
    """Try to open ``count`` files at once. Returns the error if there are not enough descriptors."""
    try:
        with ExitStack() as stack:
            for _ in range(count):
                stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
    except OSError as error:
        return error if is_exhausted(error) else None
    return None


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    """The error and its chain of causes, up to the first one that the operating system or SQLite has raised."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        if isinstance(error, OSError) and error.errno:
            return
        # The generic code 1 may only wrap an exception from a Python function, so the search goes on after it.
        if getattr(error, "sqlite_errorcode", 1) != 1:
            return
        error = error.__cause__ or error.__context__


def _is_doubtful(error: BaseException) -> bool:
    """Whether a library has failed in a way that a shortage would explain, without giving the system's error."""
    if getattr(error, "sqlite_errorcode", 0) & 0xFF in (_SQLITE_READONLY, _SQLITE_CANTOPEN):
        return True
    # The loader of shared libraries gives its reason only as text, which ``import``, ctypes and SQLite pass on.
    return isinstance(error, ImportError | OSError | sqlite3.Error) and os.strerror(EMFILE) in str(error.args)


def shortage_behind(error: BaseException) -> OSError | None:
    """The system's error, if a lack of descriptors has caused ``error``."""
    for each in _causes(error):
        if isinstance(each, OSError) and is_exhausted(each):
            return each
        if _is_doubtful(each) and (found := _probe(ENOUGH)):
            return found
    return None


def describe(error: OSError) -> str:
    if error.errno == ENFILE:
        return "the system is out of file descriptors"
    return f"the process is out of file descriptors (its limit is {resource.getrlimit(resource.RLIMIT_NOFILE)[0]})"


class Doubts:
    """Decides whether one piece of work is repeated after its errors."""

    def __init__(self) -> None:
        self._count = 0

    def excuse(self, error: BaseException) -> bool:
        if shortage_behind(error):
            self._count = 0
            return True
        self._count += 1
        return self._count <= DOUBTS_MAX and any(map(_is_doubtful, _causes(error)))


class Retry(Protocol):
    def __call__[T](self, call: Callable[[], T]) -> T: ...


def patiently[T](call: Callable[[], T]) -> T:
    """Run ``call`` through the node's :meth:`Shortage.retry` on a worker thread. Other threads call it only once."""
    shortage = _SERVING.get()
    return call() if shortage is None else shortage.retry(call)


class Shortage:
    """Retries a node's file operations while descriptors are lacking, between :meth:`begin` and :meth:`end`."""

    def __init__(self) -> None:
        self._loop_thread: int | None = None
        self._ended = threading.Event()
        self._spares: list[int] = []
        self._is_borrowing = False
        self._reason, self._failed_at = "", 0.0

    # -- on the node's loop -------------------------------------------------------------------------

    def begin(self) -> None:
        self._loop_thread = threading.get_ident()
        self._set_aside()

    def end(self) -> None:
        """Stop retrying. Threads that are waiting for a descriptor now raise their errors."""
        self._ended.set()
        while self._spares:
            os.close(self._spares.pop())

    def reason(self) -> str:
        """Why the node cannot open files; empty if it can. Any thread may ask."""
        if self._reason and time.monotonic() >= self._failed_at + LINGER_S and not _probe(1):
            self._reason = ""
            _LOG.info("descriptors_available")
        if threading.get_ident() == self._loop_thread:
            self._set_aside()
        return self._reason

    def advice(self) -> str:
        """The reason and the remedy, which a semicolon separates; empty if there is no shortage."""
        return f"{reason}; {REMEDY}, and the node goes on by itself" if (reason := self.reason()) else ""

    def lacks(self, count: int = ENOUGH) -> bool:
        """Whether work that needs so many files would fail now."""
        if error := _probe(count):
            self.note(error)
        return error is not None

    def _set_aside(self) -> None:
        with suppress(OSError):
            while len(self._spares) < SPARES and not self._ended.is_set():
                self._spares.append(os.open(os.devnull, os.O_RDONLY))

    def _borrowing[T](self, call: Callable[[], T]) -> T:
        self._is_borrowing, gives_up_at = True, time.monotonic() + LOOP_WAIT_S
        try:
            while True:
                try:
                    return call()
                except OSError as error:
                    if not self.note(error):
                        raise
                    if self._spares:
                        os.close(self._spares.pop())
                    elif time.monotonic() >= gives_up_at or self._ended.wait(PAUSE_S):
                        raise
        finally:
            self._set_aside()
            self._is_borrowing = False

    # -- on any thread ------------------------------------------------------------------------------

    def serve_this_thread(self) -> None:
        """From now on, :func:`patiently` waits on the calling thread."""
        _SERVING.set(self)

    def note(self, error: BaseException) -> bool:
        """Report a shortage if one has caused ``error``, and return whether it has."""
        if (found := shortage_behind(error)) is None:
            return False
        self._failed_at, was_known, self._reason = time.monotonic(), bool(self._reason), describe(found)
        if not was_known:
            _LOG.error("descriptors_exhausted", reason=self._reason, next_step=REMEDY)
        return True

    def retry[T](self, call: Callable[[], T]) -> T:
        """Return the result of ``call``, which must be safe to repeat if it could not open a file."""
        if threading.get_ident() == self._loop_thread:
            return self._borrowing(call)
        doubts = Doubts()
        while True:
            try:
                return call()
            except Exception as error:
                if self._loop_thread is None or not doubts.excuse(error):
                    raise
                self.note(error)
                while not self._ended.wait(PAUSE_S) and self._is_borrowing:
                    pass  # The event loop has freed a spare descriptor for itself, so do not take it.
                if self._ended.is_set():
                    raise
