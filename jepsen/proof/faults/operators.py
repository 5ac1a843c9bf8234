"""Operator actions on commands, resources and the whole cluster, at awkward moments."""

from collections.abc import Callable
from functools import partial
from random import Random

from ....base.units import MILLISECOND, SECOND
from ....outbox.requests import Wait
from ....outbox.resource import Guarantee
from ....outbox.state.codec import Command
from ....outbox.state.command_state import CommandState
from ....outbox.state.record import FINAL
from ....outbox.state.state import EVENTS_KEPT
from ...sim.node import SimNode
from ...sim.resource import OutsideResource
from ...sim.users.clients import Client
from ...sim.users.decisions import Decisions, recent_failures
from ...sim.world import World
from ..changes import with_queued_cancellations
from ..disaster import Disaster, Recovery, keep_disk, save_backup
from ..stage import Stage
from .kind import kind, lasting, number, one_of, target_node

BACKLOG = (number("which", 0, 999), number("count", 8, 24), number("pick", 0, 999))
_DOWN = one_of("down_s", 1, 10, 200)


def build_backlog(stage: Stage, leader: SimNode, resource: OutsideResource, count: int, pick: int) -> None:
    """Slow a resource down and submit more than it can take. Many of the commands miss their deadlines."""
    random, now_ns = Random(pick), leader.loop.cluster_time_ns()
    stage.slow_resource(resource, 3 * SECOND, latency_min_ns=100 * MILLISECOND, latency_spread_ns=200 * MILLISECOND)
    for _ in range(count):
        soon_ns = now_ns + random.randint(50, 1000) * MILLISECOND
        not_before_ns, deadline_ns = random.choice(((0, 0), (0, soon_ns), (0, soon_ns), (soon_ns, 0)))
        lane, name = random.choice(("", "", "backlog0", "backlog1")), stage.new_id()
        stage.other_client().submit(
            name,
            resource=resource.name,
            lane=lane,
            wait=Wait.COMMITTED,
            at=leader.name,
            not_before_ns=not_before_ns,
            deadline_ns=deadline_ns,
        )


def _repeat(stage: Stage, every_ns: int, for_ns: int, act: Callable[[], object]) -> None:
    for after_ns in range(every_ns, for_ns, every_ns):
        stage.later(after_ns, act)


def operate(stage: Stage, for_ns: int) -> None:
    decisions = Decisions(stage.world, stage.other_client())
    _repeat(stage, 40 * MILLISECOND, for_ns, partial(decisions.act, cancels=0.1))


def ask_about_commands(stage: Stage, for_ns: int, name: str = "") -> None:
    """Keep asking about unfinished commands, by querying or resubmitting them, at the given node or a random one."""
    world, client = stage.world, stage.other_client()
    random = Random(len(stage.others))

    def ask() -> None:
        node = world.hosts[name or random.choice(stage.members() or world.names)].node
        if node is None or client.job is not None:
            return
        operations = [each for each in node.machine.in_order[-60:] if each.state not in FINAL]
        operations += 3 * [each for each in operations if each.state is CommandState.DEAD]
        operations += recent_failures(node)
        if not operations:
            return
        operation, drawn = random.choice(operations), random.random()
        command = stage.properties.ledger.commands.get(operation.index)
        if drawn < 0.7 and command is not None:
            client.repeat(command, random.choice((Wait.COMMITTED, Wait.DONE)), at=node.name)
        elif drawn < 0.9:
            client.call("command.get", at=node.name, once=True, id=operation.operation_id)
        else:
            client.call("command.list", at=node.name, once=True, order="newest", limit=30)

    _repeat(stage, 100 * MILLISECOND, for_ns, ask)


@kind("operator.backlog", *BACKLOG, lasting(2000, 5000))
def backlog(stage: Stage, leader: SimNode, resource: OutsideResource, count: int, pick: int, for_ns: int) -> None:
    """An operator redrives, cancels and resolves commands while they are still queued behind others."""
    build_backlog(stage, leader, resource, count, pick)
    operate(stage, for_ns)
    ask_about_commands(stage, for_ns)


