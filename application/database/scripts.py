"""What an attempt sends to PostgreSQL: one script before its handler, and one after it.

A script is several statements in one message. It needs no function in the database, so it works with every ledger and
role. Such a message has no parameters, and of its results every driver tells only how many rows the last statement
gave. So values are written as literals, and the last statement gives a row if all is well. Otherwise the steps of
``steps.py`` find the reason.

Most of the server's time goes to parsing and planning, for which each statement, subquery and function call counts.
Numbers are quoted because a cast is such a call. Nothing is prepared, since a pooler or the driver could discard it.

The scripts read no records or lanes, and learn what they need from their writes. At SERIALIZABLE, a read would lock a
whole page of an index, and of all handlers that run at once only one could commit.
"""

import re
import time
from functools import lru_cache

from ...outbox.resource import Attempt
from ...resources.postgres.connection import PostgresBounds
from ...resources.postgres.guard_tables import PASS
from ...resources.postgres.server import is_server
from ...resources.postgres.tables import DURABLE, LOCK_FIRST_FENCE
from ...resources.python.runner import Leader
from . import roles

MUST_NOT_COMMIT = "a handler must not commit or roll back"
_FORBID_COMMIT = f"DECLARE fencepost CURSOR WITH HOLD FOR SELECT current_setting('{MUST_NOT_COMMIT}')"
"""PostgreSQL executes the query of such a cursor at the commit. It fails, so no commit succeeds while it is open."""
UNDEFINED_OBJECT = "42704"
"""The SQLSTATE of that failure."""
ALLOW_COMMIT = "CLOSE fencepost"
NO_SUCH_CURSOR = "34000"
"""The SQLSTATE with which ``ALLOW_COMMIT`` fails if the handler's SQL has ended the transaction."""

_BOUNDS = PostgresBounds()
_IDLE = "set_config('idle_in_transaction_session_timeout', '{}', true) AS idle"
NO_LONG_WAITS = f"""SELECT {DURABLE} AS durable, {_IDLE.format(_BOUNDS.idle_ns // 1_000_000)},
    set_config('lock_timeout', '{_BOUNDS.lock_ns // 1_000_000}', true)"""
"""Makes the commit durable, and sets timeouts so that a frozen holder of the fence is ended before a claim gives up."""

_INSERT = """INSERT INTO fencepost.operations (resource, holder, operation_id, effect, lane,
    incarnation, term, log_index, attempt, applied_ns, digest, result)"""
_PLAIN = re.compile(r"[A-Za-z0-9 _./:@#+=-]*")


def before_handler(resource: str, leader: Leader, attempt: Attempt, timeout_s: float, role: str) -> list[str]:
    """Write a record without a result, if the token is the fence's, the command is new, and its lane is not past it.

    An attempt that names a server gets no record on another one.

    The record has a statement of its own, which sees what was committed during the wait for the lock. Above READ
    COMMITTED it does not, but then a write that conflicts with such a commit fails, and the attempt is repeated.

    If the script gives no row, the transaction is left in ``role``, which is the ledger's.
    """
    # The server ends the transaction of a frozen process soon after its attempt has timed out.
    limit_ms = min(int(max(timeout_s, 0) * 1000) + 1000, 2**31 - 1)
    settings = f"""SELECT {_IDLE.format(limit_ms)}, {PASS} AS fenced, CASE current_setting('statement_timeout')
        WHEN '0' THEN set_config('statement_timeout', '{limit_ms}', true) END, {roles.leave_hooks(_text(role))}"""
    record = f"{_INSERT} SELECT {_record(resource, leader, attempt, b'')} {_from_fence(resource, leader)}"
    if attempt._server:
        record += f" AND {is_server(attempt._server)}"
    if attempt.lane:
        touch = f"{_write_lane(resource, attempt, 0, 0)} log_index = lanes.log_index"
        is_next = f"(incarnation, log_index) < ({leader.token.incarnation:d}, {attempt.index:d})"
        record = f"WITH lane AS ({touch} RETURNING {is_next}) {record} AND (TABLE lane)"
    lock = LOCK_FIRST_FENCE.replace("$1", _text(lock_key(resource, attempt)))
    record += f" ON CONFLICT (operation_id, resource) DO NOTHING RETURNING {roles.BACK_TO_HOOKS}"
    return [settings, lock, _FORBID_COMMIT, record]


