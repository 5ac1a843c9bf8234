"""Creates the tables of a PostgreSQL source, and checks that the nodes' role can relay from them."""

from ..base.errors import ConfigurationError
from ..resources.postgres.connection import Session
from ..resources.postgres.definers import revoke_triggers
from ..resources.postgres.guard_tables import PATIENCE_MS
from ..resources.postgres.sequences import TRIGGER, catch_up, follow_replication
from ..resources.postgres.tables import FOLLOW_REPLICATION as LEDGER_TRIGGERS
from ..resources.postgres.tables import REVOKE_TRIGGERS as LEDGER_REVOCATION
from .postgres_policies import restricted_table
from .table import (
    OWNER_COLUMNS,
    POSTGRES_ADDED,
    STAMP_DEFINITIONS,
    STAMP_TYPES,
    Location,
    needs_migration,
    not_initialised,
)

IDLE_LOCK = "1718644591, 'fencepost_outbox'::regclass::oid::integer"
_CREATION_LOCK = "1718644591, 0"
"""Processes take this lock to create the tables, because IF NOT EXISTS is not safe against races."""

_KEPT_TABLE = """\
CREATE TABLE IF NOT EXISTS fencepost_kept (
    serial bigint NOT NULL,
    id bigint NOT NULL,
    operation_id text, resource text, effect text, lane text, payload text, error text,
    created_at timestamptz, not_before timestamptz, deadline timestamptz, metadata text,
    PRIMARY KEY (id, serial)
);
CREATE INDEX IF NOT EXISTS fencepost_kept_serial ON fencepost_kept (serial);
"""
_ENDINGS_TABLE = "CREATE TABLE IF NOT EXISTS fencepost_endings (serial bigint PRIMARY KEY, endings text NOT NULL);"
_FOLLOW_REPLICATION = follow_replication("fencepost_outbox", "id", "fencepost_kept")
# The payload is text because a json column refuses parameters that a driver declares as strings.
BASE_SCHEMA = f"""\
CREATE TABLE IF NOT EXISTS fencepost_outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    operation_id text NOT NULL DEFAULT gen_random_uuid(),
    resource text NOT NULL,
    effect text NOT NULL,
    lane text NOT NULL DEFAULT '',
    payload text NOT NULL DEFAULT '{{}}' CHECK (payload::json IS NOT NULL),
    error text,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    transaction_id xid8 NOT NULL DEFAULT pg_current_xact_id(),
    not_before timestamptz,
    deadline timestamptz,
    metadata text
) WITH (vacuum_truncate = false);
CREATE INDEX IF NOT EXISTS fencepost_outbox_transaction ON fencepost_outbox (transaction_id);
CREATE INDEX IF NOT EXISTS fencepost_outbox_refused ON fencepost_outbox (left(lane, 512))
    WHERE error IS NOT NULL AND lane <> '';
CREATE TABLE IF NOT EXISTS fencepost_source (
{OWNER_COLUMNS},
{STAMP_DEFINITIONS}
);
CREATE OR REPLACE FUNCTION fencepost_outbox_notify() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN NOTIFY fencepost_outbox; RETURN NULL; END $$;
DROP TRIGGER IF EXISTS fencepost_notify ON fencepost_outbox;
CREATE TRIGGER fencepost_notify AFTER INSERT ON fencepost_outbox FOR EACH STATEMENT
    WHEN (NOT pg_try_advisory_xact_lock_shared({IDLE_LOCK}))
    EXECUTE FUNCTION fencepost_outbox_notify();
{_KEPT_TABLE}{_FOLLOW_REPLICATION}"""
"""Leaves ``fencepost_endings`` to ``ENDINGS_MIGRATION``, which copies the grants if the other tables exist already."""
REVOKE_TRIGGERS = revoke_triggers(
    "(SELECT relnamespace FROM pg_catalog.pg_class WHERE oid = to_regclass('fencepost_outbox'))",
    ("fencepost_outbox", "fencepost_source", "fencepost_kept", "fencepost_endings"),
)
SCHEMA = f"{BASE_SCHEMA}{_ENDINGS_TABLE}\n{REVOKE_TRIGGERS}\n"
MIGRATION = """\
ALTER TABLE fencepost_outbox
    ADD COLUMN not_before timestamptz,
    ADD COLUMN deadline timestamptz,
    ADD COLUMN metadata text;
"""
STAMP_MIGRATION = _KEPT_TABLE + "".join(
    f"ALTER TABLE fencepost_source ADD COLUMN IF NOT EXISTS {name} {kind};\n" for name, kind in STAMP_TYPES.items()
)

