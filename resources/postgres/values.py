"""Converts JSON values to PostgreSQL types, and refuses those that the driver or the server would change."""

import contextlib
import csv
import functools
import math
import re
import struct
from collections.abc import Callable
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec

from ...base.field_kinds import FieldKind
from ...base.logs import get_logger
from ...base.values import as_decimal, encode, json_or_text
from ..common.sql.values import NUMBER_TEXT, keeps_digits, misfit
from ..common.templates.template import NotBindable

_log = get_logger(__name__)

FIRST_USER_OID = 16384

_JSON = frozenset({"json", "jsonb"})
_INTEGERS = {"int2": 1 << 15, "int4": 1 << 31, "int8": 1 << 63, "oid": 1 << 32}
_STRINGS = frozenset({"text", "varchar", "bpchar", "name", "uuid"})
_TIMES = frozenset({"timestamptz", "timestamp", "date", "time", "timetz", "interval"})
_GEOMETRY = frozenset({"point", "line", "lseg", "box", "path", "polygon", "circle"})
_FRACTIONS = frozenset({"numeric", "float4", "float8", *_GEOMETRY})
_PLAIN_NUMBER = "a plain number, as in -1250.5"
_SENT_AS_TEXT = (*_JSON, *_TIMES, "numeric", "inet", "cidr", "bit", "varbit")
_FLOAT4 = struct.Struct("!f")
_DIMENSIONS_MAX = 6
_EMPTY, _LOWER_INCLUSIVE, _UPPER_INCLUSIVE, _NO_LOWER, _NO_UPPER = 1, 2, 4, 8, 16

_INTEGER_TEXT = re.compile(r"\s*([+-]?)(\d+)\s*", re.ASCII)
_INTEGER_DIGITS_MAX = 20
"""No integer type holds a number with this many digits, so any further digits need not be converted."""
_BOOLEANS = {
    **dict.fromkeys(("true", "t", "yes", "y", "on", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "off", "0"), False),
}

_CLOCK = re.compile(r"(\d+:\d+(?::\d+)?|(?<=\d[T ])\d{6}|(?<=\dT)\d{4})(?:\.(\d+))?(.*)", re.IGNORECASE)
_NOT_AN_OFFSET = re.compile(r"\b(?:AM|PM|AD|BC|Z|(?:Etc/)?(?:UTC|GMT))\b|[+-]0[0:]*(?![\d:])", re.IGNORECASE)
_NOT_A_NUMBER = re.compile(r"(?<![a-z])(?:nan|inf|infinity)(?![a-z])", re.IGNORECASE)
_NOT_A_TIME = re.compile(r"(?<![a-z])(?:now|today|tomorrow|yesterday|epoch|allballs|infinity)(?![a-z])", re.IGNORECASE)
"""Words with a meaning of their own in PostgreSQL. NaN is greater than every number, so it passes a CHECK for >= 0."""

_READ_RANGES = "SELECT oid, typname FROM pg_catalog.pg_type WHERE typtype IN ('r', 'm')"
_READ_TYPE = """SELECT typname, typtype::text, typcategory = 'A', typtypmod, CASE typtype
        WHEN 'd' THEN typbasetype
        WHEN 'r' THEN (SELECT rngsubtype FROM pg_range WHERE rngtypid = $1)
        WHEN 'm' THEN (SELECT rngtypid FROM pg_range WHERE (to_jsonb(pg_range) ->> 'rngmultitypid')::oid = $1)
        ELSE typelem END,
    ARRAY(SELECT (attname, atttypid) FROM pg_attribute
        WHERE attrelid = typrelid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)
    FROM pg_type WHERE oid = $1::oid"""
"""Describes a type. It reads ``rngmultitypid`` through ``to_jsonb``, as that column is new in PostgreSQL 14."""


class Type(NamedTuple):
    """The type of a parameter. A domain is described by its base type."""

    name: str
    kind: str = "scalar"
    parts: tuple[Type, ...] = ()
    """The element type of an array, range or multirange, or the field types of a composite."""
    fields: tuple[str, ...] = ()
    scale: int | None = None
    """The decimal places of the numeric column that the parameter is assigned to, if it limits them."""
    cast: bool = False
    """True if the SQL casts the parameter to a date or a float, which permits the loss of precision."""
    converted_to: tuple[Type, ...] = ()
    """The types that the SQL casts a text parameter to."""
    expected: frozenset[str] = frozenset()
    """The values of such a parameter that the SQL deals with by name."""

    def throughout(self, **changes: Any) -> Type:
        return self._replace(parts=tuple(part.throughout(**changes) for part in self.parts), **changes)


