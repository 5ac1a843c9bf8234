"""The parts of a node's machine that the nemesis can break: wall clock, file descriptors and log reader."""

import asyncio
import mmap
import os
import resource
import time
from contextlib import suppress
from pathlib import Path

DESCRIPTORS = 512
"""The soft and hard limit on a node's open file descriptors."""


class Host:
    """Controls one node's machine. The node's process must run the Python code in :attr:`prelude` at startup. The
    node's stderr is then copied to the file ``log``.
    """

    def __init__(self, log: Path) -> None:
        self.prelude = f"from {__name__} import attach_to_host\nattach_to_host({str(log)!r})\n"
        self._log = log
        self._pipe = -1
        log.with_suffix(".clock").write_bytes(bytes(8))
        self._offset = _clock_offset(log)

    def __enter__(self) -> Host:
        os.mkfifo(self._log.with_suffix(".pipe"))
        self.start_log_reader()
        return self

    def __exit__(self, *_: object) -> None:
        self.end_log_reader()
        self._log.with_suffix(".pipe").unlink()

    def set_clock(self, offset_ns: int) -> None:
        self._offset[0] = offset_ns

    def start_log_reader(self) -> None:
        if self._pipe < 0:
            # Open the pipe for writing too, so that the reader sees no end of file while the node restarts.
            self._pipe = os.open(self._log.with_suffix(".pipe"), os.O_RDWR | os.O_NONBLOCK)
        asyncio.get_running_loop().add_reader(self._pipe, self._copy_log)

    def stall_log_reader(self) -> None:
        """Stop reading and fill the pipe, so that the node's next write blocks."""
        asyncio.get_running_loop().remove_reader(self._pipe)
        for size in (512, 1):
            with suppress(BlockingIOError):
                while True:
                    os.write(self._pipe, bytes(size))

    def end_log_reader(self) -> None:
        """Close the pipe, so that the node's next write fails."""
        if self._pipe >= 0:
            asyncio.get_running_loop().remove_reader(self._pipe)
            self._copy_log()
            os.close(self._pipe)
            self._pipe = -1

    def _copy_log(self) -> None:
        with self._log.open("ab") as log, suppress(BlockingIOError):
            while True:
                log.write(os.read(self._pipe, 1 << 16).replace(b"\0", b""))


def attach_to_host(log: str) -> None:
    """Runs inside the node: use the clock offset, descriptor limit and stderr pipe of the :class:`Host` for ``log``."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
    with Path(log).with_suffix(".pipe").open("wb") as pipe:
        os.dup2(pipe.fileno(), 2)
    offset, true_ns = _clock_offset(Path(log)), time.time_ns
    time.time_ns = lambda: true_ns() + offset[0]
    time.time = lambda: time.time_ns() / 1e9


def _clock_offset(log: Path) -> memoryview:
    """The offset of the node's wall clock in nanoseconds, in memory that the node shares with the test process."""
    with log.with_suffix(".clock").open("r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 8)).cast("q")
