"""The one definition of "ready", behind ``/readyz``, ``Node.status`` and the command line.

A node is ready if all of its checks pass, and a cluster is ready if its leader is.
"""

from collections.abc import Mapping

from ...outbox.status import ResourceActivation
from ...raft.core.events import Role
from ...raft.node.loop import RaftLoop
from ..findings import DESCRIPTORS_CHECK
from ..status import Check, resource_check


def readiness(
    loop: RaftLoop,
    resources: Mapping[str, ResourceActivation],
    *,
    draining: bool,
    keeps_pace: bool,
    disk_low: bool,
    shortage: str,
    is_held: bool = False,
) -> dict[str, Check]:
    """The checks by name. ``keeps_pace`` says whether the node has applied what was committed about a second ago.

    ``shortage`` says why the node cannot open files, and what to do about it. A held cluster activates no
    resource, so it is ready as soon as it can answer its operator.
    """
    stopping = draining or loop.stopped
    checks = {
        **({DESCRIPTORS_CHECK: Check(False, shortage)} if shortage else {}),
        "admitting": Check(not stopping, "stopping" if stopping else "accepting work"),
        "leader": _leader(loop, shortage),
        "applied": _applied(loop, keeps_pace),
        "disk": Check(True, "low on space, see storage.low_space" if disk_low else "enough space"),
    }
    leads = loop.raft.role is Role.LEADER and not is_held
    # A resource that is being reloaded counts as ready, so that a reload does not take the leader out of a load
    # balancer.
    for name, each in resources.items():
        checks[f"resource.{name}"] = resource_check(
            each.activation, each.last_error, required=each.required, leads=leads and not each.reloading
        )
    return checks


def _leader(loop: RaftLoop, shortage: str) -> Check:
    raft = loop.raft
    if raft.role is Role.LEADER:
        if raft.disk_is_stalled():  # A sole voter does not step down for this.
            return Check(False, f"leads, but a write to its {'log' if shortage else 'disk'} has stalled")
        held = loop.holds_lease()
        return Check(held, "leads" if held else "leads, but its lease has expired")
    return Check(bool(raft.leader), f"follows {raft.leader}" if raft.leader else "knows no leader")


def _applied(loop: RaftLoop, keeps_pace: bool) -> Check:
    raft, applied = loop.raft, loop.applier.last_applied
    if reason := loop.applier.condition.reason:
        return Check(False, reason)
    # Also use the commit index that the leader announced. A follower's own commit index never passes the end of its
    # log, so it does not show how far behind the follower is.
    committed = max(raft.commit_index, raft.told_commit_index)
    # A leader is ready once it has applied its no-op, because only then does it know all that earlier leaders
    # committed. A busy follower may never have applied everything, so it is also ready if it lags by only about a
    # second. The lag is measured in time because entries differ widely in cost.
    ok = applied >= raft.term_start_index if raft.role is Role.LEADER else keeps_pace or applied >= committed
    return Check(ok, f"{applied} of {committed} committed")
