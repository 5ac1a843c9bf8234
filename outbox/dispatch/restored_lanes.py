"""Keeps the order of lanes after a restore, at resources that can be queried.

The earlier incarnation may have given up a command and gone on with its lane. A resource remembers only successes, so
it would now apply that command, after the later ones. Before a lane starts again, the leader therefore asks about its
inherited commands, from the last to the first. One that lies before an applied command, and is not known to be applied
itself, was *passed*. It is not executed, but goes in doubt.

Nothing here is replicated. The commands behind a passed one wait for it, so the next leader finds the same evidence.
"""

from collections import defaultdict, deque
from dataclasses import dataclass
from functools import partial
from operator import attrgetter

from ...base.token import FencingToken
from ...base.units import SECOND
from ..resource import QueryResult, QueryStatus
from ..state.causes import Cause
from ..state.command_state import CommandState
from ..state.record import CommandRecord
from ..state.uncertainty import incarnation_start
from .choosing.queue import DispatchQueue
from .context import EffectsContext
from .in_doubt import ASK_AGAIN_S, InDoubtResolver

_position = attrgetter("lane_position")


def was_passed(command: CommandRecord) -> bool:
    """Whether the command's history shows that its lane has gone on without it. It cannot run at its old position."""
    return command.has_had(Cause.PASSED, Cause.SUPERSEDED, Cause.LANE_MOVED, after=command.lane_position)


@dataclass(slots=True)
class _Lane:
    taken: list[CommandRecord]
    """The commands that were taken from the queue. The lane stays busy until they are released."""
    unasked: list[CommandRecord]
    since_ns: int
    has_moved_on: bool = False
    """Whether a command behind all of ``unasked`` was applied."""
    failed_ns: int = 0


class RestoredLanes:
    """Makes one query at a time. A lane whose query fails waits, and the others go on."""

    def __init__(
        self,
        context: EffectsContext,
        resource: str,
        token: FencingToken,
        queue: DispatchQueue,
        resolver: InDoubtResolver,
    ) -> None:
        self._loop, self._queue, self._resolver = context.node_loop, queue, resolver
        self._start = incarnation_start(context.machine, *token, self._loop.cluster_time_ns())
        self._seen: set[str] = set()
        self._waiting: dict[str, _Lane] = {}
        self._settled = defaultdict[str, list[CommandRecord]](list)
        """Recent successes by lane. A query may have settled a cancelled or expired command ahead of its turn."""
        for each in context.machine.ended:
            if each.resource == resource and each.state is CommandState.SUCCEEDED and self._is_inherited(each):
                self._settled[each.lane].append(each)
        self._to_ask, self._to_repeat = deque[_Lane](), deque[_Lane]()
        self._asking = False
        self.passed: set[int] = set()
        """The lane positions of the passed commands. A redrive gives such a command a new position."""

    def is_waiting(self, lane: str) -> bool:
        return lane in self._waiting

    def waiting_since(self, time_ns: int) -> str:
        """A lane that has waited for queries since this time or longer; empty if there is none."""
        name = next(iter(self._waiting), "")
        return name if name and self._waiting[name].since_ns <= time_ns else ""

    def admit(self, commands: list[CommandRecord]) -> list[CommandRecord]:
        """Of the commands that were taken from the queue, return those that may start, and keep the others."""
        for name in [each.lane for each in commands if each.lane and self._is_inherited(each)]:
            if name not in self._seen:
                taken = [each for each in commands if each.lane == name]
                settled = [each for each in self._settled.pop(name, ()) if _position(each) > _position(taken[0])]
                inherited = filter(self._is_inherited, (*taken, *self._queue.waiting_in(name), *settled))
                lane = _Lane(taken, sorted(inherited, key=_position), self._loop.cluster_time_ns())
                self._seen.add(name)
                if len(lane.unasked) > 1:
                    self._waiting[name] = lane
                    self._to_ask.append(lane)
        return [each for each in commands if not self.is_waiting(each.lane)]

    def _is_inherited(self, command: CommandRecord) -> bool:
        """Whether the command was due before the restore. One from a source's kept rows has only its mark to show."""
        in_backup = command.term < self._start.term and command.not_before_ns <= self._start.time_ns
        return in_backup or command.has_had(Cause.UNRECORDED)

    def pump(self) -> None:
        if self._to_repeat and self._to_repeat[0].failed_ns + ASK_AGAIN_S * SECOND <= self._loop.cluster_time_ns():
            self._to_ask.append(self._to_repeat.popleft())
        if self._to_ask and not self._asking and self._resolver.can_ask:
            self._asking, lane = True, self._to_ask.popleft()
            self._resolver.ask(lane.unasked[-1], partial(self._heard, lane))

    def _heard(self, lane: _Lane, answer: QueryResult | None) -> None:
        self._asking = False
        self._loop.wake()
        if lane.unasked[-1].state is CommandState.SUCCEEDED:  # An operator may have resolved it.
            answer = QueryResult(QueryStatus.APPLIED)
        elif answer is None and lane.unasked[-1].finished_ns:  # Ending a command frees a lane from its broken query.
            answer = QueryResult(QueryStatus.UNKNOWN)
        if answer is None:
            lane.failed_ns = self._loop.cluster_time_ns()
            self._to_repeat.append(lane)
            return
        command = lane.unasked.pop()
        if answer.found is QueryStatus.APPLIED:
            lane.has_moved_on = True
        elif lane.has_moved_on:
            self.passed.add(command.lane_position)
        if len(lane.unasked) > (0 if lane.has_moved_on else 1):
            self._to_ask.append(lane)
        else:
            del self._waiting[command.lane]
            self._queue.release(lane.taken)
