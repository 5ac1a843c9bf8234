"""Templates with payload fields in braces, ``"accounts/{account}"``: parsed once, filled from each payload."""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import date
from functools import cached_property
from string import Formatter
from typing import Any, NamedTuple, cast

from ....base.field_kinds import FieldKind, FieldKinds, kinds_of
from ....base.values import InvalidValue, NotJson, encode, is_json, parse, shown
from ....outbox.resource import Attempt

_NAME = re.compile(r"[\w@$][\w@$.-]*")
_NUMBERS = {
    "number": (re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?"), "a plain number such as -1250.5"),
    "integer": (re.compile(r"-?(0|[1-9][0-9]*)"), "a whole number such as -1250"),
}
"""For ``{name:number}`` and ``{name:integer}``: the pattern that a value must match, and its description for errors."""
_MIDNIGHT = re.compile(r"[T ]00:00:00\Z")
"""Many programs export a date with this time."""
_JSON_START = re.compile(r'\s*(?:[{\[]\s*)+"')
_JSON_STRING = re.compile(r'"(?:[^"\\]|\\.)*"')
_FORMS = ("", "json", "raw", "date", *_NUMBERS)


class NotBindable(Exception):
    """The command's payload cannot be used with its effect, for example because a field is missing. No retry helps."""


class Values:
    """The values that one attempt provides for the fields of a template.

    The built-in fields ``operation_id``, ``lane``, ``log_index`` and ``payload`` take precedence over payload keys of
    the same name.
    """

    def __init__(self, attempt: Attempt) -> None:
        self.payload = attempt.payload
        self._built_in = {"operation_id": attempt.operation_id, "lane": attempt.lane, "log_index": attempt.index}

    def value(self, name: str) -> Any:
        """The value of a field. ``payload`` is a string if it is not JSON. Raises :class:`NotBindable`."""
        if name in self._built_in:
            return self._built_in[name]
        try:
            return self._parsed if name == "payload" else _field(self._parsed, name, name)
        except NotJson as error:
            if name == "payload":
                return _decode(self.payload)
            raise NotBindable(f"the payload is {error}") from None
        except InvalidValue as error:
            raise NotBindable(f"the payload is invalid: {error}") from None

    @cached_property
    def _parsed(self) -> Any:
        return parse(self.payload)


def _field(source: Any, path: str, name: str) -> Any:
    """Look up a dotted name. A key that itself contains the dots wins over a path through nested objects."""
    if not isinstance(source, dict):
        raise NotBindable(f"the payload is JSON but not an object: {type(source).__name__}")
    if path in source:
        return source[path]
    head = path
    while head := head.rpartition(".")[0]:
        if isinstance(source.get(head), dict):
            return _field(source[head], path[len(head) + 1 :], name)
    known = ", ".join(name.removesuffix(path) + key for key in sorted(source)) or "no keys"
    raise NotBindable(f"the payload has no {name!r}, which the effect needs as {{{name}}} (it has {known})")


class Slot(NamedTuple):
    """One field of a template, with the template's text ``before`` and ``after`` it.

    In that text, every other field is replaced with the digit 1.
    """

    name: str
    before: str
    after: str
    as_json: bool

    @property
    def is_alone(self) -> bool:
        return not (self.before + self.after).strip()

    @property
    def begins_like_json(self) -> bool:
        return bool(_JSON_START.match(self.before))

    @property
    def is_in_json(self) -> bool:
        return self.begins_like_json or is_json(f"{self.before}1{self.after}")

    @property
    def is_quoted(self) -> bool:
        return '"' in _JSON_STRING.sub("", self.before)

    @property
    def is_json_member(self) -> bool:
        """Whether the field is a whole value in a JSON object or array."""
        is_whole = self.before.rstrip().endswith((":", ",", "[")) and self.after.lstrip().startswith((",", "]", "}"))
        return is_whole and self.is_in_json and not self.is_quoted


Escape = Callable[[str, Any], str]
"""Escapes one value, or raises ValueError to refuse it.

The first argument is the text to escape: a string as it is, and any other value as JSON. The second is the original
value, or bytes if that was already encoded.
"""

Syntax = Callable[[Slot], Escape | None]
"""Chooses the escaping for one field of a template. None means that the value is inserted unchanged."""


class Template:
    """``{name}`` is escaped as ``syntax`` requires, ``{name:json}`` is encoded as JSON first, and ``{name:raw}`` is
    not escaped. ``{name:number}``, ``{name:integer}`` and ``{name:date}`` refuse a value of any other form.
    Null is refused, except in ``{name:json}`` and as a whole value inside JSON.

    Raises ValueError for a template that can never be filled."""

    def __init__(self, text: str, syntax: Syntax | None = None) -> None:
        try:
            parsed = list(Formatter().parse(text))
        except ValueError as error:
            raise ValueError(f"{error} (double a brace to make it literal)") from None
        outline = "".join(literal + "1" * (name is not None) for literal, name, _, _ in parsed)
        self._parts: list[bytes | _Field] = []
        self._uses: list[tuple[str, FieldKind]] = []
        offset = 0
        for literal, name, form, conversion in parsed:
            offset += len(literal)
            if literal:
                self._parts.append(literal.encode())
            if name is None:
                continue
            if form not in _FORMS or conversion or not (name.isidentifier() or _NAME.fullmatch(name)):
                written = name + (f":{form}" if form else "")
                raise ValueError(f"{{{written}}} is not a field name (double a brace to make it literal)")
            slot = Slot(name, outline[:offset], outline[offset + 1 :], form == "json")
            escape = syntax(slot) if syntax and form != "raw" else None
            self._parts.append(_Field(name, form, escape, self._null_at(slot)))
            self._uses.append((name, _kind(form, slot)))
            offset += 1

    def _null_at(self, slot: Slot) -> str | None:
        """What null is written as, if it has a meaning in this place. Anywhere else it would pass for a text."""
        return "null" if slot.is_json_member else None

    def bytes(self, values: Values) -> bytes:
        """Fill in the template and return bytes. Raises :class:`NotBindable` if the payload does not fit."""
        return b"".join(part.render(values) if isinstance(part, _Field) else part for part in self._parts)

    def fill(self, values: Values) -> str:
        """Like :meth:`bytes`, but returns text."""
        return _decode(self.bytes(values))

    def value(self, values: Values) -> Any:
        """Fill in the template. The result is a string, unless the template is just one field, which keeps its type."""
        match self._parts:
            case [_Field(name, "" | "raw")]:
                return values.value(name)
            case [_Field(_, form)] if form in _NUMBERS:
                return parse(self.bytes(values))
        return self.fill(values)


def field_kinds(*templates: Template | None) -> FieldKinds:
    """The fields that these templates take from a payload."""
    return kinds_of(use for each in templates if each is not None for use in each._uses)


def _kind(form: str, slot: Slot) -> FieldKind:
    """Only JSON marks a value as text. Elsewhere, as in a form or in XML, the receiver may read it as a number."""
    if form in ("date", *_NUMBERS):
        return cast("FieldKind", form)
    is_in_string = slot.before.lstrip().startswith(("{", "[")) and slot.is_quoted
    return "text" if form == "json" or is_in_string else "unknown"


class _Field(NamedTuple):
    name: str
    form: str
    escape: Escape | None
    null: str | None

    def render(self, values: Values) -> bytes:
        value: Any
        if self.form in _NUMBERS:
            value = data = self._number(values.value(self.name))
        elif self.form == "date":
            value = self._date(values.value(self.name))
            data = value.encode()
        elif self.form == "json":
            value = data = encode(values.value(self.name))
        elif self.name == "payload" and values.payload.strip() != b"null":
            value = data = values.payload
        elif (value := values.value(self.name)) is not None:
            data = value.encode() if isinstance(value, str) else encode(value)
        elif self.null is not None:
            return self.null.encode()
        else:
            advice = f"to send it as JSON, write {{{self.name}:json}} without quotes"
            raise NotBindable(f"{self.name!r} is null, and the effect needs a text; {advice}")
        try:
            return data if self.escape is None else self.escape(_decode(data), value).encode()
        except ValueError as error:
            raise NotBindable(f"{self.name!r} {error}") from None

    def _number(self, value: Any) -> bytes:
        """The number with the digits that it was given in, so that 12.50 keeps its zero."""
        pattern, wanted = _NUMBERS[self.form]
        text = value.strip(" ") if isinstance(value, str) else encode(value).decode()
        if not pattern.fullmatch(text):
            raise NotBindable(f"{self.name!r} is {shown(value)}, and the effect needs {wanted}")
        try:
            parse(text)
        except InvalidValue as error:
            raise NotBindable(f"{self.name!r} is invalid: {error}") from None
        return text.encode()

    def _date(self, value: Any) -> str:
        text = _MIDNIGHT.sub("", value.strip(" ")) if isinstance(value, str) else ""
        with suppress(ValueError):
            if date.fromisoformat(text).isoformat() == text:
                return text
        raise NotBindable(f"{self.name!r} is {shown(value)}, and the effect needs a date such as 2027-01-31")


def _decode(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise NotBindable("the payload is not UTF-8 text") from None
