"""Bugs that show only after the log or a database has gone back in time."""

from __future__ import annotations

from ....runtime.sources.agreement import comparison, stamps, step
from ....runtime.sources.agreement.exchange import Exchange
from ....runtime.sources.kept import KeptRows
from .mutant import mutants_of

_mutant = mutants_of("outbox")


MUTANTS = (
    _mutant(
        "a stamp is handed out before it is committed",
        Exchange._issue,
        "await self._records.decide(self._tenure, wanted,",
        "actions = step(self._records.state(), wanted); self._records.write(self._tenure, actions,",
    ),
    _mutant("a stamp is confirmed before it is stored", stamps.issue, "min(record.confirmed, stored.serial)", "serial"),
    # An older log
    _mutant("a log that lacks unfinished commands goes on", comparison.halt, "if each.halts", "if False"),
    _mutant("the first leader does not wait for its sources", step._dispatch_wanted, "event.patient", "False"),
    _mutant("an older log is not noticed", comparison._is_ahead, "stamp.serial > record.issued", "False"),
    _mutant("a current log is taken for an older one", comparison._is_ahead, "> record.issued", ">= record.issued"),
    # A restored log
    _mutant("a restore does not report the rows that it lost", comparison._disagreement, "if missing ", "if False "),
    _mutant("kept rows are not entered", KeptRows._enter, "*commands.values()", ""),
    _mutant("kept rows count as never sent", KeptRows._enter, "await self._restoration.mark(", "len("),
    _mutant("kept cancellations are not repeated", KeptRows.read, "reading.cancels[name] = kept", "pass"),
    # An older database
    _mutant("a restored source is not noticed", comparison._has_gone_back, "stamp.serial < record.confirmed", "False"),
    _mutant("a row of a restored source is taken for a repeat", step._known_row_read, "if name in", "if None in"),
)
