"""Stands in for the cluster during ``submit --bulk --dry-run``."""

from __future__ import annotations

from collections.abc import Callable

from ...api.resources import GetEffectFields
from ...base.errors import CommandInvalid, FencepostError, OperationIdReused
from ...base.values import parse, shown
from ...outbox.requests import Answer, AnswerStatus, Wait
from ...outbox.state.codec import Command, digest
from ...transport.client.api import Client
from .rows import has_field

_LOOKUP_S = 2.0


class DryRun:
    """Answers as a cluster would that knows only the earlier lines of the input."""

    def __init__(self) -> None:
        self._digests: dict[str, bytes] = {}
        self._required: list[str] = []

    async def learn_fields(self, client: Client, resource: str, effect: str, warn: Callable[[str], None]) -> None:
        """Ask the cluster what the effect needs. Everything else is also checked without a cluster."""
        try:
            self._required = (await client.ask(GetEffectFields(resource, effect), timeout_s=_LOOKUP_S)).required
        except FencepostError as error:
            warn(f"the payloads are not compared with the effect: {error.message}")

    async def submit(self, command: Command, *, wait: Wait) -> Answer:
        payload = parse(command.payload) if self._required else None
        if missing := [name for name in self._required if not has_field(payload, name)]:
            found = f"has {shown(list(payload))}" if isinstance(payload, dict) else "is not an object"
            raise CommandInvalid(f"the effect needs {', '.join(map(repr, missing))}, but the payload {found}")
        repeated, own = command.operation_id in self._digests, digest(command)
        if self._digests.setdefault(command.operation_id, own) != own:
            raise OperationIdReused("an earlier line has the same id and another command")
        return Answer(0, AnswerStatus.DONE, 0, 0, repeated, "succeeded", b"", "", "")
