"""How a template escapes a value for the place where it goes. The choice is made once, when the template is parsed."""

import html
import re
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

from ....base.values import encode, is_json, shown
from .template import Escape, Slot, Syntax, Template

_NOT_FINITE = re.compile(r"[+-]?(nan|inf|infinity)", re.IGNORECASE)
_NOT_XML = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")


class Document(Template):
    """Content of the media type or file extension ``kind``.

    If ``kind`` is unknown, a template that starts like JSON is escaped as JSON.
    """

    def __init__(self, text: str, kind: str = "") -> None:
        self._syntax = _DOCUMENTS.get(re.split(r"[/+.-]", kind.partition(";")[0].strip().lower())[-1], _untyped)
        super().__init__(text, self._escape_at)

    def _escape_at(self, slot: Slot) -> Escape | None:
        # A field with nothing around it is the whole document.
        return None if slot.is_alone else _unless_enveloped(self._syntax, slot)

    def _null_at(self, slot: Slot) -> str | None:
        is_whole_json = slot.is_alone and (self._syntax is _json or slot.name == "payload")
        return "null" if is_whole_json else super()._null_at(slot)


def _unless_enveloped(syntax: Syntax, slot: Slot) -> Escape | None:
    """Choose the escaping for a template field, but do not escape a ``{payload}`` that the template only wraps.

    The template only wraps a payload that is already XML, CSV or form data, and is placed where elements, rows or form
    fields belong.
    """
    escape = syntax(slot)
    if escape is None or slot.name != "payload" or syntax not in _ENVELOPES:
        return escape
    before, content = _ENVELOPES[syntax]
    if not re.search(before, slot.before):
        return escape
    return lambda text, value: text if re.match(content, text) and not is_json(text) else escape(text, value)


def url(slot: Slot) -> Escape:
    """The escaping for a URL path with an optional query string."""
    if "?" in slot.before:
        return _percent
    named = _name(slot)
    return lambda text, value: _percent(named(text), value)


def file_name(slot: Slot) -> Escape:
    """Choose how a value goes into a file name. Nothing is escaped; ``checked_path`` keeps the path in its folder."""
    named = _name(slot)

    def escape(text: str, _: Any) -> str:
        if "/" in text:
            raise ValueError(f"has a slash, which would make a directory; write {{{slot.name}:raw}} if that is meant")
        return named(text)

    return escape


def _name(slot: Slot) -> Callable[[str], str]:
    """Refuse an empty value if it is a whole path segment: ``/customers/{id}`` must not become ``/customers/``."""
    required = slot.before[-1:] in ("", "/") and slot.after[:1] in ("", "/", "?", ".", ":", ";")

    def check(text: str) -> str:
        if required and not text:
            raise ValueError("is empty, so the path would name something else")
        return text

    return check


def _percent(text: str, _: Any) -> str:
    return quote(text, safe="")


def _form(slot: Slot) -> Escape:
    # Webhooks often take JSON in one form field: payload={"text": "..."}.
    inner = _untyped(slot._replace(before=slot.before.rpartition("&")[2].partition("=")[2]))
    return _percent if inner is None else lambda text, value: _percent(inner(text, value), value)


def _untyped(slot: Slot) -> Escape | None:
    return _json(slot) if slot.begins_like_json else None


def _json(slot: Slot) -> Escape | None:
    # Do not escape a template that does not look like JSON. It may be plain text that is sent with the default content
    # type, application/json.
    if not slot.is_in_json:
        return None
    if slot.is_quoted:
        return lambda text, _: encode(text).decode()[1:-1]
    if not slot.is_json_member:
        return _json_fragment

    def escape(text: str, value: Any) -> str:
        if isinstance(value, str | bytes) and not is_json(text):
            return encode(text).decode()
        if isinstance(value, str):
            # Either guess would change some requests: one template means "12345" as a number, and another as a code.
            raise ValueError(
                f"is the text {shown(value)}, which could also be read as JSON; write {{{slot.name}:json}} to keep it "
                f"text, {{{slot.name}:number}} for a number, or {{{slot.name}:raw}} for other JSON"
            )
        return text

    return escape


def _json_fragment(text: str, value: Any) -> str:
    if isinstance(value, str) and _NOT_FINITE.fullmatch(text):
        raise ValueError(f"is the text {shown(value)}, which without quotes could be read as a number")
    if isinstance(value, str) and not (re.fullmatch(r"[\w.+-]*", text) or is_json(text)):
        raise ValueError("would change the structure of the JSON around it; add :raw to the field if that is intended")
    return text


def _xml(slot: Slot) -> Escape:
    in_cdata = slot.before.rfind("<![CDATA[") > slot.before.rfind("]]>")
    # XML parsers normalise these white-space characters unless they are written as character references (XML 1.0,
    # sections 2.11 and 3.3.3).
    spaces = "\r\n\t" if slot.before.rfind("<") > slot.before.rfind(">") else "\r"
    references = {ord(each): f"&#{ord(each)};" for each in spaces}

    def escape(text: str, _: Any) -> str:
        if found := _NOT_XML.search(text):
            raise ValueError(f"contains U+{ord(found[0]):04X}, which XML cannot represent")
        if in_cdata:
            return text.replace("]]>", "]]]]><![CDATA[>").replace("\r", "]]>&#13;<![CDATA[")
        return html.escape(text).translate(references)

    return escape


def _csv(slot: Slot) -> Escape:
    if slot.before.count('"') % 2:
        return lambda text, _: text.replace('"', '""')
    outline = slot.before + slot.after
    separators = max(",;\t|", key=outline.count) + "\r\n"
    whole_field = slot.before[-1:] in separators and slot.after[:1] in separators

    def escape(text: str, _: Any) -> str:
        if not any(each in text for each in separators + '"'):
            return text
        if not whole_field:
            raise ValueError("needs quoting in CSV; put its column in double quotes in the template")
        return '"' + text.replace('"', '""') + '"'

    return escape


_DOCUMENTS: dict[str, Syntax] = {
    "json": _json,
    "jsonl": _json,
    "ndjson": _json,
    "urlencoded": _form,
    "xml": _xml,
    "html": _xml,
    "csv": _csv,
}
_ENVELOPES: dict[Syntax, tuple[str, str]] = {
    _xml: (r">\s*\Z", r"\s*<"),
    _csv: (r"(\A|\n)\Z", ""),
    _form: (r"(\A|&)\Z", ""),
}
"""Two patterns for each format, which together recognise a template that only wraps a payload of that format.

The first pattern matches the template's text before the payload, and the second matches the start of the payload.
"""
