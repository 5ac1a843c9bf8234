"""Frees the calls that wait for a PostgreSQL server which has gone silent, or has lost the database's address.

A thread in libpq cannot be interrupted, and TCP waits for many minutes. So the connection's socket is shut down. Its
driver then fails as if the server had disconnected, and every pool knows how to replace such a connection.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ....base.foreign import is_instance

OVERDUE_S = 3.0
"""How long a transaction may stay open after its call was given up."""
GREETING_S = 2.0
"""After a failure, how long the answer to a transaction's first statement may take."""
NEXT_GREETING_S = 0.5
"""The same, if the call has already met a dead connection. Its pool probably has more of them."""
WARY_S = 60.0
"""For how long a failure has that consequence. A pooler can delay a first statement, so there is no limit otherwise."""
PATIENCE_GROWTH = 1.1
"""Each connection that is given up lengthens both limits by this factor, because it may only have been in a queue."""
PATIENCE_MAX = 20.0


class Watches:
    """The open transactions of one resource. Thread-safe."""

    def __init__(self) -> None:
        self.left = ""
        """A server that has lost the database's address."""
        self.patience = 1.0
        """A factor for the limits of a first statement. Without it, a busy pooler would never get to answer one."""
        self._wary_until = 0.0
        self._open: set[Watch] = set()

    @property
    def is_wary(self) -> bool:
        return time.monotonic() < self._wary_until

    def failed(self) -> None:
        self._wary_until = time.monotonic() + WARY_S

    def leave(self, server: str) -> None:
        """Abort the transactions that are on ``server``, or may be. Later ones give up their connection themselves."""
        known, self.left = self.left, server
        if server and server != known:
            self.failed()
            for each in self._open.copy():
                each._leave(server)


class Watch:
    """Watches the transactions of one call, which follow each other. Thread-safe."""

    def __init__(self, watches: Watches) -> None:
        self.discards = 0
        """How many connections were given up before their transaction had done anything."""
        self.is_given_up = False
        self.watches = watches
        self._lock = threading.Lock()
        self._driver: Callable[[], Any] | None = None
        self._server: str | None = None
        """None until the server has answered. It is empty if the transaction has not asked for the name."""
        self._timer: threading.Timer | None = None
        self._began = 0.0

    def hold(self, driver: Callable[[], Any]) -> None:
        """A transaction begins. On any thread, ``driver()`` returns its connection, unless that was given back."""
        with self._lock:
            self._driver, self._server, self._began = driver, None, time.monotonic()
            self.watches._open.add(self)
            if self.is_given_up or self.watches.is_wary:
                self._cut_after((NEXT_GREETING_S if self.discards else GREETING_S) * self.watches.patience)

    @property
    def expects_greeting(self) -> bool:
        """Whether the connection is given up unless :meth:`answered` is called soon."""
        return self._timer is not None

    def answered(self, server: str) -> None:
        with self._lock:
            if self._server is None:
                took_s = time.monotonic() - self._began
                self.watches.patience = min(max(2 * took_s / NEXT_GREETING_S, 1), PATIENCE_MAX)
            self._server = server
            if not self.is_given_up:
                self._stop_timer()

    def release(self) -> None:
        with self._lock:
            self._driver = None
            self.watches._open.discard(self)
            self._stop_timer()

    def give_up(self) -> None:
        """The call has been answered, but has not ended."""
        with self._lock:
            self.is_given_up = True
            self.watches.failed()
            self._cut_after(OVERDUE_S)

    def discard(self) -> None:
        with self._lock:
            self.discards += 1
            self._cut()

    def _leave(self, server: str) -> None:
        with self._lock:
            if self._server == server:
                self._cut()
            elif self._server is None:
                self._cut_after(GREETING_S)

    def _cut_after(self, seconds: float) -> None:
        def expired() -> None:
            with self._lock:
                if self._timer is timer:
                    self._timer, unused = None, self._server is None
                    self.discards += unused  # The call may look at this as soon as its socket is shut down.
                    if not self._cut():  # A framework is still connecting.
                        self.discards -= unused
                        self._cut_after(seconds)
                    elif unused:
                        self.watches.patience = min(self.watches.patience * PATIENCE_GROWTH, PATIENCE_MAX)

        if self._driver is not None and self._timer is None:
            timer = threading.Timer(seconds, expired)
            timer.daemon = True
            with suppress(RuntimeError):  # The process can start no thread.
                timer.start()
                self._timer = timer

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _cut(self) -> bool:
        # Each driver has its own error for a connection that is closed or given back.
        with suppress(Exception):
            if self._driver is not None:
                number = _descriptor(driver := self._driver())
                with socket.socket(fileno=os.dup(number)) as copy:
                    # If the driver has closed the descriptor meanwhile, its number may be that of another socket.
                    if self._driver() is driver and _descriptor(driver) == number:
                        copy.shutdown(socket.SHUT_RDWR)
                        self.watches.failed()
                        return True
        return False


def _descriptor(driver: Any) -> int:
    if is_instance(driver, "asyncpg", "Connection", "PoolConnectionProxy"):
        driver = driver._transport.get_extra_info("socket")
    return int(driver.fileno())
