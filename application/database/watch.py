"""Frees the calls that wait for a PostgreSQL server which has gone silent, or has lost the database's address.

A connection is given up only if another server has answered, or if its own call has timed out. Slowness alone proves
nothing, because a sound connection may be waiting in a pooler's queue.

Once a new server has answered, a connection that is known to lead to the old server is given up at once. If a
connection has not answered yet, its server is unknown. It is *stale* if it has received nothing since the new server
answered. A connection that was opened after that is therefore never stale.

A thread in libpq cannot be interrupted, and TCP waits for many minutes. So the connection's socket is shut down. Its
driver then fails as if the server had disconnected, and every pool knows how to replace such a connection.
"""

import math
import os
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ...base.foreign import is_instance

OVERDUE_S = 3.0
"""How long a transaction may stay open after its call was given up. Then its socket is shut down."""
STALE_S = 0.5
"""How long a stale connection gets to answer, in case a pooler has led it to the new server."""
MOVED_S = 600.0
"""How long after a failover each transaction is checked for a stale connection. Each check needs a timer thread."""

_LAST_DATA_RECEIVED = struct.Struct("52xI")
"""The field ``tcpi_last_data_recv`` of Linux's ``struct tcp_info``, in milliseconds."""
_KERNEL_TICK_S = 0.01


class Watches:
    """The open transactions of one resource. Thread-safe."""

    def __init__(self) -> None:
        self.left = ""
        """A server that has lost the database's address."""
        self._moved_at = -math.inf
        """When this process learned that the database's address no longer leads to a server that it has used."""
        self._used: set[str] = set()
        self._open: set[Watch] = set()

    def leave(self, server: str) -> None:
        """Abort the transactions that are on ``server``, or may be. Later ones give up their connection themselves."""
        known, self.left = self.left, server
        # Ignore a server that this process has never used, such as one from before a worker's start.
        if server and server != known and server in self._used:
            self._moved_at = time.monotonic()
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

    def hold(self, driver: Callable[[], Any]) -> None:
        """A transaction begins. On any thread, ``driver()`` returns its connection, unless that was given back."""
        with self._lock:
            self._driver, self._server = driver, None
            self.watches._open.add(self)
            if self.is_given_up:
                self._check_after(OVERDUE_S)
            elif time.monotonic() < self.watches._moved_at + MOVED_S:
                self._check_after(STALE_S)

    def answered(self, server: str) -> None:
        with self._lock:
            self._server = server
            self.watches._used.add(server)
            if not self.is_given_up:
                self._stop_timer()

    def release(self) -> None:
        with self._lock:
            self._driver = None
            self.watches._open.discard(self)
            self._stop_timer()

    def give_up(self) -> None:
        """Note that the call is answered but still runs, so that its connection is cut after ``OVERDUE_S``."""
        with self._lock:
            if not self.is_given_up:
                self.is_given_up = True
                self._check_after(OVERDUE_S)

    def discard(self) -> None:
        with self._lock:
            self.discards += 1
            self._with_socket(_shut_down)

    def _leave(self, server: str) -> None:
        with self._lock:
            if self._server == server:
                self._with_socket(_shut_down)
            elif self._server is None and not self.is_given_up:
                self._check_after(STALE_S)

    def _check_after(self, seconds: float) -> None:
        def expired() -> None:
            with self._lock:
                if self._timer is timer and not self._with_socket(self._check):  # There is no socket yet.
                    self._check_after(seconds)

        self._stop_timer()
        if self._driver is not None:
            timer = threading.Timer(seconds, expired)
            timer.daemon = True
            with suppress(RuntimeError):  # Without a free thread, this check is skipped.
                timer.start()
                self._timer = timer

    def _check(self, connection: socket.socket) -> None:
        if self.is_given_up:
            _shut_down(connection)
        elif _last_received_at(connection) < self.watches._moved_at + _KERNEL_TICK_S:
            self.discards += 1  # Count first, because the shutdown wakes the call, which reads this.
            _shut_down(connection)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _with_socket(self, action: Callable[[socket.socket], None]) -> bool:
        """Call ``action`` with the transaction's socket. Returns False if there is none at present."""
        # Each driver has its own error for a connection that is closed or given back.
        with suppress(Exception):
            if self._driver is not None:
                number = _descriptor(driver := self._driver())
                with socket.socket(fileno=os.dup(number)) as copy:
                    # Check again, since a descriptor that was closed meanwhile may now be another socket's.
                    if self._driver() is driver and _descriptor(driver) == number:
                        action(copy)
                        return True
        return False


def _descriptor(driver: Any) -> int:
    if is_instance(driver, "asyncpg", "Connection", "PoolConnectionProxy"):
        driver = driver._transport.get_extra_info("socket")
    return int(driver.fileno())


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):  # The server has reset the connection already.
        connection.shutdown(socket.SHUT_RDWR)


def _last_received_at(connection: socket.socket) -> float:
    """The monotonic time at which the socket last received data.

    Only TCP sockets on Linux report this. For any other socket, this returns the current time.
    """
    silent_ms = 0
    if sys.platform == "linux":
        with suppress(OSError):
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_DATA_RECEIVED.size)
            [silent_ms] = _LAST_DATA_RECEIVED.unpack(info)
    return time.monotonic() - silent_ms / 1000
