"""Decides which commands of a resource may start next, and in which order. No I/O.

The queue is not replicated. Each new leader rebuilds it from the replicated state, so a failover loses nothing. Two
rules must always hold:

- The commands of a lane start in the order of their lane positions, and at most one batch per lane is running.
  Otherwise a later command could take effect before an earlier one.
- A command is never handed out twice for one attempt, or its effect would run twice.

The second rule needs care, because deadlines and operators change commands while they are queued or in a batch, and may
offer them again. This is harmless because a command that was taken can be neither queued nor taken again until its
batch releases it. Items that have become outdated are not searched for, but skipped when they reach the front.
"""

import heapq
import math
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from itertools import chain, islice
from operator import attrgetter
from typing import NamedTuple

from msgspec import UNSET

from ...state.bookkeeping import HISTORY_ROWS_MAX
from ...state.codec import TIME_NS_MAX, Command
from ...state.command_state import CommandState
from ...state.receipt import was_invalid
from ...state.record import AT_REST, TERMINAL, CommandRecord
from ...state.runs import has_expired, has_kept_its_place
from ...status import BlockedLane, BlockedLanes
from ..scans import drop_outdated
from .held import HeldCommands
from .interruptions import runs_apart
from .unknown_fields import UnknownFields

_COMMITTED = CommandState.COMMITTED
_RETRY_WAIT = CommandState.RETRY_WAIT
_DEAD = CommandState.DEAD
_position = attrgetter("lane_position")

BLOCKED_LANES_SHOWN = 10
BATCH_BYTES_MAX = 16 << 20
"""The most payload bytes in one batch. Payloads are hashed and archived on the node's loop, which must not stall."""
EXAMINED_MAX = 2000
"""The most queue items that one call examines, so that the loop does not stall when many become due at once."""
RECONSIDERED_MAX = 256


class SideLine(NamedTuple):
    """Names a group of ready commands that a circuit breaker treats alike."""

    effect: str
    attempts: int
    """0 for commands that have not failed, and -1 for the command that an operator has retried."""
    failed_after_ns: int | None
    """The time of the effect's last answer, if its breaker is open and the commands have failed since then."""
    apart: bool = False
    """Whether the commands run apart (see ``interruptions``)."""


