"""Finds how many decimal places PostgreSQL keeps of a numeric parameter, without executing its statement.

A parameter's type has no scale, but the planner converts known values to the types of their columns. EXPLAIN shows the
converted value, except in multi-row VALUES, ON CONFLICT DO UPDATE and MERGE. There, the error for a value that is too
large gives the column's precision and scale.
"""

import re
from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from .connection import Session
from .errors import sqlstate

_PROBE = "7." + "1" * 100
_ROUNDED_PROBE = re.compile(r"(?<![\d.])7(?:\.1+)?}?'?::numeric\(\d+,(\d+)\)")
_HIDES_VALUES = re.compile(r'"Values Scan"|"Conflict Resolution": "UPDATE"|"Operation": "Merge"')
_ROUNDS_EXPRESSION = re.compile(r"\bround\s*\((?!\s*\$\d+\s*,)|\b(numeric|decimal)\s*\(", re.IGNORECASE)
_ASSIGNMENT = re.compile(r"(\bset|,)\s*\S+\s*=\s*\Z", re.IGNORECASE)
_OVERFLOW = "22003"
_READ_WIDEST = """SELECT max(coalesce(numeric_scale, 16383)) FROM information_schema.columns
    WHERE table_schema = $1::name AND table_name = $2::name AND udt_name IN ('numeric', '_numeric')"""


async def plan_of(session: Session, sql: str, values: list[Any]) -> str:
    explain = await session.prepare(f"EXPLAIN (FORMAT JSON, VERBOSE) {sql}")
    return bytes(await explain.fetchval(*values)).decode()


def targets_of(plan: str) -> set[tuple[str, str]]:
    """The schema and name of each table that a plan modifies."""
    return set(_modified(msgspec.json.decode(plan)[0]["Plan"]))


def _modified(node: Any) -> Iterator[tuple[str, str]]:
    if node["Node Type"] == "ModifyTable":
        for each in (node, *node.get("Target Tables", ())):
            if "Relation Name" in each and "Schema" in each:
                yield each["Schema"], each["Relation Name"]
    for child in node.get("Plans", ()):
        yield from _modified(child)


class ScaleProbe(NamedTuple):
    """Plans a statement with test values for parameter ``$number`` and NULL for the others."""

    session: Session
    parameters: int
    number: int
    type_name: str

    async def scale(self, sql: str) -> int | None:
        """The largest scale among the columns that the parameter is assigned to, if known."""
        plan = await self._plan(sql, None)
        shown = Counter(_ROUNDED_PROBE.findall(await self._plan(sql, _PROBE))) - Counter(_ROUNDED_PROBE.findall(plan))
        scales = [int(scale) for scale in shown]
        pieces = re.split(rf"\${self.number}\b", sql)
        if shown.total() >= len(pieces) - 1 or not _HIDES_VALUES.search(plan) or _ROUNDS_EXPRESSION.search(sql):
            return max(scales, default=None)
        null = f"NULL::{self.type_name}"
        for use in range(1, len(pieces)):
            before, after = null.join(pieces[:use]), null.join(pieces[use:])
            computed = re.search(r"[-+*/]\s*\Z", before) or re.match(r"(::\w+)?\s*[-+*/]", after)
            scale = None if computed else await self._by_overflow(f"{before}${self.number}::{self.type_name}{after}")
            if scale is not None:
                scales.append(scale)
            elif not shown or (not computed and _ASSIGNMENT.search(before)):
                return None  # At this place in the statement, the value may be stored without rounding.
        if '"Operation": "Merge"' in plan and "matched" not in pieces[0].lower():
            # A value in the USING clause of a MERGE can reach several columns, but the overflow error describes only
            # one. So also include the largest scale of any numeric column in the target tables.
            scales += [await self.session.fetchval(_READ_WIDEST, *table) or 0 for table in targets_of(plan)]
        return max(scales)

    async def _by_overflow(self, sql: str) -> int | None:
        found = re.match(r"\D*(\d+)\D+?(-?\d+)", await self._overflow(sql, "1e2001"))
        if found is None:
            return None
        precision, scale = map(int, found.groups())
        # Trust the column's scale only if the parameter reaches the column unchanged. To check that, try the values
        # just below and just at the column's overflow limit.
        fits, overflows = (f"{'9' * precision}.{fraction}e{-scale}" for fraction in ("4" + "9" * 100, "5"))
        return scale if not await self._overflow(sql, fits) and await self._overflow(sql, overflows) else None

    async def _overflow(self, sql: str, value: str) -> str:
        error: Any = await self.session.in_savepoint(self._plan, sql, value)
        return (error.detail or "") if error and sqlstate(error) == _OVERFLOW else ""

    async def _plan(self, sql: str, value: str | None) -> str:
        values: list[Any] = [None] * self.parameters
        values[self.number - 1] = [value] if self.type_name.endswith("[]") else value
        return await plan_of(self.session, sql, values)
