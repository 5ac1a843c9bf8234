"""Decides whether a founder has met an older cluster of its own id, without I/O.

A node that has run alone does not become a cluster by getting ``peers``, because its membership is in its log. The
other nodes would wait for ever for its vote in their first election. So the older cluster refuses a *new* founder,
whose log is empty, with :class:`ClusterExists`, and that founder stops for good.

Up to 0.8.0 a majority could found a cluster, so two clusters of one id may exist already. Programs may depend on
either, and only an operator can choose. Both then go on, and report each other.
"""

from collections.abc import Iterable
from datetime import UTC, datetime

from ...base.errors import ClusterExists
from ...base.units import SECOND

FOUNDING = "founding by "
"""How the origin of a founded cluster begins."""
_FOUNDED_ON = " on "
_EXISTS = "an older cluster of this id exists"
_OTHER_PEERS = "this member was first started with other peers"


def founder_name(node_id: str, instance_id: str, now_ns: int) -> str:
    """Name a founding. Its time tells operators and nodes which of two foundings came first."""
    return f"{node_id}/{instance_id}{_FOUNDED_ON}{datetime.fromtimestamp(now_ns // SECOND, UTC):%Y-%m-%dT%H:%M:%SZ}"


def founded_on(origin: str) -> str:
    """The time of a founding, as sortable text. Older versions recorded none, so their foundings sort first."""
    return origin.partition(_FOUNDED_ON)[2]


def waits_for(voters: Iterable[str]) -> str:
    return f"a new cluster's first election needs every voter, and waits for {', '.join(voters)}"


def is_older(origin: str, *, has_log: bool, than: str) -> bool:
    """Whether a node's cluster certainly began before that of a founder whose origin is ``than``."""
    if not than:
        return has_log
    return "" < founded_on(origin) < founded_on(than)


def refusal(node_id: str, members: tuple[str, ...], founder: str) -> ClusterExists:
    """The error with which a member of the older cluster refuses a new founder."""
    was_member = founder in members
    fault = _OTHER_PEERS if was_member else "naming peers adds no members to it"
    reason = f"{_EXISTS}: {node_id} belongs to it, its members are {', '.join(members)}, and {fault}"
    return _cluster_exists(founder, reason, was_member=was_member)


def refusal_behind(founder: str, excluded: str) -> ClusterExists | None:
    """The refusal for which a node is excluded, if that is the cause. Its identity file keeps only the message."""
    if not excluded.startswith(_EXISTS):
        return None
    return _cluster_exists(founder, excluded, was_member=excluded.endswith(_OTHER_PEERS))


def _cluster_exists(founder: str, reason: str, *, was_member: bool) -> ClusterExists:
    join = "join=True, or join = true under [cluster]"
    if was_member:
        start = f"start it with the first voters as its peers or, if it was added later, with {join}"
    else:
        start = f"start it with {join}, and add it with `fencepost member add {founder} HOST:PORT` or add_member()"
    return ClusterExists(
        reason,
        next_step=f"move the data directory of {founder} away, and its machine's files if it has any; {start}; "
        "see:  fencepost explain CLUSTER_EXISTS",
    )