async def install_codecs(connection: Any) -> None:
    """Set how an asyncpg connection encodes and decodes. Nothing changes on the server."""
    install = functools.partial(connection.set_type_codec, schema="pg_catalog")
    for name in _SENT_AS_TEXT:
        # Raw JSON goes into a result unparsed, so its numbers keep their digits.
        await install(name, encoder=str, decoder=msgspec.Raw if name in _JSON else str, format="text")
    await install("float4", encoder=_FLOAT4.pack, decoder=_decode_float4, format="binary")
    # set_type_codec refuses ranges, and asyncpg's own range codec refuses elements that are sent as text.
    settings = connection.get_settings()
    for oid, name in await connection.fetch(_READ_RANGES):
        codec: tuple[Any, ...] = (str, str, "text")
        if size := {"int4range": 4, "int8range": 8}.get(name):
            # asyncpg accepts only binary fields in a composite type.
            codec = (functools.partial(_encode_range, size), functools.partial(_decode_range, size), "binary")
        settings.add_python_codec(oid, name, "pg_catalog", [], "scalar", *codec)


def _encode_range(size: int, literal: str) -> bytes:
    """An integer range in the format of PostgreSQL's ``range_send``: flags, then each finite bound with its length."""
    if literal.strip().lower() == "empty":
        return bytes([_EMPTY])
    found = re.fullmatch(r"([\[(])([^,]*),([^,]*)([\])])", literal.strip())
    if found is None:
        raise ValueError("malformed range literal")
    opening, lower, upper, closing = found.groups()
    flags = _LOWER_INCLUSIVE * (opening == "[") if lower else _NO_LOWER
    flags |= _UPPER_INCLUSIVE * (closing == "]") if upper else _NO_UPPER
    bounds = (int(bound.strip('" ')).to_bytes(size, signed=True) for bound in (lower, upper) if bound)
    return bytes([flags]) + b"".join(size.to_bytes(4) + bound for bound in bounds)


def _decode_range(size: int, data: bytes) -> str:
    """Decode a binary integer range to a literal. The server always sends the form ``[lower,upper)``."""
    lower = "(" if data[0] & _NO_LOWER else f"[{int.from_bytes(data[5 : 5 + size], signed=True)}"
    upper = "" if data[0] & _NO_UPPER else int.from_bytes(data[-size:], signed=True)
    return "empty" if data[0] & _EMPTY else f"{lower},{upper})"


def _decode_float4(data: bytes) -> float:
    """The shortest decimal for a float4: 0.1, not 0.10000000149011612."""
    value: float = _FLOAT4.unpack(data)[0]
    candidates = (float(f"{value:.{digits}g}") for digits in range(1, 10))
    return next((each for each in candidates if _nearest(each, "float4") == value), value)


def _nearest(number: float | Decimal, kind: str) -> float:
    try:
        return float(number if kind == "float8" else _FLOAT4.unpack(_FLOAT4.pack(float(number)))[0])
    except OverflowError:
        return math.inf


async def type_of(connection: Any, oid: int, name: str = "") -> Type:
    """Describe the type ``oid``. The catalog is queried unless ``name`` is a common built-in scalar type."""
    # Check the oid too, because the driver reports a user's domain under the name of its base type.
    if oid < FIRST_USER_OID and name in (*_INTEGERS, *_STRINGS, *_SENT_AS_TEXT):
        return Type(name)
    name, code, is_array, modifier, inner, fields = await connection.fetchrow(_READ_TYPE, oid)
    if code == "d":
        base = await type_of(connection, inner)
        # The modifier of numeric(p, s) is (p << 16 | s) + 4.
        return base.throughout(scale=(modifier - 4) & 0x7FF) if base.name == "numeric" and modifier > 0 else base
    if code == "c":
        parts = [await type_of(connection, each) for _, each in fields]
        return Type(name, "composite", tuple(parts), tuple(field for field, _ in fields))
    if is_array:
        element = await type_of(connection, inner)
        return Type(f"{element.name}[]", "array", (element,))
    if code in "rm":
        return Type(name, "range" if code == "r" else "multirange", (await type_of(connection, inner),))
    return Type(name, "enum" if code == "e" else "scalar")


def is_text(wanted: Type) -> bool:
    """Whether this is a type for text, or an array of one."""
    return wanted.name.removesuffix("[]") in _STRINGS


def kind_of(wanted: Type, *, is_edited: bool = False) -> FieldKind:
    """What the SQL takes a parameter as. ``is_edited`` says that it may change a text before converting it."""
    if wanted.converted_to:
        return "unknown" if is_edited else kind_of(wanted.converted_to[0])
    if wanted.name in _INTEGERS:
        return "integer"
    if wanted.name in ("numeric", "float4", "float8", "money"):
        return "number"
    return "date" if wanted.name in ("date", "timestamp", "timestamptz") else "text"


