"""Parses and encodes payloads and results. A value is kept exactly, or is rejected with :class:`InvalidValue`.

A value is ``None``, a ``bool``, ``int``, ``float``, :class:`ExactNumber` or ``str``, or a list or dict of values. A
float stands for the decimal number that ``repr`` prints. This module is pure, and any module may import it.
"""

import json
import math
import re
import shlex
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from functools import partial
from itertools import chain
from typing import Any

import msgspec

from .foreign import dump_model, is_lazy_text, is_model
from .members import Form, Path, form_of, origins, walk

DEPTH_MAX = 512
"""The deepest nesting allowed. It is low enough for a recursive function to use one stack frame per level."""
DIGITS_MAX = 4300
"""The most digits that an integer may have (Python's own limit), and the most zeros after a decimal point."""

UNPRINTABLE = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff\ufeff]")
"""Controls, line breaks, direction overrides and surrogates. Unlike ``str.isprintable`` this allows the spaces and
joiners that other scripts need, and does not depend on the Unicode version."""

_INTEGER_LIMIT = 10**DIGITS_MAX
_CONTAINERS = (dict, list, tuple)
"""All that parsing and conversion make. Any other object is walked by ``members.py``."""
_NOT_FINITE = re.compile(
    r"[\s_+-]*+(?=[\dsni.\[{])"  # This rules out most texts at once.
    r"(?:[s_]*+n_*a_*n[\d_]*|i_*n_*f[inty_]*|[\d._]++e[+_]*[\d_]{3,}|[\[{].*\b(?:nan|inf|infinity)\b.*)\s*",
    re.IGNORECASE | re.DOTALL,
)
"""The texts that may be read as NaN or infinity. Parsers skip underscores, and Pydantic's ``Json`` reads whole JSON."""
_SMALL = 1 << 64
_TOO_DEEP = f"the value is nested too deeply (the limit is {DEPTH_MAX} levels)"


class InvalidValue(ValueError):
    """A value that cannot be kept exactly. The message names it and its path, such as ``$.items[2].price``."""

    def __init__(self, problem: str, path: Path = ()) -> None:
        steps = "".join(f".{step}" if str(step).isidentifier() else f"[{step!r}]" for step in path)
        super().__init__(f"{problem} at ${_cut(steps, 200)}" if path else problem)
        self.path = path


class NotJson(InvalidValue):
    """The input is not JSON at all. Callers that also accept text or bytes catch this one."""


class ExactNumber(Decimal):
    """A JSON number that a float cannot hold exactly.

    It is encoded as a JSON number, whereas any other ``Decimal`` is encoded as a string.
    """

    __slots__ = ()

    def __str__(self) -> str:
        """The canonical spelling: equal numbers give equal text."""
        digits, e, exponent = format(self, "f" if -40 < self.adjusted() < 80 else "e").partition("e")
        whole, _, fraction = digits.partition(".")
        return f"{whole}.{fraction.rstrip('0') or '0'}{e}{exponent}"


def parse(data: bytes | str, *, unique_keys: bool = False) -> Any:
    """Parse JSON exactly. Raises :class:`NotJson` or :class:`InvalidValue`.

    A duplicate key is an error with ``unique_keys``; otherwise the last one counts.
    """
    if not unique_keys:
        try:
            value = _FAST_DECODER.decode(data)
        except ValueError, msgspec.DecodeError, RecursionError:
            pass  # Fall through to the slower parser below, which reports what is wrong and where.
        else:
            if len(data) > 2 * DEPTH_MAX and _may_be_too_deep(data):  # Most payloads are short, and need no call.
                _check_depth(value)
            return value
    try:
        text = data if isinstance(data, str) else data.decode()
        value = (_UNIQUE_DECODER if unique_keys else _DECODER).decode(text)
    except UnicodeDecodeError as error:
        raise NotJson(f"not JSON: byte {error.start + 1} is not UTF-8") from None
    except json.JSONDecodeError as error:
        line = f"line {error.lineno}, " if "\n" in text.strip() else ""
        raise NotJson(f"not JSON: {error.msg.removesuffix(' at')} at {line}column {error.colno}") from None
    except RecursionError:
        raise InvalidValue(_TOO_DEEP) from None
    _check(value)
    return value


def is_json(text: str) -> bool:
    try:
        parse(text)
    except InvalidValue:
        return False
    return True


def check_limits(data: bytes) -> None:
    """Raise :class:`InvalidValue` for a JSON object or array that is too deep or has a number out of range.

    Other bytes pass: a payload need not be JSON.
    """
    try:
        _FAST_DECODER.decode(data)
        if not _may_be_too_deep(data):
            return
    except msgspec.ValidationError, RecursionError:
        pass
    except ValueError, msgspec.DecodeError:
        return
    if data.lstrip().startswith((b"{", b"[")):
        with suppress(NotJson):
            parse(data)


