"""The health of resources and sources in words, for ``status``, ``resource list`` and ``check health``."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from ....api.status import Status
from ....base.values import UNPRINTABLE, suggested
from ....outbox.status import Health, HealthState
from ....raft.reports import Pause
from ...output import Renderer

_ERROR_LENGTH_MAX = 300


class Reading(NamedTuple):
    """The health of one resource or source. ``health`` is None if the node does not lead, or is older than 0.3.0."""

    subject: str
    name: str
    health: Health | None
    pause: Pause | None = None

    @property
    def state(self) -> str:
        return HealthState.PAUSED if self.pause else self.health.state if self.health else "unknown"

    @property
    def label(self) -> str:
        return f"{self.state} (stale)" if self.health and self.health.stale else str(self.state)

    def summary(self, render: Renderer) -> str:
        """Describe the health state, when it began, and its reason."""
        if pause := self.pause:
            return f"paused {render.time(pause.since_ns)} by {pause.by}" + (f": {pause.note!r}" if pause.note else "")
        if (health := self.health) is None:
            return "unknown: only a leader of version 0.3.0 or later reports it"
        text = f"{health.state} since {render.time(health.since_ns)}"
        if health.stale:
            text += f" (stale: last checked {render.time(health.checked_ns)})"
        if health.state is not HealthState.OK and health.last_error:
            text += f": {health.last_error[:_ERROR_LENGTH_MAX]!r}"
        return text

    def details(self, render: Renderer) -> Iterator[str]:
        if health := self.health:
            facts = [f"{health.error_rate:.0%} errors in the last minute"] if health.error_rate else []
            if health.oldest_ns:
                facts.append(f"the oldest, {health.oldest_id or 'a row'}, was due {render.time(health.oldest_ns)}")
            if health.next_try_ns:
                facts.append(f"next try {render.time(health.next_try_ns)}")
            if facts:
                yield "; ".join(facts)
        if self.pause:
            yield f"to continue, run:  {suggested('resource resume', self.name)}"
        elif health and health.remedy:
            yield f"remedy: {UNPRINTABLE.sub(' ', health.remedy)}"


def of_resources(status: Status) -> list[Reading]:
    return [Reading("resource", name, each.health, each.pause) for name, each in sorted(status.resources.items())]


def of_all(status: Status) -> list[Reading]:
    return of_resources(status) + [Reading("source", name, each.health) for name, each in status.sources.items()]


def trouble_lines(readings: list[Reading], render: Renderer) -> Iterator[str]:
    for each in readings:
        if each.state not in (HealthState.OK, "unknown"):
            yield f"{each.subject} {each.name}: {each.summary(render)}"
            yield from (f"  {line}" for line in each.details(render))


def decision_lines(status: Status) -> Iterator[str]:
    """Count the commands that wait for an operator. Health does not, unless they hold up others."""
    for name, each in sorted(status.resources.items()):
        for state, count in (("in-doubt", each.in_doubt), ("dead", each.dead)):
            if count:
                listing = f"fencepost command list --state {state} --resource {shlex.quote(name)}"
                yield f"resource {name}: {count:,} {state.replace('-', ' ')}:  {listing}"


def status_lines(status: Status, render: Renderer) -> Iterator[str]:
    if readings := of_all(status):
        yield "health: " + ", ".join(f"{each.name} {each.label}" for each in readings)
    yield from trouble_lines(readings, render)
    yield from decision_lines(status)
