"""The rule for ids, lanes and other names that users choose."""

from .errors import CommandInvalid
from .values import UNPRINTABLE


def check_name(what: str, value: str, limit: int, *, required: bool) -> None:
    if required and not value:
        raise CommandInvalid(f"{what} is empty")
    # This check comes first because it rejects lone surrogates, which encode() below would raise on.
    if not value.isprintable() and UNPRINTABLE.search(value):
        raise CommandInvalid(f"{what} {value[:limit]!r} has characters that cannot be printed")
    # A character has at most four bytes, so short names need no encoding.
    if len(value) * 4 > limit and len(value.encode()) > limit:
        raise CommandInvalid(f"{what} of {len(value.encode())} bytes; the limit is {limit} bytes")
