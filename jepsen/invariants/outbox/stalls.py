"""Health reports the work that has not advanced for ``stall_after``, and reports no other work as stalled.

Both halves are judged by the rules of docs/reference/health.md, from a record of the log that no restart, snapshot or
trimmed history shortens. The leader is judged by the part of the log that it has applied, because a follower may be
ahead.
"""

import math
from collections import defaultdict
from collections.abc import Iterator
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple

from ....base.units import MILLISECOND, SECOND
from ....outbox.dispatch.policy import OnDead
from ....outbox.state.command_state import CommandState
from ....outbox.state.record import AT_REST, CommandRecord, HistoryRow
from ....outbox.status import Finding, Severity
from ....raft.core.entry import Entry, EntryKind, Snapshot
from ....raft.node.apply.cluster import SetPause, decode_change
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property
from .waiting import is_idle, rows_first_in_lane
lazy from ...sim.node import SimNode

LOOK_NS = 500 * MILLISECOND
LATE_NS = SECOND
"""How much later than ``stall_after`` a stall may be reported."""
ROW_LATE_NS = 5 * SECOND
"""The same for a row, whose wait begins only when the relay has read it."""
EARLY_SHARE = 50
"""Waits need to be exact only to one part in this many of ``stall_after``."""
FAILING_FROM = 3
ELECTIONS_EXCUSED = 3


class _Ending(NamedTuple):
    entry_index: int
    time_ns: int
    due_ns: int
    lane: str
    position: int
    by_attempt: bool
    was_dead: bool


class _Wait(NamedTuple):
    due_ns: int
    """When the command was submitted, redriven, came due, became the first of its lane, or its last pause ended."""
    attempts: list[int]
    joined_ns: int
    """Since when it has waited for its turn; 0 if it is running, is in its backoff, or keeps failing."""


