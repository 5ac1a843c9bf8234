"""Says which pragmas change what a schema does. A file does not record those that its program has set."""

from collections.abc import Iterator

from ..pragmas import DEFAULTS, LIKE, as_argument
from ..statements import written_tokens
from .plain import PlainDatabase

NAMED_MAX = 3
_OBJECTS = "SELECT type, name, upper(tbl_name), sql FROM sqlite_master WHERE sql NOT NULL ORDER BY rowid"


def that_matter(db: PlainDatabase) -> Iterator[tuple[str, str]]:
    """The name of each pragma, and the advice about it."""
    rows = db.execute(_OBJECTS).fetchall()
    objects = [(kind, name, f" {' '.join(written_tokens(sql)).upper()} ") for kind, name, _, sql in rows]

    def having(kinds: tuple[str, ...], *phrases: str) -> list[str]:
        return [
            name for kind, name, words in objects if kind in kinds and any(f" {each} " in words for each in phrases)
        ]

    if children := having(("table",), "REFERENCES"):
        effect = f"foreign keys are enforced in {_listed(children)}"
        if changed := having(("table",), "CASCADE", "SET NULL", "SET DEFAULT"):
            effect += f", and a DELETE, UPDATE or REPLACE of a parent can delete or change rows of {_listed(changed)}"
        yield _advice("foreign_keys", effect, "never turned them on")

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


def _advice(name: str, effect: str, habit: str) -> tuple[str, str]:
    other = not DEFAULTS[name]
    option = f"--pragma {name}={'on' if other else 'off'}"
    return name, f"{effect}; if your program {habit}, import with {option}, and pass {as_argument({name: other})}"
