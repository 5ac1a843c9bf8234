"""Moves one source's rows into the log during one term of leadership. Runs off the node's loop.

A row is deleted only after its command is committed, and the log deduplicates by operation id. So any step may be
interrupted, repeated, or executed by two relays.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection, Coroutine, Hashable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from ...raft.core.errors import CommandInvalid, FencepostError, NotFound
from ...raft.logs import get_logger
from ...raft.outbox.codec import encode
from .rows import command_of
from .settings import as_source
from .submitter import BatchSubmitter, Submission
from .table import Owner, Row, Survey, Table, qualified
from .window import Window

T = TypeVar("T")
_LOG = get_logger("fencepost.sources")

RETRY_S = 0.5
SURVEY_S = 1.0
UNDELETED_MAX = 100_000
_GATHER_PER_ROW_S, _GATHER_MAX_S = 0.002, 0.1


@dataclass
class Progress:
    """A relay's counters and last error. The relay writes them, and the node's loop reads them."""

    state: str = "waiting"
    last_error: str = ""
    failure: tuple[str, str] = ("", "")
    """The last error, and its remedy."""
    reads: int = 0
    relayed: int = 0
    errors: int = 0
    """The number of refused rows plus the number of failed reads."""
    survey: Survey | None = None


class Relay:
    def __init__(
        self,
        name: str,
        connect: Callable[[], Table],
        owner: Owner,
        effects: Collection[str],
        submitter: BatchSubmitter,
        node_loop: asyncio.AbstractEventLoop,
    ) -> None:
        """``effects`` has the :func:`~.table.qualified` name of each effect that this node defines."""
        self.progress = Progress()
        self._name = name
        self._table, self._survey_table = connect(), connect()
        self._owner = owner
        self._effects = effects
        self._submitter = submitter
        self._node_loop = node_loop
        self._window = Window(partial(self._on_node, submitter.pending), partial(self._on_node, submitter.unfinished))
        self._unmarked: set[str] = set()
        """Lanes with a refused row whose error could not be stored."""
        self._undeleted: set[Hashable] = set()
        """Rows that were committed to the log but could not be deleted from the table.

        They are never resubmitted: the cluster may have forgotten their ids, and would then execute them again.
        """
        self._stranded = False

    async def run(self) -> None:
        """Relay rows until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._survey())
                while True:
                    try:
                        with as_source(self._name):
                            await self._relay()
                    except Exception as error:  # No failure of a source may stop the node or the relay.
                        self._failed(error)
                    await asyncio.sleep(RETRY_S)
        finally:
            await asyncio.gather(self._table.close(), self._survey_table.close())

    async def _relay(self) -> None:
        await self._table.claim(self._owner, self._effects)
        self._rewind()
        empty_reads = 0
        while True:
            found, more = await self.step()
            self.progress.reads += 1
            if self.progress.state != "active":
                self.progress.state, self.progress.last_error = "active", ""
                _LOG.info("source_active", source=self._name)
            empty_reads = 0 if found else empty_reads + 1
            if await self._window.resume() or (self._stranded and not more):
                self._rewind()
            elif not found:
                await self._table.wait(empty_reads)

    async def step(self) -> tuple[int, bool]:
        """Relay one batch. Returns its size, and whether more rows may be ready."""
        rows, more = await self._table.read(self._window.paused.keys() | self._unmarked)
        if not rows:
            return 0, False
        admitted = await self._window.admit([row for row in rows if row[:2] not in self._undeleted])
        batch = [(row, self._decode(row)) for row in admitted]
        while (outcome := await self._on_node(self._submitter.submit, batch)) is None:  # noqa: ASYNC110 - a retry
            await asyncio.sleep(RETRY_S / 5)
        self.progress.relayed += len(outcome.committed)
        self.progress.errors += len(outcome.refused)
        for row, index in outcome.committed:
            self._window.add(row, index)
            self._undeleted.add(row[:2])
        self._window.pause(outcome.busy)
        if not more:
            # Wait briefly before deleting the rows. The commands can start executing meanwhile, and more rows gather
            # for the next batch, which reduces the load on the application's database.
            await asyncio.sleep(min((len(rows) + 1) * _GATHER_PER_ROW_S, _GATHER_MAX_S, self._table.poll_s))
        done = [row for row in rows if row[:2] in self._undeleted]
        settled = await self._table.settle(done, outcome.refused) if done or outcome.refused else set()
        self._undeleted -= {row[:2] for row in done if row.id in settled}
        while len(self._undeleted) > UNDELETED_MAX:
            self._undeleted.pop()
        self._unmarked |= {
            qualified(row.resource, row.lane) for row, _ in outcome.refused if row.lane and row.id not in settled
        }
        for row, error in outcome.refused[:1]:
            _LOG.warning("rows_refused", source=self._name, rows=len(outcome.refused), first=row.id, error=error)
        return len(rows), more

    def _decode(self, row: Row) -> Submission | FencepostError:
        try:
            command = command_of(row)
        except CommandInvalid as error:
            return error
        if qualified(row.resource, row.effect) not in self._effects:
            return NotFound(f"the leader has no resource {row.resource!r} with an effect {row.effect!r}")
        return Submission(command, encode(command))

    def _rewind(self) -> None:
        self._stranded = False
        self._unmarked.clear()
        self._table.rewind()

    async def _survey(self) -> None:
        """Periodically count the rows, and detect ready rows that reads skipped, such as locked or edited ones."""
        while True:
            started, before, survey = time.monotonic(), self.progress.survey, None
            with suppress(Exception):  # The relay's main loop reports outages. This task only has to survive them.
                survey = await self._survey_table.survey(list(self._window.paused))
            self.progress.survey = survey
            if survey and before and survey.first_ready is not None and survey.first_ready == before.first_ready:
                self._stranded = True
            await asyncio.sleep(max(SURVEY_S, 10 * (time.monotonic() - started) if survey else 0))

    async def _on_node(self, work: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
        return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work(*arguments), self._node_loop))

    def _failed(self, error: Exception) -> None:
        message, remedy = f"{type(error).__name__}: {error}", ""
        if isinstance(error, FencepostError):
            message, remedy = error.message.removeprefix(f"source {self._name!r}: "), error.next_step
        text = f"{message}; {remedy}".removesuffix("; ")
        self.progress.failure = (message, remedy or "check the database and the source's settings")
        if text != self.progress.last_error:
            _LOG.warning("source_unavailable", source=self._name, error=text)
        self.progress.state, self.progress.last_error = "unavailable", text
        self.progress.errors += 1
