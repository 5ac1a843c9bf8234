"""Ends a query from another thread, and takes the file away from one that does not return."""

import inspect
import sqlite3
import sys
from types import FrameType
from typing import Any, NoReturn

from .connection import Connection, Cursor

_SOURCE = Connection.run.__code__.co_filename


class QueryInterrupted(BaseException):
    """Nobody waits for this query any more. Like a cancellation, this passes through ``except Exception``."""


class _Interrupted(Connection):
    """The class that an interrupted connection gets. It is never lent again, so no other query is interrupted."""

    is_interrupted = True
    is_disposed = False

    def fail(self, *arguments: Any, **named: Any) -> NoReturn:
        raise QueryInterrupted("the caller of this query has gone") from None

    cursor = execute = run = fail

    def dispose(self) -> None:
        if not self.is_disposed:
            self.is_disposed = True
            self.take_back()
            super().dispose()


def interrupt(db: Any) -> bool:
    """Fail the running statement of a view and all later ones. Returns whether the connection is closed."""
    db.__class__ = _Interrupted
    if not db.is_disposed:
        sqlite3.Connection.interrupt(db)
        # No call can begin now, but closing the connection under one that is running would crash the process.
        if not any(_may_use(frame, db) for frame in sys._current_frames().values()):
            db.failure = None  # The file may be replaced before the view ends, and must not be blamed then.
            db.dispose()
    return bool(db.is_disposed)


def _may_use(frame: FrameType, db: Connection) -> bool:
    """Whether this stack is in a method of ``db`` or of its cursors. Counting those calls would slow down every row."""
    while True:
        if frame.f_code.co_filename == _SOURCE:
            owner = frame.f_locals.get("self")
            if owner is db or (isinstance(owner, Cursor) and owner.connection is db):
                return True
        if (caller := frame.f_back) is None:  # A generator that has just yielded hides its callers, so assume use.
            return bool(frame.f_code.co_flags & inspect.CO_GENERATOR)
        frame = caller
