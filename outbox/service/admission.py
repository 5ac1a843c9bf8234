"""Refuses new commands for a resource with too many unfinished commands, since every node keeps those in memory.

Only the leader makes this check, before it proposes. Nothing is replicated, so nodes may have different limits.

The due commands, the scheduled ones and those behind scheduled ones each have the limits to themselves, so that work
for later cannot keep out what could run now. A second limit on their sum bounds the memory, because a command changes
its kind when the scheduled command ahead of it ends.
"""

import math
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import chain
from typing import NamedTuple

from ..state.backlog import Backlog
from ..state.backlog_limits import LIMITS_IN_ALL, Limits
from ..state.codec import Command
from ..state.on_end import MACHINE
from ..state.state import OutboxState

UNDEFINED_NAMES_MAX = 1000
"""The most resource names that may have unfinished commands without being defined on the leader.

All such resources together share one set of default limits.
"""
UNDEFINED = ""
DUE_RESERVE = 0.1
"""Due commands may use this share of the limits even if the sum is at its limit."""
_EMPTY = Backlog()


class _Kind(StrEnum):
    """The kinds of command that ``Backlog`` counts, in the words of a refusal."""

    DUE = "unfinished commands"
    SCHEDULED = "scheduled commands"
    BEHIND = "commands behind the scheduled ones"


_KINDS = _DUE, _SCHEDULED, _BEHIND = tuple(_Kind)

_Pool = tuple[str, _Kind]
"""A group of commands that share a limit: a resource name (or :data:`UNDEFINED`), and their kind."""


@dataclass(slots=True)
class _Room:
    """How many more commands and bytes fit under one limit, and how many of them the current frame has taken."""

    commands: int
    payload_bytes: int
    taken: int = 0
    taken_bytes: int = 0
    lanes: set[tuple[str, str]] = field(default_factory=set)
    """The resources and lanes of the scheduled commands among those."""


_Reservation = dict[_Pool, _Room]


class Fed(NamedTuple):
    """A sort of command that a proposal enqueues."""

    resource: str
    effect: str
    is_scheduled: bool
    has_lane: bool


Demand = Mapping[Fed, tuple[int, int]]
"""The commands and bytes that a proposal is expected to enqueue."""