def fit(name: str, value: Any, wanted: Type) -> Any:
    """Convert a JSON value to what the driver expects for the type ``wanted``. Raises :class:`NotBindable`."""
    kind = wanted.name
    if wanted.converted_to and type(value) is str and value not in wanted.expected:
        for each in wanted.converted_to:
            _check_words(name, value, each)
    if value is None or (type(value) is str and kind in _STRINGS and "\0" not in value):
        return value
    if isinstance(value, bytes):
        if kind == "bytea":
            return value
        try:
            return value.decode()
        except UnicodeDecodeError as error:
            raise NotBindable("the payload is not UTF-8, and the SQL takes :payload as text") from error
    if kind in _INTEGERS:
        return _integer(name, value, kind)
    if kind in _JSON or (kind in _STRINGS and isinstance(value, dict | list)):
        return encode(value).decode()
    if wanted.parts:
        return _CONTAINERS[wanted.kind](name, value, wanted)
    return _scalar(name, value, wanted)


def _scalar(name: str, value: Any, wanted: Type) -> Any:
    kind = wanted.name
    if kind in ("float4", "float8"):
        return _float(name, value, kind, wanted.cast)
    if kind in _GEOMETRY:
        return _array(name, value, Type(kind, "array", (Type("float8"),)))
    if kind == "bool":
        return _boolean(name, value)
    if wanted.scale is not None:
        _check_scale(name, value, wanted.scale)
    if not isinstance(value, str):
        if kind in _STRINGS or kind == "bytea" or wanted.kind == "enum":
            raise _wrong_type(name, value, kind)
        return value
    if kind == "bytea":
        return value.encode()
    if "\0" in value:
        raise NotBindable(f"{name!r} has a NUL character, which PostgreSQL cannot store in text")
    if kind == "numeric" and NUMBER_TEXT.fullmatch(value) is None:
        raise _wrong_text(name, value, kind, _PLAIN_NUMBER)
    if kind in _TIMES:
        _check_words(name, value, wanted)
        if not (kind == "date" and wanted.cast):
            _check_time(name, value, kind)
    return value


def _check_words(name: str, literal: str, wanted: Type) -> None:
    """Refuse a literal of the type ``wanted`` if the server would read a word in it as a number or a time."""
    if wanted.kind == "composite":
        with contextlib.suppress(csv.Error):  # The server refuses a malformed literal.
            for field, part in zip(next(csv.reader([literal.strip()[1:-1]])), wanted.parts, strict=False):
                _check_words(name, field, part)
    elif wanted.parts:
        # In the literal of a range, infinity can only mean that the range has no end.
        is_range = wanted.kind in ("range", "multirange")
        _check_words(name, re.sub("(?i)infinity", "", literal) if is_range else literal, wanted.parts[0])
    elif wanted.name in _TIMES and (found := _NOT_A_TIME.search(literal)):
        raise _wrong_text(name, found[0], wanted.name, "the date or time in digits")
    elif wanted.name in _FRACTIONS and (found := _NOT_A_NUMBER.search(literal)):
        raise _wrong_text(name, found[0], wanted.name, _PLAIN_NUMBER)


def _wrong_type(name: str, value: Any, kind: str) -> NotBindable:
    cast = f"::text::{kind}" if isinstance(value, str) else "::type"
    return misfit(name, value, f"and the SQL takes a value of type {kind} there (or a cast, {cast})")


def _wrong_text(name: str, value: str, kind: str, form: str) -> NotBindable:
    return misfit(name, value, f"and the SQL takes a value of type {kind} there: write {form}")


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float | Decimal) and not isinstance(value, bool)


def _integer(name: str, value: Any, kind: str) -> Any:
    number = value
    if type(value) is str:
        # Text with a point is refused even if only zeros follow, because 1.000 is a thousand in many countries.
        if (found := _INTEGER_TEXT.fullmatch(value)) is None:
            raise _wrong_text(name, value, kind, "only digits, as in -1250")
        number = int(found[1] + (found[2].lstrip("0")[:_INTEGER_DIGITS_MAX] or "0"))
    elif type(value) is not int:
        if not _is_number(value) or value != int(value):
            raise _wrong_type(name, value, kind)
        number = int(as_decimal(value))
    if not -_INTEGERS[kind] <= number < _INTEGERS[kind]:
        raise misfit(name, value, f"which does not fit into {kind}")
    return number


def _boolean(name: str, value: Any) -> bool:
    if isinstance(value, bool):
        return value
    if not isinstance(value, str):
        raise _wrong_type(name, value, "bool")
    if (meant := _BOOLEANS.get(value.strip().lower())) is None:
        raise _wrong_text(name, value, "bool", "true or false")
    return meant


