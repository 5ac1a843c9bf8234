"""Replaces the SQL functions whose results differ between nodes. That also covers defaults, views and triggers."""

import sqlite3
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NoReturn

from ...base.units import MILLISECOND, SECOND
from .statements import OWN_PREFIX, refused
lazy from .connection import Connection

_REFUSED = {
    "random randomblob": "choose the value before you propose, and put it in the proposal",
    "last_insert_rowid changes total_changes": "use RETURNING, or a cursor's lastrowid or rowcount",
    "sqlite_version sqlite_source_id sqlite_compileoption_get sqlite_compileoption_used sqlite_offset fts5_source_id "
    "fts3_tokenizer": "its result differs between nodes",
}
CURRENT = {"current_timestamp": "%Y-%m-%d %H:%M:%S", "current_date": "%Y-%m-%d", "current_time": "%H:%M:%S"}
DATES = {
    **dict.fromkeys(("date", "time", "datetime", "julianday", "unixepoch"), slice(0, 1)),
    "strftime": slice(1, 2),
    "timediff": slice(0, 2),
}
"""Which arguments of a function are times. Modifiers follow them."""
REPLACED = frozenset({*" ".join(_REFUSED).split(), *CURRENT, *DATES})
STRICT = f"{OWN_PREFIX}_strict_"
"""The prefix of the variants of the date functions that refuse ``'now'``."""
USED_TIME = f"{OWN_PREFIX}_used_time"
_NOW = {"now", "subsec", "subsecond"}


class Functions:
    def __init__(self, db: Connection) -> None:
        self.time_ns = 0
        """The entry's time."""
        self.used_time = False
        """Whether a date function has been given the entry's time in place of ``'now'``."""
        self.is_strict = False
        """Whether every date function refuses ``'now'``."""
        self._db = db
        self._builtins = sqlite3.connect(":memory:", check_same_thread=False)
        self._define: Callable[..., None] = partial(sqlite3.Connection.create_function, db)
        for names, why in _REFUSED.items():
            for name in names.split():
                self._define(name, -1, partial(self._refuse, f"{name}()", why))
        for name in DATES:
            try:
                self._call_builtin(name, 0, 0)
            except sqlite3.OperationalError:  # This version of SQLite does not have the function.
                continue
            self._define(name, -1, partial(self._date, name, False), deterministic=True)
            self._define(STRICT + name, -1, partial(self._date, name, True))
        self._define(USED_TIME, 0, lambda: self.used_time)
        self.follow_rules(has_now=True)

    def follow_rules(self, *, has_now: bool) -> None:
        """Switch the rules for ``'now'``. No statement may be running, because SQLite compiles them all again."""
        self._has_now = has_now
        for name, layout in CURRENT.items():
            # If it is marked as deterministic, SQLite calls it once for a statement, and not for each row.
            self._define(name, 0, partial(self._current, layout), deterministic=has_now)

    def close(self) -> None:
        self._builtins.close()

    def _refuse(self, what: str, why: str, *arguments: object) -> NoReturn:
        self._db.refusal = refused(what, why)
        raise self._db.refusal

    def _current(self, layout: str) -> str:
        return time.strftime(layout, time.gmtime(self.time_ns // SECOND))

    def _date(self, name: str, is_strict: bool, *arguments: object) -> Any:
        words, times = [_word(argument) for argument in arguments], DATES[name]
        if not words[times] or not _NOW.isdisjoint(words[times]):
            if not self._has_now:
                self._refuse(f"{name}() of 'now'", "pass CURRENT_TIMESTAMP, which is the entry's time")
            if is_strict or self.is_strict or not self._db.is_lent:
                where = "in an index, a CHECK constraint or a generated column"
                self._refuse(f"{name}() of 'now' {where}", "its value would not stay the same")
            arguments = self._at_entry(name, list(arguments), words)
        if {"localtime", "utc"}.intersection(words[times.stop :]):
            self._refuse(f"{name}() with 'localtime' or 'utc'", "the nodes' time zones can differ")
        return self._call_builtin(name, *arguments)

    def _at_entry(self, name: str, arguments: list[object], words: list[str]) -> tuple[object, ...]:
        self.used_time, times = True, DATES[name]
        # SQLite counts milliseconds. The extra digit keeps versions that round down from losing one.
        now = f"{self._current('%Y-%m-%d %H:%M:%S')}.{self.time_ns // MILLISECOND % 1000:03}1"
        if len(arguments) == times.start:
            return (*arguments, now)
        for at, word in enumerate(words[times], times.start):
            if word in _NOW:
                arguments[at] = now
                arguments += [word] if word != "now" and name != "timediff" else []
        return tuple(arguments)

    def _call_builtin(self, name: str, *arguments: object) -> Any:
        return self._builtins.execute(f"SELECT {name}({','.join('?' * len(arguments))})", arguments).fetchone()[0]


def _word(argument: object) -> str:
    """The argument as SQLite would read it: a blob counts as text, and text ends at a zero byte."""
    text = argument.decode("latin-1") if isinstance(argument, bytes) else str(argument)
    return text.partition("\0")[0].lower()
