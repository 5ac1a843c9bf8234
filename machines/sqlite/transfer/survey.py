"""Lists what in an existing database a ``SqliteMachine`` cannot replicate.

There are no rules here. The schema is tried, piece by piece, on an empty database with the writer that a node has.
"""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

from ...protocols import ApplyContext
from ..failures import is_local
from ..pragmas import Pragmas
from ..preparing import OnConnect
from ..statements import OWN_PREFIX, checked_verb, located_tokens, written_tokens
from ..tables import quoted
from ..writer import Writer
from .advice import that_matter
from .plain import GIVE_HOOK, PlainDatabase, StandIns

Severity = Literal["error", "rejects", "note"]
"""An error rules the import out. After "rejects" the replicas stay equal, but some commands fail."""

_ROWID_MAX = 2**63 - 1
_BEFORE_TABLE = {"TABLE", "VIEW", "EXISTS", "INTO", "REFERENCES", "USING", "."}
_ANY_VALUE = "2000-01-01"
_OBJECTS = """SELECT type, name, sql, type = 'table' AND NOT rootpage FROM sqlite_master
    WHERE sql NOT NULL AND name NOT GLOB 'sqlite_*' ORDER BY type != 'table', type != 'index', type != 'view', rowid"""
_HISTORIES = (
    """SELECT printf('INSERT INTO alembic_version (version_num) VALUES (%Q)', version_num)
        FROM alembic_version ORDER BY 1""",
    """SELECT printf('INSERT INTO django_migrations (app, name, applied) VALUES (%Q, %Q, %Q)', app, name,
        '1970-01-01 00:00:00') FROM django_migrations ORDER BY 1""",
)
"""These rows belong to the schema. Without them, Alembic and Django would create a new database's tables again."""


class Finding(NamedTuple):
    severity: Severity
    where: str
    what: str


@dataclass(slots=True)
class Survey:
    schema: str = ""
    """The SQL that makes an empty database of the same kind."""
    findings: list[Finding] = field(default_factory=list)
    reworded: str = ""
    """The schema as release 0.7.0 wrote it, without the words that defer a key, and without any rows."""


class _Object(NamedTuple):
    kind: str
    name: str
    sql: str
    is_virtual: bool

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"


def survey(db: PlainDatabase, on_connect: OnConnect | None, pragmas: Pragmas) -> Survey:
    """``pragmas`` are those that the user has stated."""
    objects = [_Object(*row) for row in db.execute(_OBJECTS)]
    shadows = _shadow_tables(objects, on_connect)
    # A full-text index may take its columns from an ordinary table.
    objects = sorted((each for each in objects if each.name not in shadows), key=_place)
    writer = Writer(Path("/trial"), "memory", on_connect=on_connect)
    try:
        writer.state_pragmas(pragmas)
        trial = _Trial(writer)
        findings = [finding for each in objects for finding in trial.create(each)]
        findings += [finding for each in objects for finding in (*trial.call_functions(each), *trial.use(each))]
    finally:
        writer.dispose()
    findings += _rows(db, has_keys=writer.pragmas["foreign_keys"])
    for name, why, must_be_stated in that_matter(db):
        if name not in pragmas:
            findings.append(Finding("error" if must_be_stated else "note", f"pragma {name}", why))
    for name in dict.fromkeys((*trial.stand_ins.names, *db.stand_ins.names)):
        findings.append(Finding("note", "schema", f"the program's on_connect must provide {name}"))
    if db.value("SELECT count(*) FROM sqlite_master WHERE name GLOB 'sqlite_stat*'"):
        findings.append(Finding("note", "statistics", "those of ANALYZE are left out, so query plans may change"))
    reworded = _script([_immediate(each.sql) if each.kind == "table" else each.sql for each in objects])
    return Survey(_script([*(each.sql for each in objects), *_history(db)]), list(dict.fromkeys(findings)), reworded)


def _history(db: PlainDatabase) -> Iterator[str]:
    for query in _HISTORIES:
        with suppress(sqlite3.OperationalError):  # The database has no such table.
            yield from [statement for (statement,) in db.execute(query)]


