"""Tells the rows that were written after their id's cancellation from those that a cancellation has withdrawn.

Such a *late* row asks for new work under an id that will never run again. It looks like a repeat, but deleting it as
one would silently lose that work. So a row with the id of a cancelled command is late, except in these cases:

- It is the command's own row, which has outlasted a failover, or which a redone handler has written again.
- Its table has a cancellation with a higher row id. This needs no clock, and also orders the rows of one transaction.
- Its time of creation shows that it was written before the cancellation.
"""

from collections.abc import Iterable
from typing import NamedTuple

from ..base.token import FIRST_INCARNATION, FencingToken
from ..base.units import MILLISECOND, SECOND
from ..outbox.row_errors import AFTER_CANCELLATION, RowError
from ..outbox.state.causes import Cause
from ..outbox.state.codec import TIME_NS_MAX
from ..outbox.state.command_state import CommandState
from ..outbox.state.loss_table import Lost
from ..outbox.state.receipt import Receipt, is_of_row
from ..outbox.state.record import TERMINAL, CommandRecord
from ..outbox.state.related_ids import is_derived
from ..outbox.state.state import OutboxState
from ..outbox.state.uncertainty import incarnation_start
from .handler_rows import redone_index
from .table import Row

DATED_MAX = 10_000
"""For how many cancellations a leader remembers when they were written."""
_REMEDY = "give the row a new operation_id and set its error to NULL, or delete it"


class Written(NamedTuple):
    source: str
    time_ns: int


class LateRows:
    """Serves one source during one term of leadership, on the node's loop."""

    def __init__(self, source: str, state: OutboxState, token: FencingToken, dated: dict[str, Written]) -> None:
        """``dated`` is shared by all sources. It has the first cancellation of each operation id that was read."""
        self._source = source
        self._state = state
        self._token = token
        self._dated = dated
        self.clock_lag_ns = 0
        """How far the database's clock is behind cluster time."""
        self.offered: set[int] = set()
        """The ids of the rows that an earlier leader may have taken without deleting them."""

    def date(self, cancellations: Iterable[Row]) -> None:
        for row in cancellations:
            self._dated.setdefault(row.operation_id, Written(self._source, self._written_ns(row)))
            if len(self._dated) > DATED_MAX:
                del self._dated[next(iter(self._dated))]

    def is_late(self, row: Row, cancellation_id: int | None) -> bool:
        """``cancellation_id`` is the highest row id of a cancellation of this operation id in the row's table."""
        if cancellation_id is not None and row.id <= cancellation_id:
            return False
        if row.was_late:
            # Keep the earlier decision. The cancellation's row may have been deleted since, and the log records a later
            # time for the cancellation.
            return True
        command = self._state.commands.get(row.operation_id)
        if cancellation_id is not None:
            return command is None or not self._is_own(row, command)
        if command is None or not command.cancel_ns or self._is_own(row, command):
            return False
        return self._written_ns(row) >= self._uncancelled_until_ns(command)

    def may_turn_out_late(self, row: Row) -> bool:
        """Whether the row would be deleted as a repeat, although another source may have cancelled its command."""
        command = self._state.by_id.get(row.operation_id)
        return not (command is None or command.cancel_ns or command.state in TERMINAL or self._is_own(row, command))

    def error(self, row: Row) -> tuple[str, str]:
        """The code and the text of the error for a late row."""
        command = self._state.commands.get(row.operation_id)
        # A restored log may have lost the command, and this row may be the operator's resubmission of it.
        is_first = self._token.incarnation == FIRST_INCARNATION
        is_unapplied = is_first if command is None else command.state is CommandState.CANCELLED
        remedy = _REMEDY if is_unapplied else f"its first command may have taken effect, so check that, then {_REMEDY}"
        return RowError.LATE, f"operation id {row.operation_id!r} {AFTER_CANCELLATION}; {remedy}"

    def _is_own(self, row: Row, command: CommandRecord) -> bool:
        if (redone := redone_index(row.metadata)) and (is_derived(row.operation_id) or redone < command.index):
            return True
        if is_of_row(command.receipt):
            receipt = Receipt.decode(command.receipt)
            return receipt.row_id == row.id and receipt.is_for(row.created_s)
        return row.id in self.offered and self._is_restored(command)

    def _written_ns(self, row: Row) -> int:
        """When the row was written, in cluster time. SQLite rounds down to milliseconds, so half of one is added."""
        return round(row.created_s * SECOND) + MILLISECOND // 2 + self.clock_lag_ns

    def _uncancelled_until_ns(self, command: CommandRecord) -> int:
        """A time before which the command's id had not been cancelled. It is 0 if no such time is known.

        The time at which the log applied the cancellation may be too late. A source may have held the cancellation
        for long before, and a restored cluster repeats cancellations.
        """
        name, history, is_restored = command.operation_id, command.rows, self._is_restored(command)
        times = [row.time_ns for row in history if row.time_ns == command.cancel_ns or Cause.CANCEL_ASKED in row.causes]
        if times and not is_restored and not command.has_had(Cause.BY_SOURCE):
            return times[0]
        # Use the cancellation's own time only if it comes from another source. In the same source, any row that the
        # cancellation did not withdraw was committed after it, even if the row's timestamp is older.
        if (written := self._dated.get(name)) and written.source != self._source:
            return written.time_ns
        if name in self._state.losses.by_id[Lost.CANCELLATION]:
            # The database has lost the cancellation and every row after it, so an older row in it cannot be late.
            return command.cancel_ns
        # If the command has no receipt, a row that is older than the command is taken for its own row. That does not
        # work for a command from a kept row, which a restore submits long after the row was written.
        start = incarnation_start(self._state, *self._token, self._state.cluster_time_ns)
        may_be_kept = is_restored and command.not_before_ns and command.term >= start.term
        return 0 if is_of_row(command.receipt) or may_be_kept else command.submitted_ns

    def _is_restored(self, command: CommandRecord) -> bool:
        """Whether the command may come from a backup or from a kept row."""
        if (incarnation := self._token.incarnation) == FIRST_INCARNATION:
            return False
        active = (each.time_ns for each in self._state.activations if each.activation.token.incarnation == incarnation)
        return command.submitted_ns <= min(active, default=TIME_NS_MAX)
