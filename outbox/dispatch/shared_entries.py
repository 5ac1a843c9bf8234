"""Lets the calls that start or end at about the same time share log entries.

A resource that takes one command a call, such as an HTTP API, would otherwise need a dispatch entry and an outcome
entry for every command, and every node pays for each entry. Rows are judged one by one when an entry is applied, so
sharing changes nothing else.
"""

from collections.abc import Callable, Iterable
from functools import partial

from ..state.codec import OutboxEntry
from .calls.batch import Batch
from .gathering import Gathering
from .proposing import NodeLoop, propose

ROWS_COLLECTED_MAX = 64
"""Collected rows are proposed as soon as there are this many.

Applying an entry runs the callbacks of all its rows in one step, which must not block the loop for long.
"""


class SharedEntries[Row]:
    """Collects the rows of several batches, and proposes them as one log entry on :meth:`flush`.

    For each batch, ``applied`` is called if its entry is applied, and ``failed`` otherwise.
    """

    def __init__(
        self,
        proposer: NodeLoop,
        gathering: Gathering,
        entries_of: Callable[[list[Row]], Iterable[OutboxEntry]],
        applied: Callable[[Batch], None],
        failed: Callable[[Batch], None],
    ) -> None:
        self._proposer, self._gathering = proposer, gathering
        self._entries_of = entries_of
        self._applied, self._failed = applied, failed
        self._batches: list[Batch] = []
        self._rows: list[Row] = []
        self._deferred = False

    def add(self, batch: Batch, rows: list[Row], *, deferred: bool) -> None:
        """Collect the rows. Their entry may wait for the next log write if all its batches are ``deferred``."""
        self._deferred = deferred and (self._deferred or not self._batches)
        self._batches.append(batch)
        self._rows += rows
        if len(self._rows) >= ROWS_COLLECTED_MAX:
            self.flush()

    def flush(self) -> None:
        if self._batches:
            batches, rows, self._batches, self._rows = self._batches, self._rows, [], []
            self._propose(batches, rows, deferred=self._deferred)

    def propose_now(self, batch: Batch, rows: list[Row]) -> None:
        """Propose the collected rows, then ``rows`` as a separate entry."""
        self.flush()
        self._propose([batch], rows, deferred=False)

    def _propose(self, batches: list[Batch], rows: list[Row], *, deferred: bool) -> None:
        proposed_ns, failed = self._gathering.proposed(), partial(_each, self._failed, batches)

        def applied() -> None:
            self._gathering.applied(proposed_ns)
            _each(self._applied, batches)

        propose(self._proposer, *self._entries_of(rows), applied=applied, failed=failed, deferred=deferred)

    def abandon(self) -> None:
        """Drop the collected rows without proposing them, because this node no longer leads."""
        batches, self._batches, self._rows = self._batches, [], []
        _each(self._failed, batches)


def _each(callback: Callable[[Batch], None], batches: list[Batch]) -> None:
    for batch in batches:
        callback(batch)