def _script(statements: list[str]) -> str:
    # If a statement ends in a comment, its semicolon needs a line of its own.
    ended = (sql + (";\n" if sqlite3.complete_statement(f"{sql};") else "\n;\n") for sql in statements)
    # Normalise line ends now. Reading the schema as text would do so even in quotes, and change its fingerprint.
    return re.sub(r"\r\n?", "\n", "".join(ended))


def _immediate(sql: str) -> str:
    """Remove INITIALLY DEFERRED, so that each key is checked after each statement."""
    tokens = located_tokens(sql)
    for at in reversed(range(len(tokens) - 2)):
        if [token[0].upper() for token in tokens[at : at + 3]] == ["DEFERRABLE", "INITIALLY", "DEFERRED"]:
            sql = sql[: tokens[at].end()] + sql[tokens[at + 2].end() :]
    return sql


def _place(each: _Object) -> tuple[bool, bool]:
    return each.kind in ("index", "trigger"), each.is_virtual


def _shadow_tables(objects: list[_Object], on_connect: OnConnect | None) -> set[str]:
    """The tables that virtual tables create. They are found by trying, since ``x_content`` can be the user's."""
    shadows: set[str] = set()
    for virtual in (each for each in objects if each.is_virtual):
        # If it cannot be created alone, try again after the objects that it names.
        named = [
            each.sql for each in objects if each.name in virtual.sql and each.kind != "trigger" and each != virtual
        ]
        shadows |= _made_by(virtual, [], on_connect) or _made_by(virtual, named, on_connect)
    return shadows


def _made_by(virtual: _Object, first: list[str], on_connect: OnConnect | None) -> set[str]:
    with closing(PlainDatabase(None, on_connect)) as db:
        for sql in (*first, virtual.sql):
            before = db.value("SELECT max(rowid) FROM sqlite_master")
            with suppress(sqlite3.Error):
                db.stand_ins.retrying(partial(db.execute, sql))
        return {
            name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE rowid > ? AND rootpage", (before,))
        }


class _Trial:
    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.stand_ins = StandIns(writer)
        self._context = ApplyContext(1, 1, 0)
        self._refused: set[str] = set()

    def _fails(self, sql: str, *parameters: object) -> sqlite3.Error | None:
        def run(db: Writer) -> None:
            db.execute(sql, parameters).fetchall()

        try:
            self.stand_ins.retrying(lambda: self._writer.lend(self._context, run, (self._writer,)))
        except sqlite3.Error as error:
            return error
        return None

    def create(self, each: _Object) -> Iterator[Finding]:
        if (error := self._fails(each.sql)) is None:
            return
        yield _error(each, error)
        # The writer stops at its first objection, so search the rest of the statement for more.
        tokens = written_tokens(each.sql)
        for start in range(len(tokens)):
            try:
                checked_verb(" ".join(["CREATE", *tokens[start : start + 3]]))
            except sqlite3.NotSupportedError as further:
                yield _error(each, further)
        self._refused.add(each.name)
        # A refused trigger is not created. Nothing needs it, and it could roll back this test of the schema.
        if each.kind == "trigger":
            return
        with suppress(sqlite3.Error):  # Create it anyway, so that what depends on it is not blamed too.
            self.stand_ins.retrying(lambda: self._writer.own(each.sql))

    def call_functions(self, each: _Object) -> Iterator[Finding]:
        """Call each function directly, since it objects only when called, and a made-up row would miss some."""
        for name, arguments in () if each.is_virtual else _calls(each):
            marks = ", ".join("?" * len(arguments))
            try:
                self._writer.lend(self._context, self._writer.execute, (f"SELECT {quoted(name)}({marks})", arguments))
            except sqlite3.NotSupportedError as error:
                yield _about(each, error)
            except sqlite3.Error:
                continue

    def use(self, each: _Object) -> Iterator[Finding]:
        """Compile the statements that reach its triggers, keys and defaults."""
        if each.kind not in ("table", "view") or each.is_virtual or each.name in self._refused:
            return
        table = quoted(each.name)
        if (error := self._fails(f"SELECT * FROM {table} WHERE 0")) is not None:
            yield _about(each, error)
            return
        names = [quoted(row[1]) for row in self._writer.own(f"PRAGMA table_info({table})").fetchall()]
        for sql in (
            f"INSERT INTO {table} DEFAULT VALUES",
            f"UPDATE {table} SET {', '.join(f'{name} = NULL' for name in names)} WHERE 0",
            f"DELETE FROM {table} WHERE 0",
        ):
            error = self._fails(sql)
            # Other errors come from the made-up row, and not from the schema.
            is_general = isinstance(error, sqlite3.NotSupportedError | sqlite3.OperationalError)
            if error is not None and is_general and "because it is a view" not in str(error):
                yield _about(each, error)


