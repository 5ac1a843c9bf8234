"""Converts between the bytes of a record and what the command line takes and shows."""

import base64
from typing import Any

import click
from msgspec import DecodeError, msgpack

from ....base.errors import CommandInvalid
from ....base.values import ExactNumber, InvalidValue, parse, plain

format_option = click.option(
    "--format",
    "format_",
    type=click.Choice(["text", "msgpack", "base64"]),
    default="text",
    show_default=True,
    help="text: the bytes as they are. msgpack: JSON here and msgpack in the log, for a log with a type of record. "
    "base64: any bytes, as base64.",
)


def to_record(text: str, format_: str) -> bytes:
    """Raises :class:`CommandInvalid`."""
    try:
        if format_ == "msgpack":
            return msgpack.encode(_without_exact_numbers(parse(text, unique_keys=True)), order="deterministic")
        if format_ == "base64":
            return base64.b64decode("".join(text.split()), validate=True)
        # Bytes that were not UTF-8 were decoded as surrogates. This turns them back into the original bytes.
        return text.encode(errors="surrogateescape")
    except (ValueError, OverflowError) as error:
        raise CommandInvalid(f"the data does not fit --format {format_}: {error}") from error


def _without_exact_numbers(value: Any) -> Any:
    """Refuse a number that a float cannot hold, because msgpack would silently store it as a string."""
    if isinstance(value, ExactNumber):
        raise InvalidValue(f"a float cannot hold {value}; round it, or write it as a string")
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            _without_exact_numbers(each)
    return value


def from_record(data: bytes, format_: str) -> tuple[str, Any]:
    """The format that was used, and the value. A record that does not fit ``format_`` is given as base64."""
    try:
        if format_ == "text":
            return format_, data.decode()
        if format_ == "msgpack":
            return format_, plain(msgpack.decode(data))
    except ValueError, TypeError, DecodeError, RecursionError:
        pass  # ``suppress`` would cost more than the conversion of most records.
    return "base64", base64.b64encode(data).decode()
