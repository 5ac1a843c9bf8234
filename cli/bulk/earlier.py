"""Finds the lines that repeat an earlier line's id, in bounded memory."""

from collections.abc import Sequence
from contextlib import ExitStack
from typing import NamedTuple

from .rows import Refusal, Row
from .scratch import scratch_database


class First(NamedTuple):
    """The first line with an id."""

    own_id: str
    digest: int
    """The hash of its command, which has 64 bits and a secret key."""
    line: int
    runs_as: str
    replaces: str


class Earlier:
    """The cluster cannot tell a run that a line is a duplicate: it may not have the first line's command yet, a dry
    run never submits that, and it answers alike for a command of an earlier run."""

    def __init__(self, stack: ExitStack) -> None:
        self._database = scratch_database(
            "CREATE TABLE lines (own_id TEXT PRIMARY KEY, digest, line, runs_as, replaces) WITHOUT ROWID", stack
        )

    def firsts(self, rows: Sequence[Row]) -> dict[str, First]:
        """The noted lines that have the ids of these rows."""
        query = f"SELECT * FROM lines WHERE own_id IN ({','.join('?' * len(rows))})"
        return {each[0]: First(*each) for each in self._database.execute(query, [r.command.operation_id for r in rows])}

    def note(self, lines: Sequence[tuple[str, int, int, str, str]]) -> bool:
        """Store the fields of each :class:`First`. Returns whether all ids were new."""
        return self._database.executemany("INSERT OR IGNORE INTO lines VALUES (?, ?, ?, ?, ?)", lines).rowcount == len(
            lines
        )

    def mark_repeats(self, rows: Sequence[Row | Refusal]) -> None:
        """For a run that asks for no forecasts."""
        valid = [row for row in rows if isinstance(row, Row)]
        if valid and not self.note([(row.command.operation_id, hash(row.command), row.line, "", "") for row in valid]):
            firsts = self.firsts(valid)
            for row in valid:
                first = firsts[row.command.operation_id]
                if first.line != row.line and first.digest == hash(row.command):
                    row.repeats = first.line