HAS_STAMP = f"""(SELECT count(*) = {len(STAMP_TYPES)} FROM pg_attribute
    WHERE attrelid = to_regclass('fencepost_source') AND attname IN {tuple(STAMP_TYPES)})"""
_IS_BESIDE_OUTBOX = """coalesce((SELECT relnamespace FROM pg_class WHERE oid = to_regclass('{}'))
    = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('fencepost_outbox')), false)"""
"""Only a table in the outbox's schema counts. One later in the search path would belong to another source."""
HAS_KEPT, HAS_ENDINGS = map(_IS_BESIDE_OUTBOX.format, ("fencepost_kept", "fencepost_endings"))


def _optional(what: str, condition: str, statements: str) -> str:
    """A PL/pgSQL block that only warns if the role lacks a right or a table is busy. Nodes work without ``what``."""
    return f"""BEGIN IF {condition} THEN
{statements}END IF;
EXCEPTION WHEN insufficient_privilege OR lock_not_available OR deadlock_detected THEN
    RAISE WARNING USING MESSAGE = 'fencepost has not added {what}: ' || SQLERRM;
END;"""


_LACKS_TRIGGER = f"""to_regclass('{{0}}') IS NOT NULL
    AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = to_regclass('{{0}}') AND tgname = '{TRIGGER}')"""
# Row security is copied with the grants, so that a role that it keeps out of fencepost_kept is kept out here too.
_ADD_ENDINGS = f"""{_ENDINGS_TABLE}
FOR copied IN SELECT 'GRANT ' || privilege_type || ' ON fencepost_endings TO '
        || CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
    FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) WHERE oid = to_regclass('fencepost_kept')
LOOP EXECUTE copied; END LOOP;
IF (SELECT relrowsecurity FROM pg_class WHERE oid = to_regclass('fencepost_kept')) THEN
    ALTER TABLE fencepost_endings ENABLE ROW LEVEL SECURITY;
END IF;
"""
ENDINGS_MIGRATION = f"""\
DO $migration$ DECLARE
    old_path text := current_setting('search_path'); old_timeout text := current_setting('lock_timeout'); copied text;
BEGIN
PERFORM set_config('search_path', relnamespace::regnamespace::text, true),
    set_config('lock_timeout', '{PATIENCE_MS}', true) FROM pg_class WHERE oid = 'fencepost_outbox'::regclass;
{_optional("fencepost_endings", "to_regclass('fencepost_endings') IS NULL", _ADD_ENDINGS)}
{_optional("the triggers of the source", _LACKS_TRIGGER.format("fencepost_kept"), _FOLLOW_REPLICATION)}
{_optional("the triggers of the ledger", _LACKS_TRIGGER.format("fencepost.operations"), LEDGER_TRIGGERS)}
PERFORM set_config('search_path', old_path, true), set_config('lock_timeout', old_timeout, true);
END $migration$;
"""
"""One statement that adds what the tables of 0.5.0 lack. It locks no table that is up to date."""
RIGHTS_MIGRATION = f"{REVOKE_TRIGGERS}\n{LEDGER_REVOCATION}\n"
"""Takes back the privilege TRIGGER, which releases up to 0.6.0 left with the roles that had it by default."""

_MAY_MIGRATE = """SELECT pg_has_role(relowner, 'USAGE') AND has_schema_privilege(relnamespace, 'CREATE')
    FROM pg_class WHERE oid = to_regclass('fencepost_source')"""
_HAS_TABLES = "SELECT to_regclass('fencepost_outbox') IS NOT NULL AND to_regclass('fencepost_source') IS NOT NULL"
_READ_PATH = """SELECT quote_ident(schema), to_regclass(format('%I.fencepost_outbox', schema)) IS NOT NULL, schema
    FROM unnest(current_schemas(false)) AS schema"""
