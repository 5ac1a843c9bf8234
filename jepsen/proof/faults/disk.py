"""Disk faults. Permanent damage is limited to a minority of nodes; other faults may hit them all."""

import errno

from ....base.units import MILLISECOND
from ....testing.virtual.files.disk import NO_LIMIT
from ..stage import Stage
from .kind import kind, lasting, number, one_of, target_node


@kind("disk.power-cut", target_node("leader", "any"), lasting(20, 8000), weight=2)
def power_cut(stage: Stage, name: str, for_ns: int) -> bool:
    """Unsynced writes, truncations and directory changes are lost or torn."""
    return stage.end(name, for_ns, stage.world.cut_power)


@kind("disk.power-cut-all", lasting(20, 4000))
def power_cut_all(stage: Stage, for_ns: int) -> bool:
    return stage.end_all(for_ns, stage.world.cut_power)


@kind("disk.torn-write", target_node("leader", "any"), number("nth", 1, 30), lasting(20, 4000))
def torn_write(stage: Stage, name: str, nth: int) -> None:
    """The power fails at the disk's nth operation from now."""
    stage.world.cut_at_operation(name, nth, power=True)


@kind("disk.power-cut-starting", target_node("leader", "any"), number("cut_at", 1, 40), lasting(20, 2000))
def power_cut_starting(stage: Stage, name: str, cut_at: int, for_ns: int) -> None:
    """The power fails, and fails again while the node recovers its disk."""
    stage.end(name, None, stage.world.cut_power)
    stage.later(for_ns, stage.start, name, cut_at, True)


@kind("disk.short-writes", target_node("leader", "any"), number("bytes", 100, 4000), lasting(500, 8000))
def short_writes(stage: Stage, name: str, bytes: int, for_ns: int) -> None:
    """Each write stores at most ``bytes`` bytes."""
    disk = stage.world.hosts[name].disk
    usual = disk.write_bytes_max
    disk.write_bytes_max = bytes
    stage.later(for_ns, setattr, disk, "write_bytes_max", usual)


@kind("disk.write-fails", target_node("leader", "any"), number("nth", 1, 6))
def write_fails(stage: Stage, name: str, nth: int) -> None:
    stage.world.hosts[name].disk.fail("write", nth, errno.EIO)


@kind(
    "disk.sync-fails",
    target_node("leader", "any"),
    number("nth", 1, 6),
    one_of("which", "sync_data", "sync_data", "sync_data", "sync", "sync_directory"),
    weight=3,
)
def sync_fails(stage: Stage, name: str, nth: int, which: str) -> None:
    """One sync fails, and the data that it should have written is lost. As on Linux, a second sync would then report
    success without writing that data.
    """
    stage.world.hosts[name].disk.fail(which, nth, errno.EIO)


@kind("disk.full", target_node("leader", "any"), number("left", 0, 6000), lasting(500, 10_000))
def full(stage: Stage, name: str, left: int, for_ns: int) -> None:
    """The disk is almost full for a while."""
    disk = stage.world.hosts[name].disk
    disk.capacity_bytes = disk.used_bytes + left
    stage.later(for_ns, setattr, disk, "capacity_bytes", NO_LIMIT)


@kind("disk.slow-sync", target_node("leader", "any"), number("extra_ms", 5, 600), lasting(500, 10_000))
def slow_sync(stage: Stage, name: str, extra_ms: int, for_ns: int) -> None:
    host = stage.world.hosts[name]
    host.sync_extra_ns = extra_ms * MILLISECOND
    stage.later(for_ns, setattr, host, "sync_extra_ns", 0)


@kind("disk.hanging-sync", target_node("leader", "leader", "any"), lasting(300, 10_000))
def hanging_sync(stage: Stage, name: str, for_ns: int) -> None:
    """Syncs hang for a while."""
    stage.world.hang_syncs(name)
    stage.later(for_ns, stage.world.resume_syncs, name)


@kind(
    "disk.rot",
    target_node("leader", "any"),
    number("place", 0, 10**9),
    number("mask", 1, 255),
    lasting(20, 2000),
    weight=3,
)
def rot(stage: Stage, name: str, place: int, mask: int, for_ns: int) -> bool:
    """Corrupt one byte of a file. The node must refuse to start, unless it can recover exactly what it had."""
    if not stage.may_damage(name):
        return False
    stage.end(name, None, stage.world.kill)
    if not stage.rot(name, place, mask):
        stage.later(0, stage.start, name)
        return False
    stage.later(for_ns, stage.start, name)
    return True


@kind("disk.lost", target_node("leader", "any"), lasting(50, 3000), weight=2)
def lost(stage: Stage, name: str, for_ns: int) -> bool:
    """A node restarts on an empty disk. Every peer that knew it must reject it."""
    if not stage.may_damage(name) or not stage.known_to_all(name):
        return False
    stage.end(name, None, stage.world.kill)
    stage.lose_directory(name)
    stage.later(for_ns, stage.start, name)
    return True


@kind("disk.old-copy", target_node("follower", "any"), number("age_ms", 200, 6000), lasting(50, 2000), weight=0.7)
def old_copy(stage: Stage, name: str, age_ms: int, for_ns: int) -> bool:
    """Replace a node's data directory with an older copy.

    Raft cannot stay safe if a node forgets entries, and the leader detects the loss only later. The fault is therefore
    injected only if the other nodes hold everything that this node forgets (``Stage.is_redundant``).
    """
    copy = stage.world.hosts[name].disk.copy()
    age_ns = age_ms * MILLISECOND
    stage.later(age_ns, stage.restore_directory, name, copy, for_ns)
    return False  # The fault is counted when the rollback happens.
