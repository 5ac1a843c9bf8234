"""Wakes a main thread that has slept through a signal.

Python runs a handler only on the main thread. If the signal arrives while that thread is handing the interpreter to
another one on its way into a blocking call, the handler runs only when the call returns. A node's threads make that
likely enough. An event loop on the main thread has its own remedy, so this module then does nothing.
"""

import os
import signal
import threading
import time
from contextlib import suppress

from ...base.forks import PerProcess
from ...base.loop_thread import threads_are_greenlets

TRIES, PAUSE_S = 20, 0.25
_WAKE = signal.SIGURG
"""Interrupts the blocking call. Unlike a repeat of the signal itself, it does no harm if it was not needed."""


def wake_for(number: signal.Signals) -> None:
    """See to it that the present handler of this signal runs. Call this on the main thread."""
    if threads_are_greenlets() or signal.getsignal(_WAKE) is not signal.SIG_DFL:
        return
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    if (earlier := signal.set_wakeup_fd(writer, warn_on_full_buffer=False)) != -1:
        signal.set_wakeup_fd(earlier)
        os.close(reader)
        os.close(writer)
        return
    _WRITERS.get().append(writer)
    signal.signal(_WAKE, _ignore)
    handler, main = signal.getsignal(number), threading.get_ident()

    def watch() -> None:
        while arrived := os.read(reader, 256):
            for _ in range(TRIES if number in arrived else 0):
                time.sleep(PAUSE_S)  # A wake-up that comes before the main thread has blocked is missed too.
                if signal.getsignal(number) is handler:
                    signal.pthread_kill(main, _WAKE)

    threading.Thread(target=watch, name="fencepost-signals", daemon=True).start()


def _ignore(*_: object) -> None:
    """Only a signal that has a handler interrupts a call."""


def _disown(writers: list[int]) -> None:
    """A child may use the descriptor's number for a file of its own, into which each signal would then be written."""
    if (current := signal.set_wakeup_fd(-1)) not in writers:
        with suppress(OSError, ValueError):  # The descriptor's owner may have closed it.
            signal.set_wakeup_fd(current)
    if signal.getsignal(_WAKE) is _ignore:
        signal.signal(_WAKE, signal.SIG_DFL)


_WRITERS: PerProcess[list[int]] = PerProcess(list, _disown)
