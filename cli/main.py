"""The console script. It prepares the process before it imports anything slow."""

import gc
import importlib
import signal
import sys
import threading
from typing import NoReturn

EAGER = frozenset(
    {"node", "dev", "demo", "worker", "proxy", "jepsen", "debug"}
    | {"lead", "lock", "--bulk"}
    | {"definitions", "source", "machine", "snapshot"}
)
"""The words of commands that serve, keep a lease or threads going, or run a user's code.

These import everything at their start, because a late import could pause them, or fail after an upgrade.
"""
_TRIED = frozenset({"fencepost", "click", "msgspec", *sys.stdlib_module_names})
"""The packages that are known to work if their imports are lazy."""


def main() -> NoReturn:
    """Run the ``fencepost`` command, and end the process with an exit code that ``fencepost --help`` lists."""
    # A server may be asked to reload while it still imports its libraries. The signal therefore waits until the
    # subcommand is known; see ``subcommand``.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
    # Run the garbage collector less often. Most objects in a short run are modules and classes, which live until the
    # end. Scanning them during imports and again at exit would take a quarter of the run time.
    gc.set_threshold(50_000)
    if EAGER.isdisjoint(sys.argv[1:]):
        _import_lazily()
    from .app import schedule_exit
    from .root import fencepost

    code = fencepost.main(standalone_mode=False)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # Unlike a handler, this lasts through the interpreter's shutdown.
    gc.freeze()
    if threading.active_count() > 1:
        schedule_exit(code)
    sys.exit(code)


def _import_lazily() -> None:
    """From now on, load a module only when it is used. A short run uses few of those that it imports."""
    sys.set_lazy_imports_filter(lambda importer, *_: (importer or "").partition(".")[0] in _TRIED)
    sys.set_lazy_imports("all")
    # A node's error finds its class by its code, so no name would ever load these two.
    importlib.import_module("..base.principal", __package__)
    importlib.import_module("..raft.core.level", __package__)
