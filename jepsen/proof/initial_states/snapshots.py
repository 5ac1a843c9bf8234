"""Initial states in which a follower needs a snapshot."""

from .past import Disk, Log, Past, initial_state


@initial_state("snapshot-conflicting-suffix")
def snapshot_conflicting_suffix(past: Past) -> None:
    """A follower's log conflicts with the others' logs at an index that they have compacted."""
    *others, behind = past.names
    log = Log().extended(1, 2)
    conflicting = log.extended(1, past.random.randint(1, 14))
    good = log.extended(2, 9)
    past.lead(1, behind)
    past.lead(2, others[0])
    for name in others:
        past.disks[name] = Disk(good, 2, others[0], commit_index=good.last_index, snapshot_at=good.last_index - 2)
    past.disks[behind] = Disk(conflicting, 1, behind, commit_index=3)


@initial_state("behind-compacted-log")
def behind_compacted_log(past: Past) -> None:
    """A follower was down while the others took snapshots and compacted their logs."""
    *others, behind = past.names
    log = Log().extended(1, 40)
    past.lead(1, others[0])
    for name in others:
        past.disks[name] = Disk(log, 1, others[0], commit_index=41, snapshot_at=38)
    past.disks[behind] = Disk(log.up_to(past.random.randint(1, 5)), 1, others[0], commit_index=1)
