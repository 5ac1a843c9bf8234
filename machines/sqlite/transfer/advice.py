"""Says which pragmas change what a schema does. A file does not record those that its program has set."""

from collections.abc import Iterator
from typing import NamedTuple

from ..pragmas import DEFAULTS, LIKE, as_argument
from ..statements import written_tokens
from .plain import PlainDatabase

NAMED_MAX = 3
_OBJECTS = "SELECT type, name, upper(tbl_name), sql FROM sqlite_master WHERE sql NOT NULL ORDER BY rowid"
_WITH_ACTIONS = """SELECT t.name FROM sqlite_master t, pragma_foreign_key_list(t.name) k
    WHERE t.type = 'table' AND t.rootpage
    AND (k.on_delete NOT IN ('NO ACTION', 'RESTRICT') OR k.on_update NOT IN ('NO ACTION', 'RESTRICT'))
    ORDER BY t.rowid"""

KEYS = "foreign_keys"
"""The only pragma whose default in a ``SqliteMachine`` is not that of plain SQLite."""
STATE_KEYS = (
    f"if your program runs PRAGMA foreign_keys = ON, as Django does, add --pragma {KEYS}=on, which is the default of "
    f"SqliteMachine. Otherwise they were off, as in plain SQLite and SQLAlchemy, and no key was checked or acted on: "
    f"add --pragma {KEYS}=off, and give SqliteMachine {as_argument({KEYS: False})}"
)


class Advice(NamedTuple):
    pragma: str
    text: str
    must_be_stated: bool = False


def that_matter(db: PlainDatabase) -> Iterator[Advice]:
    rows = db.execute(_OBJECTS).fetchall()
    objects = [(kind, name, f" {' '.join(written_tokens(sql)).upper()} ") for kind, name, _, sql in rows]

    def having(kinds: tuple[str, ...], *phrases: str) -> list[str]:
        return [
            name for kind, name, words in objects if kind in kinds and any(f" {each} " in words for each in phrases)
        ]

    # A key without an action can only reject a write, which the program notices. An action changes rows in silence.
    if changed := [name for (name,) in db.execute(_WITH_ACTIONS)]:
        effect = f"a DELETE, UPDATE or REPLACE of a parent deletes or changes rows of {_listed(changed)}"
        yield Advice(KEYS, f"with foreign keys on, {effect}; the file does not say whether they were on", True)
    elif children := having(("table",), "REFERENCES"):
        yield _advice(KEYS, f"foreign keys are enforced in {_listed(children)}", "never turned them on")

    # A trigger can come to fire itself only if it names a table that has triggers.
    watched = {table.upper() for kind, _, table, _ in rows if kind == "trigger"}
    triggers = having(("trigger",), "DELETE ON")
    for kind, name, words in objects:
        body = words.partition(" BEGIN ")[2].translate(dict.fromkeys(map(ord, "\"'`[]")))
        triggers += [name] if kind == "trigger" and any(f" {table} " in body for table in watched) else []
    if triggers:
        effect = f"no trigger fires itself, and REPLACE fires no DELETE trigger, which can affect {_listed(triggers)}"
        yield _advice("recursive_triggers", effect, "turned this on")

    # SQLite allows no LIKE in an index under this pragma, so a database with such an index cannot have used it.
    if (users := having(("table", "view", "trigger"), "LIKE")) and not having(("index",), "LIKE"):
        yield _advice(LIKE, f"LIKE ignores case in {_listed(users)}", "turned this on")


def _listed(names: list[str]) -> str:
    names = list(dict.fromkeys(names))
    return ", ".join(names[:NAMED_MAX]) + (f" and {len(names) - NAMED_MAX} more" if names[NAMED_MAX:] else "")


def _advice(name: str, effect: str, habit: str) -> Advice:
    other = not DEFAULTS[name]
    option = f"--pragma {name}={'on' if other else 'off'}"
    remedy = f"import with {option}, and pass {as_argument({name: other})}"
    return Advice(name, f"{effect}; if your program {habit}, {remedy}")
