"""Classifies PostgreSQL errors by SQLSTATE (manual, appendix A), since messages vary by language and version."""

import ssl
from enum import Enum, auto

from ...outbox.resource import AttemptOutcome
from ..common.outcomes import again, failed, waits
from .sequences import BEHIND, BEHIND_STEP


class Cause(Enum):
    ATTEMPT = auto()
    """The attempt is at fault: it violates a constraint, has a value that does not fit, or makes a trigger raise."""
    CONTENTION = auto()
    """A lock conflict, timeout or exceeded limit: not applied, and retryable."""
    MISSING = auto()
    """A missing table, column, privilege or replica identity."""
    STATEMENT = auto()
    """The SQL is wrong: it can never work."""
    SERVER = auto()
    """The connection or the server failed."""


_CONTENTION = frozenset(
    {
        "40001",  # serialization_failure
        "40P01",  # deadlock_detected
        "55P03",  # lock_not_available: lock_timeout
        "55006",  # object_in_use
        "57014",  # query_canceled: statement_timeout
    }
)
_MISSING = frozenset(
    {
        "42P01",  # undefined_table
        "42703",  # undefined_column
        "42883",  # undefined_function
        "3F000",  # invalid_schema_name
        "42501",  # insufficient_privilege
    }
)
_SERVER_CLASSES = frozenset(
    {
        "08",  # connection exception
        "25",  # invalid transaction state: read-only, or ended by the server
        "53",  # insufficient resources: disk full, out of memory, too many connections
        "57",  # operator intervention: shutting down, starting, a crash of another session
        "58",  # system error: a failed write or read
        "F0",  # configuration file error
        "XX",  # internal error, damaged data
    }
)
_SERVER = frozenset(
    {
        "25006",  # read_only_sql_transaction
        "53100",  # disk_full
        "57P01",  # admin_shutdown
        "58030",  # io_error
    }
)
"""The SQLSTATEs that affect every command. Other codes in the same SQLSTATE classes may be caused by one command."""
_VALUE_REFUSED = frozenset(
    {"ExecWithCheckOptions", "exec_stmt_raise", "get_ts_config_oid", "regconfigin", "getJsonPathVariable"}
)
"""The server routines whose class 42 errors are caused by one command's values, not by the SQL.

They cover row-level security, RAISE, and names inside values.
"""
_BAD_INPUT = frozenset({"42601", "42602", "42622", "0A000"})
"""Syntax errors that a value can cause too, for example in ``to_tsquery``.

If a value is the cause, the error has no position in the SQL.
"""
_STATEMENT_CLASSES = frozenset({"42", "0A"})
_DRIVER_STATE = frozenset({"InterfaceError", "InternalClientError", "OutdatedSchemaCacheError"})
STATEMENT_GONE = "26000"
"""The SQLSTATE for a prepared statement that does not exist, which is a sign of a connection pooler."""
CONNECT_REFUSED = frozenset({"28000", "28P01", "3D000", "42501"})
"""The SQLSTATEs for a wrong user, password or database."""

_LOCKED = "see who holds the lock (pg_stat_activity, pg_locks); a frozen holder is ended by the server"
_ALTERED = "compare the table with the one that fencepost creates: it was altered, or another one has its name"
_NEXT_STEPS = {
    "55P03": _LOCKED,
    "57014": _LOCKED,
    "25006": "the database has become read-only: turn that off, or name the new primary in the url",
    "42501": "GRANT that privilege to the role in the url",
    "3F000": "create the schema, or correct search_path",
    "42704": "if it is a parameter of the url, remove it: those of other drivers are taken for server settings",
    "42P07": "move that table out of the schema fencepost, which is reserved for the ledger",
    "22P05": "the database's encoding lacks a character; use names that it has, or a UTF8 database",
    "53100": "free some space on the server's disk",
    "53300": "raise max_connections or the role's connection limit, or close other connections",
    BEHIND: BEHIND_STEP,
    "42": _ALTERED,
    "23": "a constraint that was added to the table refuses fencepost's statement; relax it",
    "P0": "a trigger on the table refuses fencepost's statement; exempt the role in the url",
}
"""Advice for each SQLSTATE, or for its two-character class."""


def sqlstate(error: BaseException) -> str:
    """The error's SQLSTATE; empty if it did not come from the server."""
    return str(getattr(error, "sqlstate", None) or "")


def session_survives(error: BaseException) -> bool:
    """Whether the server reported the error and kept the session. The transaction is then certainly not committed."""
    return getattr(error, "severity_en", None) == "ERROR"


def lacks_replica_identity(error: BaseException) -> bool:
    return getattr(error, "server_source_function", None) == "CheckCmdReplicaIdentity"


def next_step_for(error: BaseException) -> str:
    """What to do about an error that is not an attempt's fault."""
    code = sqlstate(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        return "set ca_file to the authority that signed the server's certificate, and use a host that it names"
    if lacks_replica_identity(error):
        return "the table is in a publication: give it a primary key, or REPLICA IDENTITY FULL"
    if step := _NEXT_STEPS.get(code) or _NEXT_STEPS.get(code[:2]):
        return step
    if code and code[:2] not in ("08", "57"):
        return "the server was reached and reported this itself; its log has the details"
    return "check the server and the network"


def cause_of(error: BaseException) -> Cause:
    """Classify an error that occurred while an attempt's statement was executed."""
    code = sqlstate(error)
    if not code:
        # The error comes from the driver. Either the connection was lost, or the driver could not encode a parameter or
        # decode a row.
        lost = isinstance(error, OSError) or type(error).__name__ in _DRIVER_STATE
        return Cause.SERVER if lost else Cause.ATTEMPT
    if code in _CONTENTION:
        return Cause.CONTENTION
    in_sql = getattr(error, "position", None) or getattr(error, "internal_position", None)
    by_value = not in_sql and getattr(error, "server_source_function", None) in _VALUE_REFUSED
    if by_value and code[:2] == "42" and code not in _MISSING - {"42501"}:
        return Cause.ATTEMPT
    if code in _MISSING or lacks_replica_identity(error):
        return Cause.MISSING
    if code[:2] in _SERVER_CLASSES:
        if code in _SERVER or not session_survives(error):
            return Cause.SERVER
        # XX000 is the default code, which extensions use for bad input.
        return Cause.ATTEMPT if code == "XX000" else Cause.CONTENTION
    return Cause.STATEMENT if code[:2] in _STATEMENT_CLASSES and (in_sql or code not in _BAD_INPUT) else Cause.ATTEMPT


def outcome_of(error: Exception, message: str) -> AttemptOutcome:
    """The outcome of the attempt that caused ``error``. A server or connection failure is raised again instead."""
    cause = cause_of(error)
    if cause is Cause.SERVER:
        raise error
    if cause is Cause.ATTEMPT:
        return failed(message)
    # A missing table can be created and wrong SQL corrected, so the command waits for that.
    return again(message) if cause is Cause.CONTENTION else waits(message)
