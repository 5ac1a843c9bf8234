"""One call of ``start()``, and what is logged if its node does not run in the calling process."""

import fcntl
import inspect
import os
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from ...base.logs import get_logger
from ...base.loop_thread import halt_outside
from ...storage.directory.formatting import LOCK

CHILD_START_S = 30.0
"""How long a parent waits for a child to run the node before it warns. gunicorn gives a worker as long to start."""
_CHECKS = 3
"""How often the parent looks during that time. A single look could miss the node during a reload."""

_LOG = get_logger("fencepost.embedding")


@dataclass(frozen=True, slots=True)
class Start:
    data_dir: Path
    run: Callable[[], None]
    """Run the node in this process, or stand by for it."""
    stop: Callable[[], None]
    is_active: Callable[[], bool]
    """Whether this process has called ``run``, and not yet ``stop``."""


def callers(module: str) -> Iterator[FrameType]:
    """The frames of ``module`` on this thread's stack. They show which part of a server imports the application."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals.get("__name__") == module:
            yield frame
        frame = frame.f_back


def log_skipped(data_dir: Path, *, is_tool: bool = False) -> None:
    """Log that this process runs no node. Unless it is a tool, that is a warning if no other process runs it."""
    log = _LOG.bind(data_dir=str(data_dir), reason="this process is not one that serves the application")
    if is_tool or is_locked(data_dir / LOCK, against=fcntl.LOCK_SH):
        log.info("node_start_skipped")
    else:
        step = "no process runs the node; call start() in the main process, or use `with Node.single(...)` in this one"
        log.warning("node_start_skipped", next_step=step)


def leave_to_children(data_dir: Path, server: str) -> None:
    """Log that a child of this process is to run the node, and warn if none does."""
    pid = os.getpid()
    log = _LOG.bind(data_dir=str(data_dir), server=server, pid=pid)
    log.info("node_start_deferred")

    def watch() -> None:
        # Nothing tells a parent that its child has started the node, so this thread polls the directory's lock.
        for _ in range(_CHECKS):
            time.sleep(CHILD_START_S / _CHECKS)
            halt_outside(pid)
            if is_locked(data_dir / LOCK, against=fcntl.LOCK_SH):
                return
        log.warning(
            "node_not_started",
            error=f"the start was left to a child of this process, but none runs the node after {CHILD_START_S:g} s",
            next_step="look for errors of the workers, and check that the module which they import calls start()",
        )

    threading.Thread(target=watch, name="fencepost-start-watch", daemon=True).start()


def is_locked(path: Path, *, against: int) -> bool:
    """Whether another holder prevents a lock of the kind ``against``. A path that cannot be opened is not locked."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, against | fcntl.LOCK_NB)
            fcntl.flock(descriptor, fcntl.LOCK_UN)  # Closing would not unlock it if another thread has just forked.
        finally:
            os.close(descriptor)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