def _error(each: _Object, error: sqlite3.Error) -> Finding:
    if each.name.lower().startswith(OWN_PREFIX):
        remedy = "give it another name"
    elif each.is_virtual:
        remedy = GIVE_HOOK if str(error).startswith("no such") else "drop it"
    elif each.kind == "table":
        remedy = "copy its rows to a corrected table, drop it, and give that one its name"
    else:
        remedy = "drop it, and create a corrected one"
    return Finding("error", str(each), f"{error}; {remedy}")


def _about(each: _Object, error: sqlite3.Error) -> Finding:
    """An error in a view is only a note, because a query may still read that view."""
    return Finding("note" if each.kind == "view" else "rejects", str(each), str(error))


def _calls(each: _Object) -> Iterator[tuple[str, list[str]]]:
    """What looks like a call, with each text that occurs in an argument, and some value for the other arguments."""
    tokens = written_tokens(each.sql)
    for at in range(1, len(tokens) - 1):
        before = tokens[at - 1].upper()
        if tokens[at + 1] != "(" or before in _BEFORE_TABLE or (before == "ON" and each.kind == "index"):
            continue
        texts, end = _arguments(tokens, at + 2)
        if [token.upper() for token in tokens[end : end + 2]] == ["AS", "("]:  # It is the name of a WITH clause.
            continue
        name, plain = tokens[at].strip('"`[]'), [_ANY_VALUE] * len(texts)
        yield name, plain
        for number, candidates in enumerate(texts):
            for text in candidates:
                yield name, [*plain[:number], text, *plain[number + 1 :]]


def _arguments(tokens: list[str], start: int) -> tuple[list[list[str]], int]:
    """The quoted texts in each argument, and the position after the closing parenthesis."""
    texts: list[list[str]] = [] if tokens[start : start + 1] == [")"] else [[]]
    depth = 1
    for at in range(start, len(tokens)):
        token = tokens[at]
        if not (depth := depth + (token == "(") - (token == ")")):
            return texts, at + 1
        if token == "," and depth == 1:
            texts.append([])
        elif token[0] in "'\"":
            texts[-1].append(token[1:-1])
    return texts, len(tokens)


def _rows(db: PlainDatabase, *, has_keys: bool) -> Iterator[Finding]:
    """Check the existing rows for what the writer would refuse in new ones."""
    for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage").fetchall():
        taken = {row[1].lower() for row in db.execute(f"PRAGMA table_xinfo({quoted(name)})")}
        rowid = next((each for each in ("_rowid_", "rowid", "oid") if each not in taken), "NULL")
        if _number(db, f"SELECT max({rowid}) FROM {quoted(name)}") == _ROWID_MAX:
            why = "it has the rowid 2**63 - 1, after which SQLite picks rowids at random; renumber that row"
            yield Finding("error", f"table {name}", why)
        if has_keys and (orphans := _number(db, "SELECT count(*) FROM pragma_foreign_key_check(?)", name)):
            why = f"broken references: {orphans:,}; they stay, and foreign keys are enforced from now on"
            yield Finding("note", f"table {name}", why)
        if name == "sqlite_sequence":
            for (table,) in db.execute("SELECT name FROM sqlite_sequence WHERE seq >= ?", (_ROWID_MAX,)).fetchall():
                why = "its AUTOINCREMENT is used up, which SQLite reports as a full disk; lower it in sqlite_sequence"
                yield Finding("error", f"table {table}", why)


def _number(db: PlainDatabase, sql: str, *parameters: object) -> int:
    """The query's number, or 0 if the query does not fit the table or has called a stand-in."""
    db.stand_ins.called.clear()
    try:
        number = db.stand_ins.retrying(lambda: db.value(sql, *parameters))
    except sqlite3.Error as error:
        if is_local(error):
            raise
        return 0
    return 0 if db.stand_ins.called else number
