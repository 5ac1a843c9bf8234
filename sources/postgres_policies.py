"""Tells whether row-level security may keep a source's role from seeing or deleting rows.

There is no way to test whether a policy hides a row. So a policy counts as open only if its condition, or one of the
condition's alternatives, mentions no column and is true for this session, such as ``current_user = 'relay'``.
"""

import re

from ..resources.postgres.connection import Session

_READ_POLICIES = """SELECT name, command, polpermissive, pg_get_expr(polqual, polrelid),
        ARRAY(SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = name::regclass)
    FROM unnest(ARRAY['fencepost_outbox', 'fencepost_source']) AS name
    CROSS JOIN unnest(ARRAY['r', 'w', 'd']) AS command
    LEFT JOIN pg_policy ON polrelid = name::regclass AND polcmd::text IN ('*', command) AND polqual IS NOT NULL
        AND EXISTS (
            SELECT FROM unnest(polroles) AS role WHERE CASE role WHEN 0 THEN true ELSE pg_has_role(role, 'USAGE') END)
    WHERE row_security_active(name) AND (name, command) <> ('fencepost_source', 'd')"""

_TOKEN = re.compile(r"""'[^']*'|(?:"[^"]*")+|[\w$]+|[()]""")


async def restricted_table(session: Session) -> str:
    """The name of a table in which the role may miss rows, or "" if there is none.

    For each kind of statement, one permissive policy and all restrictive ones must be open.
    """
    needed, granted, denied = set(), set(), set()
    is_open: dict[tuple[str, str], bool] = {}
    for table, command, permissive, condition, columns in await session.fetch(_READ_POLICIES):
        needed.add((table, command))
        if condition is None:
            continue
        if (table, condition) not in is_open:
            is_open[table, condition] = await _holds_for_every_row(session, condition, {table, *columns})
        if permissive and is_open[table, condition]:
            granted.add((table, command))
        elif not permissive and not is_open[table, condition]:
            denied.add((table, command))
    return min((table for table, _ in (needed - granted) | denied), default="")


async def _holds_for_every_row(session: Session, condition: str, row_names: set[str]) -> bool:
    general = [each for each in _alternatives(condition) if row_names.isdisjoint(_TOKEN.findall(each))]
    if not general or "true" in general:
        return bool(general)
    return bool(await session.fetchval("SELECT " + " OR ".join(general)))


def _alternatives(condition: str) -> list[str]:
    """Split ``(a OR b)``, which is how PostgreSQL prints a disjunction. Any other condition is its only alternative."""
    parts, depth, start = [], 0, 1
    for token in _TOKEN.finditer(condition):
        depth += (token[0] == "(") - (token[0] == ")")
        if (depth == 0 and token.end() < len(condition)) or (depth == 1 and token[0] == "SELECT"):
            return [condition]  # The first parentheses enclose only a part of the condition, or a subquery.
        if depth == 1 and token[0] == "OR":
            parts.append(condition[start : token.start()].strip())
            start = token.end()
    return [*parts, condition[start:-1].strip()] if parts else [condition]
