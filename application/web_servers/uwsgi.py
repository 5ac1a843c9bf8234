"""Moves a start from uWSGI's master to its workers, through ``uwsgi.post_fork_hook``."""

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from importlib import import_module
from typing import Any

from ...base.errors import ConfigurationError
from .start import Start, leave_to_children

_OFF = (b"false", b"off", b"no", b"0")
"""The values with which a configuration file turns a flag off."""
_STOP_SIGNALS = {signal.SIGINT, signal.SIGHUP}
"""The master sends these to end a worker, at once or gracefully."""


def running() -> Any:
    """uWSGI's module, or None under any other server."""
    module = sys.modules.get("uwsgi")
    return module if hasattr(module, "worker_id") else None


def is_master() -> bool:
    uwsgi = running()
    return bool(uwsgi) and not (uwsgi.worker_id() or uwsgi.mule_id() or uwsgi.i_am_the_spooler())


def adapted(start: Start) -> Start:
    """The start as any process of uWSGI must run it. Raises :class:`ConfigurationError` if none can."""
    if not running().has_threads:
        raise ConfigurationError("uWSGI runs no threads, and the node needs one", next_step="add --enable-threads")

    def run() -> None:
        _patch_ahead_of_uwsgi()
        _without_signals(start.run)

    return replace(start, run=run)


def _patch_ahead_of_uwsgi() -> None:
    """Apply ``--gevent-monkey-patch`` now. uWSGI would do so after its last hook, and break the running node."""
    uwsgi = running()
    if uwsgi.worker_id() and "gevent" in uwsgi.opt and uwsgi.opt.get("gevent-monkey-patch", b"0") not in _OFF:
        import_module("gevent.monkey").patch_all()


def _without_signals(work: Callable[[], None]) -> None:
    """Keep the master's signals from the node's threads, which inherit this mask.

    A uWSGI worker exits inside its signal handler. Ctrl-C reaches it twice, and the second signal would go to another
    thread, which would end the process while the first still stops the node.
    """
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
    try:
        work()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def leave_to_workers(start: Start) -> None:
    uwsgi = running()
    # The first import of uwsgidecorators replaces all hooks, so it must not come after ours. It fails without a master.
    hooks = dict(vars(uwsgi))
    with suppress(Exception):
        import_module("uwsgidecorators")
    vars(uwsgi).update(hooks)
    earlier = getattr(uwsgi, "post_fork_hook", lambda: None)

    def forked() -> None:
        earlier()
        if uwsgi.worker_id():
            _without_signals(lambda: _start_worker(start))

    uwsgi.post_fork_hook = forked
    leave_to_children(start.data_dir, "uWSGI")


def _start_worker(start: Start) -> None:
    """Run ``start``, and end the worker if that fails or if it was told to stop meanwhile.

    uWSGI sets a worker's signal handlers only after this hook, and merely prints what the hook raises. In both cases
    the worker would go on to serve.
    """
    try:
        start.run()
        if not signal.sigpending() & _STOP_SIGNALS:
            return
    except KeyboardInterrupt:  # A thread of the application has received the signal.
        pass
    except Exception:
        # The master replaces a worker that exits, and the next one tries again.
        sys.excepthook(*sys.exc_info())
        sys.stderr.flush()
        os._exit(ConfigurationError.exit_code)
    try:
        getattr(running(), "atexit", start.stop)()  # This stops every node of the process.
    finally:
        os._exit(0)
