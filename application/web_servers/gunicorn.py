"""Moves a start from gunicorn's master to its workers, through the hook ``post_worker_init``.

The hook is set in each worker, just after the fork. Set in the master, it would be lost to the rest of a configuration
file that imports the application, and to each reload, which makes a new configuration.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Any

from ...base.logs import get_logger
from ...storage.directory.formatting import IDENTITY
from .start import Start, callers, leave_to_children

_STARTED: list[Start] = []
"""The starts that ran in this process, which may yet become a master."""
_FOR_WORKERS: list[Start] = []
_LOG = get_logger("fencepost.embedding")


def _server() -> Any:
    """The arbiter that has called this code. Before there is one, gunicorn's object for the application, or None."""
    frames = (*callers("gunicorn.arbiter"), *callers("gunicorn.app.base"))
    return frames[0].f_locals.get("self") if frames else None


def is_master() -> bool:
    """Whether this is the master. A worker inherits its stack, so the arbiter's process id tells them apart."""
    server = _server()
    return server is not None and getattr(server, "pid", os.getpid()) == os.getpid()


def leave_to_workers(start: Start) -> None:
    _watch_forks()
    _FOR_WORKERS.append(start)
    leave_to_children(start.data_dir, "gunicorn")


def move_before_fork(start: Start) -> None:
    """Move the start to the workers if this process runs gunicorn later, after it has imported the application."""
    _watch_forks()
    _STARTED[:] = [*(each for each in _STARTED if each.is_active()), start]


def when_worker_is_ready(call: Callable[[], None]) -> None:
    """In a worker that is starting, call ``call`` once the worker has its user, signal handlers and application."""
    if (server := _server()) is None or is_master():
        return
    earlier = server.cfg.post_worker_init

    def post_worker_init(worker: object) -> None:
        call()
        earlier(worker)

    server.cfg.set("post_worker_init", post_worker_init)


@cache
def _watch_forks() -> None:
    # The thread pools hold a lock during a fork, and a node needs that lock to stop. Hooks run in reverse order before
    # a fork, so the pools must have registered theirs first.
    import_module("concurrent.futures.thread")
    os.register_at_fork(before=_before_fork, after_in_child=_after_fork)


def _before_fork() -> None:
    if not is_master():
        return
    server = _server()
    # Before the arbiter has a process id, the fork is that of --daemon, after which this process exits.
    changes_user = hasattr(server, "pid") and server.cfg.uid != os.geteuid()
    while _STARTED:
        if not (start := _STARTED.pop()).is_active():
            continue
        if changes_user:
            _warn_of_owner(start)
        else:
            start.stop()
            leave_to_workers(start)
    for start in [each for each in _FOR_WORKERS if changes_user and _owns_directory(each)]:
        _FOR_WORKERS.remove(start)
        _warn_of_owner(start)
        start.run()


def _owns_directory(start: Start) -> bool:
    with suppress(OSError):
        return (start.data_dir / IDENTITY).stat().st_uid == os.geteuid()
    return False


def _warn_of_owner(start: Start) -> None:
    """Warn that the node stays in the master, since a worker could not open its files and would stop gunicorn."""
    _LOG.warning(
        "node_runs_in_master",
        data_dir=str(start.data_dir),
        error="gunicorn's workers run as another user than the owner of the node's files",
        next_step="stop gunicorn, give the directory to the workers' user, and let gunicorn import the application",
    )


def _after_fork() -> None:
    if _FOR_WORKERS and not is_master():  # With --daemon, the master itself is a forked child.
        for start in reversed(_FOR_WORKERS):
            when_worker_is_ready(start.run)
        _FOR_WORKERS.clear()
