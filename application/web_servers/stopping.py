"""Stops the node before its process ends, so that running handlers can finish."""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

from ...base.forks import PerProcess
from ...base.loop_thread import start_in_signal_handler
from . import children, gunicorn, uwsgi
from .missed_signals import wake_for


def stop_before_exit(stop: Callable[[], object]) -> None:
    """Call ``stop`` before this process ends, unless it is killed. It may be called several times, on any thread."""

    def at_exit() -> None:
        try:
            stop()
        except SystemExit:  # A reloader raises this for SIGTERM, which may arrive while the process is already exiting.
            at_exit()

    # Handlers and closing need thread pools, which have ended before the functions of ``atexit`` run. The functions
    # registered here run earlier, and in reverse order, so the pools must have registered theirs first.
    import_module("concurrent.futures.thread")
    threading._register_atexit(at_exit)  # type: ignore[attr-defined]  # It is private, so typeshed omits it.
    server = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
    if module := uwsgi.running():
        earlier = getattr(module, "atexit", lambda: None)
        module.atexit = lambda: (stop(), earlier())
    elif isinstance(server, getattr(sys.modules.get("uvicorn"), "Server", ())):
        _after_uvicorn(server, stop)
    else:
        _before_sigterm(stop)
        # After a start in post_fork the worker resets its signals, so set the handler again once it is ready.
        gunicorn.when_worker_is_ready(partial(_before_sigterm, stop))


def outlast_hypercorn(stop: Callable[[], object]) -> None:
    """Let a node that was entered in the lifespan stop, although Hypercorn does not wait for the lifespan's end."""
    if children.server() == "hypercorn":
        _before_sigterm(stop)


def _before_sigterm(stop: Callable[[], object]) -> None:
    if threading.current_thread() is threading.main_thread():
        _AT_SIGTERM.get().append(stop)
        if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
            signal.signal(signal.SIGTERM, _terminate)
            wake_for(signal.SIGTERM)


def _after_uvicorn(server: Any, stop: Callable[[], object]) -> None:
    """Stop the node at the end of uvicorn's shutdown, after which SIGTERM kills it without exit functions."""
    shutdown = server.shutdown

    async def shutdown_and_stop(*arguments: object, **options: object) -> None:
        try:
            await shutdown(*arguments, **options)
        finally:
            await asyncio.to_thread(stop)

    server.shutdown = shutdown_and_stop


def _terminate(*_: object) -> None:
    """Delay the default action of SIGTERM until the nodes have stopped. A second signal kills at once."""

    def stop_and_die() -> None:
        try:
            for stop in reversed(_AT_SIGTERM.get()):  # Later starts stop first, or they could take over the node.
                stop()
        finally:
            os.kill(os.getpid(), signal.SIGTERM)
            os._exit(128 + signal.SIGTERM)  # A container's first process and Hypercorn's workers survive the signal.

    # Do nothing if a later handler of the program has called this one. That handler decides when the process ends.
    if signal.getsignal(signal.SIGTERM) is _terminate:
        if children.server() != "hypercorn":  # Hypercorn's second signal is routine, and asks for no haste.
            _restore_sigterm()
        # Stop on a new thread, since the interrupted one may hold a lock or transaction that a handler waits for.
        start_in_signal_handler(threading.Thread(target=stop_and_die, name="fencepost-stop"))


def _restore_sigterm() -> None:
    if signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


_AT_SIGTERM: PerProcess[list[Callable[[], object]]] = PerProcess(list, lambda _: _restore_sigterm())
