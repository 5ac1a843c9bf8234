"""A program that ends a process group at a deadline, even if the process that holds the lease is killed or stopped.

It reads lines of ``deadline SECONDS`` and ``group PID``. At the deadline or the end of its input it sends SIGTERM, and
SIGKILL after the grace period in its argument. It imports only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import sys
import time

POLL_S = 0.05
"""Timeouts do not advance while the machine is suspended, so the clock is read this often."""
EXPIRED = 3
"""The exit code if the deadline passed."""


def now_s() -> float:
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def signal_group(group: int, number: int) -> bool:
    """False if the group has no process that this user can signal."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)
        return True
    return False


def main(grace_s: float) -> int:
    # A service manager signals all of a service's processes at once.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    with contextlib.suppress(BrokenPipeError):
        os.write(1, b"ready\n")
    group, deadline = 0, 0.0
    with open(0, "rb", buffering=0) as lines:
        while True:
            if select.select([lines], [], [], max(0, min(POLL_S, deadline - now_s())) if group else None)[0]:
                match lines.readline().split():
                    case [b"group", value]:
                        group = int(value)
                    case [b"deadline", value]:
                        deadline = float(value)
                    case _:
                        break
            elif now_s() >= deadline:
                break
    ended = now_s()
    if group and signal_group(group, signal.SIGTERM):
        signal_group(group, signal.SIGCONT)
        while signal_group(group, 0) and now_s() < min(ended, deadline) + grace_s:
            time.sleep(0.01)
        signal_group(group, signal.SIGKILL)
    return EXPIRED if ended >= deadline else 0


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1])))
