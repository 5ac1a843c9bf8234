"""Finds the outbox tables in a database's other schemas whose rows no node reads.

They come from an application whose search path differs from the source's. The search runs beside the relay, so
``enqueue`` pays nothing for it.
"""

from .postgres_connection import SourceConnection
from .table import Owner

SCHEMAS_MAX = 100
"""One search looks at this many schemas. A database may have one for each of thousands of tenants."""
UNREAD_AFTER_S = 5
"""Another table is reported only once its first row is this old, so that its own node has time to claim it."""

_OTHER_SCHEMAS = f"""SELECT o.relnamespace::regnamespace::text FROM pg_class o JOIN pg_class s USING (relnamespace)
    WHERE o.relname = 'fencepost_outbox' AND s.relname = 'fencepost_source' AND o.relkind IN ('r', 'p')
        AND o.relpersistence <> 't' AND o.oid <> to_regclass('fencepost_outbox')
        AND has_schema_privilege(o.relnamespace, 'USAGE')
        AND has_table_privilege(o.oid, 'SELECT') AND has_table_privilege(s.oid, 'SELECT')
    ORDER BY 1 LIMIT {SCHEMAS_MAX}"""
_IS_UNREAD = f"""SELECT 1 FROM (SELECT created_at FROM {{0}}.fencepost_outbox ORDER BY id LIMIT 1) AS first
    WHERE created_at < now() - interval '{UNREAD_AFTER_S} s' AND NOT EXISTS (
        SELECT 1 FROM {{0}}.fencepost_source WHERE cluster <> $1 OR (incarnation, term) >= ($2, $3))"""


async def unread_tables(connection: SourceConnection, owner: Owner) -> list[str]:
    """List the unread tables. One that another cluster or another source of this leader has claimed counts as read."""
    return [
        f"{schema}.fencepost_outbox"
        for (schema,) in await connection.fetch(_OTHER_SCHEMAS)
        if await connection.fetch(_IS_UNREAD.format(schema), *owner)
    ]
