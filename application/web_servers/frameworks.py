"""Recognises the commands of Django and Flask, and loads the modules that Django would import only later."""

import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any

from ...base.logs import get_logger

URLS_WAIT_S = 5.0
"""How long a start waits for Django's URLs, whose import may in turn wait for the module that starts the node."""

_DJANGO_PROGRAMS = ("manage.py", "django-admin", "django/__main__.py")
_FLASK_TOOLS = ("", "db", "routes", "shell")
"""The commands of Flask that get no node. The empty one loads the application only to list the commands."""
_OWN_TOOL_LOADS = threading.Event()
_LOG = get_logger("fencepost.embedding")


def runs_reloader() -> bool:
    """Whether the command of this process is a development server with a reloader."""
    if _django_command() == "runserver":
        return "--noreload" not in sys.argv
    if (context := _flask_context()) and context.command.name == "run":
        reload = context.params.get("reload")
        return bool(import_module("flask.helpers").get_debug_flag() if reload is None else reload)
    return False


@contextmanager
def loading_for_a_tool() -> Iterator[None]:
    """Ignore the starts in the modules that a command of fencepost imports during the block, on any thread."""
    _OWN_TOOL_LOADS.set()
    try:
        yield
    finally:
        _OWN_TOOL_LOADS.clear()


def is_loaded_for_a_tool() -> bool:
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
    """The command's name. Flask may load the application before Click has found it, so then parse the arguments."""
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
        except Exception:  # The effects that are known can still run.
            _LOG.warning("django_urls_not_loaded", exception=traceback.format_exc())
        import_module("django.db").connections.close_all()

    thread = threading.Thread(target=load, name="fencepost-urls", daemon=True)
    thread.start()
    thread.join(wait_s if apps.ready else 0)
