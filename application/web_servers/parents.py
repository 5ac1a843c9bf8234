"""Keeps the node out of a parent whose children import the application afresh.

Those are the reloaders of Django and Werkzeug, and uvicorn, Hypercorn and Granian with workers or a reloader. None
of them has a hook for this.
"""

import fcntl
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

from . import children
from .frameworks import runs_reloader
from .start import callers, is_locked, leave_to_children

CHILD_STOP_S = 35.0
"""How long the parent of a reloader waits for its child. This outlasts a handler with the default timeout."""

_RELOADERS = {"django.utils.autoreload": "RUN_MAIN", "werkzeug._reloader": "WERKZEUG_RUN_MAIN"}
"""The module of each reloader, and the variable by which it marks its child."""
_SUPERVISORS = {
    "uvicorn.supervisors.basereload": "uvicorn",
    "uvicorn.supervisors.multiprocess": "uvicorn",
    "hypercorn.run": "Hypercorn",
    "granian.server.common": "Granian",
}
"""The modules that handle SIGTERM in a process that has spawned workers, and the server of each."""


def is_reloader_parent() -> bool:
    """Whether this process only restarts a development server. With ``app.run()``, it becomes true after the start."""
    if any(os.environ.get(variable) == "true" for variable in _RELOADERS.values()):
        return False
    return runs_reloader() or _module_handling_sigterm() in _RELOADERS


def server_that_will_spawn() -> str:
    """The server that is importing the application in its parent process, if any. Each worker will import it again."""
    for frame in callers("uvicorn.main"):
        config = frame.f_locals.get("config")
        if config is not None and (config.should_reload or config.workers > 1):
            return "uvicorn"
    for frame in callers("hypercorn.run"):
        config = frame.f_locals.get("config")
        if config is not None and config.workers > 0:
            return "Hypercorn"
    return ""


def hands_over(data_dir: Path) -> bool:
    """Whether this process has become a server's parent since its start, and must now leave the node to a child.

    A reloader's child runs the whole program again, and so repeats the start. A spawned worker does not repeat a start
    under ``if __name__ == "__main__"``. Its parent therefore keeps the node until a worker offers to run it.
    """
    if is_reloader_parent():
        spare_child()
        leave_to_children(data_dir, "the reloader")
        return True
    if (server := _SUPERVISORS.get(_module_handling_sigterm())) and is_locked(data_dir, against=fcntl.LOCK_EX):
        leave_to_children(data_dir, server)
        return True
    return False


@contextmanager
def offering_to_parent(data_dir: Path) -> Iterator[None]:
    """In a server's worker, hold a shared lock on the directory itself, which :func:`hands_over` sees in the parent."""
    with ExitStack() as stack:
        if children.server() or children.awaits_its_function():
            with suppress(OSError):  # The parent then keeps the node.
                descriptor = os.open(data_dir, os.O_RDONLY)
                stack.callback(os.close, descriptor)
                fcntl.flock(descriptor, fcntl.LOCK_SH)
        yield


def _module_handling_sigterm() -> str:
    return getattr(signal.getsignal(signal.SIGTERM), "__module__", None) or ""


@cache
def spare_child() -> None:
    """In the parent of a reloader, let the child stop its node before it is killed.

    Both reloaders wait in ``subprocess``, which sends SIGKILL when Ctrl-C or SIGTERM interrupts it. They offer no hook,
    but Python announces each signal as an audit event before it sends it. A second Ctrl-C ends the wait.
    """

    def before(event: str, arguments: tuple[Any, ...]) -> None:
        interrupted = event == "os.kill" and isinstance(sys.exception(), KeyboardInterrupt | SystemExit)
        if interrupted and arguments[1] == signal.SIGKILL:
            deadline = time.monotonic() + CHILD_STOP_S
            with suppress(OSError, KeyboardInterrupt, SystemExit):
                os.kill(arguments[0], signal.SIGTERM)
                while time.monotonic() < deadline and not os.waitpid(arguments[0], os.WNOHANG)[0]:
                    time.sleep(0.05)  # waitpid has no timeout, so the wait has to poll.

    sys.addaudithook(before)
