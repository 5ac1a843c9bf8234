"""How SQLite and PostgreSQL statements take parameters from a command and turn rows into its result."""

import itertools
import json
import math
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from decimal import Decimal
from operator import attrgetter
from typing import Any

import msgspec

from ....base.field_kinds import FieldKind, FieldKinds, kinds_of
from ....base.values import InvalidValue, NotJson, as_decimal, parse, shown
from ....outbox.resource import Attempt
from ....outbox.state.delivery_ids import delivered
from ..outcomes import RESULT_BYTES_MAX
from ..templates.template import NotBindable

_BUILT_IN = {"operation_id": "operation_id", "lane": "lane", "log_index": "index", "payload": "payload"}
"""The parameters that every statement can use, each with the field of the attempt that supplies its value.

These parameters take precedence over payload keys of the same name.
"""

NUMBER_TEXT = re.compile(r"\s*[+-]?(\d+(\.\d*)?|\.\d+)([eE][+-]?\d{1,9})?\s*", re.ASCII)
_NULL_TOKENS = re.compile(
    r"""(?is)'[^']*'|"[^"]*"|--[^\n]*|/\*.*?\*/|\b(coalesce|ifnull)\s*\(|[()]|:(\w+(?:\.\w+)+)((?:::\w+)?\s+IS\b)?"""
)
"""The groups are a function that replaces NULL, a dotted parameter, and a test of that with IS."""


def misfit(name: str, value: Any, why: str) -> NotBindable:
    return NotBindable(f"{name!r} is {shown(value)}, {why}")


def optional_in(sql: str) -> set[str]:
    """The dotted parameters for which the SQL expects NULL."""
    found, replacing = set[str](), list[bool]()
    for token in _NULL_TOKENS.finditer(sql):
        if token[2] and (token[3] or any(replacing)):
            found.add(token[2])
        elif token[1] or token[0] == "(":
            replacing.append(bool(token[1]))
        elif token[0] == ")":
            del replacing[-1:]
    return found


def parameters_of(
    names: Sequence[str], optional: Collection[str], attempt: Attempt, fit: Callable[[str, Any], Any]
) -> dict[str, Any]:
    """The attempt's value for each named parameter, converted by ``fit``.

    ``:payload`` is the whole payload as bytes. Raises :class:`NotBindable`.
    """
    fields = None
    found = {}
    for name in names:
        if name in _BUILT_IN:
            found[name] = fit(name, getattr(attempt, _BUILT_IN[name]))
            continue
        if fields is None:
            fields = _fields(attempt.payload)
        key = name.partition(".")[0]
        if key not in fields:
            known = ", ".join(sorted(fields)) or "no keys"
            raise NotBindable(f"the payload has no {key!r}, which the SQL needs as :{name} (it has {known})")
        found[name] = fit(name, _field(fields, name, optional, attempt))
    return found


def field_kinds(uses: Iterable[tuple[str, FieldKind]]) -> FieldKinds:
    """The keys that these parameters need in a payload. A nested key may be missing."""
    return kinds_of((name.partition(".")[0], "unknown" if "." in name else kind) for name, kind in uses)


def columns_of(names: Sequence[str], optional: Collection[str], attempts: Sequence[Attempt]) -> list[list[Any]]:
    """For each parameter, its unconverted value in every attempt. Raises :class:`NotBindable` without details."""
    try:
        fields = [parse(each.payload) for each in attempts] if set(names) - _BUILT_IN.keys() else []
        return [
            list(map(attrgetter(_BUILT_IN[name]), attempts))
            if name in _BUILT_IN
            else _column(fields, name, optional, attempts)
            for name in names
        ]
    except (InvalidValue, KeyError, TypeError) as error:
        raise NotBindable("a payload is not an object with every parameter") from error


def _column(payloads: list[Any], name: str, optional: Collection[str], attempts: Sequence[Attempt]) -> list[Any]:
    if "." not in name:
        return [each[name] for each in payloads]
    return [_field(each, name, optional, attempt) for each, attempt in zip(payloads, attempts, strict=True)]


def _field(fields: dict[str, Any], name: str, optional: Collection[str], attempt: Attempt) -> Any:
    """The value at a dotted name. A missing nested key gives None, as with SQL's own JSON operators.

    In a delivery, all of a record's fields are nested. One misspelled record would so turn a sum into NULL for good.
    """
    key, *steps = name.split(".")
    value = fields[key]
    for step in steps:
        if isinstance(value, list) and step.isdecimal() and int(step) < len(value):
            value = value[int(step)]
        elif isinstance(value, dict) and step in value:
            value = value[step]
        elif name in optional or not delivered(attempt.operation_id):
            return None
        else:
            raise NotBindable(f"the record has no {name!r}; if it may be missing, write coalesce(:{name}, …)")
    return value


def _fields(payload: bytes) -> dict[str, Any]:
    try:
        value = parse(payload)
    except NotJson as error:
        raise NotBindable(f"the payload is {error}") from error
    except InvalidValue as error:
        raise NotBindable(f"the payload is invalid: {error}") from error
    if not isinstance(value, dict):
        raise NotBindable(f"the payload is JSON but not an object: {type(value).__name__}")
    return value


def keeps_digits(stored: float, number: float | Decimal) -> bool:
    """Whether ``stored`` equals ``number`` when it is printed with as many significant digits as ``number`` has."""
    exact = as_decimal(number)
    digits = len(bytes(exact.as_tuple().digits).rstrip(b"\0")) or 1
    return exact in (as_decimal(stored), Decimal(f"{stored:.{digits - 1}e}"))


def result_keys(columns: list[str]) -> list[str]:
    """Give each result column a distinct key.

    If several columns are named ``a``, the last keeps that name, and the earlier ones become ``a_1``, ``a_2`` and so
    on.
    """
    if len(set(columns)) == len(columns):
        return columns
    keys = list(columns)
    for index, name in enumerate(columns):
        if name in columns[index + 1 :]:
            keys[index] = next(key for number in itertools.count(1) if (key := f"{name}_{number}") not in keys)
    return keys


def result_of(rows: list[dict[str, Any]]) -> bytes:
    """Returned rows as JSON: an object for one row, a list for several. Raises :class:`NotBindable`."""
    if not rows:
        return b'{"rows":0}'
    value = rows[0] if len(rows) == 1 else rows
    result = _ENCODER.encode(value)
    if b"null" in result:
        result = _ENCODER.encode(_spell_non_finite(value))
    if len(result) > RESULT_BYTES_MAX:
        raise NotBindable(f"a result of {len(result)} bytes; the limit is {RESULT_BYTES_MAX} bytes")
    return result


def _spell_non_finite(value: Any) -> Any:
    """Replace NaN and the infinities with strings, because the JSON encoder would write them as null."""
    if isinstance(value, dict):
        return {key: _spell_non_finite(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_spell_non_finite(each) for each in value]
    return json.dumps(value) if isinstance(value, float) and not math.isfinite(value) else value


def _other(value: Any) -> Any:
    """Convert a database driver's own type for JSON.

    A composite becomes an object, a path or polygon becomes a list, and anything else becomes a string.
    """
    if hasattr(value, "keys"):
        return _spell_non_finite(dict(value))
    return value.points if hasattr(value, "points") else str(value)


_ENCODER = msgspec.json.Encoder(enc_hook=_other)
