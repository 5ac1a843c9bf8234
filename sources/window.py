"""Decides which rows stay in the table, so that a backlog waits there and not in every node's memory.

The decisions rest on admission's replicated totals, so every leader sees the same load. Due and scheduled commands have
separate totals, and neither kind can keep out the other. The commands behind a scheduled one count apart from the due
ones too. If there is no room for them, the rest of their lane stays in the table until the scheduled one has ended.

A few stuck lanes could use up a resource's limit and block all others. To prevent that, once half of the limit is used,
each lane starts with a small limit that grows as the lane finishes commands, as in TCP's slow start.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from ..base.units import SECOND
from ..outbox.service.admission import Admission
from ..outbox.state.backlog import load_of
from ..outbox.state.backlog_limits import Limits
from ..outbox.state.codec import Command
from .table import Skipped, qualified

LANE_COMMANDS_MAX = 2000
LANE_COMMANDS_FIRST = 8
RESOURCE_COMMANDS_MAX = 20_000
SCHEDULED_SHARE = 0.5
"""Rows for the distant future may use this share of the limit on scheduled commands. So may the rows behind them."""
LOOKAHEAD_S = 60
"""A row that is due within this time may use the whole limit, so it enters the log in time without frequent scans."""
LOOKAHEAD_NS = LOOKAHEAD_S * SECOND
_GROWTH = 16
_REFILL_NS = 3 * SECOND
FEW_LANES = 2000
"""If more lanes than this wait for scheduled commands, examining them all is too slow to do it at every read."""


class Pause(NamedTuple):
    load: int
    """The load of the lane, or else of ``full``, when the pause began."""
    reason: str
    full: str
    """The resource that lacks room."""
    own_load: int = 0
    """The load of the rows' own resource at that time. It matters if ``full`` is the resource of their follow-ups."""
    was_refused: bool = False
    """Whether admission has refused a row. If so, the pause also ends as soon as half of the limit is free."""


class _Wait(NamedTuple):
    resource: str
    lane: str
    position: int
    """The position of the lane's last scheduled command when the wait began; 0 if that was not in the log yet."""
    limits: Limits | None
    """The resource's limits at that time. A reload that changes them ends the wait."""


@dataclass(slots=True)
class Admitted:
    """What the rows of one batch have added to the totals so far."""

    loads: dict[str, int] = field(default_factory=dict)
    """The load of the due commands including the batch's, by resource or :func:`~.table.qualified` lane."""
    behind: dict[str, int] = field(default_factory=dict)
    """For each lane with a scheduled command, the load that the batch has added behind it."""
    all_behind: dict[str, tuple[int, int]] = field(default_factory=dict)
    """The number and the payload bytes of those commands, by resource."""


