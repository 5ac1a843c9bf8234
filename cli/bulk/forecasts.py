"""Asks the leader what submitting each row would do.

A dry run reports the answers. A real run needs them for ``--replace``, and if its input is a results file.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence

from ...api.checks import CHECKED_MIN, CheckCommands, Forecast, Replaceable
from ...api.resources import BindPayloads, Candidate
from ...base.errors import CommandInvalid, FencepostError, OperationIdReused, all_errors
from ...base.values import rounded
from ...client.api import Client
from ...outbox.state.codec import Command
from ...outbox.state.command_state import CommandState
from ..replays import Replacement
from .earlier import Earlier, First
from .layout import STATE_COLUMN, EarlierResult
from .rows import Refusal, Row
from .summary import UNSURE_STATES
from .target import Target

Rows = list[Row | Refusal]
_Answer = tuple[Forecast, str]
"""A command's forecast, and why its payload does not fit the effect."""

_AHEAD = 4
_BYTES_MAX = 2 << 20
_SUBMITTED = {*CommandState, "accepted", "replaced"}


class Forecaster:
    """Gives each row the id under which it is to run, or turns it into the refusal that it would meet."""

    def __init__(
        self, client: Client, kinds: tuple[Replaceable, ...], warn: Callable[[int, str, str], None], earlier: Earlier
    ) -> None:
        self._client, self._kinds, self._warn, self._earlier = client, kinds, warn, earlier
        self._takes = CHECKED_MIN
        self.may_submit = True
        self.knows_ids = True

    async def foresee(self, batch: Rows) -> Rows:
        return [row for rows in _parts(batch) for row in await self._foreseen(rows, self._answers(_commands(rows)))]

    async def foresee_ahead(self, batches: AsyncIterator[Rows]) -> AsyncGenerator[Rows]:
        """The leader checks each batch while the next ones are read. That would hold back the rows of a pipe."""
        asked: deque[tuple[Rows, asyncio.Task[list[_Answer]]]] = deque()
        try:
            async for batch in batches:
                for rows in _parts(batch):
                    asked.append((rows, asyncio.create_task(self._answers(_commands(rows)))))
                    if len(asked) > _AHEAD:
                        yield await self._foreseen(*asked.popleft())
            while asked:
                yield await self._foreseen(*asked.popleft())
        finally:
            for _, task in asked:
                task.cancel()
            await asyncio.gather(*(task for _, task in asked), return_exceptions=True)

    async def _foreseen(self, rows: Rows, asked: Awaitable[list[_Answer]]) -> Rows:
        try:
            answers = iter(await asked)
        except FencepostError as error:
            return [row if isinstance(row, Refusal) else _refusal(row, error) for row in rows]
        firsts = self._earlier.firsts([row for row in rows if isinstance(row, Row)])
        noted = len(firsts)
        rows = [row if isinstance(row, Refusal) else self._with(row, *next(answers), firsts) for row in rows]
        self._earlier.note([*firsts.values()][noted:])
        return rows

    async def _answers(self, commands: list[Command]) -> list[_Answer]:
        return [(each, "") for each in await self._ask(commands)]

    async def _ask(self, commands: list[Command]) -> list[Forecast]:
        found = await self._ask_exactly(commands)
        for at, forecast in enumerate(found):
            # A real run retries with rounded numbers (see ``Sender``), so the forecast does the same.
            if (
                forecast.code == OperationIdReused.code
                and (earlier := rounded(commands[at].payload)) != commands[at].payload
            ):
                (second,) = await self._ask_exactly([commands[at]._replace(payload=earlier)])
                found[at] = second if second.state else forecast
        return found

    async def _ask_exactly(self, commands: list[Command]) -> list[Forecast]:
        found: list[Forecast] = []
        while part := commands[len(found) : len(found) + self._takes]:
            request = CheckCommands(part[0].resource, part[0].effect, _candidates(part), self._kinds)
            reply = await self._client.ask(request)
            found += reply.forecasts
            self.may_submit, self._takes = reply.may_submit, reply.takes
        return found

    def _with(self, row: Row, forecast: Forecast, misfit: str, firsts: dict[str, First]) -> Row | Refusal:
        own_id, own_digest = row.command.operation_id, hash(row.command)
        if first := firsts.get(own_id):
            if first.digest != own_digest:
                return _refusal(row, OperationIdReused("an earlier line has the same id and another command"))
            forecast = Forecast(first.runs_as, state=forecast.state, error=forecast.error, replaces=first.replaces)
        elif self.knows_ids and not (forecast.code or forecast.state or forecast.replaces) and _has_lost_its_id(row):
            error = CommandInvalid(
                "an earlier run may have submitted this row, but the cluster does not know this id; check that a "
                "spreadsheet has not changed the id and that the options are the same; "
                f"if the row is meant as a new command, empty its {STATE_COLUMN}"
            )
            return Refusal(row.line, own_id, error, stops_run=True)
        elif forecast.code:
            return _refusal(row, all_errors().get(forecast.code, CommandInvalid)(forecast.error))
        else:
            firsts[own_id] = First(own_id, own_digest, row.line, forecast.id, forecast.replaces)
        if forecast.why_kept:
            self._warn(row.line, forecast.id, f"it cannot be replaced, because {forecast.why_kept}")
        if misfit and not forecast.state:
            return _refusal(row, CommandInvalid(misfit))
        row.own_id, row.forecast, row.repeats = own_id, forecast, first.line if first else 0
        if forecast.id != own_id:
            row.command = row.command._replace(operation_id=forecast.id)
        if forecast.replaces:
            row.command = Replacement.of(row.command, forecast.replaces, also_if_stopped="cancelled" in self._kinds)
        return row


