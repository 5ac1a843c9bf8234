"""Gathers the evidence: the shop's tables, the providers' records and what the checks and lists say."""

import json
import math
import time
from collections.abc import Callable, Iterable
from typing import Any

from .databases import Database
from .forms import Form
from .losses import Listed, Loss, begun, wrong_refunds
from .processes import Stuck
from .providers import Providers
from .rules import (
    Evidence,
    Exemption,
    Silence,
    Tables,
    Violation,
    Work,
    misbookings,
    wrong_doubts,
    wrong_effects,
    wrong_reports,
)

ALARMS = (3, 4, 8)
"""The exit codes with which a check raises an alarm: no endpoint, no leader, and not healthy."""
CHECK_TIMEOUT_S = 6
LISTED_WITHIN_S = 60
"""How long the cluster may take to reconnect to a database that has gone back, and to list the losses."""


class Judge:
    """Each method that looks at the shop raises :class:`Violation` if it sees one."""

    def __init__(
        self, evidence: Evidence, form: Form, database: Database, providers: Providers, note: Callable[[str], None]
    ) -> None:
        self.evidence = evidence
        self._form, self._database, self._providers, self._note = form, database, providers, note
        self._silence = Silence()
        self._last_code = 0
        self._lost: dict[str, Work] = {}
        """What each id stood for when it was listed as lost. Its number may since belong to another order."""

    def exempt(self, exemption: Exemption, works: Iterable[Work], at: float | None = None) -> None:
        self.evidence.grant(exemption, works, at or time.time())

    def read(self) -> Evidence:
        """The tables are read last, so that they include the order of every effect."""
        provided = list(self._providers.applied)
        tables = self._database.tables()
        self.evidence.applied, self.evidence.rows = provided + tables.entries, tables.rows
        return self.evidence

    def work(self, command: dict[str, Any], tables: Tables) -> Work:
        """What a command stands for that the command line has printed."""
        id = command["follows"] or command["id"]
        return Work(command["effect"], (self._lost.get(id) or tables.work(command["effect"], id)).ticket)

    def waiting(self, due_by: float) -> list[Work]:
        """The unfinished work that was due by this time, oldest first."""
        _report(1, wrong_effects(self.read()))
        self.expect_unfinished([])
        return self.evidence.waiting(due_by)

    def expect_unfinished(self, in_doubt: Iterable[Work]) -> None:
        _report(2, wrong_doubts(self.evidence, in_doubt))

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

    def causes(self) -> set[str]:
        """The causes of the current findings. A cluster without a leader counts as unavailable."""
        words = self._form.command_line("-o", "json", "check", "health", "--strict")
        printed = self._form.processes.run(*words, check=False).stdout
        return {finding["cause"] for finding in json.loads(printed or "{}").get("findings", [{"cause": "unavailable"}])}

    def has_compared(self) -> bool:
        """Whether the leader has reached the database, and so has compared it with the log."""
        return not self.causes() & {"unavailable", "starting"}

    def compare_lists(self, read_loss: Callable[[], Loss]) -> tuple[Loss, list[Listed]]:
        """Wait until ``cluster losses`` agrees with the tables and the providers, and excuse only what it lists.

        The loss is read again each time, because an old primary that stays up may still be written to.
        """
        end = time.monotonic() + LISTED_WITHIN_S
        first = lines = self._list_losses(end)
        self._note(f"the first list has {len(first)} lines")
        while True:
            is_compared, loss = self.has_compared(), read_loss()
            listed = [_listed(each, loss) for each in lines]
            provided, now = set(dict(self._providers.applied[:])), self._database.tables()
            _report(1, misbookings(loss.before.entries + now.entries))
            faults = list(loss.wrong_lists(listed, provided, now))
            if (is_compared and not faults) or time.monotonic() > end:
                break
            self._form.processes.supervise(1)
            lines = self._list_losses(end)
        self._note("\n".join(["listed as lost:", *(f"{each.lost} of {each.work}, {each.state}" for each in listed)]))
        _report(4, [*faults, *loss.wrong_first_list([_listed(each, loss) for each in first])])
        if listed and not self.check(strict=self._form.processes.product.strict):
            raise Violation(4, "losses are listed, but the check passes")
        self._lost |= {line["id"]: each.work for line, each in zip(lines, listed, strict=True) if each.lost == "row"}
        self.exempt(Exemption.LOST_WITH_DATABASE, begun(listed, provided))
        # A cancellation that was lost before the cluster had read it is like one that was rolled back.
        for work in loss.cancellations - {each.work for each in listed if each.lost == "cancellation"}:
            if Work("cancel", work.ticket) in loss.undeleted:
                self.evidence.orders[work.ticket].cancelled_at = math.inf
        return loss, listed

    def _list_losses(self, end: float) -> list[dict[str, Any]]:
        while True:
            try:
                return self._form.lines("cluster", "losses")
            except Stuck as error:
                if "BUSY" not in str(error) or time.monotonic() > end:
                    raise
                self._note(str(error))
            self._form.processes.supervise(0.5)

    def expect_no_losses(self) -> None:
        if left := self._list_losses(time.monotonic() + LISTED_WITHIN_S):
            raise Violation(4, f"{left[0]['id']} is still listed after the printed repair")
        _report(4, wrong_refunds(self.read()))

    def expect_hold(self, since: float) -> None:
        _report(1, (f"{work} took effect during the hold" for work, at in self.read().applied if at > since))
        if not self.check(strict=False):
            raise Violation(2, "the cluster is held, but the check passes")

    def expect_no_alarm(self) -> None:
        if said := self.alarm() or self.check(strict=False):
            raise Violation(3, f"nothing is wrong, but the check fails: {said}")

    def compare_reports(self) -> None:
        _report(2, wrong_reports(self.read()))


def _listed(line: dict[str, Any], loss: Loss) -> Listed:
    work = loss.before.work(line["effect"], line["follows"] or line["id"])
    return Listed(work, line["lost"], line["state"], line["held"], line["may_have_been_applied"])


def _report(rule: int, faults: Iterable[str]) -> None:
    if found := list(faults):
        raise Violation(rule, "; ".join(found[:3]) + (f"; and {len(found) - 3} more" if len(found) > 3 else ""))