def encodable(text: str, characters_max: int | None = None) -> str:
    """``text`` cut to length, with lone surrogates escaped, because no entry or frame can hold them.

    An error's text may have them if it quotes outside input, or names a file whose name is not valid Unicode.
    """
    return text[:characters_max].encode(errors="backslashreplace").decode()


def printable(text: str) -> str:
    """``text`` as one line that no terminal acts on, with escapes such as ``\\x1b`` in place of :data:`UNPRINTABLE`."""
    return text if text.isprintable() else UNPRINTABLE.sub(lambda found: ascii(found[0])[1:-1], text)


def json_or_text(data: bytes) -> Any:
    """Decode stored bytes for display: as JSON if possible, otherwise as text, and None if empty. Never raises."""
    try:
        return parse(data) if data else None
    except InvalidValue:
        return data.decode("utf-8", "backslashreplace")


def encode(value: Any) -> bytes:
    """Canonical JSON (sorted keys, no spaces) of anything that :func:`plain` accepts. Raises :class:`InvalidValue`."""
    try:
        data = _FAST_ENCODER.encode(value).encode()
    except TypeError, ValueError, RecursionError:
        return dumps(plain(value), sort_keys=True, separators=(",", ":")).encode()
    if _may_be_too_deep(data):
        parse(data)
    return data


def dumps(value: Any, **layout: Any) -> str:
    """``json.dumps`` that keeps non-ASCII text and writes an :class:`ExactNumber` in full. Keys keep their order."""
    # json cannot write a raw number, so each is written as a marker string and replaced afterwards.
    numbers: list[str] = []
    marker = "\ud800"

    def default(other: Any) -> Any:
        if not isinstance(other, ExactNumber):
            return plain(other)
        numbers.append(str(other))
        return marker

    while True:
        parts = json.dumps(value, ensure_ascii=False, default=default, **layout).split(f'"{marker}"')
        if len(parts) == len(numbers) + 1:
            return "".join(part + number for part, number in zip(parts, [*numbers, ""], strict=True))
        marker *= 2  # The value happens to contain the marker string, so try again with a longer marker.
        numbers.clear()


def plain(source: Any) -> Any:
    """Convert a Python object to a value. Raises :class:`InvalidValue`.

    Mappings and records, such as dataclasses, become dicts, sets sorted lists, enums their values, and bytes base64.
    ``Decimal``, ``UUID``, dates, times, lazy texts and all keys become strings.
    """
    value, sets = _plain_unsorted(source)
    for members in sets:
        members.sort(key=lambda each: (0, each) if isinstance(each, int | float) else (1, encode(each)))
    return value


def rounded(data: bytes) -> bytes:
    """Canonical JSON as earlier versions stored it, with every fraction passed through a float."""
    return encode(json.loads(data))


def equal_but_for_set_order(source: Any, stored: bytes) -> bool:
    """Whether ``stored`` encodes ``source``, ignoring the order within sets. Earlier versions did not sort sets."""
    value, sets = _plain_unsorted(source)
    unordered = set(map(id, sets))

    def equal(ours: Any, theirs: Any) -> bool:
        if isinstance(ours, dict) and isinstance(theirs, dict):
            return ours.keys() == theirs.keys() and all(map(equal, ours.values(), map(theirs.get, ours)))
        if not (isinstance(ours, list | tuple) and isinstance(theirs, list) and len(ours) == len(theirs)):
            return encode(ours) == encode(theirs)
        if id(ours) in unordered:
            # A set's members may contain sets too. So match up the members of both sides by sorting them with a key
            # that ignores the order of nested items.
            ours, theirs = (
                sorted(each, key=lambda one: (sorted(data := encode(one)), data)) for each in (ours, theirs)
            )
        return all(map(equal, ours, theirs))

    return bool(sets) and equal(value, json_or_text(stored))


def _plain_unsorted(source: Any) -> tuple[Any, list[list[Any]]]:
    """Like :func:`plain`, but leaves sets unsorted.

    Also returns the lists that were made from sets, innermost first.
    """
    try:
        try:
            value = _to_builtins(source, str_keys=True)
        except TypeError:  # msgspec refuses a key that is a subclass of str.
            value = _to_builtins(_with_plain_keys(_to_builtins(source)), str_keys=True)
    except RecursionError:
        raise InvalidValue(_TOO_DEEP) from None
    except (TypeError, ValueError) as error:
        raise InvalidValue(str(error)) from None
    _check(value)
    sets: list[list[Any]] = []
    if isinstance(value, _CONTAINERS):
        _find_sets(source, value, (), sets)
    return value, sets


