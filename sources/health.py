"""Reads the facts about a source's health from its relay's progress, on the node's loop."""

from copy import copy

from ..base.units import SECOND
from ..base.values import encodable
from ..outbox.dispatch.health import HealthTracker
from ..outbox.health.facts import Hold, SourceFacts
from ..outbox.status import Cause, Health
from .agreement.exchange import Exchange
from .relay import RelayProgress
from .table import Survey

FIRST_ROW_NS = 5 * SECOND
"""If the first ready row stays the same for this long, the wait is measured from the oldest row's due time."""
FIRST_READ_NS = 2 * SECOND
"""The time that a new leader gets to find out why old rows wait. ``check health`` waits longer for its first read."""
COUNT_FAILURES = 2
"""A count that has failed this often in a row is reported."""


class SourceHealth:
    def __init__(self, name: str, progress: RelayProgress, now_ns: int, exchange: Exchange | None = None) -> None:
        self._exchange = exchange
        self.tracker = HealthTracker(name, now_ns, subject="source")
        self._live = progress
        self.progress = copy(progress)
        """The progress at the last assessment. The status shows this one, so that its counts fit its health."""
        self._counts = (0, 0, 0)
        self._survey: Survey | None = None
        self._read_ns = self._surveyed_ns = self._first_row_ns = now_ns
        """When the table was last read, when it was last counted, and when its first ready row last changed."""
        self._started_ns = now_ns
        self._held_ns: dict[str, int] = {}
        """Since when rows have been held back, by the resource that lacks room."""

    def facts(self, now_ns: int, stall_after_ns: int) -> SourceFacts:
        progress = self.progress = copy(self._live)
        survey = progress.survey
        self._observe(survey, now_ns)
        # Report no held rows if none is due any more, because the application may have deleted them.
        holding = progress.holding if survey is None or _has_due_rows(survey) else {}
        held_ns = self._held_ns = {each.full: self._held_ns.get(each.full, now_ns) for each in holding.values()}
        is_starting = progress.state == "waiting" and now_ns < self._started_ns + FIRST_READ_NS
        facts = SourceFacts(
            counted=survey is not None and progress.state != "waiting",
            uncounted=self._why_uncounted(now_ns - stall_after_ns),
            failure=Cause(*progress.failure[1:]) if progress.state == "unavailable" else None,
            holding=[
                Hold(reason, full, progress.relayed_ns.get(key.partition("\n")[0], self._started_ns), held_ns[full])
                for key, (_, reason, full, *_) in holding.items()
            ],
            feeds={*progress.relayed_ns, *progress.postponing, *held_ns},
            waiting_since_ns=None if is_starting else self._waiting_since_ns(survey),
            unread_tables=progress.unread_tables,
            exposures=progress.exposures,
        )
        if self._exchange:
            facts.shortfall = self._exchange.shortfall
        if survey and survey.refused_rows:
            row_id, *_, error = survey.refused_rows[0]
            facts.refused = survey.refused
            facts.first_refused = row_id, encodable(str(error))
        return facts

    def _why_uncounted(self, limit_ns: int) -> str:
        if self.progress.count_failures >= COUNT_FAILURES:
            return self.progress.count_error
        began_ns = self.progress.counting_since_ns
        return "the count does not finish" if began_ns and began_ns <= limit_ns else ""

    def _observe(self, survey: Survey | None, now_ns: int) -> None:
        progress, before = self.progress, self._counts
        self._counts = (progress.reads, progress.relayed, progress.errors)
        reads, relayed, errors = (new - old for new, old in zip(self._counts, before, strict=True))
        if reads or errors:
            self.tracker.count(relayed + errors, errors, now_ns)
        if errors and progress.state == "unavailable":
            self.tracker.note_error(*progress.failure, now_ns)
        if reads:
            self._read_ns = now_ns
        if survey is not None and survey is not self._survey:
            if self._survey is None or survey.first_ready != self._survey.first_ready:
                self._first_row_ns = now_ns
            self._survey, self._surveyed_ns = survey, now_ns

    def _waiting_since_ns(self, survey: Survey | None) -> int:
        """Since when the source has made no progress. Row ages come from the table, so no restart resets them."""
        if survey is None or survey.first_ready is None or not _has_due_rows(survey):
            return max(self._read_ns, self._surveyed_ns)
        if survey.scheduled and self.progress.reads:
            return self._read_ns  # Due rows may be waiting behind scheduled ones, so their age proves no stall.
        if self.progress.holding or self.progress.postponing:
            return self._first_row_ns  # The oldest row may be held back for its resource, so its age proves no stall.
        if self.progress.relayed and self._surveyed_ns < self._first_row_ns + FIRST_ROW_NS:
            return self._first_row_ns
        return self._surveyed_ns - int(survey.oldest_s * SECOND)

    def reading(self, now_ns: int) -> Health:
        health, survey = self.tracker.reading(now_ns), self.progress.survey
        if survey and survey.backlog > survey.scheduled:
            health.oldest_ns = max(now_ns - int(max(survey.oldest_s, 0) * 1e9), 1)
        return health


def _has_due_rows(survey: Survey) -> bool:
    return survey.backlog > survey.scheduled + survey.refused
