"""Answers the PRAGMA statements of the application and its libraries, so that none of them outlasts a loan."""

import sqlite3
from collections.abc import Mapping

from .statements import INSPECTING_PRAGMAS, pragma_of, refused, unquoted, written_tokens

SWITCHES = frozenset({"recursive_triggers", "legacy_alter_table"})
"""A proposal may change these until its end. They change what it writes, so a trial records that."""
WORDS = {**dict.fromkeys(("on", "true", "yes", "1"), True), **dict.fromkeys(("off", "false", "no", "0"), False)}
LIKE = "case_sensitive_like"
"""This pragma is special: setting it replaces SQLite's like() for good, and only it affects queries."""

UNKNOWN_PRAGMA = "no_such_pragma"
NOTHING = f"PRAGMA {UNKNOWN_PRAGMA}"
"""SQLite ignores this statement. An empty one would fail in ``sqlite3`` while another cursor has rows."""

_TUNING = frozenset(
    {"busy_timeout", "cache_size", "cache_spill", "journal_size_limit", "mmap_size", "synchronous", "temp_store"}
    | {"wal_autocheckpoint"}
)
"""These change no result, so a program that sets them loses nothing if they stay as they are."""
_CHECKS = frozenset({"table_list", "integrity_check", "quick_check"})
LOCAL_PRAGMAS = (
    _TUNING
    | _CHECKS
    | {"collation_list", "compile_options", "database_list", "function_list", "module_list", "encoding"}
    | {"data_version", "schema_version", "freelist_count", "page_count", "page_size"}
)
"""Reading these is harmless, but the answer can differ between nodes."""
_DEFER = "defer_foreign_keys"


def argument_of(statement: str) -> str | None:
    """What follows the pragma's name, in lower case and without quotes."""
    tokens = written_tokens(statement)
    match tokens[4 if tokens[2:3] == ["."] else 2 :]:
        case []:
            return None
        case ["=", value] | ["(", value, ")"] | ["=", "-" | "+", value] | ["(", "-" | "+", value, ")"]:
            return unquoted(value).lower()
    raise sqlite3.OperationalError(f"syntax error, or more than one statement: {statement[:200]}")


def switched_by(statement: str, values: Mapping[str, bool]) -> dict[str, bool]:
    """The one of ``SWITCHES`` that the statement would change, if any, with its new value."""
    name = pragma_of(statement)
    value = WORDS.get(argument_of(statement) or "") if name in SWITCHES else None
    return {} if value is None or value == values[name] else {name: value}


def answer(statement: str, values: Mapping[str, bool], *, writes: bool, is_alone: bool) -> str:
    """The SQL to run in place of a statement that changes nothing. Raises NotSupportedError for any other.

    ``values`` has the pragmas that change results. ``is_alone`` says that no other node must get the same answer.
    """
    name, argument = pragma_of(statement), argument_of(statement)
    if name in INSPECTING_PRAGMAS:
        return statement
    if name == "journal_mode":  # SQLite too answers with the mode that it keeps.
        return "SELECT 'wal' AS journal_mode"
    if name in _TUNING and argument is not None:
        return NOTHING
    if name in LOCAL_PRAGMAS and (argument is None or name in _CHECKS):
        if not is_alone:
            raise refused(f"PRAGMA {name}", "it differs between nodes; use it in a query")
        return statement
    if name == _DEFER:  # Keys are still checked at once, which can reject a proposal but never breaks one of them.
        return f"SELECT 0 AS {name}" if argument is None else NOTHING
    if name in values:
        if argument is None:
            return f"SELECT {values[name]:d} AS {name}"
        if WORDS.get(argument) == values[name] or not (writes or name == LIKE):
            return NOTHING
        raise refused(f"changing PRAGMA {name}", "state it in the pragmas of the SqliteMachine")
    if name in ("user_version", "application_id"):
        raise refused(f"PRAGMA {name}", "it is fencepost's own; use migrations and context.version, or a table")
    raise refused(f"PRAGMA {name}", "fencepost configures and maintains the database")
