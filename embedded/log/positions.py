"""A copy in memory of where the log, its cursors and its deliveries stand, so that status and health need no query."""

from sqlite3 import Connection
from typing import NamedTuple

from ...outbox.state.delivery_ids import delivered
from .changes import Appends, Change, DeliveryChange, FirstSetCursor, Truncate
from .delivery_rows import Delivery, deliveries_of
from .state import State
from .tables import head_of


class Cursor(NamedTuple):
    """A row of ``cursors``. Version 1 has only the offset."""

    offset: int
    incarnation: int = 0
    stream: str = ""
    version: int = 0
    """The stream's version at ``offset``."""
    lost: int = 0
    """How many of the stream's later records are truncated. This is not stored."""


class Positions:
    """Only the machine's thread changes it. Other threads must copy a dict before they iterate over it."""

    def __init__(self, db: Connection, state: State | None) -> None:
        self._db, self._state = db, state
        self.head = head_of(db)
        self._take({} if state is None else deliveries_of(db))
        self.versions: dict[str, int] = {}
        """The versions of the streams that cursors follow."""
        self.cursors = {name: self._measured(Cursor(*row)) for name, *row in db.execute("SELECT * FROM cursors")}

    def follow(self, change: Change) -> None:
        """Call this after each proposal that was not rejected."""
        db = self._db
        self.head = head_of(db)
        if isinstance(change, Appends):
            if self.versions and self._state is not None:
                self.versions |= self._state.tips.versions_among(self.versions)
        elif isinstance(change, DeliveryChange):
            self._take(deliveries_of(db))
        elif isinstance(change, Truncate):
            for name, cursor in self.cursors.items():
                if cursor.offset < self.head.first - 1 and cursor.version < self.versions.get(cursor.stream, 0):
                    self.cursors[name] = self._measured(cursor)
        elif isinstance(change, FirstSetCursor):
            if row := db.execute("SELECT * FROM cursors WHERE name = ?", (change.name,)).fetchone():
                self.cursors[change.name] = self._measured(Cursor(*row[1:]))
            else:
                self.cursors.pop(change.name, None)
            if len(self.versions) > 2 * len(self.cursors):
                self.versions = {
                    each.stream: self.versions[each.stream] for each in self.cursors.values() if each.stream
                }

    def _take(self, rows: dict[str, Delivery]) -> None:
        self.deliveries = {name: each for name, each in rows.items() if not each.is_deleted}
        self._rows = rows

    def is_replaced(self, operation_id: str) -> bool:
        """Whether this is a delivery's command, whose record a rebuild delivers under another id."""
        command = delivered(operation_id)
        return command is not None and (row := self._rows.get(command.delivery)) is not None and row.replaces(command)

    def _measured(self, cursor: Cursor) -> Cursor:
        if not cursor.stream or self._state is None:
            return cursor
        stream = self._state.stream(cursor.stream, self.head.first)
        self.versions[cursor.stream], gone = stream.tip.version, stream.last_before(self.head.first)
        return cursor._replace(lost=max(gone.version - cursor.version, 1) if cursor.offset < gone.offset else 0)
