"""Keeps our functions and tables from lending one role's rights to another. No I/O.

The owner of a schema may drop any table in it, and put a view or a table with triggers in its place. A function that
uses that table then executes the owner's code. So a SECURITY DEFINER function must not have more rights than the
schema's owner.

A role with the privilege TRIGGER can attach its own code to a table, and that code runs with the rights of whoever
writes to the table. ALTER DEFAULT PRIVILEGES gives that privilege out with every new table, so we take it back.

The SQL is part of the application's migrations, so it must have no percent sign.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from ...outbox.status import Exposure, Severity

_GRANTEE = "CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END"
_OUR_SCHEMAS = "nspname IN ('fencepost', 'fencepost_scopes')"
READ_EXPOSURES = f"""SELECT nspname::text, true, nspowner::regrole::text, proowner::regrole::text
    FROM pg_catalog.pg_proc JOIN pg_catalog.pg_namespace AS schemas ON schemas.oid = pronamespace
    WHERE {_OUR_SCHEMAS} AND proname IN ('guard', 'show_token') AND prosecdef
        AND NOT pg_has_role(nspowner, proowner, 'MEMBER')
UNION SELECT nspname::text, false, {_GRANTEE}, relowner::regrole::text
    FROM pg_catalog.pg_class JOIN pg_catalog.pg_namespace AS schemas ON schemas.oid = relnamespace, aclexplode(relacl)
    WHERE {_OUR_SCHEMAS} AND relname IN ('unfenced', 'fence', 'calls') AND privilege_type = 'TRIGGER'
        AND (grantee = 0 OR NOT pg_has_role(grantee, relowner, 'MEMBER'))
ORDER BY 1, 2, 3"""
"""Finds what :func:`hand_over` and :func:`revoke_triggers` have not done, because many drivers hide their warnings.

It looks only at the tables that SECURITY DEFINER functions use. Any role may execute it.
"""


def exposures(rows: Iterable[Sequence[Any]]) -> list[Exposure]:
    """Explain the rows of :data:`READ_EXPOSURES`."""
    return [
        Exposure(
            Severity.ATTENTION,
            f"{borrower} owns the schema {schema}, and can gain the rights of {lender}, who made its functions",
            f"as a superuser, run:  ALTER SCHEMA {schema} OWNER TO {lender}; "
            f"GRANT USAGE ON SCHEMA {schema} TO {borrower}",
        )
        if owns_schema
        else Exposure(
            Severity.NOTICE,
            f"{borrower} may create triggers in the schema {schema}, and can gain the rights of {lender}",
            f"as {lender}, run:  REVOKE TRIGGER ON ALL TABLES IN SCHEMA {schema} FROM {borrower} CASCADE",
        )
        for schema, owns_schema, borrower, lender in rows
    ]


def revoke_triggers(namespace: str, tables: Sequence[str]) -> str:
    """A statement that takes TRIGGER on those of ``tables`` that this role owns from every other role.

    ``namespace`` is SQL for the oid of their schema. The statement locks no table. It only warns if it fails, as it
    does when two processes start together. Only its last line ends with a semicolon, where migrations split SQL.
    """
    return f"""DO $revoke$ DECLARE revocation text; BEGIN FOR revocation IN
    SELECT 'REVOKE TRIGGER ON ' || oid::regclass || ' FROM ' || {_GRANTEE} || ' CASCADE'
    FROM pg_catalog.pg_class, aclexplode(relacl)
    WHERE relnamespace = {namespace} AND relname IN {tuple(tables)}
        AND privilege_type = 'TRIGGER' AND grantor = relowner AND grantee <> relowner AND pg_has_role(relowner, 'USAGE')
    ORDER BY oid, grantee
LOOP EXECUTE revocation; END LOOP; EXCEPTION WHEN OTHERS THEN
    RAISE WARNING USING MESSAGE = 'fencepost has not revoked TRIGGER: ' || SQLERRM; END $revoke$;"""


def hand_over(schema: str, *tables: str) -> str:
    """A statement that gives this role's SECURITY DEFINER functions to the schema's owner, with the use of ``tables``.

    It does nothing if that owner has this role's rights anyway. A role that is not a member of the owner cannot give
    anything away, and gets a warning.
    """
    return f"""DO $hand_over$ DECLARE
    heir regrole := (SELECT nspowner FROM pg_catalog.pg_namespace WHERE nspname = '{schema}');
    creator regrole := quote_ident(current_user);
    functions regprocedure[] := ARRAY(SELECT oid FROM pg_catalog.pg_proc
        WHERE pronamespace = '{schema}'::regnamespace AND prosecdef AND proowner = creator);
    handed regprocedure;
BEGIN
    IF cardinality(functions) = 0 OR pg_has_role(heir, creator, 'MEMBER') THEN RETURN; END IF;
    IF NOT pg_has_role(heir, 'USAGE') THEN RAISE insufficient_privilege; END IF;
    IF NOT has_schema_privilege(heir, '{schema}', 'USAGE') THEN
        EXECUTE 'GRANT USAGE ON SCHEMA {schema} TO ' || heir;
    END IF;
    EXECUTE 'GRANT SELECT, INSERT, UPDATE, DELETE ON {", ".join(f"{schema}.{table}" for table in tables)} TO ' || heir;
    FOREACH handed IN ARRAY functions LOOP
        EXECUTE 'ALTER FUNCTION ' || handed || ' OWNER TO ' || heir;
    END LOOP;
EXCEPTION WHEN insufficient_privilege THEN
    RAISE WARNING USING MESSAGE = concat(heir, ' owns the schema {schema}, and can gain the rights of ', creator),
        HINT = concat('A superuser can prevent that: ALTER SCHEMA {schema} OWNER TO ', creator,
            '; GRANT USAGE ON SCHEMA {schema} TO ', heir);
END $hand_over$;"""
