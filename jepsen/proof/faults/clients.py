"""Difficult client behaviour: bursts, repeats, garbage, and reads at moments when a stale answer is most likely."""

from random import Random
from uuid import UUID

from ....base.units import MILLISECOND
from ....outbox.requests import Wait
from ....testing.virtual.clock import WALL_CLOCK_NS
from ...sim.application import journal_entry
from ...sim.node import SimNode
from ...sim.resource import OutsideResource
from ...sim.users import garbage
from ...sim.users.clients import Client
from ..stage import Stage
from .kind import kind, lasting, number, one_of


@kind("clients.burst", number("count", 5, 40), number("which", 0, 999), one_of("lanes", 0, 1, 2), weight=3)
def burst(stage: Stage, leader: SimNode, resource: OutsideResource, count: int, lanes: int) -> None:
    """Submit many commands at once, usually into one or two lanes so that they queue."""
    for turn in range(count):
        stage.submit_at(leader.name, resource.name, f"burst{turn % lanes}" if lanes else "")


@kind("clients.same-id", number("count", 2, 4), number("which", 0, 999), number("apart_ms", 0, 300), weight=2)
def same_id(stage: Stage, leader: SimNode, resource: OutsideResource, count: int, apart_ms: int) -> None:
    """Several clients submit one command under one id at about the same time."""
    name = stage.new_id()
    for turn in range(count):
        after_ns = turn * apart_ms * MILLISECOND
        stage.later(after_ns, stage.submit_at, leader.name, resource.name, "", name)


@kind("clients.garbage", number("count", 3, 10), number("pick", 0, 999))
def send_garbage(stage: Stage, leader: SimNode, count: int, pick: int) -> None:
    """Arbitrary bytes as submissions and proposals, and arbitrary parameters in calls."""
    random = Random(pick)
    methods = ["log.entries", "events", *(f"command.{verb}" for verb in ("get", "list", "cancel", "resolve"))]
    for _ in range(count):
        stage.other_client().submit_garbage(garbage.submission(random), at=leader.name)
        stage.other_client().propose(stage.new_id(), garbage.proposal(random), at=leader.name)
        stage.other_client().call(random.choice(methods), at=leader.name, once=True, **garbage.parameters(random))


@kind("clients.subscribers", number("count", 10, 30), number("pick", 0, 999), lasting(500, 5000))
def subscribers(stage: Stage, count: int, pick: int, for_ns: int) -> None:
    """Start a subscriber to the applied entries on every node. Then send proposals that repeat an id, reuse an id for
    other data, or arrive after their id has expired.
    """
    random = Random(pick)
    stage.subscribers.start()
    ids = [_uuid7(WALL_CLOCK_NS + stage.world.now_ns, random) for _ in range(3)] + [*"abcde", ""]
    for _ in range(count):
        data = journal_entry(random.choice(ids), random.choice("xxy"))
        stage.later(random.randrange(for_ns), lambda data: stage.other_client().propose(stage.new_id(), data), data)


@kind("clients.late-retry", number("which", 0, 999))
def late_retry(stage: Stage, leader: SimNode, resource: OutsideResource, which: int) -> None:
    """A client misses its answer and retries so much later that the cluster may have forgotten the command."""
    operation_id = _uuid7(leader.loop.cluster_time_ns(), Random(which))
    client = Client(stage.world, f"sleeper of {operation_id}")
    client.asleep = True
    client.submit(operation_id, resource=resource.name, wait=Wait.COMMITTED, at=leader.name)
    stage.sleepers.append(client)


def _uuid7(time_ns: int, random: Random) -> str:
    return str(UUID(int=time_ns // MILLISECOND << 80 | 7 << 76 | 2 << 62 | random.getrandbits(62)))


@kind("clients.read-at-old-leader", number("after_ms", 0, 30), number("pick", 0, 999), lasting(500, 3000), weight=3)
def at_old_leader(stage: Stage, leader: SimNode, after_ms: int, pick: int, for_ns: int) -> bool:
    """The leader transfers leadership, and is isolated before it learns of its successor. Clients then send reads to
    the old leader.
    """
    if not stage.operator.transfer(pick):
        return False
    name = leader.name
    stage.later(after_ms * MILLISECOND, stage.cut_for, for_ns, stage.links_of(name))
    for turn in range(12):
        stage.later(turn * 60 * MILLISECOND, stage.read_at, name)
    return True


@kind("clients.read-at-election", number("count", 1, 5), lasting(2000, 12_000), weight=2)
def at_election(stage: Stage, count: int, for_ns: int) -> bool:
    """Kill the leader, and send reads to each new leader before it has learned the commit index."""

    def ask() -> None:
        leader = stage.world.leader()
        if leader is not None:
            for _ in range(count):
                stage.read_at(leader.name)

    stage.at_elections(for_ns, ask)
    leader = stage.world.leader()
    if leader is not None:
        stage.world.kill(leader.name)
    return leader is not None