@kind("operator.lagging-node", *BACKLOG, target_node("follower", "follower", "leader"))
def lagging_node(stage: Stage, leader: SimNode, name: str, resource: OutsideResource, count: int, pick: int) -> None:
    """Isolate a node from its peers while some commands are dead letters. The other nodes redrive those commands, while
    the isolated node keeps answering clients from its outdated state.
    """
    for_ns = 3 * SECOND + 2 * stage.world.options.election_timeout

    def cut_off() -> None:
        stage.cut_for(for_ns, stage.links_of(name))
        operate(stage, for_ns)
        ask_about_commands(stage, for_ns, name)

    build_backlog(stage, leader, resource, count, pick)
    stage.later(1500 * MILLISECOND, cut_off)


@kind("operator.pause", *BACKLOG, number("after_ms", 0, 1000), lasting(200, 8000))
def pause(
    stage: Stage, leader: SimNode, resource: OutsideResource, count: int, pick: int, after_ms: int, for_ns: int
) -> None:
    """Pause a busy resource for a while, during which an operator intervenes."""
    build_backlog(stage, leader, resource, count, pick)
    for method, after_ns in (("resource.pause", 0), ("resource.resume", for_ns)):
        stage.later(after_ms * MILLISECOND + after_ns, partial(stage.other_client().call, method, name=resource.name))
    operate(stage, for_ns)