class DispatchQueue:
    """Commands in dispatch order.

    A batch takes consecutive commands from a lane, or with ``one_per_lane`` only the first. The lane is then busy until
    :meth:`release_lane`. A lane is blocked while its head is in doubt, is withheld, has an unknown or unusable
    effect or is past its deadline, and, with ``dead_blocks``, while a dead letter is ahead of it.
    """

    def __init__(self, known_effects: frozenset[str], *, dead_blocks: bool = False, one_per_lane: bool = False) -> None:
        self._one_per_lane = one_per_lane
        self._known_effects = self._usable_effects = known_effects
        self.held = HeldCommands()
        """The commands that could start if their effect were usable. :meth:`release_held` queues them again."""
        self.unknown_fields = UnknownFields()
        self.dead_blocks = dead_blocks
        self._now_ns = 0
        """The latest cluster time passed to :meth:`wake`."""
        self._latest_ns = 0
        self._overdue: list[tuple[int, int, CommandRecord | str]] = []
        """A heap of (deadline, tie-breaker, command or lane), for the deadlines that only ``_latest_ns`` has passed."""
        self._ready: OrderedDict[CommandRecord | str, None] = OrderedDict()
        """The main line. It holds what can start now, in order: commands that have no lane, and the names of lanes
        whose first command is ready.
        """
        self._retries: OrderedDict[CommandRecord | str, None] = OrderedDict()
        """The same for commands that are tried again. The two lines take turns, so a retry waits for no backlog of new
        commands, during which its idempotency key could expire, and new commands wait for no backlog of retries.
        """
        self._retry_is_next = True
        self.side_lines: dict[SideLine, OrderedDict[CommandRecord | str, None]] = {}
        """The items that :meth:`take` has moved out of the main line. The line that was served last comes last."""
        self.apart: set[CommandRecord] = set()
        """The queued and running commands that run apart. A lane's command is added when it becomes the first."""
        self._taken: set[CommandRecord] = set()
        """The commands that :meth:`take` has returned and that have not been passed to :meth:`release` yet."""
        self._lanes: dict[str, deque[CommandRecord]] = {}
        self._unsorted: set[str] = set()
        """Lanes to which a dead letter has returned. Only their first command is in its place, until they run."""
        self._busy: set[str] = set()
        self._waiting: list[tuple[int, int, int, CommandRecord | str]] = []
        """A heap of (due time, lane position, tie-breaker, command or lane). Each item is checked again when it is due.
        """
        self._scheduled: list[tuple[int, tuple[int, int, int, CommandRecord | str]]] = []
        """A heap of (not-before time, item for ``_waiting``), for the not-before times after ``_cleared_ns``."""
        self._cleared_ns = 0
        """The time up to which the sources have been read for cancellations. It is never ahead of ``_now_ns``."""
        self._undefined: list[tuple[int, int, CommandRecord]] = []
        """A heap of (not-before time, index, command), for the commands whose effect is unknown."""
        self._waited = 0
        self.may_collect = 0
        """How many more commands the dispatcher may wait for in order to fill the next batch.

        It is 0 if the batch should start at once: commands are left over, a retry is due, or a command has a deadline.
        """
        self._blocked_lanes: set[str] = set()
        """Lanes that cannot continue until an operator or an entry changes a command."""
        self._retrying: dict[str, CommandRecord] = {}
        """The first command of each lane that is held up by a retry, whether the retry is waiting or running."""
        self._dead: dict[str, dict[int, CommandRecord]] = {}
        """Dead letters by lane and index. Empty unless dead letters block their lanes."""
        self.withholds: Callable[[CommandRecord], object] | None = None
        """Says whether a command must not start: it is being cancelled, or the log or a database has gone back."""
        self.withheld: OrderedDict[CommandRecord, None] = OrderedDict()
        """The commands for which it has said so. :meth:`reconsider` queues them again."""

    def reconsider(self) -> bool:
        """Examine some of the withheld commands. Returns whether any is withheld no longer."""
        before = len(self.withheld)
        for _ in range(min(before, RECONSIDERED_MAX)):
            command, _ = self.withheld.popitem(last=False)
            if self.startable(command):
                self.changed(command)
        return len(self.withheld) < before

    def hold_effects(self, unusable: Iterable[str]) -> None:
        """From now on, start the commands of all known effects but these."""
        self._usable_effects = self._known_effects.difference(unusable)

    def release_held(self) -> bool:
        """Queue some of the held commands whose effect has become usable. Returns whether there were any."""
        commands = self.held.take(self._usable_effects)
        for command in filter(self.startable, commands):
            self.changed(command)
        return bool(commands)

    def unpark(self, commands: Iterable[CommandRecord]) -> None:
        """Queue the commands that :attr:`unknown_fields` has released."""
        for command in commands:
            self.changed(command)

    def startable(self, command: CommandRecord) -> bool:
        state = command.state
        if not (state is _COMMITTED or state is _RETRY_WAIT):
            return False
        if command.effect not in self._usable_effects:
            if command.effect in self._known_effects:
                self.held.add(command)
            return False
        if self.withholds and self.withholds(command):
            self.withheld[command] = None
            return False
        if command.error and self.unknown_fields.is_parked(command):
            return False
        return not command.deadline_ns or command.deadline_ns > self._now_ns

    def offer(self, command: CommandRecord) -> None:
        """Add an unfinished command. The commands of one lane must be offered in the order of their lane positions."""
        self.may_collect = 0 if command.deadline_ns else self.may_collect - 1
        if command in self._taken:
            return
        if command.effect not in self._known_effects:
            heapq.heappush(self._undefined, (command.not_before_ns, command.index, command))
        name = command.lane
        if not name:
            if self.startable(command):
                self._enter(command, command)
            return
        lane = self._lanes.get(name)
        if lane is None:
            lane = self._lanes[name] = deque()
        lane.append(command)
        if len(lane) == 1 and name not in self._busy:
            self._enter_lane(name)

    def _enter(self, command: CommandRecord, item: CommandRecord | str) -> None:
        if command.attempt and runs_apart(command):
            self.apart.add(command)
        if command.next_try_ns or command.not_before_ns:
            self._waited += 1
            waiting = (due_of(command), command.lane_position, self._waited, item)
            if command.not_before_ns > self._cleared_ns:
                heapq.heappush(self._scheduled, (command.not_before_ns, waiting))
                drop_outdated(self._scheduled, self._waited, lambda each: self._has_left(each[1][3], each[1][1]))
            else:
                heapq.heappush(self._waiting, waiting)
        elif command.attempt and _is_retry(command):
            self._retries[item] = None
        else:
            self._ready[item] = None

    def _has_left(self, item: CommandRecord | str, place: int) -> bool:
        """Whether the command at this lane position has ended. A lane is entered again when it loses its first one."""
        return self._arrival(item)[1] != place if isinstance(item, str) else item.state in TERMINAL

    def _enter_lane(self, name: str) -> None:
        """Mark an idle lane as ready, waiting or blocked, or remove it if it is empty."""
        if name in self._unsorted and self._lanes[name] and self._lanes[name][0].state in TERMINAL:
            self._sort(name)
        lane = self._lanes[name]
        # The lane's first command may have finished without this queue, for example when a deposed leader's success was
        # recorded late.
        while lane and lane[0].state in TERMINAL:
            lane.popleft()
        if self._retrying:
            self._retrying.pop(name, None)
        if not lane:
            del self._lanes[name]
            self._unsorted.discard(name)
        elif self.startable(lane[0]) and not (name in self._dead and self.dead_ahead(lane[0])):
            self._enter(lane[0], name)
            if lane[0].error:
                self._retrying[name] = lane[0]
        else:
            self._blocked_lanes.add(name)

    def _sort(self, name: str) -> None:
        """Put a lane in order. A command that has died in the middle of its lane may be in it twice."""
        self._lanes[name] = deque(sorted(dict.fromkeys(self._lanes[name]), key=_position))

    # -- external changes --------------------------------------------------------------------------

    def changed(self, command: CommandRecord) -> None:
        """Check a command's lane again, after the command finished or became startable while it was not
        running here.
        """
        if command.state in TERMINAL:
            self.apart.discard(command)
        if command.state in AT_REST:
            self.unpark(self.unknown_fields.forget(command))
        name = command.lane
        if not name:
            # The command's due time may have changed, and then its item in the heap is no longer valid.
            if self.startable(command):
                self.offer(command)
            return
        if command.state is _DEAD:
            self.died(command)
        elif name in self._dead:
            self._unblock(command)
        waits = name in self._lanes and name not in self._busy
        if waits and (name in self._blocked_lanes or self._lanes[name][0].state in TERMINAL):
            self._blocked_lanes.discard(name)
            self._enter_lane(name)

    def died(self, command: CommandRecord) -> None:
        """Register a dead letter. One that has expired without being applied frees its lane."""
        if self.dead_blocks and command.lane and not has_expired(command):
            self._dead.setdefault(command.lane, {})[command.index] = command

    def redriven(self, command: CommandRecord, *, offer: bool = True) -> None:
        """Put a redriven command at its lane position.

        ``offer`` is false while the queue is being filled. A command at a new position is then left to the filling.
        """
        if command.lane in self._dead:
            self._unblock(command)
        if command.lane and has_kept_its_place(command):
            self._put_back(command)
            return
        lane = self._lanes.get(command.lane)
        if lane is not None and _is_still_in(lane, command):
            # The command became dead while it waited in a blocked lane, so it is still queued at its old position.
            lane.remove(command)
        if command.lane in self._blocked_lanes:
            self._blocked_lanes.discard(command.lane)
            self._enter_lane(command.lane)
        if offer:
            self.offer(command)

    def _put_back(self, command: CommandRecord) -> None:
        if command in self._taken:
            return
        name = command.lane
        lane = self._lanes.setdefault(name, deque())
        lane.insert(0 if lane and command.lane_position < lane[0].lane_position else len(lane), command)
        self._unsorted.add(name)  # Sorting it after each of many redrives would take quadratic time.
        if name not in self._busy and (lane[0] is command or name in self._blocked_lanes):
            self._blocked_lanes.discard(name)
            self._enter_lane(name)

    def retried(self, command: CommandRecord) -> None:
        """Queue a command again because an operator asked for an immediate retry. Its old heap item can stay."""
        if self.unknown_fields.is_parked(command):
            self.unpark([*self.unknown_fields.forget(command), command])
            return
        name = command.lane
        if not name:
            self.offer(command)
        elif name not in self._busy and name not in self._blocked_lanes and self._head(name) is command:
            self._enter_lane(name)

    def _unblock(self, command: CommandRecord) -> None:
        letters = self._dead[command.lane]
        letters.pop(command.index, None)
        if not letters:
            del self._dead[command.lane]

    def dead_ahead(self, command: CommandRecord) -> CommandRecord | None:
        """A dead letter that blocks the command. One that has expired further back in the lane does not."""
        letters = self._dead.get(command.lane, {}).values()
        return next((each for each in letters if each.lane_position < command.lane_position), None)

    @property
    def has_blocked_lanes(self) -> bool:
        """Whether any lane is blocked or held up by a retry, including empty lanes with a dead letter."""
        return bool(self._blocked_lanes or self._retrying or self._dead)

    def blocked_lanes(self) -> BlockedLanes:
        """The number of blocked lanes and a sample of them, in constant time. Lanes that need an
        operator come first.
        """
        names = chain(sorted(islice(self._blocked_lanes, BLOCKED_LANES_SHOWN)), self._retrying)
        return BlockedLanes(
            count=len(self._blocked_lanes) + len(self._retrying),
            lanes=[self._describe(name) for name in islice(names, BLOCKED_LANES_SHOWN)],
        )

    def undefined_effect(self, now_ns: int) -> str:
        """An unknown effect that a due command waits for; empty if there is none."""
        while self._undefined and self._undefined[0][2].state in TERMINAL:
            heapq.heappop(self._undefined)
        return self._undefined[0][2].effect if self._undefined and self._undefined[0][0] <= now_ns else ""

    def oldest_withheld(self, now_ns: int) -> CommandRecord | None:
        """The oldest command that is due but withheld. The search is bounded."""
        waiting = (each for each in islice(self.withheld, EXAMINED_MAX) if each.state in (_COMMITTED, _RETRY_WAIT))
        oldest = min((each for each in waiting if due_of(each) <= now_ns), key=lambda each: each.index, default=None)
        return oldest if oldest and self.withholds and self.withholds(oldest) else None

    def obstacle(self, failing_since_ns: int, now_ns: int) -> CommandRecord | None:
        """A command that keeps a due command of its lane waiting, because it is blocked or has been failing since
        ``failing_since_ns`` or longer. The search is bounded.
        """
        for name in islice(chain(self._retrying, sorted(islice(self._blocked_lanes, EXAMINED_MAX))), EXAMINED_MAX):
            head = self._retrying.get(name) or self.dead_ahead(self._lanes[name][0]) or self._lanes[name][0]
            behind = next((each for each in self._lanes[name] if each is not head and each.state not in TERMINAL), None)
            is_lasting = name in self._blocked_lanes or head.history[1].time_ns <= failing_since_ns
            if behind and behind.not_before_ns <= now_ns and is_lasting:
                return head
        return None

    def _describe(self, name: str) -> BlockedLane:
        lane = self._lanes[name]
        if name not in self._retrying and (letter := self.dead_ahead(lane[0])):
            head, reason = letter, "dead"
        elif name in self._retrying:
            # A cancellation may have put this command in doubt while it waited for its retry.
            head = self._retrying[name]
            reason = head.state.value if head.state is CommandState.IN_DOUBT else "retrying"
        elif lane[0] in self.withheld or self.unknown_fields.is_parked(lane[0]):
            head, reason = lane[0], "held"
        elif lane[0].effect not in self._known_effects:
            head, reason = lane[0], "unknown-effect"
        elif lane[0].effect not in self._usable_effects and lane[0].state in (_COMMITTED, _RETRY_WAIT):
            head, reason = lane[0], "unusable"
        else:
            head = lane[0]
            reason = "expired" if head.state in (_COMMITTED, _RETRY_WAIT) else head.state.value
        waiting = len(lane) - (bool(lane) and lane[0] is head)
        flags = bool(head.cancel_ns) or UNSET, was_invalid(head.receipt) or UNSET
        return BlockedLane(name, reason, head.operation_id, head.effect, head.attempt, head.error, waiting, *flags)

    # -- taking -----------------------------------------------------------------------------------

    def take(
        self,
        limit: int,
        line_of: Callable[[CommandRecord], SideLine | None] | None = None,
        line: SideLine | None = None,
        *,
        newest: bool = False,
    ) -> list[CommandRecord]:
        """Up to ``limit`` commands to dispatch now, from the side line ``line``, or else from the main line and the
        retries in turn. Their lanes are busy until released.

        A command for which ``line_of`` names another side line is moved there instead.
        """
        if line:
            return self._take_from(self.side_lines.pop(line), limit, line_of, line, newest)
        if not self._retries:
            self._retry_is_next = True
            return self._take_from(self._ready, limit, line_of)
        first, second = (self._retries, self._ready) if self._retry_is_next else (self._ready, self._retries)
        for own, other in ((first, second), (second, first)):
            if batch := self._take_from(own, limit, line_of):
                self._retry_is_next = own is self._ready
                for command in batch:
                    other.pop(command, None)  # It may have an outdated item there.
                break
        if self.has_ready:
            self.may_collect = 0
        return batch

    def _take_from(
        self,
        ready: OrderedDict[CommandRecord | str, None],
        limit: int,
        line_of: Callable[[CommandRecord], SideLine | None] | None,
        line: SideLine | None = None,
        newest: bool = False,
    ) -> list[CommandRecord]:
        batch: list[CommandRecord] = []
        room = BATCH_BYTES_MAX
        if newest:
            # A lane comes to the end of the line again with each of its commands, so the last item may be an old one.
            ready.move_to_end(max(islice(reversed(ready), EXAMINED_MAX), key=self._arrival))
        for _ in range(limit + EXAMINED_MAX):
            if not ready or len(batch) >= limit or room <= 0:
                break
            item, _ = ready.popitem(newest)
            if line_of:
                head = self._head(item)
                if head is None or head in self._taken:
                    continue  # The item was in two lines, and has been taken from the other.
                self._ready.pop(item, None)
                self._retries.pop(item, None)
                if (other := line_of(head)) and other != line:
                    self.side_lines.setdefault(other, OrderedDict())[item] = None
                    continue
            if isinstance(item, CommandRecord):
                if self._may_start(item):
                    batch.append(item)
                    room -= len(item.payload)
                else:
                    self._set_aside_if_overdue(item)
                continue
            if item not in self._lanes or item in self._busy or item in self._blocked_lanes:
                continue  # The lane has changed since it was queued.
            if item in self._unsorted:
                self._unsorted.remove(item)
                self._sort(item)
            lane = self._lanes[item]
            end = min(map(_position, self._dead[item].values())) if item in self._dead else math.inf
            if not self._may_start(lane[0]) or lane[0].lane_position > end:
                # The lane's first command can no longer start, so decide again whether the lane waits or is blocked.
                if not self._set_aside_if_overdue(item):
                    self._enter_lane(item)
                continue
            self._busy.add(item)
            batch.append(lane.popleft())
            room -= len(batch[-1].payload)
            while lane and len(batch) < limit and lane[0].state is _COMMITTED and self._may_start(lane[0]):
                is_full = room <= 0 or self._one_per_lane or lane[0].lane_position > end
                if is_full or (line_of and line_of(lane[0]) not in (None, line)):
                    break
                batch.append(lane.popleft())
                room -= len(batch[-1].payload)
        self._taken.update(batch)
        if line and ready:
            self.side_lines[line] = ready
        backlog = ready or line or len(batch) >= limit or any(self._lanes.get(each.lane) for each in batch if each.lane)
        self.may_collect = 0 if backlog else limit
        return batch

    @property
    def is_open(self) -> bool:
        """Whether no command is waiting for a call, so that a new one would be the next."""
        return not (self._ready or self._retries or self.side_lines or self.apart)

    def has_way_for(self, command: Command) -> bool:
        """Whether the effect of a new command can run, and its lane is empty."""
        return command.effect in self._usable_effects and not (
            command.lane in self._lanes or command.lane in self._dead
        )

    def hand_out(self, command: CommandRecord) -> None:
        """Count a command as taken although it was never offered. :meth:`has_way_for` must have allowed it."""
        self._taken.add(command)
        if command.lane:
            self._lanes[command.lane] = deque()
            self._busy.add(command.lane)

    def longest_due(self, lines: Iterable[SideLine]) -> SideLine:
        """Move the item that has been due longest to the front of its line, and return that line."""
        items = ((line, item) for line in lines for item in islice(self.side_lines[line], EXAMINED_MAX))
        line, item = min(items, key=lambda each: self._due_since_ns(each[1]))
        self.side_lines[line].move_to_end(item, last=False)
        return line

    def _due_since_ns(self, item: CommandRecord | str) -> int:
        head = self._head(item)
        if head is None or head in self._taken or not self._may_start(head):
            return TIME_NS_MAX  # The item is outdated.
        return head.next_try_ns or head.history[-1].time_ns

    def _head(self, item: CommandRecord | str) -> CommandRecord | None:
        waiting = self._lanes.get(item) if isinstance(item, str) else (item,)
        return waiting[0] if waiting else None

    def _arrival(self, item: CommandRecord | str) -> tuple[int, int]:
        """Orders the items by when their command was submitted, came due or was redriven."""
        if (head := self._head(item)) is None:
            return 0, 0
        placed_ns = head.submitted_ns if head.lane_position == head.index else head.history[-1].time_ns
        return max(placed_ns, head.not_before_ns), head.lane_position

    def waiting_in(self, lane: str) -> Iterable[CommandRecord]:
        """The lane's commands that are not taken, including those that have ended while they waited."""
        return self._lanes.get(lane, ())

    def is_taken(self, command: CommandRecord) -> bool:
        return command in self._taken

    def behind(self, command: CommandRecord) -> str:
        """What the command waits for in its lane; empty if nothing is ahead of it."""
        name = command.lane
        if not name or command in self._taken:
            return ""
        if letter := self.dead_ahead(command):
            return f"the dead letter {letter.operation_id!r}"
        if name in self._busy:
            return "a running attempt"
        head = self._head(name)
        return "" if head is None or head is command else f"{head.operation_id!r} ({head.state})"

    def _may_start(self, command: CommandRecord) -> bool:
        is_due = command.next_try_ns <= self._now_ns and command.not_before_ns <= self._cleared_ns
        return is_due and self.startable(command) and not 0 < command.deadline_ns <= self._latest_ns

    def _set_aside_if_overdue(self, item: CommandRecord | str) -> bool:
        head = self._head(item)
        if head is None or not self._now_ns < head.deadline_ns <= self._latest_ns or not self.startable(head):
            return False
        self._waited += 1
        heapq.heappush(self._overdue, (head.deadline_ns, self._waited, item))
        return True

    def set_latest_time(self, latest_ns: int) -> None:
        """Start no command whose deadline has passed at this time, which may be ahead of cluster time.

        Such a command waits until cluster time expires it, or until this time goes back because a clock was wrong.
        """
        while self._overdue and (latest_ns < self._latest_ns or self._overdue[0][0] <= self._now_ns):
            if (item := heapq.heappop(self._overdue)[2]) not in self._taken:
                self._ready[item] = None
        self._latest_ns = latest_ns

    def awaits_clearance(self, command: CommandRecord) -> bool:
        return self._cleared_ns < command.not_before_ns <= self._now_ns

    def release(self, batch: list[CommandRecord], *, lanes_released: bool = False) -> None:
        """Release a finished batch, and queue its unfinished commands again.

        ``lanes_released`` means that all the batch's commands succeeded, and that their lanes were released already.
        """
        self._taken.difference_update(batch)
        self.apart.difference_update(batch[:1])
        lanes: dict[str, list[CommandRecord]] = {}
        for command in () if lanes_released else batch:
            if command.state is _DEAD:
                self.died(command)
            unfinished = [] if command.state in TERMINAL else [command]
            if command.lane:
                lanes.setdefault(command.lane, []).extend(unfinished)
            elif unfinished:
                self.offer(command)
        for name, returned in lanes.items():
            self.release_lane(name, returned)

    def release_lane(self, name: str, returned: list[CommandRecord]) -> None:
        """Let a busy lane continue. ``returned`` lists the batch's unfinished commands, which go back to the lane's
        front.
        """
        self._busy.discard(name)
        self._lanes[name].extendleft(reversed(returned))
        if any(each.lane_position != each.index for each in returned):
            self._sort(name)  # The command may have been redriven while it was in the batch.
        self._enter_lane(name)

    def wake(self, cluster_time_ns: int, cleared_ns: int = TIME_NS_MAX) -> None:
        """Move due items to the ready queue. If there are too many, :meth:`next_wake_ns` stays in the past."""
        if cluster_time_ns > self._now_ns:
            self._now_ns = cluster_time_ns
        self._cleared_ns = max(self._cleared_ns, min(cleared_ns, self._now_ns))
        for _ in range(EXAMINED_MAX):
            if not self._scheduled or self._scheduled[0][0] > self._cleared_ns:
                break
            heapq.heappush(self._waiting, heapq.heappop(self._scheduled)[1])
        for _ in range(EXAMINED_MAX):
            if not self._waiting or self._waiting[0][0] > cluster_time_ns:
                break
            due_ns, place, _, item = heapq.heappop(self._waiting)
            if isinstance(item, str) or (
                (item.lane_position, due_of(item)) == (place, due_ns) and item not in self._taken
            ):
                head = self._head(item)
                (self._retries if head and _is_retry(head) else self._ready)[item] = None
                self.may_collect = 0

    def next_wake_ns(self) -> int:
        """The cluster time at which the next waiting command may start; 0 if no command waits."""
        waiting_ns = self._waiting[0][0] if self._waiting else 0
        if not self._scheduled or self.uncleared_ns:  # An uncleared command waits for a read, and not for a time.
            return waiting_ns
        return min(self._scheduled[0][0], waiting_ns or TIME_NS_MAX)

    @property
    def uncleared_ns(self) -> int:
        """The earliest not-before time that has been reached but not cleared; 0 if there is none."""
        first_ns = self._scheduled[0][0] if self._scheduled else 0
        return first_ns if self._cleared_ns < first_ns <= self._now_ns else 0

    @property
    def is_empty(self) -> bool:
        return not (
            self._ready or self._retries or self._waiting or self._scheduled or self.side_lines or self._overdue
        )

    @property
    def has_ready(self) -> bool:
        return bool(self._ready or self._retries)


def _is_retry(command: CommandRecord) -> bool:
    return bool(command.attempt and (command.next_try_ns or command.failures or command.maybe_applied))


def _is_still_in(lane: deque[CommandRecord], redriven: CommandRecord) -> bool:
    """Whether a redriven command is still queued at its old position in the lane.

    The search stops once it has passed that position. Otherwise many redrives would take quadratic time.
    """
    new = redriven.lane_position
    placings = (row.index for row in redriven.rows if row.state == _COMMITTED and row.index < new)
    old_at_most = max(placings, default=new) if len(redriven.rows) < HISTORY_ROWS_MAX else new
    for each in lane:
        # A position above ``new`` does not end the search: that command may be redriven and still at its old place too.
        if each is redriven or old_at_most < each.lane_position < new:
            return each is redriven
    return False


def due_of(command: CommandRecord) -> int:
    """The earliest cluster time at which the command may start, or 0."""
    return command.next_try_ns if command.next_try_ns > command.not_before_ns else command.not_before_ns
