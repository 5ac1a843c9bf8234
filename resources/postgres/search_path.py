"""Keeps the ledger's schema out of the way of the user's SQL.

The default ``search_path`` starts with ``"$user"``. For a role named ``fencepost`` that is the ledger's schema, so the
user's tables would be created there, and a name such as ``operations`` would mean the ledger's table. The ledger's own
statements always name their schema.
"""

import re
from typing import Any

from ...base.logs import get_logger
from ..common.errors import misconfigured
from .tables import TABLES

_log = get_logger(__name__)

_ON_PATH = "'fencepost' = ANY(current_schemas(false))"

HIDE_LEDGER = f"""SELECT set_config('search_path', array_to_string(ARRAY(
        SELECT entry FROM unnest(string_to_array(current_setting('search_path'), ',')) AS entry
        WHERE replace(lower(btrim(entry, ' "')), '$user', current_user) <> 'fencepost'
    ), ','), true) WHERE {_ON_PATH}"""
"""SQL that removes the ledger's schema from ``search_path`` until the transaction ends.

It edits the setting's text, because ``current_schemas`` would omit schemas that do not exist yet.
"""

_READ_MISPLACED = f"""SELECT relname AS name, format('fencepost.%I', relname) AS place,
        {_ON_PATH} AS on_path, (
            SELECT format('%I.%I', schema, stored.relname) FROM unnest(current_schemas(false)) AS schema
            WHERE schema <> 'fencepost' AND to_regclass(format('%I.%I', schema, stored.relname)) IS NOT NULL LIMIT 1
        ) AS twin
    FROM pg_class AS stored WHERE relnamespace = 'fencepost'::regnamespace AND relkind IN ('r', 'p', 'v', 'm', 'f')
        AND relname <> ALL($1::name[])
        AND relname NOT IN ('fencepost_outbox', 'fencepost_source', 'fencepost_kept', 'fencepost_endings')
    ORDER BY relname"""


async def hide_ledger(connection: Any) -> bool:
    """Remove the ledger's schema from ``search_path`` for this transaction. Returns whether it was on the path."""
    return bool(await connection.fetch(HIDE_LEDGER))


async def uses_misplaced_tables(connection: Any, resource: str, sql: str, *, warn: bool) -> bool:
    """Whether ``sql`` uses application tables that versions up to 0.2 created in the ledger's schema by mistake.

    If so, that schema must stay on ``search_path``, or new rows would go into a second table of the same name. Raises
    :class:`ConfigurationError` if a table name is then ambiguous, since only the user knows which is meant.
    """

    def mentioned(name: str) -> bool:
        return re.search(rf"(?<!\w){re.escape(name)}(?!\w)", sql, re.IGNORECASE) is not None

    misplaced = await connection.fetch(_READ_MISPLACED, TABLES)
    used = [table for table in misplaced if table["on_path"] and mentioned(table["name"])]
    move = "move each to the application's schema (ALTER TABLE ... SET SCHEMA), or copy its rows there and drop it"
    ambiguous = [f"{table['name']} could also mean {table['twin']}" for table in used if table["twin"]]
    ambiguous += [f"{name} could mean a table of the ledger" for name in TABLES if used and mentioned(name)]
    if ambiguous:
        places = ", ".join(table["place"] for table in used)
        why = f"its rows are in {places}, because search_path includes the ledger's schema, and {ambiguous[0]}"
        raise misconfigured(resource, f"{why}; {move}", "commands wait until then")
    if misplaced and warn:
        places = ", ".join(table["place"] for table in misplaced)
        _log.warning("tables_in_ledger_schema", resource=resource, rows_are_in=places, next_step=move)
    return bool(used)