class Admission:
    """Enforces the limits on unfinished commands. ``limits(name)`` is None for a resource that is not defined here."""

    def __init__(
        self, state: OutboxState, limits: Callable[[str], Limits | None], demand_of_endings: Callable[[str], Demand]
    ) -> None:
        self._state = state
        self.limits = limits
        self._proposed: Counter[_Pool] = Counter()
        self._proposed_bytes: Counter[_Pool] = Counter()
        """``_proposed`` and ``_proposed_bytes`` count the commands that were admitted but are not yet applied."""
        self._proposed_lanes: Counter[tuple[str, str]] = Counter()
        """The resources and lanes of the scheduled commands among those."""
        self._reservations: dict[int, _Reservation] = {}
        """The capacity reserved for each frame, by the ``id()`` of the key of its last admitted request.

        The key itself would not be unique, because a client may reuse a request id.
        """
        self.refused: Counter[str] = Counter()
        """The number of commands refused since the node started, by resource or :data:`UNDEFINED`."""
        self.refused_ns: dict[str, int] = {}
        """When each of those last refused a caller. A source's rows do not count, because they only wait."""
        self._demand_of_endings = demand_of_endings
        """What the state machine enqueues when it gets a follow-up of this effect."""
        self._overbooked: set[str] = set()

    def admit(
        self, keys: Sequence[object], commands: list[Command | None], now_ns: int, *, rows: bool = False
    ) -> dict[int, str]:
        """Reserve capacity for a frame's commands until :meth:`release`. Returns the reasons for refusals, by position.

        None in ``commands`` stands for a replay, which needs no capacity. Once a command is refused, the frame's later
        commands in the same lane are refused too. ``rows`` says that the commands come from a source.
        """
        reservation: _Reservation = {}
        refusals: dict[int, str] = {}
        stopped: dict[tuple[str, str], str] = {}
        targets: dict[tuple[str, str], str] = {}
        undefined: set[str] | None = None
        resource, kind, room = None, _DUE, _Room(0, 0)
        lanes: set[tuple[str, str]] = set()
        may_be_behind = False
        for position, command in enumerate(commands):
            if command is None:
                continue
            if command.resource != resource:
                may_be_behind = bool(lanes or self._proposed_lanes or self.backlog(command.resource).scheduled_lanes)
            own_kind = _SCHEDULED if command.not_before_ns > now_ns else _DUE
            if may_be_behind and own_kind is _DUE:
                is_behind = (command.resource, command.lane) in lanes or self.is_behind_scheduled(command)
                own_kind = _BEHIND if is_behind else _DUE
            if command.resource != resource or own_kind is not kind:
                resource, kind = command.resource, own_kind
                name = resource if self.limits(resource) else UNDEFINED
                room = reservation.get((name, kind)) or self._room(name, kind)
                reservation[name, kind] = room
                if name == UNDEFINED:
                    undefined = undefined or set(self._undefined())
                    if len(undefined) < UNDEFINED_NAMES_MAX:
                        undefined.add(resource)
                    elif resource not in undefined:
                        room = _Room(0, 0)
            reason = stopped.get((resource, command.lane)) if stopped else None
            if not reason and self._state.on_end:
                effect = (resource, command.effect)
                reason = targets[effect] = targets[effect] if effect in targets else self._target_reason(effect)
            if not reason and room.taken < room.commands and room.taken_bytes < room.payload_bytes:
                room.taken += 1
                room.taken_bytes += len(command.payload)
                if kind is _SCHEDULED and command.lane:
                    may_be_behind = True
                    lanes.add((resource, command.lane))
                    room.lanes.add((resource, command.lane))
                continue
            refusals[position] = reason = reason or self._reason(resource, kind, room)
            self.refused[name] += 1
            if not rows:
                self.refused_ns[self.full_target((resource, command.effect)) or name] = now_ns
            if command.lane:
                stopped[resource, command.lane] = reason
        return self._reserve(keys, reservation, refusals)

    def is_behind_scheduled(self, command: Command) -> bool:
        """Whether a scheduled command would be ahead of this new one in its lane."""
        resource, lane = command.resource, command.lane
        return lane in self.backlog(resource).scheduled_lanes or (resource, lane) in self._proposed_lanes

    def admit_proposals(self, keys: Sequence[object], demands: Sequence[Demand], now_ns: int) -> dict[int, str]:
        """As :meth:`admit`, for proposals. One passes if each resource that it feeds has any room left."""
        reservation: _Reservation = {}
        refusals: dict[int, str] = {}
        found: dict[Fed, tuple[str, _Room, str]] = {}
        for key in dict.fromkeys(chain.from_iterable(demands)):
            name = key.resource if self.limits(key.resource) else UNDEFINED
            kind = _SCHEDULED if key.is_scheduled else _DUE
            room = reservation.setdefault((name, kind), self._room(name, kind))
            found[key] = name, room, self._target_reason(key[:2]) or self._behind_reason(key)
        for position, demand in enumerate(demands):
            for key in demand:
                name, room, reason = found[key]
                if reason or room.taken >= room.commands or room.taken_bytes >= room.payload_bytes:
                    refusals[position] = reason or self._reason(key[0], _SCHEDULED if key.is_scheduled else _DUE, room)
                    self.refused[name] += 1
                    self.refused_ns[self.full_target(key[:2]) or name] = now_ns
                    if name != UNDEFINED and (key.is_scheduled or self._behind_reason(key)):
                        self._overbooked.add(name)
                    break
            else:
                for key, (commands, payload_bytes) in demand.items():
                    room = found[key][1]
                    room.taken += commands
                    room.taken_bytes += payload_bytes
        return self._reserve(keys, reservation, refusals)

    def _behind_reason(self, fed: Fed) -> str:
        """A proposal's lane is known only once it is applied, so any command with a lane may land behind."""
        if not fed.has_lane or fed.is_scheduled or self._share(fed.resource, _BEHIND) < 1:
            return ""
        return self._reason(fed.resource, _BEHIND, self._room(fed.resource, _BEHIND))

    def overbooked(self) -> list[str]:
        """The resources whose scheduled commands keep proposals out. Unlike a backlog, these may stay for months."""
        self._overbooked = {
            name for name in self._overbooked if max(self.scheduled_share(name), self._share(name, _BEHIND)) >= 1
        }
        return sorted(self._overbooked)

    def _reserve(self, keys: Sequence[object], reservation: _Reservation, refusals: dict[int, str]) -> dict[int, str]:
        last = next((at for at in reversed(range(len(keys))) if at not in refusals), None)
        if last is not None:
            self._reservations[id(keys[last])] = reservation
            self._count(reservation, 1)
        return refusals

    def release(self, keys: Sequence[object]) -> None:
        """Release a frame's reservation when its last command is applied, refused or given up."""
        if keys and (reservation := self._reservations.pop(id(keys[-1]), None)):
            self._count(reservation, -1)

    def backlog(self, name: str) -> Backlog:
        return self._state.backlogs.get(name) or _EMPTY

    def is_half_free(self, name: str) -> bool:
        """Whether there is room for due commands to use another half of the resource's limits."""
        limits, room = self.limits(name) or Limits(), self._due_room(name)
        return 2 * room.commands >= limits.commands and 2 * room.payload_bytes >= limits.payload_bytes

    def room_in_first_half(self, name: str) -> Limits:
        """How many more due commands and bytes would leave half of the resource's limits to other callers."""
        limits, room = self.limits(name) or Limits(), self._due_room(name)
        return Limits(room.commands - limits.commands // 2, room.payload_bytes - limits.payload_bytes // 2)

    def scheduled_share(self, name: str) -> float:
        """The share of its limits that the resource's scheduled commands use."""
        return self._share(name, _SCHEDULED)

    def behind_share(self, name: str, more: int, more_bytes: int) -> float:
        """The share of its limits that the commands behind the resource's scheduled ones would use with some more."""
        return self._share(name, _BEHIND, more, more_bytes)

    def _share(self, name: str, kind: _Kind, more: int = 0, more_bytes: int = 0) -> float:
        limits, (commands, payload_bytes) = self.limits(name) or Limits(), self._used(name, kind)
        return max((commands + more) / limits.commands, (payload_bytes + more_bytes) / limits.payload_bytes)

    def _count(self, reservation: _Reservation, sign: int) -> None:
        for pool, room in reservation.items():
            self._proposed[pool] += sign * room.taken
            self._proposed_bytes[pool] += sign * room.taken_bytes
            for lane in room.lanes:
                self._proposed_lanes[lane] += sign
                if not self._proposed_lanes[lane]:
                    del self._proposed_lanes[lane]

    def full_target(self, effect: tuple[str, str]) -> str:
        """The resource that gets follow-ups of this effect and is at its backlog limit, or "" if there is none.

        Follow-ups are never refused, so the commands that would cause them are refused instead.
        """
        for _ in self._state.on_end:
            if (on_end := self._state.on_end.get(effect)) is None:
                break
            effect = (on_end.resource, on_end.effect)
            beyond = self._demand_of_endings(on_end.effect) if on_end.resource == MACHINE else ()
            for name in (on_end.resource, *(each.resource for each in beyond)):
                room = self._due_room(name)
                if room.commands <= 0 or room.payload_bytes <= 0:
                    return name
        return ""

    def _target_reason(self, effect: tuple[str, str]) -> str:
        name = self.full_target(effect)
        return name and f"its follow-up has no room: {self._reason(name, _DUE, self._due_room(name))}"

    def _due_room(self, name: str) -> _Room:
        return self._room(name if self.limits(name) else UNDEFINED, _DUE)

    def _undefined(self) -> list[str]:
        return [name for name, pending in self._state.pending.items() if pending and not self.limits(name)]

    def _room(self, name: str, kind: _Kind) -> _Room:
        limits, own = self.limits(name) or Limits(), self._used(name, kind)
        if kind is _DUE and name != UNDEFINED and not self.backlog(name).scheduled:
            return _Room(limits.commands - own[0], limits.payload_bytes - own[1])  # The usual case is kept cheap.
        due, scheduled, behind = (own if each is kind else self._used(name, each) for each in _KINDS)
        room = []
        for at, limit in enumerate(limits):
            # Scheduled commands can exceed their limit, as when it is lowered. That must take no room from others.
            in_all = LIMITS_IN_ALL * limit - due[at] - behind[at] - min(scheduled[at], limit)
            reserved = math.ceil(limit * DUE_RESERVE) - due[at] if kind is _DUE else 0
            room.append(min(limit - own[at], max(in_all, reserved)))
        return _Room(room[0], room[1])

    def _used(self, name: str, kind: _Kind) -> tuple[int, int]:
        commands, payload_bytes = self._proposed.get((name, kind), 0), self._proposed_bytes.get((name, kind), 0)
        for each in self._undefined() if name == UNDEFINED else (name,):
            backlog = self.backlog(each)
            if kind is _DUE:
                commands += len(self._state.pending.get(each, ())) - backlog.scheduled - backlog.behind
                payload_bytes += backlog.payload_bytes
            else:
                commands += backlog.scheduled if kind is _SCHEDULED else backlog.behind
                payload_bytes += backlog.scheduled_bytes if kind is _SCHEDULED else backlog.behind_bytes
        for (each, is_scheduled), (count, size) in self._state.unplaced.commands.items():
            if kind is (_SCHEDULED if is_scheduled else _DUE) and (each if self.limits(each) else UNDEFINED) == name:
                commands, payload_bytes = commands + count, payload_bytes + size
        return commands, payload_bytes

    def _reason(self, resource: str, kind: _Kind, room: _Room) -> str:
        limits = self.limits(resource)
        if limits is None:
            return f"the leader has no resource {resource!r}, and too many commands wait for undefined resources"
        limit = f"{limits.payload_bytes:,} bytes (max_pending_size)"
        if room.taken >= room.commands:
            limit = f"{limits.commands:,} (max_pending)"
        return f"the {kind} of resource {resource!r} have reached their limit of {limit}"