def _float(name: str, value: Any, kind: str, cast: bool) -> float:
    number = value
    if isinstance(value, str):
        if NUMBER_TEXT.fullmatch(value) is None:
            raise _wrong_text(name, value, kind, _PLAIN_NUMBER)
        number = Decimal(value)
    elif not _is_number(value):
        raise _wrong_type(name, value, kind)
    stored = _nearest(number, kind)
    if stored != number and not (cast and math.isfinite(stored)) and not keeps_digits(stored, number):
        raise misfit(name, value, f"which {kind} would round; to allow that, cast it: ::{kind}")
    return stored


def _check_scale(name: str, value: Any, scale: int) -> None:
    with contextlib.suppress(ArithmeticError):  # If the value is not a number, pass it on and let the server reject it.
        _, digits, exponent = Decimal(str(value)).as_tuple()
        if isinstance(exponent, int) and exponent + scale < 0 and any(digits[exponent + scale :]):
            raise misfit(
                name, value, f"and its column keeps {scale} decimal places; to round it, write round(:{name}, {scale})"
            )


def _check_time(name: str, value: str, kind: str) -> None:
    """Refuse a date or time with parts that the PostgreSQL type would silently drop (manual, Date/Time Input)."""
    found = _CLOCK.search(value)
    if found is None:
        return
    clock, fraction, rest = found.groups("")
    if kind == "date" and (clock + fraction).strip("0:"):
        raise misfit(name, value, "and date would drop its time; to allow that, cast it: ::date")
    if kind in ("timestamp", "time") and re.search(r"[A-Za-z+-]", _NOT_AN_OFFSET.sub("", rest)):
        raise misfit(name, value, f"and {kind} would drop its time zone offset; use {kind}tz, or cast it: ::{kind}tz")
    if fraction[6:].strip("0"):
        _warn_of_nanoseconds(name.partition("[")[0])


@functools.cache
def _warn_of_nanoseconds(name: str) -> None:
    """Warn that nanoseconds are lost. That is no error: many clocks print them, and PostgreSQL cannot store them."""
    _log.warning("time_rounded_to_microseconds", parameter=name)


def _array(name: str, value: Any, wanted: Type, dimension: int = 1) -> list[Any]:
    if not isinstance(value, list) or dimension > _DIMENSIONS_MAX:
        raise _wrong_type(name, value, wanted.name)
    (element,) = wanted.parts
    # An element of a JSON array parameter may be a string that the submitter has already encoded as JSON.
    if element.name in _JSON:
        value = [each.encode() if _is_document(each) else each for each in value]
    nests = element.name not in _JSON and not element.parts
    return [
        _array(f"{name}[{index}]", each, wanted, dimension + 1)
        if nests and isinstance(each, list)
        else fit(f"{name}[{index}]", each, element)
        for index, each in enumerate(value)
    ]


def _is_document(value: Any) -> bool:
    return isinstance(value, str) and isinstance(json_or_text(value.encode()), dict | list)


def _composite(name: str, value: Any, wanted: Type) -> tuple[Any, ...]:
    if isinstance(value, dict) and value.keys() <= set(wanted.fields):
        value = [value.get(field) for field in wanted.fields]
    if not isinstance(value, list) or len(value) != len(wanted.fields):
        raise _wrong_type(name, value, wanted.name)
    fields = zip(wanted.fields, value, wanted.parts, strict=True)
    return tuple(fit(f"{name}.{field}", each, part) for field, each, part in fields)


def _range(name: str, value: Any, wanted: Type) -> str:
    """Convert a range parameter, given as a literal such as ``"[1,5)"`` or as a list of two inclusive bounds."""
    (element,) = wanted.parts
    if isinstance(value, str):
        _check_words(name, value, wanted)
        if element.name in _TIMES:
            for bound in value.split(","):
                _check_time(name, bound.strip('{[()]}" '), element.name)
        return value
    if not isinstance(value, list) or len(value) > 2:
        raise _wrong_type(name, value, wanted.name)
    lower, upper, *_ = (
        "" if each is None else '"' + re.sub(r'["\\]', r"\\\g<0>", str(fit(name, each, element))) + '"'
        for each in (*value, None, None)
    )
    return f"[{lower},{upper}]" if value else "empty"


def _multirange(name: str, value: Any, wanted: Type) -> str:
    if not isinstance(value, list):
        return _range(name, value, wanted.parts[0])
    return "{" + ",".join(_range(name, each, wanted.parts[0]) for each in value) + "}"


_CONTAINERS: dict[str, Callable[[str, Any, Type], Any]] = {
    "array": _array,
    "composite": _composite,
    "range": _range,
    "multirange": _multirange,
}
