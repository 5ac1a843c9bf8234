"""Replaces the SQL functions whose results differ between nodes. That also covers defaults, views and triggers."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

from ....base.units import SECOND
from .statements import refused

if TYPE_CHECKING:
    from .connection import Connection

_REFUSED = {
    "random randomblob": "choose the value before you propose, and put it in the command",
    "last_insert_rowid changes total_changes": "use RETURNING, or a cursor's lastrowid or rowcount",
    "sqlite_version sqlite_source_id sqlite_compileoption_get sqlite_compileoption_used sqlite_offset fts5_source_id "
    "fts3_tokenizer": "its result differs between nodes",
}
_CURRENT = {"current_timestamp": "%Y-%m-%d %H:%M:%S", "current_date": "%Y-%m-%d", "current_time": "%H:%M:%S"}
_TIME_VALUES = {
    **dict.fromkeys(("date", "time", "datetime", "julianday", "unixepoch"), slice(0, 1)),
    "strftime": slice(1, 2),
    "timediff": slice(0, 2),
}
"""Which arguments of a function are times. Modifiers follow them."""
REPLACED = frozenset({*" ".join(_REFUSED).split(), *_CURRENT, *_TIME_VALUES})


class Functions:
    def __init__(self, db: Connection) -> None:
        self.time_ns = 0
        """What CURRENT_TIMESTAMP gives."""
        self._db = db
        self._builtins = sqlite3.connect(":memory:", check_same_thread=False)
        define: Callable[..., None] = partial(sqlite3.Connection.create_function, db)
        for names, why in _REFUSED.items():
            for name in names.split():
                define(name, -1, partial(self._refuse, f"{name}()", why))
        for name, layout in _CURRENT.items():
            define(name, 0, partial(self._current, layout))
        for name in _TIME_VALUES:
            try:
                self._call_builtin(name, 0, 0)
            except sqlite3.OperationalError:  # This version of SQLite does not have the function.
                continue
            define(name, -1, partial(self._date, name), deterministic=True)

    def close(self) -> None:
        self._builtins.close()

    def _refuse(self, what: str, why: str, *arguments: object) -> NoReturn:
        self._db.refusal = refused(what, why)
        raise self._db.refusal

    def _current(self, layout: str) -> str:
        return time.strftime(layout, time.gmtime(self.time_ns // SECOND))

    def _date(self, name: str, *arguments: object) -> Any:
        # 'now' cannot stand for the entry's time: an index on date(column) needs the same result at every entry.
        words, times = [_word(argument) for argument in arguments], _TIME_VALUES[name]
        if not words[times] or {"now", "subsec", "subsecond"}.intersection(words[times]):
            self._refuse(f"{name}() of 'now'", "pass CURRENT_TIMESTAMP, which is the entry's time")
        if {"localtime", "utc"}.intersection(words[times.stop :]):
            self._refuse(f"{name}() with 'localtime' or 'utc'", "the nodes' time zones can differ")
        return self._call_builtin(name, *arguments)

    def _call_builtin(self, name: str, *arguments: object) -> Any:
        return self._builtins.execute(f"SELECT {name}({','.join('?' * len(arguments))})", arguments).fetchone()[0]


def _word(argument: object) -> str:
    """SQLite reads a blob as text, and text only up to a zero byte."""
    text = argument.decode("latin-1") if isinstance(argument, bytes) else str(argument)
    return text.partition("\0")[0].lower()
