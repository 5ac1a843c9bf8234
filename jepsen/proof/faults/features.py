"""Uses of the outbox that are harmless alone. A run draws several, so that they meet each other and the faults."""

from collections.abc import Callable
from dataclasses import replace
from random import Random

from ....base.units import MILLISECOND, SECOND
from ....outbox.requests import Wait
from ....outbox.resource import Guarantee
from ....outbox.state.backlog_limits import Limits
from ....outbox.state.codec import Command
from ...sim.node import SimNode
from ...sim.resource import OutsideResource, ResourceSpec
from ..stage import Stage
from .kind import kind, lasting, number, one_of
from .operators import BACKLOG, build_backlog, operate

_STREAM = (number("which", 0, 999), number("pick", 0, 999))
_PART = one_of("part", "effect", "lanes", "retry-after", "new-commands")
RETRY_AFTER_S = 12.0
BEHIND_SCHEDULED = 3
STALL_NS = 25 * SECOND


def _submit(stage: Stage, send: Callable[[Command], None], *fields: str, times: tuple[int, int] = (0, 0)) -> None:
    """Submit a command with this resource, effect and lane, and record its place in the order of submission."""
    submitted = stage.world.submitted
    name, (resource, effect, lane) = f"stream-{len(submitted)}", fields
    submitted[name] = Command(name, resource, effect, lane, b"{}", *times)
    send(submitted[name])


def _stream(
    stage: Stage, send: Callable[[Command], None], resource: str, pick: int, scheduled: int, for_ns: int
) -> None:
    """Submit bursts in lanes that nobody else uses. They begin with ``scheduled`` commands that are due much later.

    In one stream of three, each of those is the first of a lane, and has more commands behind it.
    """
    random, lanes = Random(pick), ("", *(f"{stage.new_id()}.{lane}" for lane in "ab"))

    def burst(far: int) -> None:
        now_ns = max((node.loop.cluster_time_ns() for node in stage.world.up() if node.leads), default=0)
        for _ in range(far):
            lane = f"{stage.new_id()}.later" if pick % 3 == 0 else ""
            _submit(stage, send, resource, "credit", lane, times=(now_ns + random.choice((20, 80)) * SECOND, 0))
            for _ in range(BEHIND_SCHEDULED if lane else 0):
                _submit(stage, send, resource, "credit", lane)
        for _ in range(random.randint(1, 6)):
            soon_ns = now_ns and now_ns + random.randint(50, 2000) * MILLISECOND
            briefly = (soon_ns, soon_ns and soon_ns + 5 * MILLISECOND)
            times = random.choice(((soon_ns, 0), (0, soon_ns), briefly, *[(0, 0)] * 7))
            _submit(stage, send, resource, "credit", random.choice(lanes), times=times)

    burst(scheduled)
    for after_ns in random.sample(range(for_ns), 5):  # The second burst of a pair often finds the first unanswered.
        stage.later(after_ns, burst, 0)
        stage.later(after_ns + random.randint(1, 50) * MILLISECOND, burst, 0)


def _reached_ns(stage: Stage) -> int:
    """The latest cluster time by which any leader may have started a command."""
    leaders = (node.loop.cluster_time_ns() for node in stage.world.up() if node.leads)
    return max((*leaders, *(entry.time_ns for entry in stage.properties.ledger.committed[-1:])), default=0)


@kind("clients.rows", *_STREAM, one_of("scheduled", 0, 12), one_of("percent", 0, 0, 30), lasting(2000, 12_000))
def rows(stage: Stage, resource: OutsideResource, pick: int, scheduled: int, percent: int, for_ns: int) -> bool:
    """The application inserts rows into its outbox table, while ``percent`` of the relay's transactions fail.

    In half of these faults, the application and an operator cancel some of the commands.
    """
    database, random = stage.world.database, Random(-pick)
    if database is None:
        return False
    database.failing = percent / 100
    stage.world.later(for_ns, setattr, database, "failing", 0.0)

    def cancel(command: Command) -> None:
        in_time = database.waited_for and _reached_ns(stage) < command.not_before_ns
        database.cancel(command.operation_id, in_time=in_time)

    def insert(command: Command) -> None:
        database.insert(command)
        drawn, name = random.random() if pick % 2 else 1, command.operation_id
        until_due_ns = min(command.not_before_ns - _reached_ns(stage), for_ns) if command.not_before_ns else 0
        if drawn < 0.1:
            database.cancel(name, in_time=True)  # No relay can read between the two rows, as in one transaction.
        elif drawn < 0.2:
            database.cancelled[name] = False
            stage.other_client().call("command.cancel", once=True, id=name)
        elif drawn < (0.9 if command.not_before_ns else 0.3):
            stage.later(max(until_due_ns + random.randint(-400, 100) * MILLISECOND, 0), cancel, command)

    _stream(stage, insert, resource.name, pick, scheduled, for_ns)
    return True


@kind("clients.pipeline", *_STREAM, one_of("scheduled", 0, 0, 12), lasting(2000, 12_000))
def pipeline(stage: Stage, resource: OutsideResource, pick: int, scheduled: int, for_ns: int) -> None:
    """The real client submits commands without waiting for its earlier ones."""
    _stream(stage, stage.pipelining_client().submit, resource.name, pick, scheduled, for_ns)


