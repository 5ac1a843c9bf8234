"""Faults of the messages and connections between nodes, and between nodes and clients."""

from itertools import pairwise

from ....base.units import MILLISECOND, SECOND
from ...sim.node import SimNode
from ...sim.resource import OutsideResource
from ..stage import Stage, between
from .kind import kind, lasting, number, share, target_node

# -- for all messages ---------------------------------------------------------------------------------


@kind("network.loss", share("share", 0.01, 0.3), lasting(500, 15_000))
def loss(stage: Stage, share: float, for_ns: int) -> None:
    stage.degrade_network(for_ns, loss=share)


@kind("network.delay", share("share", 0.01, 0.3), number("tail_ms", 5, 800), lasting(500, 15_000))
def delay(stage: Stage, share: float, tail_ms: int, for_ns: int) -> None:
    """Some messages arrive long after they were sent."""
    tail_ns = tail_ms * MILLISECOND
    stage.degrade_network(for_ns, tail=share, tail_ns=tail_ns)


@kind("network.duplication", share("share", 0.02, 0.5), lasting(500, 15_000))
def duplication(stage: Stage, share: float, for_ns: int) -> None:
    stage.degrade_network(for_ns, duplication=share)


@kind("network.reordering", number("spread_ms", 5, 200), lasting(500, 15_000))
def reordering(stage: Stage, spread_ms: int, for_ns: int) -> None:
    """Messages overtake one another."""
    spread_ns = spread_ms * MILLISECOND
    stage.degrade_network(for_ns, ordered=False, delay_spread_ns=spread_ns)


@kind("network.stale", share("share", 0.005, 0.05), lasting(1000, 15_000))
def stale(stage: Stage, share: float, for_ns: int) -> None:
    """Duplicates of messages arrive seconds or minutes later, even after restarts and elections."""
    stage.degrade_network(for_ns, stale=share, stale_max_ns=120 * SECOND)


@kind("network.corruption", share("share", 0.002, 0.05), lasting(500, 15_000))
def corruption(stage: Stage, share: float, for_ns: int) -> None:
    stage.degrade_network(for_ns, corruption=share)


# -- for single links ---------------------------------------------------------------------------------


@kind("network.partition", number("pick", 0, 999), lasting(500, 20_000), weight=2)
def partition(stage: Stage, pick: int, for_ns: int) -> bool:
    """Split the nodes into two groups."""
    one, other = stage.two_groups(pick)
    return stage.cut_for(for_ns, between(one, other))


@kind("network.isolation", target_node("leader", "leader", "any"), lasting(500, 20_000), weight=2)
def isolation(stage: Stage, name: str, for_ns: int) -> bool:
    """Cut all links of one node."""
    return stage.cut_for(for_ns, stage.links_of(name))


@kind("network.long-tail", number("count", 5, 30), number("which", 0, 999), lasting(2500, 6000), weight=2)
def long_tail(stage: Stage, leader: SimNode, resource: OutsideResource, count: int, for_ns: int) -> None:
    """Isolate the leader while it appends entries that never commit. When the old leader reconnects, kill its
    successor, so that the next election compares a long old log with shorter, newer logs.
    """
    stage.cut_for(for_ns, stage.links_of(leader.name))
    for _ in range(count):
        stage.submit_at(leader.name, resource.name, "")

    def successor_goes() -> None:
        successor = stage.world.leader()
        if successor is not None and successor is not leader:
            stage.end(successor.name, 3 * SECOND, stage.world.kill)

    stage.later(for_ns, successor_goes)


@kind("network.one-way", target_node("leader", "any"), number("to", 0, 999), lasting(500, 20_000))
def one_way(stage: Stage, name: str, to: int, for_ns: int) -> bool:
    """Cut one direction of one link, or all of a node's outgoing links, or all of its incoming links."""
    others = [other for other in stage.world.names if other != name]
    if not others:
        return False
    if to % 3 == 0:
        links = [(name, others[to % len(others)])]
    elif to % 3 == 1:
        links = [(name, other) for other in others]
    else:
        links = [(other, name) for other in others]
    return stage.cut_for(for_ns, links)


@kind("network.bridge", number("pick", 0, 999), lasting(1000, 20_000))
def bridge(stage: Stage, pick: int, for_ns: int) -> bool:
    """Split the nodes into two groups, with one node that reaches both."""
    names = stage.shuffled(pick)
    if len(names) < 3:
        return False
    half = (len(names) - 1) // 2 or 1
    one, other = names[1 : 1 + half], names[1 + half :]
    return stage.cut_for(for_ns, between(one, other))


@kind("network.ring", number("pick", 0, 999), lasting(1000, 20_000))
def ring(stage: Stage, pick: int, for_ns: int) -> bool:
    """Each node reaches only its two neighbours, so every node sees a different majority."""
    names = stage.shuffled(pick)
    if len(names) < 4:
        return False
    near = {frozenset(pair) for pair in pairwise([*names, names[0]])}
    links = [(a, b) for a in names for b in names if a != b and frozenset((a, b)) not in near]
    return stage.cut_for(for_ns, links)


@kind("network.flapping", target_node("leader", "any"), number("period_ms", 50, 1500), number("times", 3, 12))
def flapping(stage: Stage, name: str, period_ms: int, times: int) -> None:
    """Repeatedly isolate a node and reconnect it."""
    links = stage.links_of(name)
    period_ns = period_ms * MILLISECOND
    for turn in range(times):
        stage.later(turn * period_ns, stage.cut, links)
        stage.later(turn * period_ns + period_ns // 2, stage.mend, links)


@kind("network.half-open", target_node("leader", "any"), number("to", 0, 999), lasting(1000, 20_000))
def half_open(stage: Stage, name: str, to: int, for_ns: int) -> bool:
    """A connection silently drops all messages without closing."""
    others = [other for other in stage.world.names if other != name]
    if not others:
        return False
    peer = others[to % len(others)]
    stage.world.network.half_open(name, peer)
    stage.later(for_ns, stage.mend, [(name, peer)])
    return True


@kind("network.reset", target_node("leader", "any"))
def reset(stage: Stage, name: str) -> None:
    """Reset all connections of one node."""
    for source, to in stage.links_of(name):
        stage.world.network.break_link(source, to)


@kind("network.clients", target_node("leader", "any"), lasting(500, 10_000))
def clients(stage: Stage, name: str, for_ns: int) -> None:
    """Partition a node from its clients, but not from its peers."""
    stage.world.cut_clients(name)
    stage.later(for_ns, stage.world.mend_clients, name)
