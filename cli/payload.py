"""Parses the payloads and times of submissions."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime
from typing import Any

from ..raft.core.errors import CommandInvalid, OperationIdReused
from ..raft.outbox.codec import TIME_NS_MAX, Command
from ..raft.ports import Answer, Wait
from ..raft.values import InvalidValue, NotJson, parse, rounded
from ..resources.common.settings import parse_duration
from ..transport.client.api import Client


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
    """A submitter that recognises a command which an earlier version stored with its long decimals rounded.

    The log does not say whether a stored number was rounded or written that way, so each such replay is reported.
    """

    def __init__(self, client: Client, warn: Callable[[str], None]) -> None:
        self._client = client
        self._warn = warn

    async def submit(self, command: Command, *, wait: Wait) -> Answer:
        try:
            return await self._client.submit(command, wait=wait)
        except OperationIdReused:
            earlier = command._replace(payload=rounded(command.payload))
            if earlier == command:
                raise
        answer = await self._client.submit(earlier, wait=wait)
        self._warn(
            f"{command.operation_id} is stored with its long decimals rounded, as earlier versions did; "
            "this answer is for the rounded values"
        )
        return answer


def parse_time(text: str, now_ns: int) -> int:
    """Parse ``+10m`` or ISO 8601 with a zone to nanoseconds since the epoch. Raises ValueError, CommandInvalid."""
    if text.startswith("+"):
        return now_ns + parse_duration(text[1:])
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(f"{text!r} is not a time; write +10m, or 2027-01-31T08:00Z") from None
    if moment.tzinfo is None:
        raise ValueError(f"{text!r} has no zone; write {text}Z for UTC, or {text}+01:00")
    if not 0 <= moment.timestamp() * 1e9 < TIME_NS_MAX:
        raise CommandInvalid(f"{text!r} is before 1970 or too far in the future")
    return int(moment.timestamp()) * 1_000_000_000 + moment.microsecond * 1000
