"""Keeps the entry's time out of indexes, CHECK constraints and generated columns, as SQLite keeps its clock out.

SQLite tells only its own functions where they are called from, and ``'now'`` can arrive there as the value of a column.
So once a command has used the time, temporary triggers compute these expressions again for each row that it writes,
with date functions that refuse the word.
"""

import hashlib
import re
from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache

from .connection import Connection
from .functions import CURRENT, DATES, STRICT, USED_TIME
from .statements import OWN_PREFIX, located_tokens, refused
from .tables import INTERNAL, describe, quoted

_TRIGGERS = f"{OWN_PREFIX}_timeless_"
_EXISTING = f"SELECT name FROM sqlite_temp_master WHERE name GLOB '{_TRIGGERS}*'{INTERNAL}"
_DEFINITIONS = f"SELECT tbl_name, sql FROM sqlite_master WHERE rootpage AND sql IS NOT NULL ORDER BY name{INTERNAL}"
_MAY_HAVE_DATE = re.compile(f"(?:{'|'.join(DATES)})\\W*?[-/(]", re.IGNORECASE)

Tokens = Sequence[re.Match[str]]


def guard(db: Connection) -> None:
    """Make the triggers fit the schema."""
    selects: dict[str, list[str]] = {}
    for table, sql in db.own(_DEFINITIONS).fetchall():
        for values, condition in _with_dates(sql):
            selects.setdefault(table, []).append(f"SELECT {values} FROM main.{quoted(table)} WHERE ({condition})")
    wanted = {}
    for table, each in selects.items():
        key = [(quoted(part.column), quoted(part.collation)) for part in describe(db, table).key]
        is_new = "".join(f" AND {column} = new.{column} COLLATE {collation}" for column, collation in key)
        # Without a RAISE, some versions of SQLite would not be prepared to undo the statement.
        body = "".join(f"{select}{is_new}; " for select in each) + "SELECT RAISE(ABORT, '') WHERE 0;"
        for event in ("INSERT", "UPDATE"):
            sql = f"AFTER {event} ON main.{quoted(table)} WHEN {USED_TIME}() BEGIN {body} END"
            wanted[_TRIGGERS + hashlib.blake2b(sql.encode(), digest_size=8).hexdigest()] = sql
    existing = unguard(db, but=wanted)
    for name, sql in wanted.items():
        if name not in existing:
            db.own(f"CREATE TEMP TRIGGER {name} {sql}")


def unguard(db: Connection, but: Collection[str] = ()) -> list[str]:
    """Drop the triggers except those in ``but``, and return the names of all that existed."""
    names = [name for (name,) in db.own(_EXISTING).fetchall()]
    for name in names:
        if name not in but:
            db.own(f"DROP TRIGGER temp.{name}")
    return names


def check_definition(statement: str) -> None:
    """Refuse CURRENT_TIMESTAMP in an index or generated column. SQLite would allow ours, which looks constant."""
    tokens = located_tokens(statement)
    stored = [tokens] if _is_index(tokens) else [body for word, body in _clauses(tokens) if word == "AS"]
    for body in stored:
        for at, token in enumerate(body):
            if token[0].lower() in CURRENT or _called(body, at) in CURRENT:
                raise refused(f"{token[0]} in an index or a generated column", "its value would not stay the same")


def computes_only_stored(statement: str) -> bool:
    """Whether this change of the schema evaluates nothing but indexes, constraints and generated columns."""
    tokens = located_tokens(statement)
    return _word(tokens, 0) in ("ALTER", "REINDEX") or _is_index(tokens)


@lru_cache(maxsize=1024)
def _with_dates(definition: str) -> list[tuple[str, str]]:
    """What SQLite computes with a date function for a row of this table or index, and under which condition."""
    if not _MAY_HAVE_DATE.search(definition):
        return []
    tokens = located_tokens(definition)
    if _is_index(tokens):
        start, end = next(_groups(tokens))
        terms, condition = tokens[start:end], tokens[end + 2 :]
        found = [(_strict(terms, drops_order=True), _strict(condition) or "1")]
    else:
        found = [(_strict(body), "1") for _, body in _clauses(tokens)]
    return [each for each in found if STRICT in "".join(each)]


def _strict(tokens: Tokens, *, drops_order: bool = False) -> str:
    """The expression, with the date functions that refuse the time."""
    parts = []
    for at, token in enumerate(tokens):
        parts.append(" " * (at > 0 and tokens[at - 1].end() < token.start()))
        is_order = token[0].upper() in ("ASC", "DESC") and _word(tokens, at + 1) in ("", ",")
        if (name := _called(tokens, at)) in DATES:
            parts.append(STRICT + name)
        elif not (drops_order and is_order and at > 0 and _ends_operand(tokens[at - 1][0])):
            parts.append(token[0])
    return "".join(parts)


def _ends_operand(token: str) -> bool:
    """Whether the token ends an operand. Only then is a following ``desc`` an order, and not a column's name."""
    return token[-1].isalnum() or token[-1] in "_)'\"`]"


def _clauses(tokens: Tokens) -> Iterator[tuple[str, Tokens]]:
    """Each ``CHECK (...)`` and ``AS (...)`` of the columns that a statement defines."""
    if _word(tokens, 0) == "CREATE":
        start, end = next(_groups(tokens), (0, 0))
        if _word(tokens, 1) != "TABLE" or any(token[0].upper() == "AS" for token in tokens[:start]):
            return
        tokens = tokens[start:end]
    for start, end in _groups(tokens):
        if start > 1 and (word := _word(tokens, start - 2)) in ("CHECK", "AS"):
            yield word, tokens[start:end]


def _groups(tokens: Tokens) -> Iterator[tuple[int, int]]:
    """The range inside each outermost pair of parentheses."""
    depth = start = 0
    for at, token in enumerate(tokens):
        if token[0] == "(" and (depth := depth + 1) == 1:
            start = at + 1
        elif token[0] == ")" and (depth := depth - 1) == 0:
            yield start, at


def _is_index(tokens: Tokens) -> bool:
    return _word(tokens, 0) == "CREATE" and _word(tokens, 1) in ("INDEX", "UNIQUE")


def _called(tokens: Tokens, at: int) -> str:
    return tokens[at][0].strip('"`[]').lower() if _word(tokens, at + 1) == "(" else ""


def _word(tokens: Tokens, at: int) -> str:
    return tokens[at][0].upper() if at < len(tokens) else ""
