"""The statements that create the ledger, for its first use and for the application's migrations."""

from ...resources.postgres import guard_tables, sharing
from ...resources.postgres import tables as postgres
from ...resources.sqlite import guard
from ...resources.sqlite import tables as sqlite

GRANTS = (
    "GRANT USAGE ON SCHEMA fencepost TO {role}; "
    "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA fencepost TO {role}"
)
FIND_TABLES = "SELECT 1 FROM pg_catalog.pg_tables WHERE schemaname = 'fencepost' AND tablename = 'format'"
"""This avoids ``to_regclass``, which would cache the tables' absence while another session creates them."""


def statements(dialect: str, *, in_migration: bool = False) -> list[str]:
    """What creates the ledger unless it exists, on ``sqlite`` or ``postgresql``.

    Earlier releases did not hand their functions over or revoke TRIGGER, so that is done for an existing ledger too.
    """
    if dialect == "sqlite":
        return [*sqlite.SCHEMA, *guard.SCHEMA, sqlite.WRITE_FORMAT.replace("?", str(sqlite.SCHEMA_VERSION))]
    block = f"""DO $ledger$ DECLARE creator regrole; BEGIN
PERFORM pg_advisory_xact_lock({postgres.SCHEMA_LOCK});
IF NOT EXISTS ({FIND_TABLES}) THEN
{sharing.OFFER if in_migration else ""}
EXECUTE $tables${postgres.SCHEMA}{guard_tables.SCHEMA}{postgres.WRITE_FORMAT}$tables$;
FOR creator IN {sharing.creators("current_user", schema_is_new="true")} LOOP
    EXECUTE '{GRANTS.format(role="' || creator || '")}';
END LOOP;
ELSE
{guard_tables.HAND_OVER}
END IF;
{postgres.REVOKE_TRIGGERS}
END $ledger$"""
    return [block]


def forgetting(dialect: str, clusters: str) -> dict[str, str]:
    """For each table, the statement that erases the clusters which the query ``clusters`` selects."""
    prefix = sqlite.TABLE_PREFIX if dialect == "sqlite" else f"{postgres.SCHEMA_NAME}."
    resources = f"SELECT resource FROM {prefix}fence WHERE cluster IN ({clusters})"
    tables = [prefix + each for each in ("claims", "operations", "lanes", "refusals", "fence")]
    return {table: f"DELETE FROM {table} WHERE resource IN ({resources})" for table in tables}
