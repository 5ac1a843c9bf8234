"""Tells a PostgreSQL database from the one that takes its address. Sources and ledgers use the same name for it."""

import re
from functools import lru_cache

SERVER = """(to_char(pg_postmaster_start_time() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.US') || '/'
    || (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()))"""
"""An expression for the name of the server that answers: when it was started, and the number of the database.

A failover, a restart and a database that is made anew all change it. A pooler cannot hide that, and any role may ask.
"""


@lru_cache(maxsize=16)
def is_server(name: str) -> str:
    """A condition that ``SERVER`` is ``name``. It reads no table, so it is quicker to plan than a comparison."""
    if not (parts := re.fullmatch(r"([0-9]{4}-[0-9-]{5}T[0-9:]{8}\.[0-9]{6})/([0-9]+)", name)):
        return "false"
    # Every table of a database lies in a folder that has the database's number.
    in_database = f"pg_relation_filepath('pg_catalog.pg_class') ~ '/{parts[2]}/[0-9]+$'"
    return f"pg_postmaster_start_time() = '{parts[1]}+00' AND {in_database}"
