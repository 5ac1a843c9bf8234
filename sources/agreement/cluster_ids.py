"""Recognises the clusters of tests and of ``fencepost dev``, whose logs may be thrown away on purpose.

A developer's databases outlive the node, and remember its cluster id and fencing token. So every new directory of
``dev`` gets the same cluster id, and the time as its incarnation. It can then take over a database from earlier runs.
A directory that is kept may come to serve a real application, so the incarnation's last digits say whether it is kept.
"""

from ..table import Owner, SourceState

DISPOSABLE = "fencepost-disposable"
"""The ids of test clusters begin with this."""
DEV_CLUSTER = "dev"
_FIRST_DEV_INCARNATION = 10**9
"""``fencepost dev`` makes no lower incarnation, so such a cluster was only named ``dev`` by an operator."""
_FIRST_MARKED = 10**15
"""Lower incarnations are from releases before 0.5.0, which did not mark a kept directory."""
_MARKS = 1000
"""An incarnation of ``dev`` is its time in milliseconds, followed by a mark of three digits."""
_THROWN_AWAY_MARK = 0
_KEPT_MARK = 1
"""Each restore adds one to the incarnation, so every higher mark means a kept directory too."""


def is_disposable(cluster_id: str) -> bool:
    """Whether the cluster is a test's. Tests empty their databases at any time, so its log is compared with nothing."""
    return cluster_id.startswith(DISPOSABLE)


def dev_incarnation(time_ns: int, *, kept: bool) -> int:
    return time_ns // 1_000_000 * _MARKS + (_KEPT_MARK if kept else _THROWN_AWAY_MARK)


def is_dev(owner: Owner) -> bool:
    return owner.cluster == DEV_CLUSTER and owner.incarnation >= _FIRST_DEV_INCARNATION


def is_thrown_away(owner: Owner) -> bool:
    return is_dev(owner) and owner.incarnation >= _FIRST_MARKED and owner.incarnation % _MARKS == _THROWN_AWAY_MARK


def is_of_kept_directory(source: SourceState) -> bool:
    if (owner := source.owner) is None or owner.cluster != DEV_CLUSTER:
        return False
    # Releases without marks wrote no stamps. So a stamp shows that the directory was kept across an upgrade.
    if owner.incarnation < _FIRST_MARKED:
        return bool(source.stamp.history)
    return not is_thrown_away(owner)
