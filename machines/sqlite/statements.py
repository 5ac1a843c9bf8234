"""What the text of the application's SQL says: where its statements end, and whether they may run."""

import hashlib
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing

OWN_PREFIX = "_fencepost"
OWN_TRANSACTIONS = "fencepost begins and commits the transactions; raise ProposalRejected to roll a proposal back"
STATING = f"{OWN_PREFIX}_state_"
"""The prefix of our own PRAGMA statements, which store a pragma's value in the file (``pragmas.py``)."""
INSPECTING_PRAGMAS = frozenset(
    {"table_info", "table_xinfo", "index_list", "index_info", "index_xinfo", "foreign_key_list", "foreign_key_check"}
)
MIGRATION_PRAGMAS = INSPECTING_PRAGMAS | {
    # These two have no effect, because keys are off and stay off in a transaction.
    *("foreign_keys", "defer_foreign_keys"),
    *("legacy_alter_table", "recursive_triggers", "ignore_check_constraints"),  # These hold until the migration ends.
}

_TOKEN = re.compile(
    r"""--[^\n]* | /\*.*?(?:\*/|\Z) | ( (?:'[^']*')+ | (?:"[^"]*")+ | (?:`[^`]*`)+ | \[[^]]*] | \w+ | [^\s\ufeff] )""",
    re.DOTALL | re.VERBOSE,
)
_MAY_WRITE = re.compile("INTO|UPDATE|DELETE", re.IGNORECASE)
CONTROLS, ASKS = "controls a transaction", "asks for a pragma"
"""These replace the verbs of the statements that ``transactions.py`` and ``asking.py`` handle in SQLite's place."""
FINDS_VIRTUAL = "finds virtual tables"
"""This replaces the verb of a query for which ``finds_virtual_tables`` is true."""
_IS_VIRTUAL = re.compile(r" (?:WHERE|AND|OR) (?:\w+ \. )?ROOTPAGE (?:= =|=|>|! =|< >) 0(?= (?:AND |OR |ORDER |\) |$))")
_MAY_ONLY_READ = frozenset({"SELECT", "VALUES", "WITH", "EXPLAIN", "PRAGMA", CONTROLS, ASKS, FINDS_VIRTUAL})
_HANDLED = {**dict.fromkeys(("BEGIN", "COMMIT", "END", "ROLLBACK", "SAVEPOINT", "RELEASE"), CONTROLS), "PRAGMA": ASKS}
_REFUSED_VERBS = {
    **dict.fromkeys(_HANDLED, OWN_TRANSACTIONS),
    **dict.fromkeys(("ATTACH", "DETACH"), "only this database is replicated"),
    "PRAGMA": "fencepost configures the connection; to inspect a table, select from pragma_table_info()",
    "VACUUM": "it cannot run in a transaction",
    "ANALYZE": "statistics could give the nodes different query plans",
}
_ENDS_BATCH = "it would also undo other proposals; use ABORT"
_REFUSED_PHRASES = {
    "OR ROLLBACK": _ENDS_BATCH,
    "ON CONFLICT ROLLBACK": _ENDS_BATCH,
    "RAISE ( ROLLBACK": _ENDS_BATCH,
}
_NOT_DEFERRED = "SQLite would check the key only after a whole batch of proposals; leave these words out"


def refused(what: str, why: str) -> sqlite3.NotSupportedError:
    return sqlite3.NotSupportedError(f"{what} is not allowed in a SqliteMachine: {why}")


def written_tokens(sql: str) -> list[str]:
    """The tokens as they are written, without comments and semicolons."""
    return [token for token in _TOKEN.findall(sql) if token not in ("", ";")]


def unquoted(token: str) -> str:
    if (quote := token[:1]) == "[":
        return token[1:-1]
    return token[1:-1].replace(quote * 2, quote) if quote in ("'", '"', "`") else token


def _tokens(sql: str) -> list[str]:
    """The tokens, with words in upper case unless they are quoted."""
    return [token if token[0] in "'\"`[" else token.upper() for token in written_tokens(sql)]


def located_tokens(sql: str) -> list[re.Match[str]]:
    """The same tokens as ``written_tokens`` gives, with their positions."""
    return [match for match in _TOKEN.finditer(sql) if match[1] not in (None, ";")]


def _words(tokens: list[str]) -> str:
    return " ".join(["", *("?" if token[0] in "'\"`[" else token for token in tokens), ""])