@kind("resource.partly-broken", *_STREAM, _PART, lasting(8000, 12_000))
def partly_broken(stage: Stage, resource: OutsideResource, pick: int, part: str, for_ns: int) -> None:
    """One effect fails, or the lanes of some customers do, or one lane is told to retry much later, or new commands
    keep failing. Healing does not end this fault, and a run repeats it once nothing else is wrong.
    """
    if part == "new-commands":
        _fail_new_commands(stage, resource, for_ns)
        return
    world, random, send = stage.world, Random(pick), stage.pipelining_client().submit
    lanes = [f"{stage.new_id()}.{lane}" for lane in range(1 if part == "retry-after" else random.randint(2, 24))]
    effect = "refund" if part == "effect" else "credit"
    for name in [effect] if part == "effect" else lanes:
        resource.inner.broken[name] = RETRY_AFTER_S if part == "retry-after" else 0.0
        world.later(for_ns, resource.inner.broken.pop, name, None)

    def submit(incarnation: int, *fields: str) -> None:
        if incarnation == world.incarnation:
            _submit(stage, send, resource.name, *fields)

    for fields in [*((effect, lane) for lane in lanes), *[("credit", "")] * 4]:
        world.later(random.randrange(for_ns // 4), submit, world.incarnation, *fields)


def _fail_new_commands(stage: Stage, resource: OutsideResource, for_ns: int) -> None:
    """Commands arrive faster than probes are sent, and fail. The first ones would succeed after two seconds."""
    world, send, incarnation = stage.world, stage.pipelining_client().submit, stage.world.incarnation

    def submit() -> None:
        if incarnation == world.incarnation:
            _submit(stage, send, resource.name, "refund", lane := f"{stage.new_id()}.export")
            resource.inner.broken[lane] = 0.0
            world.later(2 * SECOND if world.now_ns < early_ns else for_ns, resource.inner.broken.pop, lane, None)

    early_ns = world.now_ns + 100 * MILLISECOND
    for after_ns in (*range(0, 300 * MILLISECOND, 50 * MILLISECOND), *range(400 * MILLISECOND, for_ns, SECOND // 3)):
        world.later(after_ns, submit)


def stall(stage: Stage, where: str) -> None:
    """One command waits for an effect that the ``resource`` or the ``nodes`` lack.

    Each refusal by the resource counts as an error. So many other commands succeed meanwhile that the errors are rare.
    """
    world, resource, leader = stage.world, stage.resource(0), stage.world.elect()

    def define(*effects: str) -> None:
        for name in world.names:
            world.define(name, resource.name, resource.spec._replace(effects=effects) if effects else resource.spec)

    due_ns = leader.loop.cluster_time_ns() + 2 * SECOND
    job = stage.other_client().submit(stage.new_id(), effect="refund", not_before_ns=due_ns, wait=Wait.COMMITTED)
    world.run_until(lambda: job.ended_ns)
    if where == "nodes":
        define("credit", "settle")
    else:
        resource.inner.lacking.add("refund")
    send = stage.pipelining_client().submit
    for _ in range(STALL_NS // (100 * MILLISECOND)):
        if where == "resource" and len(leader.machine.pending.get(resource.name, ())) < 4:
            for _ in range(6):
                _submit(stage, send, resource.name, "settle", "")
        world.run_for(100 * MILLISECOND)
    resource.inner.lacking.clear()
    define()


def _edited(spec: ResourceSpec, random: Random) -> ResourceSpec | None:
    """A definition as it might stand in one node's file. None removes the resource."""
    may_drop_keys = spec.guarantee is Guarantee.KEYED
    removed = random.choice(("credit", "settle"))
    policies = (
        replace(spec.dispatch, limits=Limits(random.choice((3, 1000)))),
        replace(spec.dispatch, interval_ns=spec.dispatch.interval_ns + 100 * MILLISECOND),
        replace(spec.dispatch, concurrency=1),
    )
    return random.choice(
        (
            None,
            spec,
            spec._replace(dispatch=random.choice(policies)),
            spec._replace(effects=tuple(effect for effect in spec.effects if effect != removed)),
            spec._replace(guarantee=Guarantee.NAKED) if may_drop_keys else spec,
        )
    )


@kind("operator.different-files", *BACKLOG, lasting(2000, 8000))
def different_files(
    stage: Stage, leader: SimNode, resource: OutsideResource, count: int, pick: int, for_ns: int
) -> bool:
    """Each node reloads its own definition of a busy resource. Then leadership moves, while an operator intervenes."""
    world, random = stage.world, Random(pick)
    if world.on_end and not leader.machine.on_end:
        return False  # No follow-up is owed until a leader has recorded its definition.
    build_backlog(stage, leader, resource, count, pick)
    resource.lose_answers(random.randint(0, 3))
    for name in world.names:
        after_ns, edited = random.randrange(SECOND), _edited(resource.spec, random)
        stage.later(after_ns, world.define, name, resource.name, edited)
        # The definition is read only then, because its limits may have been lifted meanwhile.
        world.later(SECOND + for_ns, lambda node: world.define(node, resource.name, resource.spec), name)
    stage.later(random.randrange(for_ns // 2), stage.operator.transfer, pick)
    operate(stage, for_ns)
    return True
