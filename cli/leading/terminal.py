"""Job control for a child in its own process group, which can use the terminal only from the foreground."""

from __future__ import annotations

import contextlib
import os
import signal

from .watchdog import signal_group


def move_terminal(owner: int, to: int) -> bool:
    """Put the group ``to`` in the foreground, if there is a terminal and ``owner`` has it."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    try:
        with contextlib.suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
            if os.tcgetpgrp(terminal.fileno()) in (owner, to):
                os.tcsetpgrp(terminal.fileno(), to)
                return True
        return False
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def offer_terminal(group: int) -> None:
    """In a pipeline another program may need the terminal, so the child gets it only once it tries to use it."""
    if os.isatty(0) and os.isatty(1):
        move_terminal(os.getpgrp(), group)


def child_stopped(group: int, number: int) -> None:
    """Give the child the terminal that it asks for, or else stop with it until the shell continues this job."""
    own = os.getpgrp()
    if number not in (signal.SIGTTIN, signal.SIGTTOU) or not move_terminal(own, group):
        in_foreground = move_terminal(group, group) and move_terminal(group, own)
        if number == signal.SIGSTOP and not in_foreground:
            return  # Whoever stopped it will continue it.
        handler = signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        os.kill(0 if in_foreground else os.getpid(), signal.SIGTSTP)
        signal.signal(signal.SIGTSTP, handler)
        offer_terminal(group)
    signal_group(group, signal.SIGCONT)
