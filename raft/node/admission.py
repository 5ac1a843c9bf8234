"""Refuses new commands while their resource has too many unfinished ones, because every node holds those in memory.

Only the leader decides this, before it proposes. Nothing is replicated, so nodes may have different limits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ..core.backlog_limits import Limits
from ..outbox.codec import Command
from ..outbox.state import OutboxState

UNDEFINED_NAMES_MAX = 1000
"""How many resources that the leader does not define may have unfinished commands. They share the default limits."""
UNDEFINED = ""

_Pool = tuple[str, bool]
"""A resource or :data:`UNDEFINED`, and whether the commands are scheduled."""


@dataclass(slots=True)
class _Room:
    """A pool's free capacity, and how much of it the current frame has taken."""

    commands: int
    payload_bytes: int
    taken: int = 0
    taken_bytes: int = 0


_Reservation = dict[_Pool, _Room]


class Admission:
    """``limits`` returns None for a resource that this node does not define."""

    def __init__(self, state: OutboxState, limits: Callable[[str], Limits | None]) -> None:
        self._state = state
        self._limits = limits
        self._proposed: Counter[_Pool] = Counter()
        self._proposed_bytes: Counter[_Pool] = Counter()
        """These two count the commands that are admitted and not yet applied."""
        self._reservations: dict[int, _Reservation] = {}
        """Keyed by ``id()`` of the frame's last admitted key. Keys can be equal, since a client may repeat a request
        id.
        """
        self.refused: Counter[str] = Counter()
        """By resource or :data:`UNDEFINED`, since the node started."""

    def admit(self, keys: Sequence[object], commands: list[Command | None], now_ns: int) -> dict[int, str]:
        """Reserve room for a frame until its keys are released. Returns the reason for each refusal, by position.

        None stands for a repeat, which needs no room. After a refusal the rest of its lane is refused too.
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
                reason = targets[effect] = targets[effect] if effect in targets else self._full_target(effect)
            if not reason and room.taken < room.commands and room.taken_bytes < room.payload_bytes:
                room.taken += 1
                room.taken_bytes += len(command.payload)
                continue
            refusals[position] = reason = reason or self._reason(resource, scheduled, room)
            self.refused[name] += 1
            if command.lane:
                stopped[resource, command.lane] = reason
        last = next((at for at in reversed(range(len(keys))) if at not in refusals), None)
        if last is not None:
            self._reservations[id(keys[last])] = reservation
            self._count(reservation, 1)
        return refusals

    def release(self, keys: Sequence[object]) -> None:
        """Release a frame's reservation when its last command is applied, refused or given up."""
        if keys and (reservation := self._reservations.pop(id(keys[-1]), None)):
            self._count(reservation, -1)

    def _count(self, reservation: _Reservation, sign: int) -> None:
        for pool, room in reservation.items():
            self._proposed[pool] += sign * room.taken
            self._proposed_bytes[pool] += sign * room.taken_bytes

    def _full_target(self, effect: tuple[str, str]) -> str:
        """Why the target of the effect's follow-ups is full, or empty if it has room.

        Follow-ups are never refused, so the commands that would cause them are refused instead.
        """
        for _ in self._state.on_end:
            if (on_end := self._state.on_end.get(effect)) is None:
                break
            effect = (on_end.resource, on_end.effect)
            room = self._room(on_end.resource if self._limits(on_end.resource) else UNDEFINED, False)
            if room.commands <= 0 or room.payload_bytes <= 0:
                return f"its follow-up has no room: {self._reason(on_end.resource, False, room)}"
        return ""

    def _undefined(self) -> list[str]:
        return [name for name, pending in self._state.pending.items() if pending and not self._limits(name)]

    def _room(self, name: str, scheduled: bool) -> _Room:
        commands, payload_bytes = limits = self._limits(name) or Limits()
        due = self._used(name, False)
        if not scheduled:
            return _Room(commands - due[0], payload_bytes - due[1])
        # A scheduled command that becomes due before it is appended moves to the unscheduled pool, which can then
        # exceed its limit. Charge that excess to the scheduled pool.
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
