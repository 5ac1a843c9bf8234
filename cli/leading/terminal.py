"""Job control for a child in its own process group, which can use the terminal only from the foreground."""

import contextlib
import os
import signal

from .watchdog import signal_group


def _move_terminal(to: int, *owners: int) -> bool:
    """Move the process group ``to`` to the foreground, if one of the groups in ``owners`` is in the foreground now."""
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
    """Whether this process has a controlling terminal that has not hung up."""
    with contextlib.suppress(OSError), open("/dev/tty", "rb", buffering=0):
        return True
    return False


def offer_terminal(group: int) -> None:
    """Put the child in the foreground, unless stdin or stdout is redirected.

    In that case the child is put in the foreground only when it tries to use the terminal.
    """
    if os.isatty(0) and os.isatty(1):
        _move_terminal(group, os.getpgrp())


def reclaim_terminal(group: int) -> bool:
    """Take the terminal back from ``group``, and return whether that group had it."""
    return _move_terminal(os.getpgrp(), group)


def in_foreground() -> bool:
    return reclaim_terminal(os.getpgrp())


def child_stopped(group: int, number: int) -> None:
    """Handle a child that a signal has suspended.

    If the child was suspended for using the terminal, put it in the foreground. Otherwise suspend this process too,
    until the shell continues it.
    """
    if number not in (signal.SIGTTIN, signal.SIGTTOU) or not _move_terminal(group, os.getpgrp(), group):
        had_terminal = reclaim_terminal(group)
        if number == signal.SIGSTOP and not had_terminal:
            return  # Another process sent the child SIGSTOP, and is expected to send it SIGCONT too.
        handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        os.kill(0 if had_terminal else os.getpid(), signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, handler)
        offer_terminal(group)
    signal_group(group, signal.SIGCONT)
