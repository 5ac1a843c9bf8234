"""Keeps the sequences of fencepost's tables ahead of their rows. No I/O.

Logical replication copies rows but no sequences, so after a move the numbers would start at 1 again. A trigger that
fires only on the subscriber prevents that. Tables from releases up to 0.5 lack the trigger until they are migrated, so
each claim also checks the sequences. The numbers must still come from sequences, because applications and older
releases write rows too.
"""

BEHIND = "FP004"
"""The SQLSTATE for a sequence that the role cannot advance. The error's message has the statement that permits it."""
BEHIND_STEP = "run the GRANT that the error names, as the table's owner; the leader then advances the sequence"
TRIGGER = "advance_sequence"

DRAWN_MAX = 100_000
"""How far a role without rights on a sequence advances it, by inserting rows and rolling them back."""

_MAY_SET = "(has_sequence_privilege(counter, 'SELECT') AND has_sequence_privilege(counter, 'UPDATE'))"
_ROLL_BACK = "RAISE SQLSTATE 'FP005'; EXCEPTION WHEN SQLSTATE 'FP005' THEN NULL"


def follow_replication(table: str, column: str, *copies: str) -> str:
    """The SQL for triggers that advance the column's sequence when replication writes to ``table`` or to ``copies``.

    Only complete statements end with a semicolon and a line break, because migrations split the SQL there.
    """
    function, name = f"{table}_advance()", table.rpartition(".")[2]
    return f"""\
CREATE OR REPLACE FUNCTION {function} RETURNS trigger LANGUAGE plpgsql AS $advance$ DECLARE
    counter regclass := pg_get_serial_sequence(
        to_regclass(quote_ident(TG_TABLE_SCHEMA) || '.{name}')::text, '{column}'); BEGIN
    IF {_MAY_SET} THEN
        EXECUTE 'SELECT setval(tableoid, ' || NEW.{column} || ') FROM ' || counter
            || ' WHERE last_value <= ' || NEW.{column}; END IF; RETURN NULL; END $advance$;
""" + "".join(
        f"""\
DROP TRIGGER IF EXISTS {TRIGGER} ON {each};
CREATE TRIGGER {TRIGGER} AFTER INSERT ON {each} FOR EACH ROW EXECUTE FUNCTION {function};
ALTER TABLE {each} ENABLE REPLICA TRIGGER {TRIGGER};
"""
        for each in (table, *copies)
    )


def catch_up(table: str, column: str, *, texts: str, numbers: str = "", highest: str = "", then: str = "") -> str:
    """A PL/pgSQL block that advances the column's sequence if it is behind, and otherwise blocks no writer.

    ``texts`` and ``numbers`` name the columns that have no default. ``highest`` is a query for the highest number in
    use. The statements ``then`` run after a repair, under the table's lock. They can read ``highest``, and
    ``reached``, the sequence's position before the repair. The block has nothing that a driver takes for a placeholder.
    """
    blank = dict.fromkeys(texts.split(), "''") | dict.fromkeys(numbers.split(), "0")
    insert = f"INSERT INTO {table} ({', '.join(blank)}) SELECT {', '.join(blank.values())}"
    return f"""DECLARE
    counter regclass := pg_get_serial_sequence('{table}', '{column}');
    highest bigint; reached bigint; conflict text; has_lock boolean := false;
BEGIN LOOP
    highest := ({highest or f"SELECT max({column}) FROM {table}"});
    -- An application may number the rows in its own way, and a number near the maximum would use the sequence up.
    EXIT WHEN NOT EXISTS (SELECT FROM pg_catalog.pg_sequence
        WHERE seqrelid = counter AND seqincrement = 1 AND seqcache = 1 AND highest BETWEEN 1 AND seqmax / 2);
    IF {_MAY_SET} THEN
        EXECUTE 'SELECT last_value - (NOT is_called)::integer FROM ' || counter INTO reached;
    ELSE
        -- An INSERT draws a number without any right on the sequence.
        BEGIN
            {insert} RETURNING {column} INTO reached;
            {_ROLL_BACK};
        WHEN unique_violation THEN
            GET STACKED DIAGNOSTICS conflict = PG_EXCEPTION_DETAIL;
            reached := substring(conflict FROM '[(]{column}[)]=[(]([0-9]+)');
        WHEN OTHERS THEN
            -- The role may not insert, or a constraint of the application refuses the blank row.
            reached := NULL;
        END;
    END IF;
    EXIT WHEN reached IS NULL OR (reached >= highest AND NOT has_lock);
    IF highest - reached > {DRAWN_MAX} AND NOT {_MAY_SET} THEN
        RAISE SQLSTATE '{BEHIND}' USING MESSAGE = 'a sequence is behind its table, and the role needs: '
            || 'GRANT SELECT, UPDATE ON SEQUENCE ' || pg_get_serial_sequence('{table}', '{column}')
            || ' TO ' || quote_ident(current_user);
    END IF;
    IF has_lock THEN
        IF {_MAY_SET} THEN
            PERFORM setval(counter, greatest(highest, reached));
        ELSE
            BEGIN
                {insert} FROM generate_series(reached + 1, highest) ON CONFLICT DO NOTHING;
                {_ROLL_BACK};
            END;
        END IF;
        {then}
        EXIT;
    END IF;
    -- Measure again while no writer can draw a number.
    LOCK TABLE {table} IN SHARE ROW EXCLUSIVE MODE;
    has_lock := true;
END LOOP; END;"""
