"""The application's transactions, which are savepoints within one loan. Nothing that it does can end the batch.

To the application, a transaction is always open. So a ROLLBACK without a BEGIN goes back to the last COMMIT, or to the
start of the loan. Whatever is still open at the end of the loan is kept, unless the proposal fails.
"""

import re
import sqlite3
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple, Protocol

from .statements import unquoted, written_tokens

_NAME = r"""(?P<name>\w+|'.*'|".*"|`.*`|\[.*])"""
_FORMS = [
    re.compile(form, re.IGNORECASE | re.DOTALL)
    for form in (
        r"(?P<verb>BEGIN)(\0(DEFERRED|IMMEDIATE|EXCLUSIVE))?(\0TRANSACTION(\0[^\0]+)?)?",
        r"(?P<verb>COMMIT|END|ROLLBACK)(\0TRANSACTION(\0[^\0]+)?)?",
        rf"(?P<verb>SAVEPOINT)\0{_NAME}",
        rf"(?P<verb>RELEASE)(\0SAVEPOINT)?\0{_NAME}",
        rf"ROLLBACK(\0TRANSACTION)?\0(?P<verb>TO)(\0SAVEPOINT)?\0{_NAME}",
    )
]
"""These match the tokens of a statement, joined by zero bytes."""


class Savepoint(NamedTuple):
    name: str
    written: int = 0
    """The hash of the rows that the command had written by then."""
    enqueued: int = 0
    """How many commands it had enqueued."""
    recorded: int = 0
    """How many statements a trial had recorded for the proposal."""


class Savepoints(Protocol):
    def savepoint(self, name: str) -> Savepoint: ...
    def release(self, savepoint: Savepoint) -> None: ...
    def roll_back(self, savepoint: Savepoint | None) -> None: ...


class Kind(Enum):
    NAMED = auto()
    BEGUN = auto()
    """A BEGIN, which the next COMMIT or ROLLBACK ends. All kinds below outlast those statements."""
    BLOCK = auto()
    """A ``with db:``."""
    LIBRARY = auto()
    """The connection of a SQLAlchemy session, or of Django."""
    REST = auto()
    """What has followed the last COMMIT outside all others."""


@dataclass(slots=True, eq=False)
class Level:
    kind: Kind
    name: str
    savepoint: Savepoint


class Transactions:
    def __init__(self, db: Savepoints) -> None:
        self._db = db
        self.levels: list[Level] = []

    def run(self, statement: str) -> None:
        """Do what the statement says. SQLite never sees it, so no name in it can mean one of our own savepoints."""
        text = "\0".join(written_tokens(statement))
        found = next(filter(None, (form.fullmatch(text) for form in _FORMS)), None)
        name = found.groupdict().get("name", "") if found else ""
        if found is None or "\0" in name:
            raise sqlite3.OperationalError(f"syntax error, or more than one statement: {statement[:200]}")
        match found["verb"].upper():
            case "BEGIN":
                self._begin()
            case "COMMIT" | "END":
                self.commit()
            case "ROLLBACK":
                self.rollback()
            case "SAVEPOINT":
                self.open(Kind.NAMED, name)
            case "RELEASE":
                self.close(self.named(name))
            case _:
                self.undo(self.named(name))

    def _begin(self) -> None:
        if self.levels and self.levels[-1].kind is Kind.BLOCK:  # As in ``sqlite3``, the block ends this transaction.
            self.commit()
        else:
            self.open(Kind.BEGUN)

    def enter_block(self) -> None:
        if self.levels and self.levels[-1].kind is Kind.BEGUN:  # As in ``sqlite3``, the block ends that transaction.
            self.levels[-1].kind = Kind.BLOCK
        else:
            self.open(Kind.BLOCK)

    def commit(self) -> None:
        if (level := self._transaction()) is None:
            if self.levels:
                self.close(self.levels[0])
            self.open(Kind.REST)
        elif level.kind is Kind.BEGUN:
            self._end(level)
        elif level.kind is Kind.BLOCK:
            self._end(level)
            self.open(Kind.BLOCK)
        else:
            self.renew(level)

    def rollback(self) -> None:
        if (level := self._transaction()) is None:
            self._db.roll_back(None)
            self.levels.clear()
            return
        self.undo(level)
        if level.kind is Kind.BEGUN:
            self.close(level)

    def leave_block(self, *, keeps: bool) -> None:
        if (level := next((each for each in reversed(self.levels) if each.kind is Kind.BLOCK), None)) is None:
            return
        try:
            if keeps:
                self._end(level)
        finally:
            if level in self.levels:  # As in ``sqlite3``, a block is also undone if it cannot be committed.
                self.undo(level)
                self.close(level)

    def open(self, kind: Kind, name: str = "") -> Level:
        # Name it by its depth, because a library's random names would push every statement out of the cache.
        self.levels.append(level := Level(kind, _plain(name), self._db.savepoint(f"level_{len(self.levels)}")))
        return level

    def named(self, name: str) -> Level:
        for level in reversed(self.levels):
            if level.kind is not Kind.NAMED:  # In SQLite too, a savepoint cannot be older than its transaction.
                break
            if level.name == _plain(name):
                return level
        raise sqlite3.OperationalError(f"no such savepoint: {name}")

    def close(self, level: Level) -> None:
        """Keep what was done in the level and in those within it."""
        at = self._place(level)
        self._db.release(level.savepoint)
        del self.levels[at:]

    def undo(self, level: Level) -> None:
        """Undo what was done in the level, and leave it open."""
        at = self._place(level)
        self._db.roll_back(level.savepoint)
        del self.levels[at + 1 :]

    def renew(self, level: Level) -> None:
        self.close(level)
        level.savepoint = self._db.savepoint(level.savepoint.name)
        self.levels.append(level)

    def abandon(self, level: Level) -> None:
        """Like ``close``, but it cannot fail. SQLite's savepoint ends with the one around it."""
        if level in self.levels:
            del self.levels[self._place(level) :]

    def _end(self, level: Level) -> None:
        self.close(level)
        if all(each.kind is Kind.REST for each in self.levels):  # Otherwise a later ROLLBACK would undo this COMMIT.
            self.commit()

    def _transaction(self) -> Level | None:
        return next((each for each in reversed(self.levels) if each.kind is not Kind.NAMED), None)

    def _place(self, level: Level) -> int:
        if level not in self.levels:
            raise sqlite3.OperationalError("this transaction has ended, with its function or with one around it")
        return self.levels.index(level)


def _plain(name: str) -> str:
    return unquoted(name).encode().lower().decode()  # SQLite ignores the case only of ASCII letters.
