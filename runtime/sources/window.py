"""Decides which rows stay in the table, so that a backlog waits there and not in every node's memory.

The decisions rest on admission's replicated totals, so every leader sees the same load. Due and scheduled commands have
separate totals, and neither kind can keep out the other.

A few stuck lanes could use up a resource's limit and block all others. To prevent that, once half of the limit is used,
each lane starts with a small limit that grows as the lane finishes commands, as in TCP's slow start.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from ...base.units import SECOND
from ...outbox.service.admission import Admission
from ...outbox.state.backlog import load_of
from ...outbox.state.codec import Command
from .table import Skipped, qualified

LANE_COMMANDS_MAX = 2000
LANE_COMMANDS_FIRST = 8
RESOURCE_COMMANDS_MAX = 20_000
SCHEDULED_SHARE = 0.5
"""Rows for the distant future may use this share of the limit on scheduled commands."""
LOOKAHEAD_S = 60
"""A row that is due within this time may use the rest. It is then in the log in time, without frequent scans."""
LOOKAHEAD_NS = LOOKAHEAD_S * SECOND
_GROWTH = 16
_REFILL_NS = 3 * SECOND


class Pause(NamedTuple):
    load: int
    """The load when the pause began."""
    reason: str
    full: str
    """The resource that lacks room."""


class Window:
    """Runs on the node's loop."""

    def __init__(self, admission: Admission) -> None:
        self._admission = admission
        self.paused: dict[str, Pause] = {}
        """By resource or :func:`~.table.qualified` lane."""
        self._deferred: dict[str, int] = {}
        """The resources whose scheduled rows are skipped, if they are due after this time."""
        self._grown: dict[str, int] = {}
        self._refill_at_ns = 0

    @property
    def skipped(self) -> Skipped:
        return Skipped(list(self.paused), list(self._deferred), min(self._deferred.values(), default=0))

    def admits(self, command: Command, loads: dict[str, int], now_ns: int, *, more: bool) -> bool:
        """Whether the command may be submitted. If not, later reads skip the rows that would not fit either.

        ``loads`` starts empty for each batch, and adds the batch to the totals. ``more`` says that more rows follow.
        """
        resource = command.resource
        if command.not_before_ns > now_ns:
            fits = command.not_before_ns <= now_ns + LOOKAHEAD_NS or self._has_scheduled_room(resource)
            # Even if there is room, take only one batch in each pass over the table, because a due row may follow.
            if more or not fits:
                self.hold(command, now_ns, "")
            return fits
        lane = command.lane and qualified(resource, command.lane)
        total, own = loads.get(resource) or self._load(resource), loads.get(lane) or self._load(lane)
        crowded = total >= RESOURCE_COMMANDS_MAX // 2
        if total >= RESOURCE_COMMANDS_MAX:
            self.paused[resource] = Pause(total, f"resource {resource!r} has too many unfinished commands", resource)
        elif lane and own >= (self._grown.get(lane, LANE_COMMANDS_FIRST) if crowded else LANE_COMMANDS_MAX):
            reason = f"lane {command.lane!r} of resource {resource!r} has too many unfinished commands"
            self.paused[lane] = Pause(own, reason, resource)
        else:
            load = load_of(len(command.payload))
            loads[resource], loads[lane] = total + load, own + load
            return True
        loads[resource] = total
        return False

    def excess(self, commands: Iterable[Command], now_ns: int) -> int:
        """How many due commands of a batch would not be admitted now. Changes nothing."""
        trial, loads = Window(self._admission), dict[str, int]()
        trial._grown = self._grown
        due = (each for each in commands if each.not_before_ns <= now_ns)
        return sum(not trial.admits(each, loads, now_ns, more=False) for each in due)

    def hold(self, command: Command, now_ns: int, reason: str) -> None:
        """Skip the rows of the command's resource: all of them if it is due, and otherwise the scheduled ones."""
        resource = command.resource
        if command.not_before_ns > now_ns:
            horizon_ns = now_ns + LOOKAHEAD_NS if command.not_before_ns > now_ns + LOOKAHEAD_NS else now_ns
            self._deferred[resource] = min(horizon_ns, self._deferred.get(resource, horizon_ns))
        elif resource not in self.paused:
            full = self._admission.full_target((resource, command.effect)) or resource
            self.paused[resource] = Pause(self._load(resource), reason, full)

    def resume(self, now_ns: int, *, anyway: bool) -> bool:
        """End the pauses whose load has halved. Returns whether reading must start again at the first row."""
        # Also resume a resource after a delay, since stuck commands may keep its load from ever halving.
        if refill := now_ns >= self._refill_at_ns:
            self._refill_at_ns = now_ns + _REFILL_NS
        if len(self._grown) > RESOURCE_COMMANDS_MAX:
            self._grown.clear()
        for key, (before, *_) in list(self.paused.items()):
            load = self._load(key)
            if load <= before // 2 or (refill and "\n" not in key and load < RESOURCE_COMMANDS_MAX):
                self._grown[key], anyway = min(before * _GROWTH, LANE_COMMANDS_MAX), True
                del self.paused[key]
        soon_ns = now_ns + LOOKAHEAD_NS // 2
        if anyway or any(at_ns <= soon_ns or self._has_scheduled_room(name) for name, at_ns in self._deferred.items()):
            self._deferred.clear()
            return True
        return False

    def _has_scheduled_room(self, resource: str) -> bool:
        return self._admission.scheduled_share(resource) < SCHEDULED_SHARE

    def _load(self, key: str) -> int:
        resource, _, lane = key.partition("\n")
        backlog = self._admission.backlog(resource)
        return backlog.lanes.get(lane, 0) if lane else backlog.load(LANE_COMMANDS_MAX, RESOURCE_COMMANDS_MAX)