def after_handler(
    resource: str, leader: Leader, attempt: Attempt, result: bytes, role: str, *, lent_idle: bool
) -> list[str]:
    """Write the result and the lane's position, and lock the fence if it still has the token.

    If the script gives no row, the transaction is left in ``role``, which is the ledger's.
    """
    record = f"{_INSERT} VALUES ({_record(resource, leader, attempt, result)})"
    writes = [f"{record} ON CONFLICT (operation_id, resource) DO UPDATE SET result = excluded.result"]
    if attempt.lane:
        lane = _write_lane(resource, attempt, leader.token.incarnation, attempt.index)
        writes.append(f"{lane} incarnation = excluded.incarnation, log_index = excluded.log_index")
    hold_fence = f"SELECT {roles.BACK_TO_HANDLER} FROM (SELECT {_from_fence(resource, leader)} FOR SHARE) AS held"
    settings = f"{NO_LONG_WAITS}, {roles.leave_handler(_text(role), lent_idle=lent_idle)}"
    return [ALLOW_COMMIT, settings, *writes, hold_fence]


def withhold_result(resource: str, attempt: Attempt, role: str) -> list[str]:
    """Make the record unfinished again, after :func:`after_handler`."""
    write = f"""UPDATE fencepost.operations SET result = {_bytes(b"")}
    WHERE operation_id = {_text(attempt.operation_id)} AND resource = {_text(resource)}"""
    return [f"SELECT {roles.leave_handler(_text(role), lent_idle=False)}", write, f"SELECT {roles.BACK_TO_HANDLER}"]


def lock_key(resource: str, attempt: Attempt | None) -> str:
    """The name of the lock for the attempt's lane or command, or else for claims. All releases must agree on it."""
    if attempt is None:
        return resource
    return (f"{resource} lane {attempt.lane}" if attempt.lane else f"{resource} id {attempt.operation_id}").strip()


def sqlstate(error: BaseException | None) -> str:
    """PostgreSQL's code for the error, which a framework or a handler may have wrapped. Empty if there is none."""
    seen = set()
    while error is not None and id(error) not in seen:
        if code := getattr(error, "sqlstate", None) or getattr(error, "pgcode", None):
            return str(code)
        if error.args and isinstance(error.args[0], dict) and "C" in error.args[0]:  # This is pg8000's form.
            return str(error.args[0]["C"])
        seen.add(id(error))
        error = error.__cause__
    return ""


def is_conflict(error: BaseException | None) -> bool:
    """Whether it is a serialization failure or a deadlock. Another transaction has won, so neither is a fault."""
    return sqlstate(error) in ("40001", "40P01")


def _record(resource: str, leader: Leader, attempt: Attempt, result: bytes) -> str:
    texts = ", ".join(map(_text, (resource, leader.holder, attempt.operation_id, attempt.effect, attempt.lane)))
    return f"""{texts}, '{leader.token.incarnation:d}', '{leader.token.term:d}', '{attempt.index:d}',
        '{attempt.number:d}', '{time.time_ns()}', {_bytes(attempt.digest)}, {_bytes(result)}"""


def _write_lane(resource: str, attempt: Attempt, incarnation: int, index: int) -> str:
    return f"""INSERT INTO fencepost.lanes (resource, lane, incarnation, log_index)
    VALUES ({_text(resource)}, {_text(attempt.lane)}, {incarnation:d}, {index:d})
    ON CONFLICT (resource, lane) DO UPDATE SET"""


@lru_cache(maxsize=64)
def _from_fence(resource: str, leader: Leader) -> str:
    return f"""FROM fencepost.fence WHERE resource = {_text(resource)} AND cluster = {_text(leader.cluster_id)}
    AND incarnation = '{leader.token.incarnation:d}' AND term = '{leader.token.term:d}'
    AND holder = {_text(leader.holder)}"""


def _text(value: str) -> str:
    """A literal that needs no escaping, so that no value, setting or encoding can change the statement."""
    return f"'{value}'" if _PLAIN.fullmatch(value) else f"convert_from({_bytes(value.encode())}, 'UTF8')"


def _bytes(value: bytes) -> str:
    return rf"E'\\x{value.hex()}'"
