"""Makes the rows that a database handler enqueues recognisable when the handler is executed again.

A database that goes back in time loses a handler's effect together with its rows, although their commands may have
run. So a default id is derived from the handler's command, and a redone handler marks its rows.
"""

import re
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress

from ..base.errors import CommandInvalid
from ..base.metadata import check_metadata
from ..outbox.resource import Attempt, execution_of
from ..outbox.state.codec import Command, with_metadata
from ..outbox.state.related_ids import derived_id

REDONE = "fencepost-redone"
"""The key that marks a redone handler's row, in its metadata, which the relay removes.

Its value is the log index at which the handler's first execution stood in its lane.
"""
_MARK = re.compile(rf'"{REDONE}": ?"(\d{{1,19}})"')

_lent: dict[int, HandlerRows] = {}
"""The connections that handlers are using, by the ``id()`` of the driver's connection."""


class HandlerRows:
    """The rows of one transaction of a handler."""

    def __init__(self, cluster_id: str, attempt: Attempt) -> None:
        self._cluster_id = cluster_id
        self._attempt = attempt
        self._counts = defaultdict[tuple[str, ...], int](int)

    def next_id(self, command: Command) -> str:
        """Derive the next row's id. The payload is left out, because it may differ in each execution."""
        self._counts[kind := (command.resource, command.effect, command.lane)] += 1
        execution = self._attempt._redoes or execution_of(self._attempt.index, self._attempt.operation_id)
        return derived_id(self._cluster_id, execution, *kind, str(self._counts[kind]))

    def marked(self, command: Command) -> Command:
        if self._attempt._redoes:
            with suppress(CommandInvalid):  # Without room for the mark, the row is treated like the application's.
                check_metadata(metadata := {**command.metadata, REDONE: self._attempt._redoes.partition(":")[0]})
                return with_metadata(command, metadata)
        return command


def lend_to_handler(driver: object, cluster_id: str, attempt: Attempt) -> Callable[[], object]:
    """Returns the function that ends the loan."""
    _lent[id(driver)] = HandlerRows(cluster_id, attempt)
    return lambda: _lent.pop(id(driver), None)


def rows_on(driver: object) -> HandlerRows | None:
    return _lent.get(id(driver))


def redone_index(metadata: str | None) -> int:
    """The value of the mark in a row's metadata, or 0."""
    return int(found[1]) if metadata and (found := _MARK.search(str(metadata))) else 0
