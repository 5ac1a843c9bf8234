"""Checks deferred foreign keys at the end of each proposal. SQLite would check them only after a whole batch.

Temporary triggers note the rows in doubt, so that the check costs as much as the proposal has written. They miss a few
changes, above all a row that REPLACE deletes. SQLite's own counter shows those, and only then are whole tables read.
"""

import hashlib
from collections.abc import Iterator

from .connection import OWN_PREFIX, Connection
from .counter import Counter
from .keys import ROWS_NAMED_MAX, Key, keys_of, matching
from .tables import INTERNAL, KeyPart, quoted

NOTED_COLUMNS_MAX = 8
"""A key with more columns than this gets no triggers, so only SQLite's counter shows its violations."""

_DOUBTS = f"{OWN_PREFIX}_doubts"
_VALUES = [f"v{number}" for number in range(NOTED_COLUMNS_MAX)]
_TRIGGERS = f"{OWN_PREFIX}_deferred_"
_EXISTING = f"SELECT name, sql FROM sqlite_temp_master WHERE name GLOB '{_TRIGGERS}*'{INTERNAL}"
_NOTED = f"SELECT DISTINCT search FROM temp.{_DOUBTS}{INTERNAL}"
_FORGET = f"DELETE FROM temp.{_DOUBTS}{INTERNAL}"


class Deferred:
    def __init__(self, db: Connection) -> None:
        self._db, self._counter = db, Counter(db)
        self.has_keys = False
        """Whether this connection has ever seen a deferred key. It stays true, because a rollback can undo a DROP."""
        self.lost_count = False
        """Whether SQLite's counter may have been cleared while this proposal had a violation."""
        self._searches: dict[int, tuple[Key, str]] = {}
        """The queries that check the noted rows. Each is stored under its hash, which stays valid after a rollback."""
        db.own(f"CREATE TEMP TABLE {_DOUBTS} (search, {', '.join(_VALUES)})")

    def guard(self) -> None:
        """Make the triggers fit the schema. No statement may be running."""
        db, wanted, numbers = self._db, {}, []
        for key in keys_of(db, only_deferred=True):
            self.has_keys = True
            for table, events, noted, condition in _notes(key):
                search = f"""SELECT DISTINCT {key.row} FROM temp.{_DOUBTS} d CROSS JOIN {key.table}
                    WHERE d.search = ? AND {condition} AND {key.is_violated} LIMIT {ROWS_NAMED_MAX}{INTERNAL}"""
                numbers.append(number := _hash(search))
                self._searches[number] = key, search
                values = ", ".join([str(number), *noted, *["NULL"] * (NOTED_COLUMNS_MAX - len(noted))])
                for event in events:
                    sql = f"AFTER {event} ON main.{table} BEGIN INSERT INTO {_DOUBTS} VALUES ({values}); END"
                    wanted[f"{_TRIGGERS}{_hash(sql)}"] = sql
        for name, sql in db.own(_EXISTING).fetchall():
            # The text is compared too, because ALTER TABLE rewrites triggers.
            if sql == f"CREATE TRIGGER {name} {wanted.get(name)}":
                del wanted[name]
            else:
                db.own(f"DROP TRIGGER temp.{name}")
        for name, sql in wanted.items():
            db.own(f"CREATE TEMP TRIGGER {name} {sql}")
        if self.has_keys:  # Drop the notes about keys that the schema no longer has.
            db.own(f"DELETE FROM temp.{_DOUBTS} WHERE search NOT IN ({', '.join(map(str, numbers))})")

    def unguard(self) -> None:
        for name, _ in self._db.own(_EXISTING).fetchall():
            self._db.own(f"DROP TRIGGER temp.{name}")

    def before_sparing(self) -> None:
        """Call this before ``dropping.sparing``, at whose end some versions of SQLite clear the counter."""
        self.lost_count |= not self._counter.is_zero()

    def forget(self) -> None:
        self._db.own(_FORGET)

    def check(self) -> None:
        """Raise IntegrityError if a deferred key is violated. Otherwise leave nothing that could fail the COMMIT."""
        db = self._db
        if noted := db.own(_NOTED).fetchall():
            for (number,) in noted:
                self._require_none(*self._searches[number], number)
            self.forget()
        lost_count, self.lost_count = self.lost_count, False
        if (not self._counter.is_zero() and self._counter.clear()) or lost_count:
            for key in keys_of(db, only_deferred=True):
                search = f"SELECT {key.row} FROM {key.table} WHERE {key.is_violated} LIMIT {ROWS_NAMED_MAX}{INTERNAL}"
                self._require_none(key, search)

    def _require_none(self, key: Key, search: str, *parameters: int) -> None:
        if rows := self._db.own(search, parameters).fetchall():
            raise key.violation([row for (row,) in rows])


def _hash(sql: str) -> int:
    return int.from_bytes(hashlib.blake2b(sql.encode(), digest_size=7).digest())


def _notes(key: Key) -> Iterator[tuple[str, tuple[str, str], list[str], str]]:
    """Describe the triggers for a key's child table and parent table.

    Each item has the table, its events, the values to note, and the condition that finds the children to check.
    """

    def found_by(parts: tuple[KeyPart, ...]) -> str:
        return matching("c", parts, [f"d.{value}" for value in _VALUES[: len(parts)]])

    if 0 < len(key.identity) <= NOTED_COLUMNS_MAX:
        events = "INSERT", f"UPDATE OF {', '.join(map(quoted, key.columns))}"
        yield quoted(key.child), events, [f"new.{quoted(part.column)}" for part in key.identity], found_by(key.identity)
    if 0 < len(key.targets) <= NOTED_COLUMNS_MAX:
        names = [quoted(part.column) for part in key.targets]
        parts = tuple(KeyPart(column, part.collation) for column, part in zip(key.columns, key.targets, strict=True))
        events = "DELETE", f"UPDATE OF {', '.join(names)}"
        yield quoted(key.parent), events, [f"old.{name}" for name in names], found_by(parts)
