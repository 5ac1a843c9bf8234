"""Decides which process of a server runs ``Node.single(...).start()``, and when that node stops.

Servers also import the application in processes that serve nothing. A node in a master would pass its locks and open
databases on to each forked worker. One in the parent of a reloader would run old code for ever.

No server or framework is imported here unless it is already running.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache, partial
from importlib import import_module
from typing import Any

from ...base.errors import ConfigurationError
from ...base.forks import PerProcess
from ...base.logs import get_logger

CHILD_STOP_S = 35.0
"""How long the parent of a reloader waits for its child. This outlasts a handler with the default timeout."""
URLS_WAIT_S = 5.0
"""How long a start waits for Django's URLs, whose import may in turn wait for the module that starts the node."""

_RELOADERS = {"django.utils.autoreload": "RUN_MAIN", "werkzeug._reloader": "WERKZEUG_RUN_MAIN"}
"""The module of each reloader, and the variable by which it marks its child."""
_DJANGO_PROGRAMS = ("manage.py", "django-admin", "django/__main__.py")
_FLASK_TOOLS = ("", "db", "routes", "shell")
"""Without a command, Flask loads the application to list its commands."""
_OWN_TOOL_LOADS = threading.Event()
_LOG = get_logger("fencepost.embedding")


# -- where the node starts --------------------------------------------------------------------------


def start_where_served(start: Callable[[], None]) -> None:
    """Call ``start`` now, in each worker that this process will fork, or not at all if it serves nothing."""
    if uwsgi := _uwsgi():
        if not uwsgi.has_threads:
            raise ConfigurationError("uWSGI runs no threads, and the node needs one", next_step="add --enable-threads")
        start = partial(_without_signals, start)
        if not (uwsgi.worker_id() or uwsgi.mule_id() or uwsgi.i_am_the_spooler()):
            _in_uwsgi_workers(uwsgi, start)
            return
    if _is_gunicorn_master():
        _in_gunicorn_workers(start)
    elif is_reloader_parent():
        spare_child()
    elif not _is_loaded_for_a_tool():
        start()


def _uwsgi() -> Any:
    module = sys.modules.get("uwsgi")
    return module if hasattr(module, "worker_id") else None


def _without_signals(start: Callable[[], None]) -> None:
    """Keep the master's signals from the node's threads, which inherit this mask.

    A uWSGI worker exits inside its signal handler. Ctrl-C reaches it twice, and the second signal would go to another
    thread, which would end the process while the first still stops the node.
    """
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGHUP))
    try:
        start()
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _in_uwsgi_workers(uwsgi: Any, start: Callable[[], None]) -> None:
    # The first import of uwsgidecorators replaces all hooks, so it must not come after ours. It fails without a master.
    hooks = dict(vars(uwsgi))
    with suppress(Exception):
        import_module("uwsgidecorators")
    vars(uwsgi).update(hooks)
    earlier = getattr(uwsgi, "post_fork_hook", lambda: None)

    def forked() -> None:
        earlier()
        try:
            if uwsgi.worker_id():
                start()
        except Exception:
            # uWSGI would print the error and serve without a node. It replaces a worker that exits, which tries again.
            sys.excepthook(*sys.exc_info())
            sys.stderr.flush()
            os._exit(ConfigurationError.exit_code)

    uwsgi.post_fork_hook = forked


def _is_gunicorn_master() -> bool:
    """With ``--preload``, the master imports the application before it handles signals. Workers have its handlers."""
    running = "gunicorn.arbiter" in sys.modules and os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn")
    return running and not any(_module_handling(each).startswith("gunicorn.") for each in signal.valid_signals())


def _in_gunicorn_workers(start: Callable[[], None]) -> None:
    """Start where the worker would import the application. At the fork, it has not yet given up the master's user."""
    worker_type = import_module("gunicorn.workers.base").Worker
    load = worker_type.load_wsgi

    def load_and_start(worker: object) -> None:
        load(worker)
        start()

    worker_type.load_wsgi = load_and_start


def is_reloader_parent() -> bool:
    """Whether this process only restarts a development server. With ``app.run()``, it becomes true after the start."""
    if any(os.environ.get(variable) == "true" for variable in _RELOADERS.values()):
        return False
    if _django_command() == "runserver":
        return "--noreload" not in sys.argv
    if (context := _flask_context()) and context.command.name == "run":
        reload = context.params.get("reload")
        return bool(import_module("flask.helpers").get_debug_flag() if reload is None else reload)
    return _module_handling(signal.SIGTERM) in _RELOADERS


