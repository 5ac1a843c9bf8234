"""Keeps a SECURITY DEFINER function from lending its creator's rights to the owner of its schema. No I/O.

The owner of a schema may drop any table in it, and put a view or a table with triggers in its place. A function that
uses that table then executes the owner's code. So the function must not have more rights than the schema's owner.

The SQL is part of the application's migrations, so it must have no percent sign.
"""

from __future__ import annotations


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
