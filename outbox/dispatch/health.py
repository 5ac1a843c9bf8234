"""Counts the recent calls of a resource or source, and keeps the health that its findings give it."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass

from ...base.logs import get_logger
from ...base.redaction import code_in
from ...base.units import SECOND
from ...base.values import suggested
from ..health.facts import CallFacts
from ..health.findings import REJECTIONS_IN_A_ROW
from ..resource import AttemptOutcome, AttemptStatus
from ..state.record import AT_REST, CommandRecord
from ..status import Cause, Finding, Health, HealthState, deciding
from .calls.batch import is_transient_failure, storable

_LOG = get_logger("fencepost.effects")

WINDOW_S = 60
"""The error rate is measured over this many seconds. After this long without a call, the health counts as stale."""
RECENT_S = 10
"""The share of failures is measured over only this many seconds, so that a recovery shows soon."""
TURNED_AWAY_FROM = 3
"""From this attempt on, it degrades a resource if it is not ready for a command, as when a table or handler is missing.

Such a command spends no attempts, so it can wait for ever, and be too rare among the successes to count.
"""
TURNED_AWAY_KEPT = 100


@dataclass(slots=True)
class _Second:
    number: int
    attempts: int = 0
    errors: int = 0
    transient: int = 0


class HealthTracker:
    """Counts the outcomes of attempts, and logs each change of health."""

    def __init__(self, name: str, now_ns: int, subject: str = "resource") -> None:
        self._name, self._subject = name, subject
        self.state = HealthState.OK
        self._since_ns = self._checked_ns = now_ns
        self._seconds: deque[_Second] = deque(maxlen=WINDOW_S)
        self._from_calls = True
        """Whether the health rests on past calls, and so can become stale."""
        self._rejections = 0
        self._last_call_failed = False
        self._has_new_failure = False
        self._turned_away: dict[str, CommandRecord] = {}
        self._keep_error_until_ns = 0
        self.last_error = self._redacted = self._remedy = ""
        self._error_ns: int | None = None

    def record(
        self, commands: Sequence[CommandRecord], outcomes: Sequence[AttemptOutcome], now_ns: int
    ) -> AttemptOutcome | None:
        """Count the outcomes of a call. If one of their errors becomes the resource's last error, returns its outcome.

        A single rejection does not replace a recent transient failure as the last error, because the transient failure
        is what explains the health state.
        """
        succeeded = [outcome.status for outcome in outcomes].count(AttemptStatus.SUCCEEDED)
        self.count(succeeded, 0, now_ns)
        second, shown = self._seconds[-1], None
        self._last_call_failed = False
        for command, outcome in zip(commands, outcomes, strict=True) if succeeded < len(outcomes) else ():
            if outcome.error:
                if outcome.status != AttemptStatus.NOT_ATTEMPTED:
                    self._turned_away.pop(command.operation_id, None)
                elif command.attempt >= TURNED_AWAY_FROM and len(self._turned_away) < TURNED_AWAY_KEPT:
                    self._turned_away[command.operation_id] = command
                transient = is_transient_failure(outcome)
                second.attempts += 1
                second.errors += 1
                second.transient += transient
                self._rejections += not transient
                self._last_call_failed = transient and not succeeded
                if transient:
                    self._has_new_failure = True
                    self._keep_error_until_ns = now_ns + RECENT_S * SECOND
                if transient or now_ns >= self._keep_error_until_ns or self._rejections >= REJECTIONS_IN_A_ROW:
                    shown, error, name = outcome, storable(outcome.error), command.operation_id
                    self.note_error(
                        error, f"{name!r} has an error: {code_in(error)}", suggested("command show", name), now_ns
                    )
        if succeeded:
            self._rejections = 0
        return shown

    def _first_turned_away(self) -> CommandRecord | None:
        """An unfinished command for which the resource was not ready at its last attempt."""
        self._turned_away = {name: each for name, each in self._turned_away.items() if each.state not in AT_REST}
        return next(iter(self._turned_away.values()), None)

    def count(self, attempts: int, errors: int, now_ns: int) -> None:
        self._checked_ns = now_ns
        if not self._seconds or self._seconds[-1].number != now_ns // SECOND:
            self._seconds.append(_Second(now_ns // SECOND))
        self._seconds[-1].attempts += attempts
        self._seconds[-1].errors += errors

    def note_error(self, error: str, redacted: str, remedy: str, now_ns: int) -> None:
        """The status shows ``error``. Findings and the log get ``redacted``."""
        self.last_error, self._redacted, self._remedy = error, redacted, remedy
        self._error_ns = self._checked_ns = now_ns

    def advise(self, remedy: str) -> None:
        """Replace the remedy for the last error."""
        self._remedy = remedy

    def facts(self, now_ns: int) -> CallFacts:
        recent = [each for each in self._seconds if each.number > now_ns // SECOND - RECENT_S]
        return CallFacts(
            last_error=Cause(self._redacted, self._remedy),
            attempts=sum(each.attempts for each in recent),
            transient_failures=sum(each.transient for each in recent),
            rejections_in_a_row=0 if self._is_stale(now_ns) else self._rejections,
            last_call_failed=self._last_call_failed,
            was_ok=self.state is HealthState.OK,
            has_new_failure=self._has_new_failure,
            turned_away=self._first_turned_away(),
        )

    def show(self, findings: Sequence[Finding], now_ns: int) -> None:
        """Take the state and its reason from the node's findings."""
        finding = deciding(findings, self._subject, self._name)
        state = finding.state if finding else HealthState.OK
        if finding and state is not HealthState.PAUSED and finding.message != self._redacted:
            self.last_error = self._redacted = finding.message
            self._remedy, self._error_ns = finding.remedy, now_ns
        self._has_new_failure = False
        self._from_calls = finding is None or finding.cause == "errors"
        if state is not self.state:
            before, self.state, self._since_ns = self.state, state, now_ns
            fields = {self._subject: self._name, "health": state.value, "before": before.value}
            event = "source_health_changed" if self._subject == "source" else "resource_health_changed"
            if state in (HealthState.OK, HealthState.PAUSED):
                _LOG.info(event, **fields)
            else:
                _LOG.warning(event, **fields, error=self._redacted, next_step=self._remedy)

    def _is_stale(self, now_ns: int) -> bool:
        return now_ns - self._checked_ns > WINDOW_S * SECOND

    def reading(self, now_ns: int) -> Health:
        seconds = [each for each in self._seconds if each.number > now_ns // SECOND - WINDOW_S]
        attempts = sum(each.attempts for each in seconds)
        span_s = max(now_ns / SECOND - seconds[0].number, 1.0) if seconds else 1.0
        return Health(
            state=self.state,
            since_ns=self._since_ns,
            checked_ns=self._checked_ns,
            stale=self._is_stale(now_ns) and self._from_calls,
            last_error=self.last_error,
            last_error_ns=self._error_ns,
            remedy=self._remedy,
            attempts_per_s=round(attempts / span_s, 2),
            error_rate=round(sum(each.errors for each in seconds) / attempts, 4) if attempts else 0.0,
        )