_LEDGER_SCHEMA = "fencepost"
_RENUMBER = """DECLARE early bigint; BEGIN
    FOR early IN SELECT id FROM fencepost_outbox WHERE id <= reached
        AND created_at > (SELECT max(created_at) FROM {} WHERE id >= least(reached + 1, highest)) ORDER BY id
    LOOP UPDATE fencepost_outbox SET id = DEFAULT WHERE id = early; END LOOP;
END;"""
"""Moves the rows that were written since the sequence started over to the end, so that they overtake no older row."""


async def create_tables(session: Session, source: str, schema: str) -> Location:
    """Create or migrate the tables.

    If the search path already has an outbox table, use it unless ``schema`` is given.
    """
    await session.execute(f"SELECT pg_advisory_xact_lock({_CREATION_LOCK})")
    path = await session.fetch(_READ_PATH)
    names = {quoted: name for quoted, _, name in path}
    found = next((quoted for quoted, has_outbox, _ in path if has_outbox), "")
    # Skip the schema of the resource's own tables. It comes first in the search path of a role named fencepost, but the
    # application does not look there.
    first = next((quoted for quoted in names if quoted != _LEDGER_SCHEMA), "")
    target = found or first
    if schema:
        target = next((quoted for quoted, has_outbox, name in path if has_outbox or name == schema), "")
        if names.get(target) != schema:
            raise ConfigurationError(
                f"source {source!r}: it would not find a table in the schema {schema!r}",
                next_step="create the schema, GRANT USAGE on it, and put it first in the source's search_path",
            )
    if target != found or not await session.fetchval(_HAS_TABLES):
        await session.execute("SELECT set_config('search_path', $1, true)", target)
        await session.execute(SCHEMA)  # Run only when needed: even IF NOT EXISTS takes a lock that blocks writers.
    if migrate := needs_migration(source, await session.fetch(POSTGRES_ADDED)):
        await session.execute(MIGRATION)
    # The tables of 0.5.0 and later work as they are, so a role that may not change them must still be able to start.
    if await session.fetchval(_MAY_MIGRATE):
        await session.execute(
            "SELECT set_config('search_path', $1 || ',' || current_setting('search_path'), true)", target
        )
        if not await session.fetchval(f"SELECT {HAS_STAMP} AND {HAS_KEPT}"):
            await session.execute(STAMP_MIGRATION)
        await session.execute(ENDINGS_MIGRATION + RIGHTS_MIGRATION)
    complete = await session.fetchval(f"SELECT {HAS_STAMP} AND {HAS_KEPT} AND {HAS_ENDINGS}")
    skipped = "" if schema or target in (first, _LEDGER_SCHEMA) else names[first]
    return Location(f"{target}.fencepost_outbox", skipped, migrate, complete)


async def advance_ids(session: Session, *, has_kept: bool) -> None:
    """Make new rows come after all waiting and kept rows, even if the sequence of the ids has started over."""
    kept = " UNION ALL SELECT id, created_at FROM fencepost_kept" if has_kept else ""
    rows = f"(SELECT id, created_at FROM fencepost_outbox{kept}) AS numbered"
    highest, renumber = f"SELECT max(id) FROM {rows}", _RENUMBER.format(rows)
    block = catch_up("fencepost_outbox", "id", texts="resource effect", highest=highest, then=renumber)
    await session.execute(f"DO $$ {block} $$")


async def check_tables(session: Session, source: str, place: str) -> None:
    """Raises :class:`ConfigurationError` if rows could go unseen, or be executed and then not deleted."""
    if not await session.fetchval(_HAS_TABLES):
        raise not_initialised(source, f"{place} has no outbox table in its search_path")
    schemas = [quoted for quoted, has_outbox, _ in await session.fetch(_READ_PATH) if has_outbox]
    if schemas[:1] == [_LEDGER_SCHEMA] and schemas[1:]:
        raise ConfigurationError(
            f"source {source!r}: fencepost.fencepost_outbox hides {schemas[1]}.fencepost_outbox in its search_path",
            next_step="move its rows to the table that the application uses, and drop it with its fencepost_source",
        )
    # Check the DELETE privilege. A row that cannot be deleted would be executed again once the cluster forgets its id.
    await session.execute("DELETE FROM fencepost_outbox WHERE false RETURNING id")
    if table := await restricted_table(session):
        raise ConfigurationError(
            f"source {source!r}: row-level security on {table} may keep its role from seeing or deleting rows",
            next_step=f"CREATE POLICY fencepost ON {table} TO that role USING (true), and exempt it from restrictive "
            "policies",
        )
