"""Decides whether a server may be written to.

Any transaction can override ``default_transaction_read_only``. But operators set it on a server or database to retire
it, and a write there would be missing on its successor. Only a default of the role itself is overridden.
"""

from typing import Any

from .connector import Unsuitable

_SETTING = "default_transaction_read_only"
_TRUE = "(on|t|y|1)"

# A read-only default that is set on the role hides the defaults of the database and the server. So this query reads
# those two defaults from where they are stored.
_READ_ORIGIN = f"""SELECT CASE WHEN pg_is_in_recovery() THEN 'standby'
        WHEN current_setting('{_SETTING}') = 'off' THEN ''
        WHEN EXISTS (
            SELECT FROM pg_db_role_setting, unnest(setconfig) AS entry
            WHERE setrole = 0 AND entry ~* '^{_SETTING}={_TRUE}'
                AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
        ) THEN 'database'
        ELSE (SELECT source FROM pg_settings WHERE name = '{_SETTING}') END,
    has_table_privilege('pg_file_settings', 'SELECT')
        AND has_function_privilege('pg_show_all_file_settings()', 'EXECUTE')"""
_READ_FILES = f"""SELECT setting ~* '^{_TRUE}' FROM pg_file_settings WHERE lower(name) = '{_SETTING}'
    ORDER BY seqno DESC LIMIT 1"""
_SET_FOR = {"user": "role", "database user": "role", "database": "database", "client": "url"}


async def check_writable(connection: Any, *, may_override: bool) -> tuple[bool, bool]:
    """Check that the server may be written to, or raise :class:`Unsuitable`. Call it in a transaction.

    Returns whether the role is read-only by default, and whether the role is able to see the server's own default.
    """
    origin, sees_files = await connection.fetchrow(_READ_ORIGIN)
    if origin == "standby":
        raise Unsuitable("is a standby and does not accept writes", "name the primary in its url, or all of the hosts")
    if not origin:
        return False, True
    scope = _SET_FOR.get(origin, "server")
    if scope == "role" and sees_files and await connection.fetchval(_READ_FILES):
        scope = "server"
    if scope != "role" or not may_override:
        raise Unsuitable(
            f"is read-only: {_SETTING} is on for the {scope}",
            "turn it off or, after a switchover, name the new primary in the url; work waits until then",
        )
    return True, sees_files
