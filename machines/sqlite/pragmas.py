"""The pragmas that change results, and so belong to the program. The file stores those that it has stated."""

import sqlite3
from collections.abc import Callable, Mapping
from typing import Any

from ...base.errors import ConfigurationError
from .asking import LIKE as LIKE
from .asking import WORDS
from .statements import OWN_PREFIX, STATING, fingerprint, pragma_of, written_tokens
from .tables import INTERNAL

Pragmas = Mapping[str, bool]
Execute = Callable[..., sqlite3.Cursor]

DEFAULTS: Pragmas = {
    "foreign_keys": True,
    "recursive_triggers": False,
    "case_sensitive_like": False,
    "legacy_alter_table": False,
    "ignore_check_constraints": False,
}

_TABLE = f"{OWN_PREFIX}_pragmas"
_EXISTS = f"SELECT 1 FROM main.sqlite_master WHERE name = '{_TABLE}'{INTERNAL}"
_CREATE = f"CREATE TABLE IF NOT EXISTS main.{_TABLE} (version, name, value){INTERNAL}"
_ADD = f"INSERT INTO main.{_TABLE} VALUES (?, ?, ?){INTERNAL}"
_UP_TO = f"SELECT name, value FROM main.{_TABLE} WHERE version <= ? ORDER BY version{INTERNAL}"


def parse(given: Mapping[Any, object]) -> Pragmas:
    """Takes SQLite's spellings, and Python's. Raises :class:`ConfigurationError`."""
    if not isinstance(given, Mapping):
        raise ConfigurationError(f"pragmas is {given!r}", next_step='pass a dict, such as {"foreign_keys": False}')
    found: dict[str, bool] = {}
    for spelled, value in given.items():
        if (name := str(spelled).strip().lower()) not in DEFAULTS:
            raise ConfigurationError(
                f"the pragma {spelled} cannot be stated; fencepost sets those that are about storage and locking",
                next_step=f"leave it out; a program can state {', '.join(DEFAULTS)}",
            )
        if (is_on := WORDS.get(str(value).strip().lower())) is None:
            raise ConfigurationError(f"the pragma {name} is {value!r}", next_step="set it to on or off")
        if found.setdefault(name, is_on) != is_on:
            raise ConfigurationError(f"the pragma {name} is both on and off", next_step="state it once")
    return found


def unusual(pragmas: Pragmas) -> Pragmas:
    return {name: value for name, value in sorted(pragmas.items()) if value != DEFAULTS[name]}


def as_argument(pragmas: Pragmas) -> str:
    """The argument of ``SqliteMachine`` that states these pragmas, as text for a message."""
    return f"pragmas={unusual(pragmas)}".replace("'", '"')


def as_statements(pragmas: Pragmas) -> str:
    """The SQL of a migration that sets these pragmas. Never change its form, because its fingerprint is stored."""
    return "".join(f"PRAGMA {STATING}{name} = {value:d};" for name, value in sorted(pragmas.items()))


def stated_by(statement: str) -> Pragmas:
    """The pragma that a statement from ``as_statements`` sets, with its value. Empty for any other statement."""
    name = pragma_of(statement)
    return parse({name.removeprefix(STATING): written_tokens(statement)[-1]}) if name.startswith(STATING) else {}


def fingerprint_with(schema: str, pragmas: Pragmas) -> bytes:
    return fingerprint(as_statements(unusual(pragmas)) + schema)


def store(execute: Execute, version: int, pragmas: Pragmas) -> None:
    for name, value in sorted(pragmas.items()):
        execute(_CREATE)
        execute(_ADD, (version, name, value))


def stored(execute: Execute, version: int = 2**62) -> Pragmas:
    """All pragmas, as they are at that version of the machine."""
    rows = execute(_UP_TO, (version,)).fetchall() if execute(_EXISTS).fetchall() else []
    return {**DEFAULTS, **{name: bool(value) for name, value in rows if name in DEFAULTS}}