def _with_plain_keys(value: Any) -> Any:
    if isinstance(value, dict):
        return {_other(key) if isinstance(key, str) else key: _with_plain_keys(each) for key, each in value.items()}
    return [*map(_with_plain_keys, value)] if isinstance(value, list | tuple) else value


def typed_decoder(type_: Any) -> msgspec.json.Decoder[Any]:
    """A JSON decoder for ``type_``. Numbers without a declared type are parsed exactly, as by :func:`parse`."""
    return msgspec.json.Decoder(type_, float_hook=_number, dec_hook=make_model)


def typed(value: Any, type_: Any) -> Any:
    """Convert a value to ``type_``. Raises ``msgspec.ValidationError``."""
    return msgspec.convert(value, type_, str_keys=True, dec_hook=make_model)


def check_finite(source: Any, made: Any) -> None:
    """Raise :class:`InvalidValue` if a text in the value ``source`` has become NaN or infinite in the object ``made``.

    ``Decimal`` and Pydantic's ``float`` read the text "nan" as a number, which then spoils every sum. An object of an
    unknown class could hide that number, so beside one the text must have stayed a text.
    """
    if source is made or not (texts := _non_finite_texts(source)):
        return
    parts = list(walk(made))
    for path, each in parts:
        if isinstance(each, float | Decimal) and not Decimal(each).is_finite():
            raise InvalidValue(f"a text would become the number {each}", path)
        if isinstance(text := each.value if isinstance(each, Enum) else each, str):
            texts.discard(text)
    for path, each in parts:
        if texts and form_of(each) is Form.UNKNOWN:
            raise InvalidValue(f"the text {_cut(min(texts))!r} may become a number in a {type(each).__name__}", path)


def _non_finite_texts(value: Any) -> set[str]:
    waiting, texts = [value], []
    for each in waiting:
        if (kind := type(each)) is str:
            texts.append(each)
        elif kind is dict:
            texts += each
            waiting += each.values()
        elif kind in _CONTAINERS:
            waiting += each
    return set(filter(_NOT_FINITE.fullmatch, texts))


def as_decimal(number: float | Decimal) -> Decimal:
    """The exact decimal that a parsed number stands for: ``0.1`` is ``Decimal("0.1")``."""
    return Decimal(repr(number) if isinstance(number, float) else number)


def shown(value: Any) -> str:
    """A value as short JSON, for an error message."""
    return _cut(dumps(value, separators=(",", ":")))


def suggested(command: str, name: str, options: str = "") -> str:
    """Build a shell command for an error message to suggest, with ``name`` quoted as its argument.

    A name that starts with a dash is placed after ``--``.
    """
    words = (options, "--", shlex.quote(name)) if name.startswith("-") else (shlex.quote(name), options)
    return " ".join(filter(None, ("fencepost", command, *words)))


def text_encoding(head: bytes) -> str:
    """The codec for a text file that starts with these four bytes. It drops a byte order mark."""
    # JSON's detection looks for a byte order mark, or for the zero bytes around a first ASCII character. That works for
    # TOML, SQL and CSV as well.
    return json.detect_encoding(head)


def decode_text(data: bytes) -> str:
    """Decode a UTF-8, UTF-16 or UTF-32 file. CRLF and CR become LF. Raises :class:`InvalidValue`."""
    try:
        text = data.decode(text_encoding(data))
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise InvalidValue(f"line {line} is not {error.encoding.upper()} text; save the file as UTF-8") from None
    return text.replace("\r\n", "\n").replace("\r", "\n")


class _Refused:
    """Takes the place of an invalid value until :func:`_check` reports it with its path."""

    def __init__(self, problem: str) -> None:
        self.problem = problem


def _check(value: Any, path: Path = ()) -> None:
    if isinstance(value, _CONTAINERS):
        if len(path) >= DEPTH_MAX:
            raise InvalidValue(_TOO_DEEP)
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            if type(key) is str and not key.isascii():
                _check(key, path)
            if not (each.isascii() if type(each) is str else type(each) is int and -_SMALL < each < _SMALL):
                _check(each, (*path, key))
    elif isinstance(value, int):
        if abs(value) >= _INTEGER_LIMIT:
            raise InvalidValue(f"an integer has more than {DIGITS_MAX} digits", path)
    elif isinstance(value, str):
        try:
            value.encode()
        except UnicodeEncodeError:
            raise InvalidValue(f"{_cut(value)!r} has a lone surrogate, which is not valid text", path) from None
    elif isinstance(value, (float, Decimal)) and not math.isfinite(value):
        raise InvalidValue(f"{json.dumps(float(value))} is not a JSON number", path)
    elif isinstance(value, _Refused):
        raise InvalidValue(value.problem, path)


