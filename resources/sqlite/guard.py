"""Detects writes without a token, using triggers on the tables that effects write to.

A fenced transaction inserts a row into ``fencepost_pass`` and deletes it before committing, so no other connection sees
it. A trigger that finds no such row counts or refuses the write.

This catches forgotten programs, not attackers, who could drop the triggers.
"""

import sqlite3
from collections.abc import Iterable

from ...outbox.resource import OFF, FenceMode, ModeReport
from .tables import TABLE_PREFIX

FORMAT = 2
"""The ledger's format version once a fence mode has been set.

Older releases refuse to open this format. Otherwise the guard triggers would reject each of their writes.
"""

GUARD_PREFIX = f"{TABLE_PREFIX}guard_"

SCHEMA = (
    """CREATE TABLE IF NOT EXISTS fencepost_modes (
        resource TEXT PRIMARY KEY,
        mode TEXT NOT NULL CHECK (mode IN ('observe', 'enforce')),
        since_ns INTEGER NOT NULL,
        observed_ns INTEGER NOT NULL,
        unfenced INTEGER NOT NULL DEFAULT 0,
        last_unfenced_ns INTEGER NOT NULL DEFAULT 0
    ) WITHOUT ROWID""",
    "CREATE TABLE IF NOT EXISTS fencepost_pass (resource TEXT NOT NULL)",
    # These triggers keep other programs from lowering the fence mode by mistake, such as from enforce to observe.
    """CREATE TRIGGER IF NOT EXISTS fencepost_mode_latch BEFORE UPDATE OF mode ON fencepost_modes
        WHEN OLD.mode = 'enforce' AND NEW.mode <> 'enforce'
        BEGIN SELECT RAISE(ABORT, 'fencepost: a mode never goes back'); END""",
    """CREATE TRIGGER IF NOT EXISTS fencepost_mode_stays BEFORE DELETE ON fencepost_modes
        BEGIN SELECT RAISE(ABORT, 'fencepost: a mode never goes back'); END""",
)

_READ = "SELECT mode, since_ns, observed_ns, unfenced, last_unfenced_ns FROM fencepost_modes WHERE resource = ?"
_WRITE = """INSERT INTO fencepost_modes (resource, mode, since_ns, observed_ns) VALUES (?, ?, ?, ?)
    ON CONFLICT (resource) DO UPDATE SET mode = excluded.mode, since_ns = excluded.since_ns"""
_WRITE_FORMAT = """INSERT INTO fencepost_format
    SELECT ? WHERE NOT EXISTS (SELECT 1 FROM fencepost_format WHERE version = ?)"""
_ANY = "SELECT 1 FROM fencepost_modes LIMIT 1"
ENTER = "INSERT INTO fencepost_pass (resource) VALUES (?)"
LEAVE = "DELETE FROM fencepost_pass"
_TABLES = """SELECT name FROM sqlite_schema
    WHERE type = 'table' AND sql NOT LIKE 'CREATE VIRTUAL%' COLLATE NOCASE"""
_GUARDS = f"""SELECT DISTINCT tbl_name FROM sqlite_schema
    WHERE type = 'trigger' AND name LIKE '{GUARD_PREFIX.replace("_", "!_")}%' ESCAPE '!' AND instr(sql, ?)"""

MESSAGE = "fencepost: a write without a token"


class Guard:
    """Manages one resource's triggers that count or refuse writes without a token. Used only on its thread."""

    def __init__(self, resource: str) -> None:
        self._resource = resource
        self._installed_for: frozenset[str] | None = None
        """The tables whose guard triggers have been checked since the last claim."""
        self.seen = OFF

    def read(self, connection: sqlite3.Connection) -> ModeReport:
        """Read the fence mode and the count of writes without a token, but not which tables are guarded."""
        row = connection.execute(_READ, (self._resource,)).fetchone()
        if row is None:
            self.seen = OFF
            return OFF
        mode, since_ns, observed_ns, unfenced, last_ns = row
        # The report has two counts: writes without a token, and writes that the mode "enforce" would reject. Here they
        # are equal, because a write with a stale token is rejected in every mode.
        self.seen = ModeReport(
            FenceMode(mode), since_ns, observed_ns, unfenced, unfenced, last_ns, self.seen.guarded, self.seen.unguarded
        )
        return self.seen

    def report(self, connection: sqlite3.Connection, tables: Iterable[str]) -> ModeReport:
        """Like :meth:`read`, but also finds out which of ``tables`` have guard triggers."""
        report = self.read(connection)
        if report.mode is FenceMode.OFF:
            return report
        guarded = sorted(name for (name,) in connection.execute(_GUARDS, (f"resource = {_text(self._resource)}",)))
        self.seen = report._replace(guarded=guarded, unguarded=sorted(set(tables) - set(guarded)))
        return self.seen

    def set(self, connection: sqlite3.Connection, mode: FenceMode, now_ns: int) -> None:
        connection.execute(_WRITE, (self._resource, mode.value, now_ns, now_ns))
        connection.execute(_WRITE_FORMAT, (FORMAT, FORMAT))
        self._installed_for = None

    def forget(self) -> None:
        """Make the next transaction check again that the guard triggers exist."""
        self._installed_for = None

    def enter(self, connection: sqlite3.Connection, tables: frozenset[str]) -> bool:
        """Create missing guard triggers, and let the current transaction's writes pass them.

        If this returns True, call :meth:`leave` before committing.
        """
        if connection.execute(_ANY).fetchone() is None:
            return False
        if self.read(connection).mode is not FenceMode.OFF:
            self.install_triggers(connection, tables)
        # Mark the transaction as fenced even if this resource has no guards. Another resource may guard the same
        # tables.
        connection.execute(ENTER, (self._resource,))
        return True

    @staticmethod
    def leave(connection: sqlite3.Connection) -> None:
        connection.execute(LEAVE)

    def install_triggers(self, connection: sqlite3.Connection, tables: frozenset[str]) -> None:
        """Create the missing triggers."""
        if self._installed_for == tables:
            return
        there = {name for (name,) in connection.execute(_TABLES)}
        for table in sorted(tables & there):
            for verb in ("INSERT", "UPDATE", "DELETE"):
                connection.execute(self._trigger(table, verb))
        self._installed_for = tables
        self.report(connection, tables)

    def _trigger(self, table: str, verb: str) -> str:
        """The SQL for a guard trigger. It fires BEFORE, so that a refused write fires no AFTER triggers."""
        name = f"{GUARD_PREFIX}{verb.lower()}_{self._resource}_{table}"
        where = f"resource = {_text(self._resource)}"
        message = _text(f"{MESSAGE}: resource {self._resource} enforces its fence")
        return f"""CREATE TRIGGER IF NOT EXISTS {_name(name)} BEFORE {verb} ON {_name(table)}
            WHEN NOT EXISTS (SELECT 1 FROM fencepost_pass)
            BEGIN
                SELECT RAISE(ABORT, {message}) FROM fencepost_modes WHERE {where} AND mode = 'enforce';
                UPDATE fencepost_modes SET unfenced = unfenced + 1,
                    last_unfenced_ns = CAST(strftime('%s', 'now') AS INTEGER) * 1000000000
                    WHERE {where};
            END"""


def _text(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


def _name(value: str) -> str:
    return '"' + value.replace('"', '""') + '"'
