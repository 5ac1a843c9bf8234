"""Standard error of a server process. A slow or missing reader loses log lines, but never blocks the process."""

import io
import os
import select
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

QUEUED_BYTES_MAX = 4 * 1024 * 1024


class BackgroundWriter(io.RawIOBase):
    """A file whose writes never block or fail: a thread passes them on to ``descriptor``.

    A full queue drops its oldest lines, because the newest say why a process ended. ``notice(count)`` is written
    in their place.
    """

    name = "<stderr>"

    def __init__(self, descriptor: int, notice: Callable[[int], str]) -> None:
        self.dropped_lines = 0
        self._descriptor = descriptor
        self._notice = notice
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._writing = False
        self._changed = threading.Condition()
        self._pid = os.getpid()
        threading.Thread(target=self._run, name="fencepost-stderr", daemon=True).start()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, data: Any) -> int:
        chunk = bytes(data)
        if os.getpid() != self._pid:  # A forked child has no writer thread, so it writes directly.
            self._send(chunk)
            return len(chunk)
        with self._changed:
            while self._queue and self._queued_bytes + len(chunk) > QUEUED_BYTES_MAX:
                self.dropped_lines += self._pop().count(b"\n")
            self._queue.append(chunk)
            self._queued_bytes += len(chunk)
            self._changed.notify_all()
        return len(chunk)

    def drain(self, timeout_s: float) -> None:
        """Wait until everything is written or dropped, at most ``timeout_s``."""
        if os.getpid() == self._pid:
            with self._changed:
                self._changed.wait_for(lambda: not self._queue and not self._writing, timeout_s)

    def _pop(self) -> bytes:
        chunk = self._queue.popleft()
        self._queued_bytes -= len(chunk)
        return chunk

    def _run(self) -> None:
        reported = lost = 0
        while True:
            with self._changed:
                self.dropped_lines += lost
                self._writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._queue)
                self._writing = True
                dropped, batch = self.dropped_lines, self._pop()
                # Writes up to PIPE_BUF are atomic, so the lines of nodes that share a pipe do not mix.
                while self._queue and len(batch) + len(self._queue[0]) <= select.PIPE_BUF:
                    batch += self._pop()
            if dropped > reported and not self._send(self._notice(dropped - reported).encode()):
                reported = dropped
            lost = self._send(batch).count(b"\n")

    def _send(self, data: bytes) -> bytes:
        """Write ``data`` to the descriptor, and return the part that could not be written."""
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:  # The parent process has made the pipe non-blocking, so wait for room.
                select.select((), (self._descriptor,), ())
            except OSError:
                break
        return data
