"""Has the server convert a statement's values, without executing the statement.

EXPLAIN parses its parameters as the statement would, and the planner then converts them for their columns, which
finds a value that is too long or too large. The planner leaves conversions that depend on settings, such as
``:v::text::date``, for the execution. So those are copied from the SQL into a query of their own.
"""

import re
from collections.abc import Sequence
from typing import Any

from ...base.values import encode, parse
from .connection import Session
from .effect import Statement

_CAST = r"""\s*::\s*(?:\w+|"[^"]+")(?:\.(?:\w+|"[^"]+"))?(?:\s+precision)?(?:\[\])*"""
_TYPE = _CAST.removeprefix(r"\s*::\s*")
_PARAMETER = r"\$\d+(?:\s*::\s*text\b)?"
_VALUE = rf"(?:{_PARAMETER}|\b(?:nullif|trim|lower|upper|replace)\s*\(\s*{_PARAMETER}(?:\s*,\s*'[^']*')*\s*\))"
_CONVERSION = re.compile(
    rf"\bto_(?:date|timestamp|number)\s*\(\s*{_VALUE}\s*,\s*'[^']*'\s*\)"
    rf"|\bcast\s*\(\s*{_VALUE}\s+as\s+{_TYPE}\s*\)|{_VALUE}(?:{_CAST})+",
    re.IGNORECASE,
)
_DIRECT = re.compile(rf"\$\d+{_CAST}|cast\s*\(\s*\$\d+\s+as\s+{_TYPE}\s*\)", re.IGNORECASE)
"""A cast that only gives a parameter its type."""
_OTHER_CONVERSION = re.compile(
    r"(?<!')(?<!\(\))::(?!\s*(?:text|varchar)\b)|\b(?:cast|to_date|to_timestamp|to_number)\s*\(", re.IGNORECASE
)
"""Matches any conversion, except a ``::`` cast to text, of a quoted literal, or of a call such as ``now()``."""

_READ_TYPES = "SELECT ARRAY(SELECT format_type(each, -1) FROM unnest($1::oid[]) AS each)"
_SCREEN = """DO $fencepost$ DECLARE
    given jsonb := current_setting('fencepost.probe'); item jsonb; step int; refused jsonb := '[]';
BEGIN
    FOR item IN SELECT jsonb_array_elements(given -> 'rows') LOOP
        BEGIN
            {steps}
        EXCEPTION WHEN data_exception OR integrity_constraint_violation THEN
            refused := refused || jsonb_build_array(jsonb_build_array(item -> 0, step, SQLERRM));
        END;
    END LOOP;
    PERFORM set_config('fencepost.probe', refused::text, true);
END $fencepost$"""
"""Tries every row. A DO block has no parameters and no result, so both are passed in the setting
``fencepost.probe``."""


class Probe:
    """Queries that take the parameters of ``statement``. Use it within one transaction, after :meth:`prepare`."""

    def __init__(self, session: Session, statement: Statement) -> None:
        self._session = session
        self._statement = statement
        self._queries = [f"EXPLAIN (COSTS OFF) {statement.sql}"]
        self._prepared: list[Any] = []
        self._types: list[str] = []
        self.unchecked = ""

    async def prepare(self) -> None:
        """Raises the server's errors."""
        session = self._session
        self._prepared = [await session.prepare(self._queries[0])]
        self._types = await session.fetchval(_READ_TYPES, [each.oid for each in self._prepared[0].get_parameters()])
        conversions = [each for each in _CONVERSION.findall(self._statement.sql) if not _DIRECT.fullmatch(each)]
        if conversions and "case" in self._statement.identifiers:
            self.unchecked = "the SQL has a CASE, so its own conversions of text were not all tried"
            return
        if "text" in self._types and _OTHER_CONVERSION.search(_CONVERSION.sub("$0", self._statement.sql)):
            self.unchecked = "the SQL converts the result of an expression, which was not tried"
        if conversions:
            parameters = [f"${number}::{name}" for number, name in enumerate(self._types, 1)]
            self._queries.append("SELECT " + ", ".join(f"({each}) IS NULL" for each in (*parameters, *conversions)))
            self._prepared.append(await session.prepare(self._queries[1]))

    async def send(self, rows: Sequence[list[Any]]) -> None:
        """Send the rows as an execution would, in one round trip for each query. Raises the first error."""
        for each in self._prepared:
            await (each.executemany(rows) if len(rows) > 1 else each.fetch(*rows[0]))

    async def screen(self, rows: dict[int, list[Any]], misfits: list[str]) -> None:
        """Note the errors of many rows in ``misfits``, by the keys of ``rows``, with three round trips.

        The values go as text, so this skips rows with arrays, and misses what only the driver refuses.
        """
        plain = {at: row for at, row in rows.items() if not any(isinstance(each, list | tuple) for each in row)}
        given = {"queries": self._queries, "rows": [[at, *map(_text, row)] for at, row in plain.items()]}
        values = [f"(item ->> {number})::{name}" for number, name in enumerate(self._types, 1)]
        steps = [f"step := {number}; PERFORM {value};" for number, value in enumerate(values, 1)]
        steps += [
            f"step := 0; EXECUTE given -> 'queries' ->> {number} USING {', '.join(values)};"
            for number in range(len(self._queries))
        ]
        await self._session.execute("SELECT set_config('fencepost.probe', $1, true) IS NULL", encode(given).decode())
        await self._session.execute(_SCREEN.format(steps="\n".join(steps)))
        for at, number, message in parse(await self._session.fetchval("SELECT current_setting('fencepost.probe')")):
            misfits[at] = self._statement.naming(number, message)


def _text(value: Any) -> str | None:
    if value is None:
        return None
    return f"\\x{value.hex()}" if isinstance(value, bytes) else str(value)
