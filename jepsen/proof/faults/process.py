"""Process faults: kills, shutdowns, pauses, slow event loops and unnecessary elections."""

from functools import partial

from ....base.units import MILLISECOND, SECOND
from ...sim.node import SimNode
from ..stage import Stage
from .kind import kind, lasting, number, one_of, target_node


@kind("process.kill", target_node("leader", "follower", "any"), lasting(20, 10_000), weight=2)
def kill(stage: Stage, name: str, for_ns: int) -> bool:
    return stage.end(name, for_ns, stage.world.kill)


@kind("process.kill-all", lasting(20, 5000))
def kill_all(stage: Stage, for_ns: int) -> bool:
    """Kill all nodes at once, and restart them one after another."""
    return stage.end_all(for_ns, stage.world.kill)


@kind("process.kill-starting", target_node("leader", "any"), number("cut_at", 1, 40), lasting(20, 1000))
def kill_starting(stage: Stage, name: str, cut_at: int, for_ns: int) -> None:
    """Kill a node, and kill it again while it recovers its disk."""
    stage.end(name, None, stage.world.kill)
    stage.later(for_ns, stage.start, name, cut_at, False)


@kind("process.stop", target_node("leader", "any"), lasting(100, 5000))
def stop(stage: Stage, name: str, for_ns: int) -> bool:
    """Shut a node down gracefully, and restart it later."""
    return stage.end(name, for_ns, stage.world.stop)


@kind("process.pause-long", target_node("leader", "leader", "any"), lasting(1000, 20_000), weight=2)
@kind("process.pause-short", target_node("leader", "any"), lasting(5, 500))
def pause(stage: Stage, name: str, for_ns: int) -> None:
    """Pause a node's process. A long pause outlasts any lease, and gives the other nodes time to elect a new leader."""
    stage.world.pause(name, for_ns)


@kind("process.pause-in-effect", lasting(1000, 15_000), weight=2)
def pause_in_effect(stage: Stage, for_ns: int) -> bool:
    """Pause the leader while it has a call to a resource in flight."""
    return stage.when_effect_in_flight("process.pause-in-effect", lambda name: stage.world.pause(name, for_ns))


@kind("process.kill-in-effect", lasting(20, 5000))
def kill_in_effect(stage: Stage, for_ns: int) -> bool:
    """Kill the leader after it starts an effect and before it logs the outcome."""
    return stage.when_effect_in_flight("process.kill-in-effect", lambda name: stage.end(name, for_ns, stage.world.kill))


@kind("process.kill-again", lasting(20, 500))
def kill_again(stage: Stage, for_ns: int) -> bool:
    """Kill three leaders in a row while they execute, as a command does that exhausts their memory."""

    def kill(left: int, name: str) -> None:
        stage.end(name, for_ns, stage.world.kill)
        if left:
            await_leader(left - 1)

    def await_leader(left: int) -> None:
        if stage.world.leader() is None:
            stage.later(5 * MILLISECOND, await_leader, left)
        else:
            stage.when_effect_in_flight("process.kill-again", partial(kill, left))

    return stage.when_effect_in_flight("process.kill-again", partial(kill, 2))


@kind("process.slow", target_node("leader", "any"), number("cost_us", 20, 3000), lasting(500, 8000))
def slow(stage: Stage, name: str, cost_us: int, for_ns: int) -> None:
    """Every callback of the node's loop takes a while."""
    node = stage.world.node(name)
    stage.world.slow_down(name, cost_us * 1000)
    stage.later(for_ns, stage.restore_speed, node)


@kind("process.block", target_node("leader", "leader", "any"), lasting(20, 6000))
def block(stage: Stage, name: str, for_ns: int) -> None:
    """Block the node's event loop with one long callback, like a garbage collection."""
    stage.world.block(name, for_ns)


@kind("process.block-effects", target_node("leader"), lasting(50, 6000), weight=2)
def block_effects(stage: Stage, name: str, for_ns: int) -> None:
    """A handler blocks the effects thread, while the node's event loop keeps running."""
    stage.world.block_effects(name, for_ns)


@kind("process.step-down", one_of("times", 1, 1, 3), lasting(200, 3000))
def step_down(stage: Stage, times: int, for_ns: int) -> bool:
    """The leader steps down voluntarily, once or several times."""

    def act() -> None:
        leader = stage.world.leader()
        if leader is not None:
            stage.world.step_down(leader.name)

    for turn in range(times):
        stage.later(turn * (for_ns + SECOND), act)
    return stage.world.leader() is not None


@kind(
    "process.contest",
    number("spread_ms", 0, 40),
    one_of("how", "kill", "isolate"),
    one_of("late", 0, 0, 1),
    lasting(500, 5000),
    weight=2,
)
def contest(stage: Stage, leader: SimNode, spread_ms: int, how: str, late: int, for_ns: int) -> None:
    """Kill or isolate the leader. Once the election timeout has passed, all other nodes start an election at almost the
    same time.
    """
    if how == "kill":
        stage.end(leader.name, for_ns, stage.world.kill)
    else:
        stage.cut_for(for_ns, stage.links_of(leader.name))
    if late:
        # Delay some votes until long after their election has ended.
        timeout_ns = stage.world.options.election_timeout
        stage.degrade_network(4 * timeout_ns, tail=0.5, tail_ns=timeout_ns // 3, tail_max_ns=3 * timeout_ns)
    others = [node.name for node in stage.world.up() if node is not leader]
    wait_ns = stage.world.options.election_timeout + stage.world.options.heartbeat_interval
    for place, name in enumerate(others):
        after_ns = spread_ms * MILLISECOND * place // max(1, len(others) - 1)
        stage.later(wait_ns + after_ns, stage.campaign, name)


@kind("process.campaign", target_node("follower", "any"), number("after_ms", 0, 50))
def campaign(stage: Stage, name: str, after_ms: int) -> None:
    """A node starts an election although the leader is healthy."""
    stage.later(after_ms * MILLISECOND, stage.campaign, name)