def checked_verb(statement: str, *, defers: bool = True, migrates: bool = False, handles: bool = False) -> str:
    """The statement's first word. Raises NotSupportedError if the statement could break a batch.

    ``defers`` allows deferred keys, and ``migrates`` the pragmas that are harmless in a migration. With ``handles``,
    the caller takes care of transactions and of the other pragmas.
    """
    tokens = _tokens(statement)
    if migrates and ((name := pragma_of(statement)) in MIGRATION_PRAGMAS or name.startswith(STATING)):
        return "PRAGMA"
    if handles and tokens and tokens[0] in _HANDLED:
        return _HANDLED[tokens[0]]
    # Look past EXPLAIN, because some pragmas take effect as soon as they are compiled.
    verb = next((token for token in tokens if token not in ("EXPLAIN", "QUERY", "PLAN")), "")
    if verb in _REFUSED_VERBS:
        raise refused(verb, _REFUSED_VERBS[verb])
    words = _words(tokens)
    for phrase, why in _REFUSED_PHRASES.items():
        if f" {phrase} " in words:
            raise refused(phrase, why)
    if not defers and " INITIALLY DEFERRED " in words:
        raise refused("INITIALLY DEFERRED", _NOT_DEFERRED)
    return tokens[0] if tokens else ""


def only_reads(statement: str, verb: str | None = None) -> bool:
    """Whether a trial need not record the statement. ``verb`` is what ``checked_verb`` has said, if it was asked."""
    if verb is None:
        verb = next(iter(_tokens(statement)), "")
    if verb not in _MAY_ONLY_READ:
        return False
    if verb == "WITH":
        return not _MAY_WRITE.search(statement) or {"INTO", "UPDATE", "DELETE"}.isdisjoint(_tokens(statement))
    return verb != "PRAGMA" or pragma_of(statement) in INSPECTING_PRAGMAS


def finds_virtual_tables(query: str) -> bool:
    """Whether the query uses ``rootpage`` only to compare it with 0, which has the same result on every node."""
    if "rootpage" not in query.lower():
        return False
    rest, tests = _IS_VIRTUAL.subn("", " ".join(["", *_tokens(query), ""]).replace("COUNT ( * )", ""))
    return tests > 0 and "ROOTPAGE" not in rest.upper() and " * " not in rest


def pragma_of(statement: str) -> str:
    """The name of the pragma that the statement runs, in lower case. It is empty for any other statement."""
    verb, first, dot, second, *_ = *_tokens(statement), "", "", "", ""
    return (second if dot == "." else first).strip("'\"`[]").lower() if verb == "PRAGMA" else ""


def deferred_keys(definition: str) -> list[bool]:
    """For each foreign key of a table, in the order of its definition, whether it is deferred."""
    tokens, found = _tokens(definition), []
    for at, token in enumerate(tokens):
        if token == "REFERENCES":
            found.append(False)
        elif token == "DEFERRABLE" and found:  # SQLite applies this clause to the latest key, even from a later column.
            found[-1] = tokens[at - 1] != "NOT" and tokens[at + 1 : at + 3] == ["INITIALLY", "DEFERRED"]
    return found


def has_word(statement: str, word: str) -> bool:
    return word in _tokens(statement)


def check_syntax(statement: str) -> None:
    """Raise OperationalError for bad syntax, unless SQLite would reach the error only after looking up a table."""
    with closing(sqlite3.connect(":memory:")) as empty:
        empty.set_authorizer(lambda action, *_: sqlite3.SQLITE_IGNORE)  # Nothing is executed.
        try:
            empty.execute(statement)
        except sqlite3.Error as error:
            if str(error).endswith(("syntax error", "incomplete input")):
                raise


def split(script: str) -> Iterator[str]:
    start = 0
    for match in _TOKEN.finditer(script):
        if match[0] == ";" and sqlite3.complete_statement(statement := script[start : match.end()]):
            yield statement
            start = match.end()
    if script[start:].strip():
        yield script[start:]


def fingerprint(script: str) -> bytes:
    """A hash that ignores layout, comments and the case of words. It is stored, so it must never change."""
    return hashlib.blake2b(" ".join(_tokens(script)).encode(), digest_size=16).digest()


def hides_inserts(statement: str) -> bool:
    """Whether the statement may insert rows without the cursor's ``rowcount`` showing that it has."""
    words = _words(_tokens(statement))
    if words.startswith((" INSERT ", " REPLACE ")):
        return " DO UPDATE " in words or " RETURNING " in words
    return words.startswith(" WITH ") and " INTO " in words


def inserted_table(statement: str) -> str | None:
    """The table, as SQL, if each row that the statement changes is a new row of it."""
    tokens = _tokens(statement)
    if tokens[0] not in ("INSERT", "REPLACE") or " DO UPDATE " in _words(tokens):
        return None
    at = tokens.index("INTO") + 1
    written = written_tokens(statement)
    return str(written[at + 2 if tokens[at + 1] == "." else at])
