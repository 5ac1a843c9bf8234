"""Membership changes and leadership transfers, often interrupted by another fault."""

from ....base.units import MILLISECOND
from ..stage import Stage, between
from .kind import kind, lasting, number, one_of, target_node

_INTERRUPTION = one_of("then", "nothing", "nothing", "kill", "isolate", "pause", "power", "others", "part", "part")
"""Draws the fault that interrupts a membership change. Most choices hit the leader. "others" pauses all other nodes,
and "part" partitions a majority of the old voters from the rest.
"""


@kind("membership.add", number("after_ms", 5, 500), _INTERRUPTION, lasting(1000, 8000), weight=2)
def add(stage: Stage, after_ms: int, then: str, for_ns: int) -> bool:
    """Add a learner, and promote it once it has caught up."""
    return stage.operator.add() and _and_then(stage, after_ms, then, for_ns)


@kind(
    "membership.remove",
    target_node("leader", "follower", "any"),
    number("after_ms", 5, 500),
    _INTERRUPTION,
    lasting(1000, 8000),
)
def remove(stage: Stage, name: str, after_ms: int, then: str, for_ns: int) -> bool:
    """Remove a member, which may be the leader."""
    return stage.operator.remove(name) and _and_then(stage, after_ms, then, for_ns)


@kind(
    "membership.replace",
    number("count", 1, 2),
    number("after_ms", 5, 500),
    _INTERRUPTION,
    lasting(1000, 8000),
    weight=2,
)
def replace(stage: Stage, count: int, after_ms: int, then: str, for_ns: int) -> bool:
    """Replace several members in one change, through a joint configuration."""
    # A joint configuration lasts only about one round trip, so the interrupting fault must follow quickly.
    stage.at_joint(after_ms * MILLISECOND // 50, _interrupt, stage, then, for_ns)
    return stage.operator.replace(count)


@kind(
    "membership.in-partition",
    number("pick", 0, 999),
    one_of("what", "add", "remove", "replace"),
    lasting(1500, 15_000),
    weight=2,
)
def in_partition(stage: Stage, pick: int, what: str, for_ns: int) -> bool:
    """Request a membership change during a partition. The leader may be on either side."""
    one, other = stage.two_groups(pick)
    stage.cut_for(for_ns, between(one, other))
    if what == "add":
        return stage.operator.add()
    if what == "replace":
        return stage.operator.replace(1)
    names = [node.name for node in stage.world.up() if node.name in stage.members()]
    return bool(names) and stage.operator.remove(names[pick % len(names)])


@kind(
    "membership.transfer",
    number("pick", 0, 999),
    number("after_ms", 0, 300),
    _INTERRUPTION,
    lasting(500, 5000),
    weight=2,
)
def transfer(stage: Stage, pick: int, after_ms: int, then: str, for_ns: int) -> bool:
    """Ask the leader to transfer leadership, either to a given node or to a node that the leader chooses."""
    return stage.operator.transfer(pick) and _and_then(stage, after_ms, then, for_ns)


@kind("membership.at-election", one_of("what", "add", "remove", "replace"), lasting(2000, 12_000), weight=2)
def at_election(stage: Stage, what: str, for_ns: int) -> bool:
    """Ask each new leader for a membership change before it has committed an entry in its term."""

    def ask() -> None:
        leader = stage.world.leader()
        if what == "add":
            stage.operator.add()
        elif what == "replace":
            stage.operator.replace(1)
        elif leader is not None:
            stage.operator.remove(leader.name)

    stage.at_elections(for_ns, ask)
    leader = stage.world.leader()
    if leader is not None:
        stage.world.step_down(leader.name)
    return leader is not None


@kind("membership.absent", lasting(1000, 6000))
def absent(stage: Stage) -> bool:
    """Add a learner that never starts, and try to promote it."""
    return stage.operator.add(absent=True)


def _and_then(stage: Stage, after_ms: int, then: str, for_ns: int) -> bool:
    stage.later(after_ms * MILLISECOND, _interrupt, stage, then, for_ns)
    return True


def _interrupt(stage: Stage, then: str, for_ns: int) -> None:
    """Inject the fault named by ``then``."""
    leader = stage.world.leader()
    if leader is None:
        return
    if then == "kill":
        stage.end(leader.name, for_ns, stage.world.kill)
    elif then == "power":
        stage.end(leader.name, for_ns, stage.world.cut_power)
    elif then == "pause":
        stage.world.pause(leader.name, for_ns)
    elif then == "isolate":
        stage.cut_for(for_ns, stage.links_of(leader.name))
    elif then == "part":
        one, other = stage.old_and_new()
        stage.cut_for(for_ns, between(one, other))
    elif then == "others":
        for node in stage.world.up():
            if node is not leader and node.running:
                stage.world.pause(node.name, for_ns)
