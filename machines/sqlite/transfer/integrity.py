"""Runs SQLite's ``integrity_check``, and tells damage from what the application or another SQLite can cause."""

import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial

from ..failures import code_of
from ..tables import quoted
from .plain import PlainDatabase

DAMAGE_LISTED_MAX = 10
INDEX_CACHE_BYTES = 128 << 20
"""The check looks each row up in every index. With SQLite's small cache, most lookups would read a page again."""
HEADER_BYTES = 100
MAGIC = b"SQLite format 3\0"

_ABOUT_INDEX = re.compile(r"(?:missing from|differ from|entries in|non-unique entry in) index (.+)")
_IMPRECISE = re.compile(r"index (.+) stores an imprecise floating-point value")
_OUT_OF_STEP = re.compile(
    r"(malformed|unable to validate the) inverted index|fts5: (checksum mismatch|missing row|corruption in table)"
)
_UNKNOWN_SYNTAX = re.compile("schema.*(syntax error|unknown table option)")
_EXPRESSION, _VIRTUAL_COLUMN = -2, 2


@dataclass(slots=True)
class Integrity:
    damage: list[str] = field(default_factory=list)
    unchecked: list[str] = field(default_factory=list)
    """Sentences about what could not be checked, or is no damage."""
    stale: set[str] = field(default_factory=set)
    """The indexes whose keys this SQLite computes differently."""
    is_conclusive: bool = True
    """False if most of the check could not run, or if what it found may be damage."""


def check_integrity(db: PlainDatabase, header: bytes, *, library: str | None = None) -> Integrity:
    """``header`` is the start of the file, and ``library`` the SQLite that has built its indexes, if that is known.

    The header only names the SQLite that last wrote it. Raises sqlite3.Error if the check itself fails.
    """
    if not header.startswith(MAGIC):
        return Integrity(["it is not an SQLite database"])
    found, own, number = Integrity(), sqlite3.sqlite_version, int.from_bytes(header[96:100])
    writer = (number // 1_000_000, number // 1000 % 1000, number % 1000)
    is_written_here = writer == sqlite3.sqlite_version_info
    run = partial(_run, db, found, may_be_stale=not is_written_here or library != own)
    try:
        try:
            db.stand_ins.retrying(partial(run, "integrity_check"))
        except sqlite3.Error as error:
            if not _is_about_meaning(error):
                raise
            found.unchecked.append(f"the indexes were not compared with their tables: {error}")
            found.is_conclusive = False
            db.stand_ins.retrying(partial(run, "quick_check"))
    except sqlite3.Error as error:
        if _is_about_meaning(error) or (writer > sqlite3.sqlite_version_info and _UNKNOWN_SYNTAX.search(str(error))):
            found.unchecked.append(f"SQLite {own} cannot check the database: {error}")
            found.is_conclusive = False
        elif code_of(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR):
            found.damage.append(str(error))
        else:
            raise
    except UnicodeDecodeError:  # SQLite's message quotes the damaged schema.
        found.damage.append("malformed database schema")
    why = f"SQLite {'.'.join(map(str, writer))} has built it, and {own} computes other keys"
    if is_written_here and found.stale:
        why, found.is_conclusive = "another SQLite has built it, or it is damaged", False
    found.unchecked += [f"index {index} does not match its rows: {why}" for index in sorted(found.stale)]
    found.unchecked = list(dict.fromkeys(found.unchecked))
    return found


def _is_about_meaning(error: sqlite3.Error) -> bool:
    """Whether the error need not mean damage, as with a failing expression or a stale full-text index."""
    if str(error).startswith("unsupported file format"):
        return False
    return code_of(error) == sqlite3.SQLITE_ERROR or error.sqlite_errorcode == sqlite3.SQLITE_CORRUPT_VTAB


def _run(db: PlainDatabase, found: Integrity, pragma: str, *, may_be_stale: bool) -> None:
    computed, collated, generated = _computed_parts(db)
    unknown = set()
    if db.value("SELECT count(*) FROM sqlite_master WHERE type = 'index'"):
        db.execute(f"PRAGMA cache_size = {-INDEX_CACHE_BYTES // 1024}")
    # An index that cannot be checked gives a line for each row, so SQLite must not stop at some number of lines.
    with closing(db.execute(f"PRAGMA {pragma}({2**31 - 1})")) as lines:
        for (line,) in lines:
            index = about[1] if (about := _ABOUT_INDEX.search(line)) else None
            if line == "ok":
                continue
            if index in collated or (index in computed and db.stand_ins.called):
                unknown.add(f"index {index}")
            elif index is not None and index in computed and may_be_stale:
                found.stale.add(index)
            elif imprecise := _IMPRECISE.match(line):
                found.stale.add(imprecise[1])
            elif "PRIMARY KEY order for " in line and (name := line.partition(" order for ")[2]) in collated:
                unknown.add(f"the order of {name}")
            elif " value in " in line and (name := line.partition(" value in ")[2]) in generated:
                unknown.add(f"column {name}")
            elif _OUT_OF_STEP.match(line):
                found.unchecked.append(f"a full-text index may be out of step with its rows: {line}")
            else:
                found.damage += [part for part in line.splitlines() if not part.startswith("***")]
                if len(found.damage) >= DAMAGE_LISTED_MAX:
                    del found.damage[DAMAGE_LISTED_MAX:]
                    break
    if unknown:
        needed = ", ".join(db.stand_ins.names) or "the SQLite that wrote the file"
        found.unchecked.append(f"{', '.join(sorted(unknown))} cannot be checked without {needed}")


def _computed_parts(db: PlainDatabase) -> tuple[set[str], set[str], set[str]]:
    """The indexes with computed keys; the indexes and tables in an order of the program's; the computed columns."""
    computed, collated, generated = set(), set(), set()
    for (table,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND rootpage").fetchall():
        columns = db.execute(f"PRAGMA table_xinfo({quoted(table)})").fetchall()
        virtual = {column[0] for column in columns if column[6] == _VIRTUAL_COLUMN}
        generated |= {f"{table}.{columns[number][1]}" for number in virtual}
        for _, index, _, origin, is_partial in db.execute(f"PRAGMA index_list({quoted(table)})").fetchall():
            parts = db.execute(f"PRAGMA index_xinfo({quoted(index)})").fetchall()
            if is_partial or any(part[1] == _EXPRESSION or part[1] in virtual for part in parts):
                computed.add(index)
            if any(f"the collation {part[4]}".lower() in map(str.lower, db.stand_ins.names) for part in parts):
                collated |= {index, table} if origin == "pk" else {index}
    return computed, collated, generated
