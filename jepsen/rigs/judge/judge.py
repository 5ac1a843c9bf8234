"""Gathers the evidence: the shop's tables, the providers' records and the exit codes of the checks."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable

from .databases import Database
from .forms import Form
from .providers import Providers
from .rules import Evidence, Exemption, Row, Silence, Violation, Work, wrong_effects, wrong_reports

ALARMS = (3, 4, 8)
"""The exit codes with which a check raises an alarm: no endpoint, no leader, and not healthy."""
CHECK_TIMEOUT_S = 6


class Judge:
    """Each method that looks at the shop raises :class:`Violation` if it sees one."""

    def __init__(
        self, evidence: Evidence, form: Form, database: Database, providers: Providers, note: Callable[[str], None]
    ) -> None:
        self.evidence = evidence
        self._form, self._database, self._providers, self._note = form, database, providers, note
        self._silence = Silence()
        self._last_code = 0

    def exempt(self, exemption: Exemption, works: Iterable[Work]) -> None:
        self.evidence.exempt[exemption].update(set(works))

    def read(self) -> Evidence:
        """The orders are read last, so that they include the order of every effect."""
        entries = self._database.execute("SELECT effect, ticket, at FROM entries ORDER BY id")
        self.evidence.applied = self._providers.applied + [(Work(effect, ticket), at) for effect, ticket, at in entries]
        rows = self._database.execute("SELECT ticket, id, charge, mail FROM orders")
        self.evidence.rows = {ticket: Row(*row) for ticket, *row in rows}
        return self.evidence

    def waiting(self, due_by: float) -> list[Work]:
        """The unfinished work that was due by this time, oldest first."""
        _report(1, wrong_effects(self.read()))
        unfinished = self.evidence.unfinished()
        return sorted((work for work, due in unfinished.items() if due <= due_by), key=unfinished.__getitem__)

    def alarm(self) -> str:
        """Run the check that monitoring runs. Returns what it says if it fails, and otherwise an empty string."""
        now = time.time()
        said = self.check(strict=self._form.processes.product.strict)
        self._silence.observe(now, next(iter(self.waiting(now)), None), bool(said))
        return said

    def check(self, *, strict: bool) -> str:
        words = ["check", "health", *["--strict"] * strict]
        done = self._form.processes.run(*self._form.command_line(*words, timeout_s=CHECK_TIMEOUT_S), check=False)
        said = (done.stdout + done.stderr).strip()
        if done.returncode != self._last_code:
            self._note(f"{' '.join(words)} exits with {done.returncode}\n{said if done.returncode else ''}")
        self._last_code = done.returncode
        if done.returncode and (done.returncode not in ALARMS or not said):
            raise Violation(2, f"the check exits with {done.returncode}, and gives no finding: {said}")
        return said if done.returncode else ""

    def expect_no_alarm(self) -> None:
        if said := self.alarm() or self.check(strict=False):
            raise Violation(3, f"nothing is wrong, but the check fails: {said}")

    def compare_reports(self) -> None:
        _report(2, wrong_reports(self.read()))


def _report(rule: int, faults: Iterable[str]) -> None:
    if found := list(faults):
        raise Violation(rule, "; ".join(found[:3]) + (f"; and {len(found) - 3} more" if len(found) > 3 else ""))
