"""What the leader knows about the effect of a bulk run. Each part is optional, since a run works without it."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import compress
from typing import Any

from ...api.resources import GetEffectFields
from ...api.status import GetStatus
from ...base.errors import CommandInvalid, FencepostError, NotFound
from ...base.field_kinds import FieldKinds, unknown_kinds
from ...base.principal import PermissionDenied
from ...base.shapes import Shape, columns_metadata, lacks_fields, unknown_fields
from ...base.values import parse, shown
from ...client.api import Client
from ...outbox.state.codec import Command, with_metadata
from ..unknown_names import undefined
from .fields import map_suggestion
from .paths import has_field
from .rows import Refusal, Row

LOOKUP_S = 2.0


@dataclass(slots=True)
class Target:
    required: list[str] = field(default_factory=list)
    """The fields that every payload needs."""
    shapes: list[Shape] = field(default_factory=list)
    """The type of the effect's handler, if that takes no other fields."""
    kinds: FieldKinds = field(default_factory=unknown_kinds)
    may_wait: bool = True
    """False if no extra field can keep a command or its follow-up waiting."""
    failure: str = ""
    """Why those fields are not known."""
    unreachable: str = ""
    """Why no leader has answered."""
    may_have_scheduled: bool = True
    """False if the resource is known to have no scheduled command."""
    is_paused: bool = False
    last_index: int = 0
    """The end of the leader's log, or 0 if that is not known."""

    @classmethod
    async def look_up(
        cls, client: Client, resource: str, effect: str, timeout_s: float, options: dict[str, Any]
    ) -> Target:
        """With ``check_names``, this waits for all of ``timeout_s``, and fails without the leader's status."""
        needed = options["check_names"]
        target, timeout_s = cls(), timeout_s if needed else min(timeout_s, LOOKUP_S)

        async def ask_status() -> None:
            try:
                status = await client.ask(GetStatus(), timeout_s=timeout_s)
            except FencepostError as error:
                if needed:
                    raise
                target.unreachable = "" if isinstance(error, PermissionDenied) else error.message
                return
            resources, target.last_index = status.resources, status.last_index
            target.may_have_scheduled = resource not in resources or resources[resource].scheduled > 0
            target.is_paused = resource in resources and resources[resource].pause is not None

        async def ask_fields() -> None:
            try:
                fields = await client.ask(GetEffectFields(resource, effect), timeout_s=timeout_s)
                target.required, target.shapes, target.may_wait = fields.required, fields.shapes, fields.may_wait
                target.kinds = fields.kinds
            except FencepostError as error:
                if isinstance(error, NotFound) and not options["allow_undefined"]:
                    raise undefined(error) from error
                target.failure = error.message

        await asyncio.gather(ask_status(), ask_fields())
        return target

    def misfit(self, command: Command) -> str:
        """Names the fields that the effect needs and the payload lacks. Empty if there are none."""
        payload = parse(command.payload) if self.required else None
        if not (missing := [name for name in self.required if not has_field(payload, name)]):
            return ""
        needs = f"the effect needs {', '.join(map(repr, missing))}, but the payload"
        if not isinstance(payload, dict):
            return f"{needs} is not an object"
        return f"{needs} has {shown(list(payload))}{_advice(tuple(missing), tuple(payload), tuple(self.required))}"


@lru_cache(maxsize=16)
def _advice(missing: tuple[str, ...], present: tuple[str, ...], required: tuple[str, ...]) -> str:
    options = map_suggestion(
        [name for name in missing if "." not in name], [each for each in present if each not in required]
    )
    return options and f"; try {options}"


async def with_checked_header(
    rows: AsyncIterator[Row | Refusal], target: Target, client: Client, warn: Callable[[str], None]
) -> AsyncIterator[Row | Refusal]:
    """Stop the run if a CSV header lacks a field of the effect, because every row would fail and use up its id.

    A row whose id the cluster knows has nothing to lose. It may have succeeded under an earlier definition. At a
    paused resource nothing fails yet, and the effect may be about to change, so the run only warns.
    """
    fits = False
    async for row in rows:
        if not fits and isinstance(row, Row) and row.cells is not None:
            if target.failure:
                warn(f"the CSV header is not compared with the effect: {target.failure}")
            fits = not (misfit := target.misfit(row.command))
            if misfit and target.is_paused:
                fits = True
                warn(f"line {row.line}: {misfit}; change the effect or cancel the commands before you resume it")
            elif misfit and not await _is_known(client, row.command.operation_id):
                error = CommandInvalid(f"{misfit}; or correct the CSV header, or pass --allow-missing-fields")
                yield Refusal(row.line, row.command.operation_id, error, stops_run=True)
                return
        yield row


class ExtraFields:
    """Refuses the rows that would wait for a newer handler, alike in a dry run and a real one.

    If the first new row is one of them, the input as a whole is taken to be wrong, and the run stops.
    """

    def __init__(
        self, target: Target, client: Client, named: list[str], *, replaces: bool, checks_header: bool
    ) -> None:
        self._checks_header = checks_header and not target.is_paused
        self._target, self._client, self._replaces = target, client, replaces
        self._mark = columns_metadata(named) if named and target.may_wait else {}
        self._is_first = True

    async def check(self, rows: Iterable[Row | Refusal]) -> list[Row | Refusal]:
        checked = [self._marked(row) if self._mark and isinstance(row, Row) else row for row in rows]
        if not (self._target.shapes and self._checks_header):  # For an effect that is about to change, they may wait.
            return checked
        valid = {at: row for at, row in enumerate(checked) if isinstance(row, Row)}
        found = {at: names for at, row in valid.items() if (names := self._unknown(row))}
        # A row that the cluster has is only replayed, unless it is to be replaced.
        asked = [] if self._replaces else list(found)
        known = await asyncio.gather(*(_is_known(self._client, valid[at].command.operation_id) for at in asked))
        for at in sorted(valid.keys() - compress(asked, known)):
            if at in found:
                remedy = "remove or rename it, add it to the type, or give the effect ignore_extra_fields=True"
                error = CommandInvalid(f"{lacks_fields(found[at])}; {remedy}")
                checked[at] = Refusal(valid[at].line, valid[at].command.operation_id, error, stops_run=self._is_first)
            self._is_first = False
        return checked

    def _marked(self, row: Row) -> Row:
        return replace(row, command=with_metadata(row.command, {**row.command.metadata, **self._mark}))

    def _unknown(self, row: Row) -> list[str]:
        """A misspelt column is a missing one too. The check of the header says more about that."""
        names = unknown_fields(self._target.shapes, parse(row.command.payload), row.command.metadata)
        is_misspelt = names and row.cells is not None and self._target.misfit(row.command)
        return [] if is_misspelt else names


async def _is_known(client: Client, operation_id: str) -> bool:
    try:
        await client.get(operation_id)
    except FencepostError:
        return False
    return True
