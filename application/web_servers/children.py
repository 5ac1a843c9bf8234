"""Says which processes of ``multiprocessing`` may run the node, and for how long.

Such a process imports the application's modules whatever it is for, and it can outlive its program. If it then took
over the node, it would run the old handlers after a deploy.
"""

import multiprocessing
import os
import re
import site
import sys
from collections.abc import Callable
from functools import partial
from multiprocessing.process import BaseProcess

SERVERS = frozenset({"uvicorn", "hypercorn", "granian", "dramatiq", "taskiq", "watchfiles"})
"""The packages that start a process in order to run the application in it, and that replace it at a reload."""

_COMMAND = re.compile(r"from multiprocessing\.(spawn import spawn_main|forkserver import main);")


def awaits_its_function() -> bool:
    """Whether ``multiprocessing`` is still preparing this process. Its fork server stays in that state."""
    return multiprocessing.parent_process() is None and any(map(_COMMAND.search, sys.orig_argv))


def server() -> str:
    """The server that has started this process as its worker, if any."""
    package = _module_of_function().partition(".")[0]
    return package if package in SERVERS else ""


def may_start(caller: str) -> bool:
    """Whether this process is a program, a server's worker, or runs a function of the application.

    ``caller`` is the module that calls ``start()``. Its package is the application's even if it is installed.
    """
    if multiprocessing.parent_process() is None or server():
        return True
    package = (module := _module_of_function()).partition(".")[0]
    file = getattr(sys.modules.get(module), "__file__", None) or ""
    is_installed = file.startswith((*site.getsitepackages(), site.getusersitepackages()))
    return package == caller.partition(".")[0] or not (is_installed or package in sys.stdlib_module_names)


def is_orphan() -> bool:
    """Whether the process that has started this one through ``multiprocessing`` has ended."""
    if (parent := multiprocessing.parent_process()) is None:
        return False
    try:
        # The pipe that is_alive watches stays open for as long as another forked child of the parent lives.
        os.kill(parent.pid or 0, 0)
    except ProcessLookupError:
        return True
    except PermissionError:  # The parent runs as another user.
        pass
    return not parent.is_alive()


def before_function(call: Callable[[], None]) -> None:
    """Call ``call`` once it is known what this process is for. After a fork server, that is in each of its children."""
    run = BaseProcess.run

    def call_and_run(self: BaseProcess) -> None:
        BaseProcess.run = run  # type: ignore[method-assign]  # A forked child must not repeat the call.
        call()
        run(self)

    BaseProcess.run = call_and_run  # type: ignore[method-assign]  # multiprocessing has no hook for a spawned process.


def _module_of_function() -> str:
    process = multiprocessing.current_process()
    function = getattr(process, "_target", None) or process.run
    function = function.func if isinstance(function, partial) else function
    return getattr(function, "__module__", None) or "builtins"
