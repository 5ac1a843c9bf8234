"""Parses the payloads and times of submissions."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from ..base.errors import CommandInvalid, OperationIdReused
from ..base.settings import parse_duration
from ..base.values import InvalidValue, NotJson, parse, rounded
from ..outbox.requests import Answer, Wait
from ..outbox.state.codec import TIME_NS_MAX, Command
from .app import UsageProblem

if TYPE_CHECKING:
    from ..client.api import Client


def parse_json(text: str) -> Any:
    """Parse a submitter's JSON; a duplicate key is an error. Raises :class:`CommandInvalid`."""
    try:
        return parse(text, unique_keys=True)
    except NotJson as error:
        raise CommandInvalid(f"the payload is {error}; nothing was committed", next_step=_format_hint(text)) from error
    except InvalidValue as error:
        raise CommandInvalid(f"invalid payload: {error}; nothing was committed") from error


def _format_hint(text: str) -> str:
    if re.match(r"\s*+\{[^\r\n]*\} *[\r\n]+\{", text):
        return "this looks like JSON lines: add --bulk to submit one command per line"
    if re.match(r"[^{[\r\n,;\t]*+[,;\t][^\r\n]*+[\r\n]+\S", text):
        return "this looks like CSV: add --bulk to submit one command per row"
    return ""


class ReplayingRounded:
    """Submits commands, and retries with rounded numbers if the cluster says that the id has another payload.

    Earlier versions rounded long decimals before storing a payload, so an exact resubmission looks like a different
    command. The log does not show whether a stored number was really rounded, so each such match prints a warning.
    """

    def __init__(self, client: Client, warn: Callable[[str], None]) -> None:
        self._client = client
        self._warn = warn
        self._warned: set[str] = set()

    async def submit(self, command: Command, *, wait: Wait, timeout_s: float | None = None) -> Answer:
        try:
            return await self._client.submit(command, wait=wait, timeout_s=timeout_s)
        except OperationIdReused:
            earlier = command._replace(payload=rounded(command.payload))
            if earlier == command:
                raise
        answer = await self._client.submit(earlier, wait=wait, timeout_s=timeout_s)
        if command.operation_id not in self._warned:  # A command may be submitted again, to wait for its outcome.
            self._warned.add(command.operation_id)
            self._warn(
                f"{command.operation_id} is stored with its long decimals rounded, as earlier versions did; "
                "this answer is for the rounded values"
            )
        return answer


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