class Window:
    """Tracks which rows one relay leaves in the table, and when it reads them again. Runs on the node's loop."""

    def __init__(self, admission: Admission) -> None:
        self._admission = admission
        self.paused: dict[str, Pause] = {}
        """The pauses in force, by resource or :func:`~.table.qualified` lane. Reads skip their rows."""
        self.waiting: dict[str, _Wait] = {}
        """The lanes whose rows are skipped until the scheduled commands ahead of them have ended."""
        self._overtaken: set[str] = set()
        """Lanes that got newer scheduled commands during their wait. They ignore ``SCHEDULED_SHARE`` so as not to
        starve.
        """
        self._deferred: dict[str, int] = {}
        """The resources whose scheduled rows are skipped, if they are due after this time."""
        self._grown: dict[str, int] = {}
        self._refill_at_ns = 0

    @property
    def skipped(self) -> Skipped:
        return Skipped([*self.paused, *self.waiting], list(self._deferred), min(self._deferred.values(), default=0))

    @property
    def postponing(self) -> set[str]:
        """The resources whose scheduled rows, or the rows behind their scheduled commands, are skipped."""
        return {*self._deferred, *(each.resource for each in self.waiting.values())}

    def admits(self, command: Command, batch: Admitted, now_ns: int, *, more: bool) -> bool:
        """Whether the command may be submitted. If not, later reads skip the rows that would not fit either.

        ``batch`` starts empty for each batch. ``more`` says that more rows follow.
        """
        resource, loads = command.resource, batch.loads
        lane = command.lane and qualified(resource, command.lane)
        if command.not_before_ns > now_ns:
            fits = command.not_before_ns <= now_ns + LOOKAHEAD_NS or self._has_scheduled_room(resource)
            # Even if there is room, take only one batch in each pass over the table, because a due row may follow.
            if more or not fits:
                self.hold(command, now_ns, "")
            if fits and lane:
                batch.behind.setdefault(lane, 0)
            return fits
        if lane and (lane in batch.behind or self._admission.is_behind_scheduled(command)):
            return self._admits_behind(command, lane, batch)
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

    def _admits_behind(self, command: Command, lane: str, batch: Admitted) -> bool:
        known = self._admission.backlog(command.resource).scheduled_lanes.get(command.lane)
        added, (commands, size) = batch.behind.get(lane, 0), batch.all_behind.get(command.resource, (0, 0))
        is_long = added + (known.load if known else 0) >= LANE_COMMANDS_MAX
        has_room = self._admission.behind_share(command.resource, commands, size) < SCHEDULED_SHARE
        if is_long or not (has_room or lane in self._overtaken):
            self._wait(command)
            return False
        batch.behind[lane] = added + load_of(len(command.payload))
        batch.all_behind[command.resource] = commands + 1, size + len(command.payload)
        return True

    def _wait(self, command: Command) -> None:
        key = qualified(command.resource, command.lane)
        known = self._admission.backlog(command.resource).scheduled_lanes.get(command.lane)
        position = known.positions[-1] if known else 0
        self.waiting[key] = _Wait(command.resource, command.lane, position, self._admission.limits(command.resource))
        self._overtaken.discard(key)

    def _end_waits(self) -> bool:
        """End the waits of the lanes whose scheduled commands have ended. Returns whether there were any."""
        before = len(self.waiting)
        if len(self._overtaken) > RESOURCE_COMMANDS_MAX:
            self._overtaken.clear()
        for key, wait in list(self.waiting.items()):
            known = self._admission.backlog(wait.resource).scheduled_lanes.get(wait.lane)
            if wait.limits != self._admission.limits(wait.resource):
                del self.waiting[key]
            elif known and not wait.position:
                self.waiting[key] = wait._replace(position=known.positions[-1])
            elif not known or known.positions[0] > wait.position:
                del self.waiting[key]
                if known:
                    self._overtaken.add(key)
        return len(self.waiting) < before

    def excess(self, commands: Iterable[Command], now_ns: int) -> int:
        """How many due commands of a batch would not be admitted now. Changes nothing."""
        trial, batch = Window(self._admission), Admitted()
        trial._grown = self._grown
        refused = (each for each in commands if not trial.admits(each, batch, now_ns, more=False))
        due = (each for each in refused if each.not_before_ns <= now_ns)
        return sum(qualified(each.resource, each.lane) not in trial.waiting for each in due)

    def hold(self, command: Command, now_ns: int, reason: str) -> None:
        """Make later reads skip this command's row, and the other rows that would be refused for the same reason."""
        resource = command.resource
        if command.not_before_ns > now_ns:
            horizon_ns = now_ns + LOOKAHEAD_NS if command.not_before_ns > now_ns + LOOKAHEAD_NS else now_ns
            self._deferred[resource] = min(horizon_ns, self._deferred.get(resource, horizon_ns))
        elif self._admission.is_behind_scheduled(command):
            self._wait(command)
        elif resource not in self.paused:
            full = self._admission.full_target((resource, command.effect)) or resource
            self.paused[resource] = Pause(self._load(full), reason, full, self._load(resource), was_refused=True)

    def resume(self, now_ns: int, *, anyway: bool) -> bool:
        """End the pauses whose load has halved, or is at most half of the limit that was met.

        Returns whether reading must start again at the first row.
        """
        # Also resume a resource after a delay, since stuck commands may keep its load from ever halving.
        if refill := now_ns >= self._refill_at_ns:
            self._refill_at_ns = now_ns + _REFILL_NS
        if len(self._grown) > RESOURCE_COMMANDS_MAX:
            self._grown.clear()
        for key, (before, _, full, own_before, was_refused) in list(self.paused.items()):
            is_lane = "\n" in key
            own = self._load(key)
            load = own if is_lane else self._load(full)
            # Stuck commands may keep the follow-ups' resource from halving its load, so it is enough if our own halves.
            has_halved = load <= before // 2 or (load < before and own <= own_before // 2)
            has_room = was_refused and self._admission.is_half_free(full)
            if has_halved or has_room or (refill and not is_lane and own < RESOURCE_COMMANDS_MAX):
                self._grown[key], anyway = min(before * _GROWTH, LANE_COMMANDS_MAX), True
                del self.paused[key]
        if refill or len(self.waiting) <= FEW_LANES:
            anyway = self._end_waits() or anyway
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
