"""Parses the payloads and times of submissions, and checks their names."""

import re
import time
from datetime import datetime
from typing import Any

import click

from ..base.errors import CommandInvalid
from ..base.settings import parse_duration
from ..base.values import InvalidValue, NotJson, parse
from ..outbox.state.codec import TIME_NS_MAX
from .app import UsageProblem


def parse_json(text: str) -> Any:
    """Parse a submitter's JSON; a duplicate key is an error. Raises :class:`CommandInvalid`."""
    try:
        return parse(text, unique_keys=True)
    except NotJson as error:
        raise CommandInvalid(f"the payload is {error}", next_step=_format_hint(text)) from error
    except InvalidValue as error:
        raise CommandInvalid(f"invalid payload: {error}") from error


def _format_hint(text: str) -> str:
    if re.match(r"\s*+\{[^\r\n]*\} *[\r\n]+\{", text):
        return "this looks like JSON lines: add --bulk to submit one command per line"
    if re.match(r"[^{[\r\n,;\t]*+[,;\t][^\r\n]*+[\r\n]+\S", text):
        return "this looks like CSV: add --bulk to submit one command per row"
    return ""


def parse_time(text: str, now_ns: int) -> int:
    """Parse ``+1h30m``, ``-2h``, or ISO 8601 to nanoseconds since the epoch. Raises ValueError, CommandInvalid.

    A time of day needs a zone. A date alone is the start of that day, in UTC unless it has a zone.
    """
    text = text.strip()
    if text.startswith(("+", "-")):
        ns = now_ns + parse_duration(text[1:]) * (1 if text[0] == "+" else -1)
    else:
        date = re.fullmatch(r"(\d{4}-?\d\d-?\d\d) ?(Z|[+-]\d\d(?::?\d\d)?)?", text.upper())
        try:
            moment = datetime.fromisoformat(f"{date[1]}T00:00{date[2] or 'Z'}" if date else text.upper())
        except ValueError:
            raise ValueError(f"{text!r} is not a time; write +1h30m, -2h, 2027-01-31 or 2027-01-31T08:00Z") from None
        if moment.tzinfo is None:
            local = moment.isoformat()
            raise ValueError(f"{text!r} has no zone; write {local}Z for UTC, or {local}+01:00")
        ns = int(moment.replace(microsecond=0).timestamp()) * 1_000_000_000 + moment.microsecond * 1000
    if not 0 <= ns < TIME_NS_MAX:
        raise CommandInvalid(f"{text!r} is before 1970 or too far in the future")
    return ns


def time_option(option: str, text: str | None) -> int | None:
    """The value of an option that takes a time. Raises UsageProblem, CommandInvalid."""
    try:
        return None if text is None else parse_time(text, time.time_ns())
    except ValueError as error:
        raise UsageProblem(f"{option}: {error}; nothing was sent") from error


def past_time(ctx: click.Context, param: click.Parameter, text: str | None) -> int | None:
    """Parse ``--since`` or ``--until``. A duration without a sign counts back from now."""
    is_duration = text is not None and re.fullmatch(r"\s*([\d.]+\s*[a-y]+\s*)+", text)
    return None if ctx.resilient_parsing else time_option(param.opts[0], f"-{text}" if is_duration else text)


def outer_space_warning(what: str, name: str) -> str:
    """Empty unless the id or lane has a space at either end, which nobody sees. Any Unicode space counts."""
    if name == name.strip():
        return ""
    return f"the {what} {name!r} begins or ends with a space, so it is another {what} than {name.strip()!r}"