def _check_depth(value: Any) -> None:
    """Check only the depth of parsed JSON, level by level. This is many times as fast as :func:`_check`."""
    level: list[Any] = [[value]]
    for _ in range(DEPTH_MAX + 1):
        members = chain.from_iterable(each.values() if isinstance(each, dict) else each for each in level if each)
        level = [each for each in members if type(each) in (dict, list)]
    if level:
        raise InvalidValue(_TOO_DEEP)


def _find_sets(source: Any, value: Any, path: Path, found: list[list[Any]]) -> None:
    """Add the lists in ``value`` that were converted from sets in ``source``, by walking both side by side."""
    form = form_of(source)
    if form is Form.MAPPING and len(source) != len(value):
        raise InvalidValue("two keys become the same string", path)
    members = value.items() if type(value) is dict else enumerate(value)
    nested = [key for key, each in members if type(each) in _CONTAINERS]
    if nested and not is_model(type(source)):  # A model's sets are sorted already.
        for key, origin in zip(nested, origins(source, value, nested), strict=True):
            _find_sets(origin, value[key], (*path, key), found)
    if form is Form.SET:
        found.append(value)


def _other(source: Any) -> Any:
    if is_model(type(source)):
        return dump_model(source, plain)
    if isinstance(source, str) or is_lazy_text(source):
        return str.__str__(str(source))  # str() may return the subclass again, as it does for Django's safe strings.
    if isinstance(source, Mapping):
        return dict(source)
    for base in (int, float, Decimal):
        if isinstance(source, base):
            return base(source)
    return _Refused(f"type {type(source).__name__} is unsupported in JSON")


def make_model(type_: Any, value: Any) -> Any:
    """Make a Pydantic model. It is given JSON text, because a strict model takes a date as a string only from JSON."""
    if not is_model(type_):
        return value
    try:
        text = json.dumps(value)
    except TypeError:  # It has an ExactNumber, which Pydantic would read from JSON as a float.
        return type_.model_validate(value, strict=False, by_alias=True, by_name=True)
    return type_.model_validate_json(text, by_alias=True, by_name=True)


def _number(text: str) -> float | ExactNumber:
    number = float(text)
    # A float keeps any 15 significant digits.
    if (len(text) <= 16 and 1e-300 < abs(number) < 1e300) or repr(number) == text:
        return number
    try:
        exact = ExactNumber(text)
    except ArithmeticError:
        exact = ExactNumber("NaN")
    if exact == as_decimal(number):
        return number
    if math.isinf(number) or exact.is_nan() or exact.adjusted() < -DIGITS_MAX:
        raise InvalidValue(f"the number {_cut(text)} is out of range")
    return exact


def _number_or_refused(text: str) -> Any:
    try:
        return _number(text)
    except InvalidValue as error:
        return _Refused(str(error))


def _integer(text: str) -> Any:
    try:
        return int(text)
    except ValueError:
        return _Refused(f"the integer {_cut(text)} has more than {DIGITS_MAX} digits")


def _unique(pairs: list[tuple[str, Any]]) -> Any:
    found = dict(pairs)
    if len(found) == len(pairs):
        return found
    [(key, _)] = Counter(key for key, _ in pairs).most_common(1)
    return _Refused(f"key {_cut(key)!r} appears twice in one object")


def _may_be_too_deep(data: bytes | str) -> bool:
    if len(data) <= 2 * DEPTH_MAX:
        return False
    if isinstance(data, str):
        return data.count("[") + data.count("{") > DEPTH_MAX
    # replace() searches with memchr, which is ten times as fast as count() on a large payload.
    return len(data) - len(data.replace(b"[", b"", DEPTH_MAX + 1).replace(b"{", b"", DEPTH_MAX + 1)) > DEPTH_MAX


def _cut(text: str, limit: int = 80) -> str:
    return text if len(text) <= limit else text[:limit] + "…"


_to_builtins = partial(msgspec.to_builtins, builtin_types=(ExactNumber, _Refused), enc_hook=_other)
_FAST_DECODER = msgspec.json.Decoder(float_hook=_number)
_DECODER = json.JSONDecoder(parse_float=_number_or_refused, parse_int=_integer)
_UNIQUE_DECODER = json.JSONDecoder(parse_float=_number_or_refused, parse_int=_integer, object_pairs_hook=_unique)
_FAST_ENCODER = json.JSONEncoder(sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False)
