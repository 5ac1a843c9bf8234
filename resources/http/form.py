"""Request bodies of the type ``application/x-www-form-urlencoded``."""

import re
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote, unquote

from ...base.values import encode, is_json, parse
from ..common.templates.escaping import Document
from ..common.templates.template import Escape, Slot, Values

FORM = "application/x-www-form-urlencoded"
_OMITTED = "\0omitted\0"
"""Marks a form field that is left out. An escaped value cannot contain it."""


def is_form(content_type: str) -> bool:
    return content_type.partition(";")[0].strip().lower() == FORM


class FormTemplate(Document):
    """Leaves out a form field whose value is null, and encodes an object that stands where form fields belong."""

    def __init__(self, text: str, charset: str) -> None:
        self._charset, self._is_payload = charset, text == "{payload}"
        super().__init__(text, FORM)

    def _escape_at(self, slot: Slot) -> Escape:
        escape = super()._escape_at(slot) or (lambda text, _: text)

        def form_fields(text: str, value: Any) -> str:
            decoded = parse(text) if slot.name == "payload" and not slot.as_json and is_json(text) else value
            if isinstance(decoded, dict):
                return _recoded("&".join(_fields("", decoded)), self._charset) or _OMITTED
            return escape(text, value)

        if _in_field(slot).is_alone:
            return form_fields
        return lambda text, value: _recoded(escape(text, value), self._charset)

    def _null_at(self, slot: Slot) -> str | None:
        field = _in_field(slot)
        value = field._replace(before=field.before.split("=", 1)[-1])
        return _OMITTED if value.is_alone else super()._null_at(value)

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


def _in_field(slot: Slot) -> Slot:
    """The slot with only the text of its own form field around it."""
    return slot._replace(before=slot.before.rpartition("&")[2], after=slot.after.partition("&")[0])


def _fields(name: str, value: Any) -> Iterator[str]:
    """Nested values are named as Stripe, PHP and Express expect: ``metadata[order]`` and ``items[0][price]``."""
    if isinstance(value, dict | list):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _fields(f"{name}[{key}]" if name else str(key), each)
    elif value is not None:
        text = value if isinstance(value, str) else encode(value)
        yield f"{quote(name, safe='[]')}={quote(text, safe='')}"
