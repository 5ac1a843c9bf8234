"""Bugs that show only after the log or a source has gone back in time."""

from __future__ import annotations

from ....runtime.sources.agreement import comparison
from ....runtime.sources.agreement.guard import DispatchGuard
from ....runtime.sources.agreement.records import Records
from ....runtime.sources.kept import KeptRows
from .mutant import mutants_of

_mutant = mutants_of("outbox")


MUTANTS = (
    _mutant("a log that lacks unfinished commands goes on", Records.halt, "if each.halts:", "if False:"),
    _mutant("the first leader does not wait for its sources", DispatchGuard.hold, "return MOMENTARY", "return None"),
    _mutant("an older log is not noticed", comparison.compare, "stamp.serial > record.issued", "False"),
    _mutant("a current log is taken for an older one", comparison.compare, "> record.issued", ">= record.issued"),
    _mutant("a restored source is not noticed", comparison.compare, "stamp.serial < record.confirmed", "False"),
    _mutant("a row of a restored source is taken for a repeat", Records.refusal, "if known and", "if False and"),
    _mutant("a restore does not report the rows that it lost", comparison.compare, "if missing else", "if False else"),
    _mutant("kept rows are not entered", KeptRows._enter, "*commands.values(), ", ""),
    _mutant("kept rows count as never sent", KeptRows._enter, "self._tenure.mark_unrecorded(", "len("),
    _mutant("kept cancellations are not repeated", KeptRows.read, "cancels[name] = kept", "pass"),
)
