"""Initial states in which a leader died while it was executing commands."""

from ....base.token import FencingToken
from ....base.units import SECOND
from ....outbox.resource import Attempt, Guarantee
from ....outbox.state.codec import Command, Dispatch, DispatchRow, Outcome, OutcomeRow, digest
from ....outbox.state.transitions import AttemptVerdict
from ....testing.virtual.clock import WALL_CLOCK_NS
from ...sim.resource import OutsideResource
from .past import Disk, Log, Past, initial_state


def _become_leader(past: Past, log: Log, term: int, node: str) -> FencingToken:
    """Append what a new leader writes: its no-op and an activation for each resource."""
    token = past.lead(term, node)
    log.no_op(term)
    for resource in past.world.resources.values():
        past.claim(log, resource, token, node)
    return token


def _command(log: Log, term: int, number: int, resource: OutsideResource, lane: str = "") -> tuple[int, Command]:
    effect = min(resource.inner.effects)
    command = Command(f"past-{number}", resource.name, effect, lane, b'{"amount":%d}' % number)
    return log.outbox(term, command), command


def _dispatch(log: Log, token: FencingToken, resource: OutsideResource, index: int) -> None:
    log.outbox(token.term, Dispatch(resource.name, token, [DispatchRow(index, 1)]))


def _attempt(index: int, command: Command) -> Attempt:
    """The first attempt of a command of term 1."""
    return Attempt(command.operation_id, index, 1, command.effect, command.lane, command.payload, digest(command), 1)


def _everywhere(past: Past, log: Log, term: int, leader: str, *, back: int = 0) -> None:
    """Give every node this log. Only a bare majority gets all of it; the other nodes lack the last ``back`` entries."""
    for place, name in enumerate(past.names):
        lacks = back if place > len(past.names) // 2 else 0
        held = log.up_to(log.last_index - lacks)
        known = log.last_index if name == leader else min(held.last_index, past.random.randint(0, log.last_index))
        past.disks[name] = Disk(held, term, leader, commit_index=known)


@initial_state("dispatch-without-outcome")
def dispatch_without_outcome(past: Past) -> None:
    """The leader committed dispatch entries and died before it called the resources."""
    leader, log = past.names[0], Log()
    token = _become_leader(past, log, 1, leader)
    for number, resource in enumerate(past.world.resources.values()):
        index, _ = _command(log, 1, number, resource)
        _dispatch(log, token, resource, index)
    _everywhere(past, log, 1, leader, back=1)


@initial_state("effect-unrecorded")
def effect_unrecorded(past: Past) -> None:
    """The resources applied commands, but the leader died before logging the outcomes. At a fenced resource the
    dispatch entry is missing too.
    """
    leader, log = past.names[0], Log()
    token = _become_leader(past, log, 1, leader)
    for number, resource in enumerate(past.world.resources.values()):
        index, command = _command(log, 1, number, resource, "lane1")
        if resource.spec.guarantee is not Guarantee.FENCED:
            _dispatch(log, token, resource, index)
        past.call(resource, "execute", token, leader, (_attempt(index, command),))
        _command(log, 1, number + 100, resource, "lane1")
    _everywhere(past, log, 1, leader)


@initial_state("in-doubt", "naked")
def in_doubt(past: Past) -> None:
    """The leader died during a call to a naked resource, and its successor marked the command as in doubt."""
    first, second = past.names[0], past.names[1]
    log = Log()
    token = _become_leader(past, log, 1, first)
    naked = next(each for each in past.world.resources.values() if each.spec.guarantee is Guarantee.NAKED)
    index, command = _command(log, 1, 1, naked, "lane1")
    _dispatch(log, token, naked, index)
    if past.random.random() < 0.5:
        past.call(naked, "execute", token, first, (_attempt(index, command),))
    _command(log, 1, 2, naked, "lane1")
    _command(log, 1, 3, naked)
    _become_leader(past, log, 2, second)
    _everywhere(past, log, 2, second)


@initial_state("retry-waiting")
def retry_waiting(past: Past) -> None:
    """An attempt has failed, and the log schedules a retry for a later time."""
    leader, log = past.names[0], Log()
    token = _become_leader(past, log, 1, leader)
    resource = next(iter(past.world.resources.values()))
    index, _ = _command(log, 1, 1, resource, "lane1")
    _dispatch(log, token, resource, index)
    due_ns = WALL_CLOCK_NS + past.random.randint(1, 6) * SECOND
    log.outbox(1, Outcome(resource.name, token, [OutcomeRow(index, 1, AttemptVerdict.RETRY, b"", "503", due_ns)]))
    _command(log, 1, 2, resource, "lane1")
    _everywhere(past, log, 1, leader)


@initial_state("dead-lane-head")
def dead_lane_head(past: Past) -> None:
    """The first command of a lane is a dead letter, and the following ones have not started."""
    leader, log = past.names[0], Log()
    token = _become_leader(past, log, 1, leader)
    resource = next(iter(past.world.resources.values()))
    index, _ = _command(log, 1, 1, resource, "lane1")
    for number in (2, 3):
        _command(log, 1, number, resource, "lane1")
    _dispatch(log, token, resource, index)
    log.outbox(1, Outcome(resource.name, token, [OutcomeRow(index, 1, AttemptVerdict.DEAD, b"", "gave up", 0)]))
    _everywhere(past, log, 1, leader, back=1)
