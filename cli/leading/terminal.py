"""Job control for a child in its own process group, which can use the terminal only from the foreground."""

from __future__ import annotations

import contextlib
import os
import signal

from .watchdog import signal_group


def _move_terminal(to: int, *owners: int) -> bool:
    """Put the group ``to`` in the foreground, if there is a terminal and one of ``owners`` has it."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    try:
        with contextlib.suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
            if os.tcgetpgrp(terminal.fileno()) in owners:
                os.tcsetpgrp(terminal.fileno(), to)
                return True
        return False
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def has_terminal() -> bool:
    """False if this process never had a controlling terminal, or it has hung up."""
    with contextlib.suppress(OSError), open("/dev/tty", "rb", buffering=0):
        return True
    return False


def offer_terminal(group: int) -> None:
    """Give the child the terminal, except in a pipeline, where it gets it only once it tries to use it."""
    if os.isatty(0) and os.isatty(1):
        _move_terminal(group, os.getpgrp())


def reclaim_terminal(group: int) -> bool:
    """Take the terminal back from ``group``, and return whether that group had it."""
    return _move_terminal(os.getpgrp(), group)


def in_foreground() -> bool:
    return reclaim_terminal(os.getpgrp())


def child_stopped(group: int, number: int) -> None:
    """Handle a stopped child: give it the terminal if it needs that, or else stop this job until it is continued."""
    if number not in (signal.SIGTTIN, signal.SIGTTOU) or not _move_terminal(group, os.getpgrp(), group):
        had_terminal = reclaim_terminal(group)
        if number == signal.SIGSTOP and not had_terminal:
            return  # the process that stopped it will also continue it
        handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        os.kill(0 if had_terminal else os.getpid(), signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, handler)
        offer_terminal(group)
    signal_group(group, signal.SIGCONT)
