"""Sends a script of ``scripts.py`` in one message, on the driver's own connection."""

import sys
from typing import Any

lazy from psycopg import errors, pq

from ...base.foreign import is_instance
from .connections import resolved


async def send(driver: Any, script: str) -> bool | None:
    """Whether the script's last statement gave a row. None if the driver takes only single statements."""
    if is_instance(driver, "psycopg", "BaseConnection"):
        if driver.pgconn.pipeline_status:
            return None
        if _can_use_libpq(driver):
            return _through_libpq(driver, script)
        cursor = await resolved(driver.cursor().execute(script, prepare=False, binary=False))
        while cursor.nextset():
            pass
        return bool(cursor.rowcount == 1)
    if is_instance(driver, "psycopg2", "connection"):
        with driver.cursor() as cursor:
            cursor.execute(script)
            return bool(cursor.rowcount == 1)
    if is_instance(driver, "asyncpg", "Connection", "PoolConnectionProxy"):
        return bool((await driver.execute(script)).endswith(" 1"))
    return None


def _can_use_libpq(driver: Any) -> bool:
    """Whether to call libpq directly. That would block all greenlets, and ignore psycopg's transaction options."""
    if not is_instance(driver, "psycopg", "Connection") or "gevent" in sys.modules or "eventlet" in sys.modules:
        return False
    return (driver.isolation_level, driver.read_only, driver.deferrable) == (None, None, None)


def _through_libpq(driver: Any, script: str) -> bool:
    """Send through libpq, which takes a third of a cursor's processor time, and saves the round trip of BEGIN."""
    begin = "" if driver.pgconn.transaction_status or driver.autocommit else "BEGIN;"
    with driver.lock:
        result = driver.pgconn.exec_((begin + script).encode())
    if result.status not in (pq.ExecStatus.TUPLES_OK, pq.ExecStatus.COMMAND_OK):
        raise errors.error_from_result(result)
    return bool(result.ntuples == 1)
