"""Request bodies of the type ``application/x-www-form-urlencoded``."""

import re
from collections.abc import Iterator
from functools import partial
from typing import Any
from urllib.parse import quote, unquote

from ...base.values import InvalidValue, encode, parse
from ..common.templates.escaping import document
from ..common.templates.template import Escape, Slot, Template, Values

FORM = "application/x-www-form-urlencoded"
_OMITTED = "\0omitted\0"
"""Marks a form field that is left out. An escaped value cannot contain it."""


def is_form(content_type: str) -> bool:
    return content_type.partition(";")[0].strip().lower() == FORM


class FormTemplate(Template):
    """Leaves out a form field whose value is null, and encodes an object that stands where form fields belong."""

    def __init__(self, text: str, charset: str) -> None:
        super().__init__(text, partial(_syntax, charset))
        self._is_payload = text == "{payload}"

    def bytes(self, values: Values) -> bytes:
        if self._is_payload and not _is_utf8(values.payload):
            return values.payload  # The submitter has encoded the form, in another character set.
        omitted = _OMITTED.encode()
        return b"&".join(each for each in super().bytes(values).split(b"&") if not each.endswith(omitted))


def _is_utf8(data: bytes) -> bool:
    return data.decode(errors="replace").encode() == data


def _recoded(escaped: str, charset: str) -> str:
    """Convert percent-encoded text from UTF-8. A server reads the escapes in the character set of the content type."""
    try:
        return re.sub(r"(%[89A-F].)+", lambda found: quote(unquote(found[0]), encoding=charset or "utf-8"), escaped)
    except UnicodeEncodeError as error:
        raise ValueError(f"has {error.object[error.start]!r}, which cannot be written in {charset}") from None
    except LookupError:
        return escaped


def _syntax(charset: str, slot: Slot) -> Escape:
    escape = document(FORM)(slot) or (lambda text, _: text)
    # The template's text around the slot, within its form field.
    before, after = slot.before.rpartition("&")[2], slot.after.partition("&")[0]
    _, equals, value_start = before.partition("=")
    # In a form field that holds JSON, or a body that is JSON, null keeps its meaning.
    in_json = (value_start if equals else before).lstrip()[:1] + after.rstrip()[-1:] in ("{}", "[]")

    def form_fields(text: str, value: Any) -> str:
        if slot.name == "payload" and not slot.as_json:
            try:
                decoded = parse(text)
            except InvalidValue:
                return escape(text, value)
        else:
            decoded = value
        if isinstance(decoded, dict | None):
            return _recoded("&".join(_fields("", decoded)), charset) or _OMITTED
        return escape(text, value)

    def form_value(text: str, value: Any) -> str:
        if value is not None or in_json:
            return _recoded(escape(text, value), charset)
        return _OMITTED if equals and not (value_start or after) else ""

    return form_value if before or after else form_fields


def _fields(name: str, value: Any) -> Iterator[str]:
    """Nested values are named as Stripe, PHP and Express expect: ``metadata[order]`` and ``items[0][price]``."""
    if isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _fields(f"{name}[{key}]" if name else str(key), each)
    elif value is not None:
        text = value if isinstance(value, str) else encode(value)
        yield f"{quote(name, safe='[]')}={quote(text, safe='')}"