class Rehearsal(Forecaster):
    """The forecaster of a dry run. It also asks the leader whether the payloads of new commands fit the effect.

    A check that the leader cannot make is noted in ``unchecked``, and the dry run goes on.
    """

    def __init__(
        self,
        client: Client,
        kinds: tuple[Replaceable, ...],
        warn: Callable[[int, str, str], None],
        earlier: Earlier,
        target: Target,
        *,
        needs_leader: bool,
    ) -> None:
        super().__init__(client, kinds, warn, earlier)
        self._target, self._needs_leader = target, needs_leader
        self._no_ids = self._no_values = target.unreachable
        """Why the leader cannot check ids, and why it cannot check values. Once a reason is set, that check is
        skipped."""
        self.unchecked: dict[str, None] = {}
        """What could not be checked, and why."""

    def state_of(self, forecast: Forecast) -> str:
        return forecast.state or ("valid" if self.knows_ids else "unchecked")

    def warn_of_rights(self, resource: str, warn: Callable[[str], None]) -> None:
        if not self.may_submit:
            warn(f"these credentials may not submit to {resource!r}, so a real run needs others")

    async def _answers(self, commands: list[Command]) -> list[_Answer]:
        forecasts = await self._ask(commands)
        new = [
            command if forecast.id == command.operation_id else command._replace(operation_id=forecast.id)
            for command, forecast in zip(commands, forecasts, strict=True)
            if not (forecast.state or forecast.code)
        ]
        found = iter(await self._misfits(new) if new else ())
        return [(each, "" if each.state or each.code else next(found)) for each in forecasts]

    async def _ask(self, commands: list[Command]) -> list[Forecast]:
        if commands and not self._no_ids:
            try:
                return await super()._ask(commands)
            except FencepostError as error:
                if self._needs_leader:
                    raise
                self._no_ids = error.message
                self._no_values = self._no_values or self._no_ids
        if commands:
            self.knows_ids = False
            self.unchecked[f"whether the cluster has the ids already: {self._no_ids}"] = None
        return [Forecast(command.operation_id) for command in commands]

    async def _misfits(self, commands: list[Command]) -> list[str]:
        misfits, why = [""] * len(commands), self._no_values
        if not why:
            try:
                reply = await self._client.ask(
                    BindPayloads(commands[0].resource, commands[0].effect, _candidates(commands))
                )
                misfits, why = reply.misfits, reply.unchecked
            except FencepostError as error:
                why = self._no_values = error.message
        if why:
            self.unchecked[f"whether all values fit the effect: {why}"] = None
        # A missing field is named here rather than by the leader, because this message can suggest a ``--map`` option.
        return [
            (self._target.misfit(command) if misfit or why else "") or misfit
            for command, misfit in zip(commands, misfits, strict=True)
        ]


def _has_lost_its_id(row: Row) -> bool:
    """Whether a row with an id that the cluster does not know is from a results file, and may have had another id.

    A failed command counts too. Its row would otherwise run now, and again as a replacement once the id is corrected.
    """
    if not isinstance(earlier := row.cells, EarlierResult):
        return False
    own = row.command.operation_id
    is_changed = earlier.operation_id.strip() not in ("", own.strip())
    return earlier.state in _SUBMITTED or (earlier.state in UNSURE_STATES and is_changed)


def _parts(rows: Rows) -> list[Rows]:
    """Split the rows so that each part's payloads fit into one request."""
    parts: list[Rows] = [[]]
    size = 0
    for row in rows:
        own = len(row.command.payload) if isinstance(row, Row) else 0
        if (size := size + own) > _BYTES_MAX:
            parts.append([])
            size = own
        parts[-1].append(row)
    return parts


def _commands(rows: Rows) -> list[Command]:
    return [row.command for row in rows if isinstance(row, Row)]


def _candidates(commands: Sequence[Command]) -> list[Candidate]:
    return [
        Candidate(each.operation_id, each.lane, each.payload, dict(each.metadata) if each.metadata else {})
        for each in commands
    ]


def _refusal(row: Row, error: FencepostError) -> Refusal:
    return Refusal(row.line, row.command.operation_id, error)
