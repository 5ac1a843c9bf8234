"""The console script. It prepares the process before it imports anything slow."""

import gc
import signal
import sys
import threading
from typing import NoReturn


def main() -> NoReturn:
    """Run the ``fencepost`` command, and end the process with an exit code that ``fencepost --help`` lists."""
    # A server may be asked to reload while it still imports its libraries. The signal therefore waits until the
    # subcommand is known; see ``subcommand``.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
    # Run the garbage collector less often. Most objects in a short run are modules and classes, which live until the
    # end. Scanning them during imports and again at exit would take a quarter of the run time.
    gc.set_threshold(50_000)
    from .app import schedule_exit
    from .root import fencepost

    code = fencepost.main(standalone_mode=False)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # Unlike a handler, this lasts through the interpreter's shutdown.
    gc.freeze()
    if threading.active_count() > 1:
        schedule_exit(code)
    sys.exit(code)
