"""A command's metadata: a small map of strings that is ignored when commands are compared (docs/metadata.md)."""

import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Self

from .errors import CommandInvalid
from .values import UNPRINTABLE

ENTRIES_MAX = 32
KEY_BYTES_MAX = 64
BYTES_MAX = 4096
"""The limit for all keys and values together, in UTF-8."""

NO_METADATA: Mapping[str, str] = MappingProxyType({})

TRACE_KEYS = frozenset({"traceparent", "tracestate"})
"""The keys of the W3C trace context.

They are added automatically, so they are dropped rather than allowed to get a command refused.
"""

# In a W3C traceparent, version ff and all-zero ids are invalid. Versions after 00 may append fields.
_TRACEPARENT = re.compile(r"(?!ff)([0-9a-f]{2})(-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f]{2})(-.*)?")
_TRACESTATE = re.compile(r"[ -~]{1,512}")


class CarriesMetadata:
    """Adds a ``metadata`` attribute to a named tuple. Unpacking and comparing the tuple ignore the attribute."""

    metadata: Mapping[str, str] = NO_METADATA

    def _replace(self, **changes: Any) -> Self:
        metadata = changes.pop("metadata", self.metadata)
        copy: Self = super()._replace(**changes)  # type: ignore[misc]  # the named tuple's method
        if metadata is not NO_METADATA and metadata is not None:
            copy.metadata = metadata
        return copy

    __replace__ = _replace


def check_metadata(metadata: object) -> None:
    """Raise :class:`CommandInvalid` unless this is a map of printable strings within the limits."""
    if not isinstance(metadata, Mapping):
        raise CommandInvalid(f"metadata is a map of strings, not {type(metadata).__name__}")
    if len(metadata) > ENTRIES_MAX:
        raise CommandInvalid(f"metadata with {len(metadata)} entries; the limit is {ENTRIES_MAX}")
    size = 0
    for key, value in metadata.items():
        if not isinstance(key, str) or not key:
            raise CommandInvalid(f"metadata key {key!r:.70} is empty or not a string")
        if not isinstance(value, str):
            raise CommandInvalid(f"metadata {key!r:.70} is {type(value).__name__}, not a string")
        if UNPRINTABLE.search(key + value):
            raise CommandInvalid(f"metadata {key!r:.70} has characters that cannot be printed")
        if len(key.encode()) > KEY_BYTES_MAX:
            raise CommandInvalid(f"metadata key of {len(key.encode())} bytes; the limit is {KEY_BYTES_MAX} bytes")
        size += len((key + value).encode())
    if size > BYTES_MAX:
        raise CommandInvalid(
            f"metadata of {size} bytes; the limit is {BYTES_MAX} bytes", next_step="move the bulk into the payload"
        )


def plain_metadata(metadata: Mapping[str, str]) -> dict[str, str]:
    """Copy metadata into a dict of plain ``str``, because some encoders reject subclasses such as enum members."""
    return {str.__str__(key): str.__str__(value) for key, value in metadata.items()}


def trace_context(source: Mapping[str, str]) -> dict[str, str]:
    """The valid trace context in metadata or headers, safe to send as headers. Empty without a valid traceparent."""
    found = _TRACEPARENT.fullmatch(source.get("traceparent", "").strip().lower())
    if found is None or (found[1] == "00" and found[3]):
        return {}
    context = {"traceparent": "00" + found[2]}
    if _TRACESTATE.fullmatch(state := source.get("tracestate", "").strip()):
        context["tracestate"] = state
    return context


def add_trace(metadata: Mapping[str, str], trace: Mapping[str, str]) -> Mapping[str, str]:
    """Add a trace context to metadata, unless the metadata already has one or would then exceed its limits."""
    if not trace or "traceparent" in metadata:
        return metadata
    merged = {**metadata, **trace}
    try:
        check_metadata(merged)
    except CommandInvalid:
        return metadata
    return merged


def without_trace(metadata: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in metadata.items() if key not in TRACE_KEYS}
