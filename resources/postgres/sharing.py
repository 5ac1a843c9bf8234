"""Lets a role use a ledger that a migration has created, if the role could have created it itself. No I/O.

Without a migration, the ledger belongs to the first role that opens it. A migration takes that chance away, and cannot
know which role will come, or which rights that role will have by then. So it leaves a function that runs with the
migration's rights, and that grants the ledger to its caller. The function does nothing once the ledger has been
claimed, because no second role could have had a ledger that is in use.

The function is created beside the source's tables. In the ledger's schema, every role would need USAGE to call it,
and could then also call ``show_token``. It reads only the catalog, since another role may own that schema.
"""

from .tables import LANE_INDEX, SCHEMA_LOCK, TABLES

_FUNCTION = "fencepost_share_ledger"
_SCHEMA_IS_NEW = "schema_is_new"
"""Stands for a constant in the function. CREATE on the database counts only if the schema did not exist before."""


def creators(role: str, *, schema_is_new: str) -> str:
    """A query for the roles from which ``role`` has the right to create the ledger. The arguments are SQL.

    A table belongs to the login that creates it. Any other login of such a role could have been the first, so all of
    them get the use of the tables. A superuser counts as a member of every role, and therefore has none here.
    """
    return f"""SELECT DISTINCT coalesce(nullif(grantee, 0), pg_roles.oid)::regrole FROM pg_roles, (
        SELECT coalesce(datacl, acldefault('d', datdba)) FROM pg_database
            WHERE datname = current_database() AND {schema_is_new}
        UNION ALL SELECT coalesce(nspacl, acldefault('n', nspowner)) FROM pg_namespace WHERE nspname = 'fencepost'
    ) AS lists (list), aclexplode(list)
    WHERE rolname = {role} AND NOT rolsuper AND privilege_type = 'CREATE'
        AND pg_has_role(pg_roles.oid, coalesce(nullif(grantee, 0), pg_roles.oid), 'USAGE')"""


_CALLER = "coalesce(nullif(current_setting('role'), 'none'), session_user)"
"""In the function, ``current_user`` is its owner."""
_IS_UNUSED = """pg_relation_size('fencepost.claims') = 0 AND EXISTS (SELECT FROM pg_sequences
    WHERE schemaname = 'fencepost' AND sequencename = 'claims_sequence_seq' AND last_value IS NULL)"""
_TABLES = ", ".join(f"fencepost.{table}" for table in TABLES)
# Only the owner can create the index of ordered lanes, so the function does that in advance.
_DEFINITION = f"""CREATE OR REPLACE FUNCTION {_FUNCTION}() RETURNS void LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $share$ DECLARE creator regrole; BEGIN
FOR creator IN {creators(_CALLER, schema_is_new=_SCHEMA_IS_NEW)} LOOP
    PERFORM pg_advisory_xact_lock({SCHEMA_LOCK});
    EXIT WHEN NOT ({_IS_UNUSED});
    IF {_SCHEMA_IS_NEW} THEN EXECUTE 'GRANT USAGE ON SCHEMA fencepost TO ' || creator; END IF;
    EXECUTE 'GRANT SELECT, INSERT, UPDATE, DELETE ON {_TABLES} TO ' || creator;
    EXECUTE 'GRANT EXECUTE ON FUNCTION fencepost.guard() TO ' || creator;
    {LANE_INDEX};
END LOOP; END $share$"""

OFFER = f"""BEGIN
EXECUTE replace($offer${_DEFINITION}$offer$, '{_SCHEMA_IS_NEW}', (to_regnamespace('fencepost') IS NULL)::text);
GRANT EXECUTE ON FUNCTION {_FUNCTION}() TO PUBLIC;
EXCEPTION WHEN insufficient_privilege OR invalid_schema_name THEN NULL; END;"""
"""A PL/pgSQL block that a migration executes just before it creates the ledger. A ledger works without the function."""

ACCEPT = f"""DO $$ DECLARE offer regprocedure := (SELECT min(oid) FROM pg_catalog.pg_proc
    WHERE proname = '{_FUNCTION}' AND NOT pg_has_role(proowner, 'USAGE')
        AND has_schema_privilege(pronamespace, 'USAGE') AND has_function_privilege(oid, 'EXECUTE')
        AND proowner = (SELECT relowner FROM pg_catalog.pg_class
            WHERE relnamespace = to_regnamespace('fencepost') AND relname = 'format'));
BEGIN IF offer IS NOT NULL THEN EXECUTE 'SELECT ' || offer; END IF; END $$"""
"""Calls the function, unless this role owns the ledger. One that the ledger's owner has not made is never called."""
