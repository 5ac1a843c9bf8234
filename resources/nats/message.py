"""Builds a message's subject, id and body from a command."""

import re
import string
from itertools import zip_longest
from typing import Any
from urllib.parse import quote

from ...base.errors import ConfigurationError
from ...base.field_kinds import FieldKinds
from ...outbox.resource import Attempt
from ..common.templates.escaping import Document
from ..common.templates.template import NotBindable, Template, Values, field_kinds

SUBJECT_BYTES_MAX = 2048
"""The longest subject allowed. By default, a server disconnects a client whose protocol line exceeds 4 KiB."""

_RESERVED = r".*>\s\x00-\x1f\x7f"


class MessageTemplate:
    """Builds the messages of one effect. Raises :class:`ConfigurationError` if the effect can never work."""

    def __init__(self, resource: str, effect: str, subject: str, body: str, content_type: str) -> None:
        try:
            self._subject = Template(subject, lambda _slot: _escape)
            self._body = Document(body or "{payload}", content_type)
            self.pattern = _pattern(subject)
        except ValueError as error:
            raise ConfigurationError(f"resource {resource!r}, effect {effect!r}: {error}") from None

    def field_kinds(self) -> FieldKinds:
        return field_kinds(self._subject, self._body)

    def bind(self, attempt: Attempt) -> tuple[str, bytes]:
        """Fill in the subject and body for an attempt. Raises :class:`NotBindable`."""
        values = Values(attempt)
        subject = self._subject.fill(values)
        if len(subject.encode()) > SUBJECT_BYTES_MAX:
            raise NotBindable(f"the subject is longer than {SUBJECT_BYTES_MAX} bytes")
        if "" in subject.split("."):
            raise NotBindable(f"an empty value leaves an empty token in the subject {subject!r}")
        return subject, self._body.bytes(values)


def _pattern(subject: str) -> str:
    """Turn a subject template into a pattern, with ``*`` for each dot-separated part that has a field.

    Raises ValueError.
    """
    parts = list(string.Formatter().parse(subject))
    tokens = "".join(literal + "{}" * (name is not None) for literal, name, _, _ in parts).split(".")
    if any(form == "raw" for _, _, form, _ in parts):
        raise ValueError("a subject cannot have :raw fields; use one field per token")
    if not all(re.fullmatch(f"[^{_RESERVED}]+", token) for token in tokens):
        raise ValueError("a subject cannot contain wildcards, whitespace or empty tokens")
    if tokens[0].startswith("{}"):
        raise ValueError("a subject must begin with fixed text, so that a value cannot select a system subject")
    return ".".join("*" if "{}" in token else token for token in tokens)


def _escape(text: str, _: Any) -> str:
    return re.sub(f"[%{_RESERVED}]", lambda found: "".join(f"%{byte:02X}" for byte in found[0].encode()), text)


def overlaps(subject: str, stream_subject: str) -> bool:
    """Whether at least one concrete subject matches both patterns, ``subject`` and ``stream_subject``."""
    for ours, theirs in zip_longest(subject.split("."), stream_subject.split(".")):
        if ours and theirs == ">":
            return True
        if not ours or not theirs or (ours != theirs and "*" not in (ours, theirs)):
            return False
    return True


def message_id(operation_id: str) -> str:
    """The operation id, percent-encoded for the Nats-Msg-Id header.

    Servers trim header values, which could make two ids equal. Older servers also mistake "Nats-" in a value for a
    header.
    """
    return quote(operation_id, safe=string.punctuation.replace("%", "")).replace("Nats-", "Nats%2D")
