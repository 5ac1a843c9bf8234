"""A connection to a database outside any node, whose program may not be at hand."""

import re
import sqlite3
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from ....base.errors import ConfigurationError
from ..failures import is_local
from ..preparing import OnConnect, prepare
from ..tables import quoted
from ..temporary import TEMPORARY

GIVE_HOOK = "name the program's on_connect, as in:  --on-connect shop.database:on_connect"
_MISSING = re.compile(r"(?:no such|unknown) (function|collation)(?: sequence)?: (.+?)(?:\(\))?$")
_FULL_TEXT = re.compile(r"\busing\W+fts[345]\b", re.IGNORECASE)


class StandIns:
    """Takes the place of the functions and collations that SQLite misses. Most work only needs them to exist."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self.names: list[str] = []
        """What is missing, as in "the function f"."""
        self.called: set[str] = set()
        """The stand-ins that were called. Any result that SQLite has computed with them is meaningless."""

    def retrying[T](self, work: Callable[[], T]) -> T:
        while True:
            try:
                return work()
            except sqlite3.Error as error:
                if not (missing := _MISSING.search(str(error))) or not self._define(*missing.groups()):
                    raise

    def _define(self, kind: str, name: str) -> bool:
        if (what := f"the {kind} {name}") in self.names:
            return False
        self.names.append(what)
        if kind == "function":
            sqlite3.Connection.create_function(self._db, name, -1, partial(self._call, what), deterministic=True)
        else:
            sqlite3.Connection.create_collation(self._db, name, partial(self._call, what))
        return True

    def _call(self, what: str, *arguments: object) -> int:
        self.called.add(what)
        return 0


class PlainDatabase(sqlite3.Connection):
    """Nothing else may write to the file. Unless it is ``writable``, SQLite neither locks it nor makes side files."""

    def __init__(self, path: Path | None, on_connect: OnConnect | None, *, writable: bool = False) -> None:
        name = f"{path.absolute().as_uri()}?{'mode=rw' if writable else 'immutable=1'}" if path else ":memory:"
        super().__init__(name, uri=True, isolation_level=None)
        self.path = path
        self.refusal = self.fault = None
        """The functions of ``on_connect`` note their failures here."""
        self.stand_ins = StandIns(self)
        self.text_factory = partial(bytes.decode, errors="replace")
        try:
            # Run some Python regularly, or Ctrl-C would not interrupt a long statement.
            self.set_progress_handler(lambda: None, 100_000)
            for setting in ("temp_store = MEMORY", "secure_delete = ON", "ignore_check_constraints = ON"):
                self.execute(f"PRAGMA {setting}")
            prepare(self, on_connect)  # type: ignore[arg-type]  # It uses only the attributes above.
        except BaseException:
            self.close()
            raise

    def value(self, sql: str, *parameters: object) -> int:
        return int(self.execute(sql, parameters).fetchall()[0][0] or 0)

    def write_without_syncs(self) -> None:
        """Turn syncs off, because a working copy is thrown away after a crash anyway."""
        self.execute("PRAGMA synchronous = OFF")
        self.execute("PRAGMA journal_mode = DELETE").fetchall()

    def drop_tables(self, pattern: str) -> None:
        names = self.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name GLOB ?", (pattern,))
        for (name,) in names.fetchall():
            self.execute(f"DROP TABLE {quoted(name)}")

    def merge_full_text(self) -> list[str]:
        """Merge the full-text indexes, which until then keep the words of deleted rows. Returns the failures."""
        failures = []
        virtual = self.execute("SELECT name, sql FROM sqlite_master WHERE type = 'table' AND NOT rootpage").fetchall()
        for name in (name for name, sql in virtual if _FULL_TEXT.search(sql)):
            try:
                self.execute(f"INSERT INTO {quoted(name)} ({quoted(name)}) VALUES ('optimize')")
            except sqlite3.Error as error:
                if is_local(error) and error.sqlite_errorcode != sqlite3.SQLITE_CORRUPT_VTAB:
                    raise
                failures.append(f"the full-text index {name} may keep the words of deleted rows: {error}")
        return failures

    def rebuild(self, indexes: set[str]) -> list[str]:
        """Rebuild the indexes, and return the failures. Keys that differed in another SQLite may be equal here."""
        if not indexes or self.path is None:
            return []
        self.execute("PRAGMA temp_store = FILE")  # The sort can be as large as the table.
        TEMPORARY.claim(self, self.path.absolute().parent, self.path.stat().st_size)
        try:
            for index in sorted(indexes):
                self.execute(f"REINDEX {quoted(index)}")
        except sqlite3.IntegrityError as error:
            return [str(error)]
        finally:
            TEMPORARY.release(self)
        return []

    def compact_into(self, target: Path, auto_vacuum: str) -> None:
        """Copy what is in use, and nothing that was deleted. Unlike a VACUUM in place, this keeps all rowids."""

        def copy() -> None:
            with suppress(FileNotFoundError):
                target.unlink()
            self.execute("VACUUM INTO ?", (target.absolute().as_uri(),))

        if auto_vacuum == "NONE" or not self.value("PRAGMA auto_vacuum"):  # Otherwise this would alter the source file.
            self.execute(f"PRAGMA auto_vacuum = {auto_vacuum}")
        self.stand_ins.called.clear()
        self.stand_ins.retrying(copy)
        if called := self.stand_ins.called:
            raise ConfigurationError(
                f"copying the database takes {', '.join(sorted(called))}; nothing was written", next_step=GIVE_HOOK
            )
