"""Bugs that show only after the log or a database has gone back in time."""

from ....outbox.dispatch.choosing.queue import DispatchQueue
from ....outbox.dispatch.ledger_check import LedgerCheck
from ....outbox.dispatch.tenure import Tenure
from ....outbox.state import follow_ups, losses
from ....outbox.state.receipt import Receipt
from ....sources.agreement import comparison, stamps, step
from ....sources.agreement.exchange import Exchange
from ....sources.agreement.gate import AgreementGate
from ....sources.agreement.repairs import RepairCalls
from ....sources.agreement.row_check import RowCheck
from ....sources.endings import EndingKeeper
from ....sources.kept import KeptRows
from .mutant import mutants_of

_mutant = mutants_of("outbox")
_NO_ENDINGS = (EndingKeeper.write, "in encode(endings)", "in ()")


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
    _mutant("clients write before the first comparison", AgreementGate.may_halt, "not self._records.defined", "True"),
    _mutant(
        "an older log is accepted beside a fence",
        step._operator_accepts,
        "needs_new_incarnation(log, key, found)",
        "False",
    ),
    _mutant("an older log sends commands of used lanes", step._command_due, "bool(command.lane)", "False"),
    # A restored log
    _mutant("endings are not kept", *_NO_ENDINGS),
    _mutant("a restore does not report the rows that it lost", comparison._disagreement, "if missing ", "if False "),
    _mutant("kept rows are not entered", KeptRows._enter, "*commands.values()", ""),
    _mutant("kept rows count as never sent", KeptRows._enter, "return list(commands)", "return []"),
    _mutant(
        "kept cancellations are not repeated",
        KeptRows.read,
        "reading.cancels[name] = kept",
        "pass",
        None,
        (_NO_ENDINGS,),
    ),
    # An older database
    _mutant(
        "a restored source is not noticed", comparison._has_gone_back, "stamp.serial < record.confirmed", "False"
    )._replace(also=((comparison.compare, "if is_compared and record.receipts_from", "if False"),)),
    _mutant("a row of a restored source is taken for a repeat", step._known_row_read, "if name in", "if None in"),
    _mutant(
        "an accepted loss frees its id",
        step._known_row_read,
        "name in log.losses.by_id[Lost.ROW]",
        "log.losses.status(Lost.ROW, name) is LossStatus.OPEN",
    ),
    _mutant("a row that has come back counts as lost", step._rows_checked, "(present or ", "("),
    _mutant("a row that has come back needs an operator", comparison._disagreement, " and not is_named", ""),
    _mutant("a new row is taken for the lost one with its number", Receipt.is_for, "abs_tol=1e-6", "abs_tol=1e6"),
    _mutant("the first lost rows are overlooked", RowCheck._taken, "serial >= check.serial", "serial > check.serial"),
    _mutant("lost cancellations are not listed", RowCheck.run, "name in waiting", "True"),
    _mutant("the follow-ups of a lost row are not listed", losses._concerned, "change.lost is Lost.ROW", "False"),
    _mutant("the command of a lost row starts", step._command_due, "loss.status is LossStatus.OPEN", "False"),
    _mutant("an accepted command stays held", DispatchQueue.reconsider, "min(before, RECONSIDERED_MAX)", "0"),
    _mutant("an acceptance does not cancel", RepairCalls._accept, "is_row and request.cancel", "False"),
    _mutant("an abandoned command gets a follow-up", follow_ups._is_abandoned, "bool(command.cancel_ns)", "False"),
    _mutant("an effect that is lost without an error is overlooked", LedgerCheck.succeeded, "due = 2", "due = 0"),
    _mutant(
        "a lost connection starts no check of the ledgers",
        Tenure.check_ledgers,
        "session.ledger_check.require()",
        "pass",
    ),
    _mutant(
        "the effect of a lost row is redone",
        RepairCalls._redo,
        "command.operation_id in machine.losses.by_id[Lost.ROW]",
        "False",
    ),
    _mutant("a lane is redone out of order", RepairCalls._redo, ": command.lane_position", ": -command.lane_position"),
    _mutant(
        "a redone success is not reported",
        follow_ups.create_follow_ups,
        "if state.losses.by_number:",
        "if command.state is CommandState.SUCCEEDED and state.losses.status(Lost.EFFECT, command.operation_id):\n"
        "            _settle_redo(state, command)\n            continue\n        if state.losses.by_number:",
    ),
)