@contextmanager
def loading_for_a_tool() -> Iterator[None]:
    """Ignore the starts in the modules that a command of fencepost imports during the block, on any thread."""
    _OWN_TOOL_LOADS.set()
    try:
        yield
    finally:
        _OWN_TOOL_LOADS.clear()


def _is_loaded_for_a_tool() -> bool:
    """Whether a command such as ``migrate`` is loading the application. The user's own commands may want a node."""
    if _OWN_TOOL_LOADS.is_set():
        return True
    if context := _flask_context():
        return _flask_command(context.find_root()) in _FLASK_TOOLS and not sys.modules["flask"].has_app_context()
    if (command := _django_command()) in ("", "runserver"):
        return False
    apps = sys.modules["django.apps"].apps
    commands = sys.modules["django.core.management"].get_commands() if apps.apps_ready and not apps.ready else {}
    return bool(commands) and str(commands.get(command, "django.")).startswith(("django.", "fencepost."))


def _django_command() -> str:
    managed = "django.core.management" in sys.modules and "".join(sys.argv[:1]).endswith(_DJANGO_PROGRAMS)
    return ("".join(sys.argv[1:2]) or "help") if managed else ""


def _flask_command(root: Any) -> str:
    """Click names a command once it is found. To find one such as Flask-Migrate's, Flask loads the application."""
    if root.invoked_subcommand:
        return str(root.invoked_subcommand)
    with suppress(sys.modules["click"].UsageError):  # A program may have called Flask with other arguments.
        _, words, _ = root.command.make_parser(root).parse_args(sys.argv[1:])
        return "".join(words[:1])
    return "unknown"


def _flask_context() -> Any:
    if "flask.cli" not in sys.modules or not (context := sys.modules["click"].get_current_context(silent=True)):
        return None
    return context if isinstance(context.find_root().command, sys.modules["flask.cli"].FlaskGroup) else None


def _module_handling(number: int) -> str:
    return getattr(signal.getsignal(number), "__module__", None) or ""


def load_django_urls(wait_s: float | None = URLS_WAIT_S) -> None:
    """Import the site's views, and with them the effects of all its apps.

    Django does that at a process's first request, which the process with the node may never get.
    """
    apps = getattr(sys.modules.get("django.apps"), "apps", None)
    if apps is None or not apps.apps_ready:
        return

    def load() -> None:
        apps.ready_event.wait()
        try:
            if isinstance(urls := getattr(sys.modules["django.conf"].settings, "ROOT_URLCONF", None), str):
                import_module(urls)
        except Exception as error:  # The effects that are known can still run.
            _LOG.warning("django_urls_not_loaded", exc_info=error)
        import_module("django.db").connections.close_all()

    thread = threading.Thread(target=load, name="fencepost-urls", daemon=True)
    thread.start()
    thread.join(wait_s if apps.ready else 0)


# -- when it stops ----------------------------------------------------------------------------------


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
    if uwsgi := _uwsgi():
        earlier = getattr(uwsgi, "atexit", lambda: None)
        uwsgi.atexit = lambda: (stop(), earlier())
    elif isinstance(server, getattr(sys.modules.get("uvicorn"), "Server", ())):
        _after_uvicorn(server, stop)
    elif threading.current_thread() is threading.main_thread():
        _AT_SIGTERM.get().append(stop)
        if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
            signal.signal(signal.SIGTERM, _terminate)


def _after_uvicorn(server: Any, stop: Callable[[], object]) -> None:
    """After its shutdown, uvicorn lets SIGTERM kill the process, so no exit function runs."""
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
            for stop in _AT_SIGTERM.get():
                stop()
        finally:
            os.kill(os.getpid(), signal.SIGTERM)
            os._exit(128 + signal.SIGTERM)  # The first process of a container ignores the signal.

    # A later handler of the program may call this one as its predecessor. That handler decides when the process ends.
    if _restore_sigterm():
        # The interrupted thread must go on, because it may hold a lock or a transaction for which a handler waits.
        threading.Thread(target=stop_and_die, name="fencepost-stop").start()


def _restore_sigterm() -> bool:
    if ours := signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    return ours


_AT_SIGTERM: PerProcess[list[Callable[[], object]]] = PerProcess(list, lambda _: _restore_sigterm())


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
                    time.sleep(0.05)

    sys.addaudithook(before)
