"""Collects the disk states that a crash could leave after each step of an action, using ``jepsen.crashes``."""

from collections.abc import Callable
from typing import NamedTuple

from fencepost.jepsen.crashes.crash_states import crash_states
from fencepost.testing.virtual.files.disk import SimDisk
from fencepost.testing.virtual.files.inodes import Directory, Inode

TORN_PER_STEP = 6


class CrashState(NamedTuple):
    """A disk after a crash, and the number of acknowledgements given before the crash."""

    disk: SimDisk
    acknowledged: int
    what: str


def contents(node: Inode | Directory) -> object:
    if isinstance(node, Inode):
        return bytes(node.cache)
    return tuple(sorted((name, contents(child)) for name, child in node.seen.items() if name != "lock"))


def crash_at_every_step(
    disk: SimDisk, act: Callable[[Callable[[], None]], None], *, torn_per_step: int = TORN_PER_STEP
) -> list[CrashState]:
    """Run ``act`` once and collect the distinct crash states after each of its steps.

    ``act`` gets a function to call for each acknowledgement.
    """
    found: dict[object, CrashState] = {}
    acknowledged = 0
    steps = 0

    def acknowledge() -> None:
        nonlocal acknowledged
        acknowledged += 1

    def after_step(operation: str) -> None:
        nonlocal steps
        steps += 1
        for kind, image in crash_states(disk, str(steps), mixed=torn_per_step, systematic=False):
            key = (frozenset(item for item in image.items() if not item[0].endswith("/lock")), acknowledged)
            if key not in found:
                # A disk built from an image counts as fully synced. A killed process leaves unsynced data that a later
                # power loss can still destroy, so that case uses ``after_kill``.
                left = disk.after_kill() if kind == "kill" else SimDisk(image)
                found[key] = CrashState(left, acknowledged, f"{kind} after step {steps} ({operation})")

    disk.after_step = after_step
    act(acknowledge)
    disk.after_step = lambda operation: None
    assert steps
    return list(found.values())