class StallsAreReported(Property):
    name = "stalls"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._snapshots_ns: dict[str, int] = {}
        """The time of the snapshot that each node's process has loaded."""
        self._judged_index = 0
        """The last entry that the leader has applied."""
        self._forget()
        ledger.world.later(LOOK_NS, self._look)

    def _forget(self) -> None:
        self._seen_index = 0
        self._rows: defaultdict[int, dict[int, HistoryRow]] = defaultdict(dict)
        """The history of each command, by its index and the row's."""
        self._endings: defaultdict[str, list[_Ending]] = defaultdict(list)
        self._resumed: defaultdict[str, dict[int, int]] = defaultdict(lambda: {0: 0})
        """The time at which each pause ended, by resource and log index."""
        self._held: dict[tuple[str, int], int] = {}
        """Since when each due row has been seen in the table, by operation id and the term of an idle leader."""

    def incarnation_began(self, kept_index: int) -> None:
        self._forget()

    def started(self, node: ObservedNode) -> None:
        snapshot = node.node.raft.snapshot
        self._snapshots_ns[node.name] = snapshot.last_time_ns if snapshot else 0
        # An initial state or a restore brings a snapshot whose entries this record has not seen.
        if (machine := node.node.machine).last_applied > self._seen_index:
            rows = [(row.index, each) for each in machine.commands.values() for row in each.history]
            for index, command in sorted(rows, key=itemgetter(0)):
                if index > self._seen_index:
                    self._changed(command, index)
            self._seen_index = machine.last_applied

    def restored(self, node: ObservedNode, snapshot: Snapshot) -> None:
        self._snapshots_ns[node.name] = snapshot.last_time_ns

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        for entry, result in zip(entries, results, strict=True):
            if entry.index <= self._seen_index:
                continue
            self._seen_index = entry.index
            if entry.kind == EntryKind.OUTBOX and type(result) is list:
                for command in result:
                    self._changed(command, entry.index)
            elif entry.kind == EntryKind.CLUSTER and result:
                match decode_change(entry):
                    case SetPause(resource, False):
                        self._resumed[resource][entry.index] = entry.time_ns

    def _changed(self, command: CommandRecord, index: int) -> None:
        history = [row for row in command.history if row.index <= index]
        self._rows[command.index] |= {row.index: row for row in history}
        has_moved = len(history) > 1 and history[-1].index == index and history[-1].state != history[-2].state
        if has_moved and history[-1].state in AT_REST:
            due_ns, by_attempt = _first_due_ns(command), history[-2].state == CommandState.DISPATCHED
            position = command.lane_position if command.lane_position <= index else command.index  # Before a redrive.
            was_dead = history[-2].state == CommandState.DEAD
            ending = _Ending(index, history[-1].time_ns, due_ns, command.lane, position, by_attempt, was_dead)
            self._endings[command.resource].append(ending)

    # -- judging ------------------------------------------------------------------------------------

    def _look(self) -> None:
        world = self.ledger.world
        world.later(LOOK_NS, self._look)
        leader = world.leader()
        if leader is None or not leader.running or leader.effects.acting is None or world.wrong_disks:
            return
        self._judged_index = leader.applier.last_applied
        found = leader.health.findings()
        stalled = {each.name: each for each in found if (each.subject, each.cause) == ("resource", "stalled")}
        for each in stalled.values():
            if (command := leader.machine.by_id.get(each.command)) and (excuse := self._excuse(leader, command)):
                raise self.broken(f"{leader} reports that {each.message}, but {excuse}")
        is_held = leader.directory.identity.is_held
        if is_held and not any((each.cause, each.severity) == ("held", Severity.FAILING) for each in found):
            raise self.broken(f"{leader} is held, and does not report it")
        if is_held or not is_idle(leader):
            self._held.clear()
            return
        limit_ns = leader.effects.now_ns() - world.stall_after_ns - LATE_NS
        for name in leader.machine.pending.keys() - stalled.keys():
            for command in () if _is_paused(leader, name) else _firsts(leader, name):
                if self._last_excused_ns(leader, command) < limit_ns:
                    raise self.broken(f"{command.operation_id!r} has stalled, and {leader} does not report it")
        self._check_rows(leader, found)

    def _wait_of(self, leader: SimNode, command: CommandRecord, now_ns: int) -> _Wait:
        known = self._rows[command.index] | {row.index: row for row in command.history}
        rows = [known[index] for index in sorted(known) if index <= self._judged_index]
        start = max((at + 1 for at, row in enumerate(rows[:-1]) if row.state in AT_REST), default=0)
        dispatches = {row.attempt: row.time_ns for row in reversed(rows[start:]) if row.state == "dispatched"}
        attempts = sorted(dispatches.values())
        in_lane = (each for each in self._endings_of(command.resource) if command.lane and each.lane == command.lane)
        awaited = (each for each in in_lane if not each.was_dead or _dead_blocks(leader, command.resource))
        ahead = (each.time_ns for each in awaited if each.position < command.lane_position)
        due_ns = max(rows[start].time_ns, command.not_before_ns, self._last_resumed(command.resource), *ahead)
        is_its_turn = attempts and (command.state is CommandState.DISPATCHED or command.next_try_ns > now_ns)
        is_in_line = not is_its_turn and len(attempts) < FAILING_FROM
        return _Wait(due_ns, attempts, max(due_ns, command.next_try_ns, *attempts) if is_in_line else 0)

    def _endings_of(self, resource: str) -> Iterator[_Ending]:
        """The latest comes first."""
        return (each for each in reversed(self._endings[resource]) if each.entry_index <= self._judged_index)

    def _last_resumed(self, resource: str) -> int:
        return next(each for index, each in reversed(self._resumed[resource].items()) if index <= self._judged_index)

    def _ended_ns(self, resource: str, due_by_ns: float = math.inf) -> int:
        """When an attempt last ended a command that was due by this time."""
        endings = self._endings_of(resource)
        return next((each.time_ns for each in endings if each.by_attempt and each.due_ns <= due_by_ns), 0)

    def _last_excused_ns(self, leader: SimNode, command: CommandRecord) -> int:
        """The latest time at which the command can be said to have advanced."""
        due_ns, attempts, joined_ns = self._wait_of(leader, command, leader.effects.now_ns())
        if len(attempts) >= FAILING_FROM:
            return max(due_ns, attempts[FAILING_FROM - 1])
        if not joined_ns:
            return max(due_ns, attempts[-1])
        moved_ns = max(joined_ns, self._ended_ns(command.resource, joined_ns), self._snapshots_ns[leader.name])
        return moved_ns + (1 + ELECTIONS_EXCUSED) * _interval_ns(leader, command.resource)

    def _excuse(self, leader: SimNode, command: CommandRecord) -> str:
        """Why the command must not be reported as stalled; empty if it may be."""
        name, now_ns, stall_after_ns = command.resource, leader.effects.now_ns(), self.ledger.world.stall_after_ns
        if _is_paused(leader, name) or command not in _firsts(leader, name):
            return "it is not due"
        grain_ns, snapshot_ns = stall_after_ns // EARLY_SHARE, self._snapshots_ns[leader.name]
        limit_ns = now_ns - stall_after_ns + grain_ns
        due_ns, attempts, joined_ns = self._wait_of(leader, command, now_ns)
        # A snapshot lacks most endings. After a few elections, a command gets no benefit of the doubt for them.
        is_doubted = leader.raft.current_term >= command.term + ELECTIONS_EXCUSED
        if is_doubted and limit_ns < snapshot_ns and self._ended_ns(name, joined_ns or math.inf) <= snapshot_ns:
            return ""
        if due_ns > limit_ns:
            return "it has not been due for that long"
        if self._ended_ns(name) <= limit_ns:
            return ""  # Nothing ends at all.
        if joined_ns and self._ended_ns(name, joined_ns - grain_ns) > limit_ns:
            return "a command ahead of it has ended meanwhile"
        return "its turn came only recently" if attempts and attempts[0] > limit_ns else ""

    def _check_rows(self, leader: SimNode, found: list[Finding]) -> None:
        """A due row stays in the table only while its resource ends commands, or while the strict check fails."""
        world, now_ns, before = self.ledger.world, leader.effects.now_ns(), self._held
        self._held = {}
        if not world.database or world.database.failing or any(each.severity is not Severity.NOTICE for each in found):
            return
        for row in rows_first_in_lane(self.ledger, leader):
            key = row.operation_id, leader.raft.current_term
            seen_ns = self._held[key] = before.get(key, now_ns)
            on_end = world.on_end.get((row.resource, row.effect))
            moved_ns = max(seen_ns, self._ended_ns(row.resource), self._ended_ns(on_end.resource) if on_end else 0)
            if now_ns - moved_ns > world.stall_after_ns + ROW_LATE_NS:
                raise self.broken(f"the row of {row.operation_id!r} waits while nothing ends, and health is silent")


def _first_due_ns(command: CommandRecord) -> int:
    return max(command.submitted_ns, command.not_before_ns)


def _is_paused(leader: SimNode, resource: str) -> bool:
    return resource in leader.applier.cluster.pauses and leader.effects.has_resource(resource)


def _interval_ns(leader: SimNode, resource: str) -> int:
    managed = leader.effects.managed.get(resource)
    return managed.definition.dispatch.interval_ns if managed else 0


def _dead_blocks(leader: SimNode, resource: str) -> bool:
    managed = leader.effects.managed.get(resource)
    return managed is not None and managed.definition.dispatch.on_dead is OnDead.BLOCK


def _firsts(leader: SimNode, resource: str) -> Iterator[CommandRecord]:
    """The unfinished commands that are the first of their lanes, not counting those in doubt."""
    lanes = set()
    for command in sorted(leader.machine.pending[resource].values(), key=attrgetter("lane_position")):
        if command.state not in AT_REST and command.lane not in lanes:
            yield command
            if command.lane:
                lanes.add(command.lane)
