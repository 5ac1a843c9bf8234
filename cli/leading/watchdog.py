"""A program that ends process groups at a deadline, even if the process that holds the lease is killed or stopped.

The program reads lines of ``deadline SECONDS`` and ``group PID``. At the deadline, or when its input ends, it sends
SIGTERM to the groups. SIGKILL follows after the grace period given as its argument. It imports only the standard
library.
"""

import contextlib
import glob
import os
import select
import signal
import sys
import time
from collections.abc import Iterator

POLL_S = 0.05
"""The longest wait between two readings of the clock. A timeout does not advance while the machine is suspended."""
EXIT_POLL_S = 0.01
"""The interval for polling whether a process group has ended, since no system call can wait for that."""
EXPIRED = 3
"""The exit code if the deadline passed."""


def now_s() -> float:
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def signal_group(group: int, number: int) -> bool:
    """Signal a process group. Returns False if it has no process that this user can signal."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)
        return True
    return False


def descendant_groups(groups: set[int]) -> set[int]:
    """Return ``groups`` and all process groups that their descendants have started. This needs /proc.

    For example, timeout(1) starts a process group of its own.
    """
    children: dict[int, list[tuple[int, int]]] = {}
    found: list[tuple[int, int]] = []
    for pid, _, parent, group in _processes() if groups and _has_own_proc() else ():
        (found if group in groups else children.setdefault(parent, [])).append((pid, group))
    for pid, _ in found:
        found.extend(children.pop(pid, ()))
    return groups | {group for pid, group in found if pid == group}


def has_members(group: int) -> bool:
    """Whether any process of the group is alive. Zombies are ignored, since a container's init may never reap them."""
    if not signal_group(group, 0):
        return False
    return not _has_own_proc() or any(each == group and state != b"Z" for _, state, _, each in _processes())


def _processes() -> Iterator[tuple[int, bytes, int, int]]:
    """Each process with its state, parent and group."""
    for path in glob.glob("/proc/[0-9]*/stat"):
        with contextlib.suppress(OSError, ValueError), open(path, "rb", buffering=0) as file:
            state, parent, group = file.read().rpartition(b")")[2].split()[:3]
            yield int(path.split("/")[2]), state, int(parent), int(group)


def _has_own_proc() -> bool:
    """Whether /proc belongs to this PID namespace. Otherwise it would name the wrong processes."""
    return os.path.realpath("/proc/self") == f"/proc/{os.getpid()}"


def _signal_all(groups: set[int], number: int) -> set[int]:
    """Signal each group, and return those that still exist."""
    return {group for group in groups if signal_group(group, number)}


def main(grace_s: float) -> int:
    # Ignore signals. A service manager sends them to all of a service's processes, and the watchdog must outlive the
    # program that it watches.
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)
    with contextlib.suppress(BrokenPipeError):
        os.write(1, b"ready\n")
    groups: set[int] = set()
    deadline = 0.0
    with open(0, "rb", buffering=0) as lines:
        while True:
            groups = _signal_all(groups, 0)  # forget ended groups, whose ids may be reused
            if select.select([lines], [], [], max(0, min(POLL_S, deadline - now_s())) if groups else None)[0]:
                match lines.readline().split():
                    case [b"group", value]:
                        groups.add(int(value))
                    case [b"deadline", value]:
                        deadline = float(value)
                    case _:
                        break
            elif now_s() >= deadline:
                break
    ended = now_s()
    groups = _signal_all(descendant_groups(_signal_all(groups, 0)), signal.SIGTERM)
    _signal_all(groups, signal.SIGCONT)
    # /proc is scanned once more before SIGKILL is sent. Shorten the grace period by the duration of the last scan, so
    # that SIGKILL is still on time.
    limit = min(ended, deadline) + grace_s - (now_s() - ended)
    while (groups := _signal_all(groups, 0)) and now_s() < limit:
        time.sleep(EXIT_POLL_S)
    _signal_all(descendant_groups(groups), signal.SIGKILL)
    return EXPIRED if ended >= deadline else 0


if __name__ == "__main__":
    sys.exit(main(float(sys.argv[1])))
