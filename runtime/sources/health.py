"""The health of a source, derived on the node's loop from its relay's progress."""

from __future__ import annotations

from ...base.errors import NotFound
from ...outbox.dispatch.health import HealthTracker
from ...outbox.status import Health, HealthState
from .relay import Progress
from .table import Survey

REFUSED_REMEDY = "in fencepost_outbox, correct each refused row and set its error to NULL, or delete it"
UNDEFINED_REMEDY = "correct the row if the name is wrong; for a new effect, define it and run:  fencepost node reload"
HOLDING_REMEDY = "find out why they do not finish:  fencepost command list --state committed"


class SourceHealth:
    """A source is failing while its table cannot be read, and degraded while it holds back due or refused rows."""

    def __init__(self, name: str, progress: Progress, now_ns: int) -> None:
        self._tracker = HealthTracker(name, now_ns, subject="source")
        self._progress = progress
        self._counts = (0, 0, 0)

    def assess(self, now_ns: int) -> None:
        progress, tracker, before = self._progress, self._tracker, self._counts
        self._counts = (progress.reads, progress.relayed, progress.errors)
        reads, relayed, errors = (new - old for new, old in zip(self._counts, before, strict=True))
        if reads or errors:
            tracker.count(relayed + errors, errors, now_ns)
        survey, state = progress.survey, HealthState.OK
        if progress.state == "unavailable":
            state = HealthState.FAILING
            if errors:
                tracker.note_error(*progress.failure, now_ns)
        elif trouble := _trouble(survey, progress.holding):
            state = HealthState.DEGRADED
            if trouble[0] != tracker.last_error:
                tracker.note_error(*trouble, now_ns)
        tracker.enter(state, now_ns)

    def reading(self, now_ns: int) -> Health:
        self.assess(now_ns)
        health, survey = self._tracker.reading(now_ns), self._progress.survey
        if survey and survey.backlog > survey.scheduled:
            health.oldest_ns = max(now_ns - int(max(survey.oldest_s, 0) * 1e9), 1)
        return health


def _trouble(survey: Survey | None, holding: str) -> tuple[str, str] | None:
    # The application may have deleted the rows that were held back.
    if holding and (not survey or survey.backlog > survey.scheduled + survey.refused):
        return f"due rows wait in the table, because {holding}", HOLDING_REMEDY
    for row_id, *_, error in survey.refused_rows if survey else ():
        remedy = UNDEFINED_REMEDY if error.startswith(f"{NotFound.code}:") else REFUSED_REMEDY
        return f"row {row_id} was refused: {error}".encode("utf-8", "backslashreplace").decode(), remedy
    return None
