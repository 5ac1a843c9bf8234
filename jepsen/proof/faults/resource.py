"""Faults of external resources, and of the calls to them."""

from ....base.units import MILLISECOND, SECOND
from ...sim.resource import OutsideResource
from ..stage import Stage
from .kind import kind, lasting, number, one_of, share, target_node

_WHICH = number("which", 0, 999)


@kind("resource.down", _WHICH, lasting(200, 15_000))
def down(stage: Stage, resource: OutsideResource, for_ns: int) -> None:
    resource.go_down()
    stage.later(for_ns, resource.come_up)


@kind("resource.restart", _WHICH)
def restart(stage: Stage, resource: OutsideResource) -> None:
    """The resource's connections break. Some calls in flight have been applied."""
    resource.restart()


@kind("resource.hang", _WHICH, lasting(200, 12_000))
def hang(stage: Stage, resource: OutsideResource, for_ns: int) -> None:
    """The resource holds all calls for a while and then executes them, even if the leader has changed."""
    resource.hang()
    stage.later(for_ns, resource.go_on)


@kind("resource.slow", _WHICH, number("way_ms", 5, 2000), lasting(500, 10_000))
def slow(stage: Stage, resource: OutsideResource, way_ms: int, for_ns: int) -> None:
    way_ns = way_ms * MILLISECOND
    stage.slow_resource(resource, for_ns, latency_min_ns=way_ns // 4, latency_spread_ns=way_ns)


@kind("resource.late-calls", _WHICH, share("tail", 0.1, 0.6), number("tail_ms", 500, 4000), lasting(1000, 15_000))
def late_calls(stage: Stage, resource: OutsideResource, tail: float, tail_ms: int, for_ns: int) -> None:
    """Some calls to the resource are delayed by seconds, and so are some of its answers."""
    tail_ns = tail_ms * MILLISECOND
    stage.slow_resource(resource, for_ns, tail=tail, tail_ns=tail_ns)


@kind("resource.answers-lost", _WHICH, number("count", 1, 5), one_of("told", 0, 1))
def answers_lost(stage: Stage, resource: OutsideResource, count: int, told: int) -> None:
    """The resource applies calls, but its responses are lost."""
    resource.lose_answers(count, told=bool(told))


@kind("resource.unreached", _WHICH, target_node("leader", "leader", "any"), lasting(500, 15_000))
def unreached(stage: Stage, name: str, resource: OutsideResource, for_ns: int) -> None:
    """Partition one node from the resource."""
    resource.unreached[name] = None
    stage.later(for_ns, resource.unreached.pop, name, None)


@kind("resource.restored", _WHICH, lasting(500, 8000), weight=0.5)
def restored(stage: Stage, resource: OutsideResource, for_ns: int) -> None:
    """Restore the resource from a backup, which also rolls back its fence and deduplication records."""
    backup = resource.backup()
    stage.later(for_ns, resource.restore, backup)


@kind(
    "resource.zombie",
    number("tenths", 22, 45),
    one_of("gone", "isolated", "paused", "killed", "cut"),
    lasting(3000, 12_000),
    weight=2,
)
def zombie(stage: Stage, tenths: int, gone: str, for_ns: int) -> bool:
    """Delay one of the leader's calls until another leader has taken over."""
    leader = stage.world.leader()
    if leader is None or not leader.active:
        stage.later(SECOND, zombie, stage, tenths, gone, for_ns)
        return False
    # The delay is 2.2 to 4.5 election timeouts, which is enough to elect a successor.
    way_ns = tenths * stage.world.options.election_timeout // 10
    for each in stage.world.resources.values():
        stage.slow_resource(each, SECOND, latency_min_ns=way_ns, latency_spread_ns=way_ns // 4)

    def act(name: str) -> None:
        stage.reset_resource_latency()
        if gone == "isolated":
            stage.cut_for(for_ns, stage.links_of(name))
        elif gone == "paused":
            stage.world.pause(name, for_ns)
        elif gone == "killed":
            stage.end(name, SECOND, stage.world.kill)
        else:
            stage.cut_for(for_ns, [(other, name) for other in stage.world.names if other != name])

    # Submit a command, so that the leader has a call to make even if the clients are idle.
    stage.submit_at(leader.name, stage.resource(tenths).name, "")
    return stage.when_effect_in_flight("resource.zombie", act, within_ns=SECOND)
