"""The clusters that are meant to forget: those of tests, and those of ``fencepost dev``.

A developer's databases outlive the node, and remember its cluster id and fencing token. So every new directory of
``dev`` gets the same cluster id, and the time as its incarnation. It can then take over a database from earlier runs.
A directory that is kept may come to serve a real application, so the incarnation's last digits say whether it is kept.
"""

from __future__ import annotations

from ..table import Owner, SourceState

DISPOSABLE = "fencepost-disposable"
"""The ids of test clusters begin with this. Tests empty their databases at any time, so nothing is compared."""
DEV_CLUSTER = "dev"
_FIRST_DEV_INCARNATION = 10**9
"""A cluster with a lower incarnation has got the id ``dev`` from an operator."""
_FIRST_MARKED = 10**15
"""Lower incarnations are from releases before 0.5.0, which did not mark a kept directory."""
_STEP = 1000
"""A throw-away incarnation is a multiple of this. A kept one begins one higher, and each restore adds one."""


def dev_incarnation(time_ns: int, *, kept: bool) -> int:
    return time_ns // 1_000_000 * _STEP + kept


def is_dev(owner: Owner) -> bool:
    return owner.cluster == DEV_CLUSTER and owner.incarnation >= _FIRST_DEV_INCARNATION


def is_thrown_away(owner: Owner) -> bool:
    return is_dev(owner) and owner.incarnation >= _FIRST_MARKED and not owner.incarnation % _STEP


def is_of_kept_directory(source: SourceState) -> bool:
    if (owner := source.owner) is None or owner.cluster != DEV_CLUSTER:
        return False
    if owner.incarnation < _FIRST_MARKED:  # Those releases wrote no stamps, so this directory has outlived an upgrade.
        return bool(source.stamp and source.stamp.history)
    return not is_thrown_away(owner)
