"""Refuses new commands for a resource with too many unfinished commands, since every node keeps those in memory.

Only the leader makes this check, before it proposes. Nothing is replicated, so nodes may have different limits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain

from ..state.backlog import Backlog
from ..state.backlog_limits import Limits
from ..state.codec import Command
from ..state.on_end import MACHINE
from ..state.state import OutboxState

UNDEFINED_NAMES_MAX = 1000
"""The most resource names that may have unfinished commands without being defined on the leader.

All such resources together share one set of default limits.
"""
UNDEFINED = ""

_Pool = tuple[str, bool]
"""A group of commands that share a limit.

It consists of a resource name (or :data:`UNDEFINED`) and whether the commands are scheduled for later.
"""


@dataclass(slots=True)
class _Room:
    """How many more commands and bytes fit under one limit, and how many of them the current frame has taken."""

    commands: int
    payload_bytes: int
    taken: int = 0
    taken_bytes: int = 0


_Reservation = dict[_Pool, _Room]

Demand = Mapping[tuple[str, str, bool], tuple[int, int]]
"""The commands and bytes that a proposal is expected to enqueue, by resource, effect and whether they are scheduled."""


class Admission:
    """Enforces the limits on unfinished commands. ``limits(name)`` is None for a resource that is not defined here."""

    def __init__(self, state: OutboxState, limits: Callable[[str], Limits | None]) -> None:
        self._state = state
        self._limits = limits
        self._proposed: Counter[_Pool] = Counter()
        self._proposed_bytes: Counter[_Pool] = Counter()
        """``_proposed`` and ``_proposed_bytes`` count the commands that were admitted but are not yet applied."""
        self._reservations: dict[int, _Reservation] = {}
        """The capacity reserved for each frame, by the ``id()`` of the key of its last admitted request.

        The key itself would not be unique, because a client may reuse a request id.
        """
        self.refused: Counter[str] = Counter()
        """The number of commands refused since the node started, by resource or :data:`UNDEFINED`."""
        self.demand_of_endings: Callable[[str], Demand] = lambda effect: {}
        """What the state machine enqueues when it gets a follow-up of this effect."""
        self._overbooked: set[str] = set()

    def admit(self, keys: Sequence[object], commands: list[Command | None], now_ns: int) -> dict[int, str]:
        """Reserve capacity for a frame's commands until :meth:`release`. Returns the reasons for refusals, by position.

        None in ``commands`` stands for a replay, which needs no capacity. Once a command is refused, the frame's later
        commands in the same lane are refused too.
        """
        reservation: _Reservation = {}
        refusals: dict[int, str] = {}
        stopped: dict[tuple[str, str], str] = {}
        targets: dict[tuple[str, str], str] = {}
        undefined: set[str] | None = None
        resource, scheduled, room = None, False, _Room(0, 0)
        for position, command in enumerate(commands):
            if command is None:
                continue
            if command.resource != resource or (command.not_before_ns > now_ns) is not scheduled:
                resource, scheduled = command.resource, command.not_before_ns > now_ns
                name = resource if self._limits(resource) else UNDEFINED
                room = reservation.get((name, scheduled)) or self._room(name, scheduled)
                reservation[name, scheduled] = room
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
                continue
            refusals[position] = reason = reason or self._reason(resource, scheduled, room)
            self.refused[name] += 1
            if command.lane:
                stopped[resource, command.lane] = reason
        return self._reserve(keys, reservation, refusals)

    def admit_proposals(self, keys: Sequence[object], demands: Sequence[Demand]) -> dict[int, str]:
        """As :meth:`admit`, for proposals. One passes if each resource that it feeds has any room left."""
        reservation: _Reservation = {}
        refusals: dict[int, str] = {}
        found: dict[tuple[str, str, bool], tuple[str, _Room, str]] = {}
        for key in dict.fromkeys(chain.from_iterable(demands)):
            name, scheduled = key[0] if self._limits(key[0]) else UNDEFINED, key[2]
            room = reservation.setdefault((name, scheduled), self._room(name, scheduled))
            found[key] = name, room, self._target_reason(key[:2])
        for position, demand in enumerate(demands):
            for key in demand:
                name, room, reason = found[key]
                if reason or room.taken >= room.commands or room.taken_bytes >= room.payload_bytes:
                    refusals[position] = reason or self._reason(key[0], key[2], room)
                    self.refused[name] += 1
                    if key[2] and name != UNDEFINED:
                        self._overbooked.add(name)
                    break
            else:
                for key, (commands, payload_bytes) in demand.items():
                    room = found[key][1]
                    room.taken += commands
                    room.taken_bytes += payload_bytes
        return self._reserve(keys, reservation, refusals)

    def overbooked(self) -> list[str]:
        """The resources whose scheduled commands keep proposals out. Unlike a backlog, these may stay for months."""
        self._overbooked = {name for name in self._overbooked if self.scheduled_share(name) >= 1}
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
        return self._state.backlogs.get(name) or Backlog()

    def scheduled_share(self, name: str) -> float:
        """The share of its limits that the resource's scheduled commands use."""
        limits, (commands, payload_bytes) = self._limits(name) or Limits(), self._used(name, True)
        return max(commands / limits.commands, payload_bytes / limits.payload_bytes)

    def _count(self, reservation: _Reservation, sign: int) -> None:
        for pool, room in reservation.items():
            self._proposed[pool] += sign * room.taken
            self._proposed_bytes[pool] += sign * room.taken_bytes

    def full_target(self, effect: tuple[str, str]) -> str:
        """The resource that gets follow-ups of this effect and is at its backlog limit, or "" if there is none.

        Follow-ups are never refused, so the commands that would cause them are refused instead.
        """
        for _ in self._state.on_end:
            if (on_end := self._state.on_end.get(effect)) is None:
                break
            effect = (on_end.resource, on_end.effect)
            beyond = self.demand_of_endings(on_end.effect) if on_end.resource == MACHINE else ()
            for name in (on_end.resource, *(key[0] for key in beyond)):
                room = self._due_room(name)
                if room.commands <= 0 or room.payload_bytes <= 0:
                    return name
        return ""

    def _target_reason(self, effect: tuple[str, str]) -> str:
        name = self.full_target(effect)
        return name and f"its follow-up has no room: {self._reason(name, False, self._due_room(name))}"

    def _due_room(self, name: str) -> _Room:
        return self._room(name if self._limits(name) else UNDEFINED, False)

    def _undefined(self) -> list[str]:
        return [name for name, pending in self._state.pending.items() if pending and not self._limits(name)]

    def _room(self, name: str, scheduled: bool) -> _Room:
        commands, payload_bytes = limits = self._limits(name) or Limits()
        due = self._used(name, False)
        if not scheduled:
            return _Room(commands - due[0], payload_bytes - due[1])
        # A command that was admitted as scheduled may become due before it is appended. It then counts as unscheduled,
        # which can push the unscheduled commands over their limit. Subtract that excess from the capacity for scheduled
        # commands, so that the total stays bounded.
        return _Room(
            *(
                limit - used - max(others - limit, 0)
                for limit, used, others in zip(limits, self._used(name, True), due, strict=True)
            )
        )

    def _used(self, name: str, scheduled: bool) -> tuple[int, int]:
        commands, payload_bytes = self._proposed[name, scheduled], self._proposed_bytes[name, scheduled]
        for each in self._undefined() if name == UNDEFINED else (name,):
            if backlog := self._state.backlogs.get(each):
                commands += backlog.scheduled if scheduled else len(self._state.pending[each]) - backlog.scheduled
                payload_bytes += backlog.scheduled_bytes if scheduled else backlog.payload_bytes
        for (each, is_scheduled), (count, size) in self._state.unplaced.commands.items():
            if is_scheduled == scheduled and (each if self._limits(each) else UNDEFINED) == name:
                commands, payload_bytes = commands + count, payload_bytes + size
        return commands, payload_bytes

    def _reason(self, resource: str, scheduled: bool, room: _Room) -> str:
        limits = self._limits(resource)
        if limits is None:
            return f"the leader has no resource {resource!r}, and too many commands wait for undefined resources"
        limit = f"{limits.payload_bytes:,} bytes (max_pending_size)"
        if room.taken >= room.commands:
            limit = f"{limits.commands:,} (max_pending)"
        kind = "scheduled" if scheduled else "unfinished"
        return f"the {kind} commands of resource {resource!r} have reached their limit of {limit}"