@kind("operator.reload", *BACKLOG, number("every_ms", 5, 600), lasting(600, 4000))
def reload(
    stage: Stage, leader: SimNode, resource: OutsideResource, count: int, pick: int, every_ms: int, for_ns: int
) -> None:
    """A busy resource is reloaded again and again, and sometimes removed for a moment, while an operator intervenes."""
    world, random = stage.world, Random(pick)

    def reload_all() -> None:
        remove = random.random() < 0.2
        for node in world.up():
            node.reload(resource.name, remove=remove)
            if remove:
                # Use ``world.later``: ``stage.later`` would skip adding the resource back if the fault phase had ended.
                world.later(random.randint(1, 500) * MILLISECOND, node.reload, resource.name)

    build_backlog(stage, leader, resource, count, pick)
    _repeat(stage, max(every_ms * MILLISECOND, for_ns // 20), for_ns, reload_all)
    operate(stage, for_ns)


@kind("operator.retry", *BACKLOG, lasting(2000, 5000))
def retry(stage: Stage, leader: SimNode, resource: OutsideResource, count: int, pick: int, for_ns: int) -> None:
    """A busy resource loses its responses, so commands wait to be retried. An operator asks for immediate retries, and
    sends other requests too.
    """
    client, random = stage.other_client(), Random(pick)

    def retry_one() -> None:
        node = stage.world.leader()
        pending = node.machine.pending.get(resource.name, {}) if node and client.job is None else {}
        if waiting := [each for each in pending.values() if each.state is CommandState.RETRY_WAIT]:
            client.call("command.retry", once=True, id=random.choice(waiting).operation_id)

    build_backlog(stage, leader, resource, count, pick)
    resource.lose_answers(count, told=True)
    _repeat(stage, 20 * MILLISECOND, for_ns, retry_one)
    operate(stage, for_ns)


@kind("operator.many-claims", number("which", 0, 999))
def many_claims(stage: Stage, leader: SimNode, resource: OutsideResource) -> bool:
    """Cancel a command that may have been applied, after the cluster has dropped the record of its resource's
    activation.

    The leader executes the command and is isolated before it records the outcome. While the resource is down, a second
    resource is claimed more than ``EVENTS_KEPT`` times. The cluster keeps only that many activations, so these claims
    push out the first resource's activation.
    """
    world, operation_id = stage.world, stage.new_id()
    other = next((name for name in world.resources if name != resource.name), None)
    if other is None or resource.spec.guarantee is not Guarantee.FENCED:
        return False
    for_ns, client = 3 * world.options.election_timeout + 3 * SECOND, Client(world, f"claimer of {operation_id}")

    def cut_off(name: str) -> None:
        stage.cut_for(for_ns, stage.links_of(name))
        stage.later(10 * MILLISECOND, resource.go_down)
        stage.later(for_ns, resource.come_up)
        stage.later(3 * world.options.election_timeout, claim, EVENTS_KEPT + 20)

    def claim(left: int) -> None:
        if (successor := world.leader()) is None:
            return
        if not left:
            client.call("command.cancel", at=successor.name, once=True, id=operation_id)
            return
        job = client.call("resource.claim", at=successor.name, once=True, name=other)
        job.then = partial(stage.later, 10 * MILLISECOND, claim, left - 1)

    stage.submit_at(leader.name, resource.name, "", operation_id)
    stage.others.append(client)
    return stage.when_effect_in_flight("operator.many-claims", cut_off, within_ns=SECOND)


@kind("cluster.upgrade")
def upgrade(stage: Stage) -> None:
    """Raise the feature level, as soon as all members are connected."""
    client = stage.other_client()

    def ask() -> None:
        job = client.call("cluster.upgrade")
        job.then = lambda: None if job.done else stage.later(500 * MILLISECOND, ask)

    ask()


def _prepare(stage: Stage, name: str, down_s: int, recover: Callable[[World], Recovery]) -> None:
    stage.disaster = Disaster(name, down_s * SECOND, recover)


def _pass_a_command(stage: Stage, leader: SimNode, resource: OutsideResource) -> None:
    """After the backup, a command dies and its lane goes on. After the restore, that command would succeed."""
    lane, due_ns = stage.new_id(), leader.loop.cluster_time_ns() + 1500 * MILLISECOND
    send = stage.pipelining_client().submit
    resource.inner.broken["refund"] = 0.0
    stage.world.later(10 * SECOND, resource.inner.broken.pop, "refund", None)
    for effect in ("refund", "credit"):
        command = Command(f"{lane}.{effect}", resource.name, effect, lane, b"{}", due_ns)
        stage.world.submitted[command.operation_id] = command
        send(command)


@kind("cluster.restore", *BACKLOG, number("after_ms", 20, 1000), _DOWN)
def restore(
    stage: Stage, leader: SimNode, resource: OutsideResource, count: int, pick: int, after_ms: int, down_s: int
) -> bool:
    """Save a backup while commands are running. The fault is counted later, when the cluster is restored from the
    backup.
    """
    build_backlog(stage, leader, resource, count, pick)
    if resource.spec.queryable:
        _pass_a_command(stage, leader, resource)
    saved = partial(_prepare, stage, "cluster.restore", down_s)
    stage.later(after_ms * MILLISECOND, save_backup, stage, leader.name, saved)
    stage.later(
        after_ms * MILLISECOND, with_queued_cancellations, stage, partial(save_backup, stage, leader.name, saved)
    )
    return False


@kind("cluster.force", *BACKLOG, number("after_ms", 20, 1000), _DOWN, target_node("any"))
def force(
    stage: Stage,
    leader: SimNode,
    name: str,
    resource: OutsideResource,
    count: int,
    pick: int,
    after_ms: int,
    down_s: int,
) -> bool:
    """Copy one node's disk while commands are running. The fault is counted later, when a forced recovery uses the
    copy.
    """

    def keep() -> None:
        node = stage.world.hosts[name].node
        if node is not None and not stage.is_lost(name) and name not in stage.damaged and node.raft.commit_index:
            _prepare(stage, "cluster.force", down_s, keep_disk(stage, name))

    build_backlog(stage, leader, resource, count, pick)
    stage.later(after_ms * MILLISECOND, keep)
    stage.later(after_ms * MILLISECOND, with_queued_cancellations, stage, keep)
    return False
