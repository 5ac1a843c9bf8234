"""The health of resources, sources and the log in words, for ``status``, ``resource list`` and ``check health``."""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from ....api.findings import findings_of, halts_of
from ....api.status import Status
from ....base.values import suggested
from ....outbox.status import Finding, Health, HealthState, Severity, deciding
from ....raft.reports import Pause
from ...output import Renderer
from . import log_notes

_ERROR_LENGTH_MAX = 600
_WITH_STEPS = ("disagreement", "lost-effects", "held")
"""The causes whose remedies have several steps. Each step gets a line, so that its command can be copied."""
_OF_LOG = ("log", "cursor", "delivery")
"""These subjects can have the name of a resource or of the cluster, so a name alone does not identify them."""


class Reading(NamedTuple):
    """The findings of one subject. If it is defined and ``health`` is None, ``why_unknown`` gives the reason.

    A cursor or a delivery has no ``health``. Without findings, it is described by its ``progress``.
    """

    subject: str
    name: str
    findings: list[Finding]
    health: Health | None = None
    pause: Pause | None = None
    defined: bool = True
    why_unknown: str = ""
    progress: str = ""

    @property
    def title(self) -> str:
        return f"{self.subject} {self.name}"

    @property
    def halted(self) -> bool:
        """Whether the subject fails only because of a halt or a hold, which another subject's finding explains."""
        return self.cause is not None and self.cause.echo

    @property
    def cause(self) -> Finding | None:
        return deciding(self.findings, self.subject, self.name)

    @property
    def warns(self) -> bool:
        """Whether the subject is listed only for findings that hold up no work, as a node that is down is."""
        return not self.defined and self.cause is None and bool(self.findings)

    @property
    def headline(self) -> Finding | None:
        """The finding that the summary shows."""
        return self.findings[0] if self.warns else self.cause

    @property
    def state(self) -> str:
        return self.cause.state if self.cause else HealthState.OK if self.health or not self.defined else "unknown"

    @property
    def open_decisions(self) -> list[str]:
        return [each.message[:_ERROR_LENGTH_MAX] for each in self.findings if each.severity is Severity.ATTENTION]

    @property
    def label(self) -> str:
        if self.warns:
            return "warning"
        return f"{self.state} (stale)" if self.health and self.health.stale else str(self.state)

    def redacted(self) -> Reading:
        """With the finding's message in place of the last error's text, for output that ends up in logs and alerts."""
        message = self.cause.message if self.cause and not self.pause else ""
        return self._replace(health=self.health and replace(self.health, last_error=message))

    def summary(self, render: Renderer) -> str:
        """Describe the health state, when it began, and its reason."""
        if pause := self.pause:
            return f"paused {render.time(pause.since_ns)} by {pause.by}" + (f": {pause.note!r}" if pause.note else "")
        if self.cause and self.halted:
            return f"failing, because {self.cause.message}"
        if not self.defined:
            return self.headline.message[:_ERROR_LENGTH_MAX] if self.headline else self.progress
        if (health := self.health) is None:
            return f"unknown: {self.why_unknown}"
        text = f"{health.state} since {render.time(health.since_ns)}"
        if health.stale:
            text += f" (stale: last checked {render.time(health.checked_ns)})"
        if health.state is not HealthState.OK and health.last_error:
            text += f": {health.last_error[:_ERROR_LENGTH_MAX]!r}"
        return text

    def details(self, render: Renderer) -> Iterator[str]:
        if (health := self.health) and not self.halted:
            facts = [f"{health.error_rate:.0%} errors in the last minute"] if health.error_rate else []
            if health.oldest_ns:
                facts.append(f"the oldest, {health.oldest_id or 'a row'}, was due {render.time(health.oldest_ns)}")
            if health.next_try_ns:
                facts.append(f"next try {render.time(health.next_try_ns)}")
            if facts:
                yield "  " + "; ".join(facts)
        if self.pause:
            yield f"  to continue, run:  {suggested('resource resume', self.name)}"
        elif self.cause and self.cause.remedy:
            yield from _remedy_lines("  remedy: ", self.cause)


def _remedy_lines(lead: str, finding: Finding) -> list[str]:
    first, *steps = finding.remedy.split("; ") if finding.cause in _WITH_STEPS else [finding.remedy]
    return [f"{lead}{first}".removesuffix(":  "), *(f"    {step}" for step in steps)]


def _why_unknown(status: Status) -> str:
    if status.role != "leader":
        return f"{status.node_id} has answered, but does not lead"
    return f"the leader {status.node_id} has not begun to work on it yet"


def of_all(status: Status, cursors: Collection[str] = ()) -> list[Reading]:
    """The resources, sources and deliveries, those of ``cursors`` that exist, and all else that has a finding."""
    found: dict[tuple[str, str], list[Finding]] = {}
    for finding in findings_of(status):
        found.setdefault((finding.subject, finding.name), []).append(finding)
    defined = [(("resource", name), each.health, each.pause) for name, each in sorted(status.resources.items())]
    defined += [(("source", name), each.health, None) for name, each in status.sources.items()]
    why = _why_unknown(status)
    readings = [Reading(*key, found.pop(key, []), health, pause, why_unknown=why) for key, health, pause in defined]
    if log := status.log:
        progress = {("delivery", name): log_notes.delivery_text(each) for name, each in sorted(log.deliveries.items())}
        for name, cursor in log.cursors.items():
            if name in cursors:
                text = progress["cursor", name] = log_notes.cursor_text(cursor)
                # The leader has findings about only a few cursors, but a check of another must not pass.
                if cause := "restored" if cursor.restored else "lost-records" if cursor.lost else "":
                    found.setdefault(("cursor", name), [Finding("cursor", name, Severity.ATTENTION, cause, text)])
        readings += [Reading(*key, found.pop(key, []), defined=False, progress=text) for key, text in progress.items()]
    return readings + [Reading(*key, findings, defined=False) for key, findings in found.items()]


def of_named(status: Status, names: Collection[str]) -> list[Reading]:
    """A delivery gets nothing done without its resource, so that is included."""
    deliveries = status.log.deliveries if status.log else {}
    targets = {("resource", deliveries[name].resource) for name in names if name in deliveries}
    return [each for each in of_all(status, names) if each.name in names or (each.subject, each.name) in targets]


def of_resources(status: Status) -> list[Reading]:
    return [each for each in of_all(status) if each.subject == "resource"]


def trouble_lines(readings: list[Reading], render: Renderer) -> Iterator[str]:
    for each in readings:
        if each.cause:
            yield f"{each.title}: {each.summary(render)}"
            yield from each.details(render)


def finding_lines(readings: list[Reading], *, remedies: bool = False) -> Iterator[str]:
    """The findings that the summaries leave out. ``remedies`` adds the remedy of the one that each summary shows."""
    for reading in readings:
        shown = reading.headline if remedies else reading.cause
        for each in reading.findings:
            if not each.echo and (each is not shown or (remedies and each.remedy)):
                what = "remedy" if each is shown else each.message[:_ERROR_LENGTH_MAX]
                yield from _remedy_lines(f"{reading.title}: {what}:  ", each)


def status_lines(status: Status, render: Renderer) -> Iterator[str]:
    if halts_of(status):
        yield "the cluster has halted: it executes nothing, and refuses the writes of clients"
    if readings := [each for each in of_all(status) if each.subject != "node"]:  # Those are shown as warnings.
        labels = (f"{each.title if each.subject in _OF_LOG else each.name} {each.label}" for each in readings)
        yield "health: " + ", ".join(labels)
    yield from trouble_lines([each for each in readings if not each.halted], render)
    yield from finding_lines(readings)
