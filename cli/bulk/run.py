"""Bulk submission: lanes run concurrently, each in file order.

The rows of a lane are handed to the client in order, and the client sends those that wait together. Its lanes must be
strict (transport/client/lanes.py), so that it sends nothing more of a lane after a row has timed out.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from ...base import errors
from ...base.errors import CommandFailed, FencepostError, Outcome
from ...base.metadata import without_trace
from ...outbox.requests import Answer, Wait
from ...outbox.state.codec import Command
from ...outbox.state.record import TERMINAL
from ...transport.client.lanes import REFUSALS
from ..scheduled import NotDue
from .dry_run import DryRun
from .journal import Journal, Unconfirmed
from .replays import OwnRepeats
from .rows import Refusal, Row

PROBLEMS_MAX = 1000
_CONFLICTS = (errors.OperationIdReused, errors.OperationIdExpired)


class Fate(StrEnum):
    """What happened to one input line. Every line that is read gets exactly one of these values."""

    DONE = "done"
    REPLAYED = "replayed"
    """The cluster already had this command."""
    FAILED = "failed"
    """The command was committed, and its execution is known to have failed."""
    REFUSED = "refused"
    """Not executed, and resubmitting it unchanged will not help."""
    NOT_SUBMITTED = "not_submitted"
    """Not executed; it can be resubmitted."""
    UNKNOWN = "unknown"
    """It is not known whether the command was committed or executed. Submitting the same line again is safe."""


@dataclass(slots=True)
class Summary:
    submitted: int = 0
    resumed: int = 0
    """Lines skipped because of the resume file."""
    conflicts: int = 0
    """Refused lines whose id belongs to another command, or has expired."""
    scheduled: int = 0
    """Replayed lines whose command has not run, because it is scheduled for later."""
    formatted_numbers: list[str] = field(default_factory=list)
    """The CSV columns that have values such as ``12,50`` or ``#DIV/0!``."""
    reroutes: int = 0
    """How often the client switched to another node."""
    longest_reroute_s: float = 0.0
    """The longest delay that a switch to another node caused."""
    stopped: str = ""
    """Why the run stopped early, if it did."""
    fates: Counter[Fate] = field(default_factory=Counter)
    problems: list[dict[str, Any]] = field(default_factory=list)
    first_error: FencepostError | None = None
    """The first error that stopped the run."""

    def as_dict(self) -> dict[str, Any]:
        return {
            "lines": self.fates.total(),
            "submitted": self.submitted,
            **{fate.value: self.fates[fate] for fate in Fate},
            "conflicts": self.conflicts,
            "resumed": self.resumed,
            "scheduled": self.scheduled,
            "formatted_numbers": self.formatted_numbers,
            "reroutes": self.reroutes,
            "longest_reroute_s": round(self.longest_reroute_s, 6) if self.reroutes else None,
            "stopped": self.stopped or None,
            "problems": sorted(self.problems, key=lambda problem: int(problem["line"])),
        }

    @property
    def exit_code(self) -> int:
        """The exit code for the most serious result of any line.

        In order: 5 for an unknown outcome, 3 or 4 for an unavailable cluster, 6 for an id conflict, 8 for a failed
        command, and 2 for a refused line.
        """
        if self.fates[Fate.UNKNOWN]:
            return 5
        if self.first_error is not None:
            return self.first_error.exit_code
        if self.conflicts:
            return 6
        if self.fates[Fate.FAILED]:
            return 8
        if self.fates[Fate.REFUSED]:
            return 2
        return 4 if self.fates[Fate.NOT_SUBMITTED] else 0


class BulkRun:
    """One bulk submission. ``window`` bounds the lines in flight.

    A line cannot schedule a command, but it can repeat the id of a scheduled one. With ``is_scheduled``, each line
    first waits for its commit, and that function then says whether to do without the outcome.

    ``on_progress`` is called whenever a command has got as far as ``wait`` asks for.
    """

    def __init__(
        self,
        client: OwnRepeats | DryRun,
        wait: Wait,
        window: int,
        stop_on_error: bool,
        journal: Journal | None,
        on_problem: Callable[[int, str, FencepostError, Fate], None],
        is_scheduled: Callable[[Command, Answer], Awaitable[bool]] | None = None,
        on_progress: Callable[[], None] = lambda: None,
    ) -> None:
        self.summary = Summary()
        self._client = client
        self._wait = wait
        self._window = window
        self._stop_on_error = stop_on_error
        self._journal = journal
        self._on_problem = on_problem
        self._is_scheduled = is_scheduled
        self._on_progress = on_progress
        self._stop_line = 0
        self._metadata_accepted = False
        self._reading: asyncio.Timeout | None = None
        # For each lane, the future of its latest row. The future's result says whether the next row may be sent.
        self._lane_tail: dict[str, asyncio.Future[bool]] = {}

    async def run(self, rows: AsyncIterator[Row | Refusal]) -> None:
        """Submit every row. If cancelled, rows in flight are counted as unknown."""
        async with asyncio.TaskGroup() as group:
            try:
                async with asyncio.timeout(None) as self._reading:
                    await self._start_all(rows, group)
            except TimeoutError:
                pass  # The run has stopped, and does not wait for an open pipe's next line.
            finally:
                self._reading = None

    async def _start_all(self, rows: AsyncIterator[Row | Refusal], group: asyncio.TaskGroup) -> None:
        room = asyncio.Semaphore(self._window)
        unbound = self._journal
        async for row in rows:
            if self.summary.stopped:
                break
            if isinstance(row, Refusal):
                self._end(row.line, row.operation_id, Fate.REFUSED, row.error, stops=row.stops_run)
                continue
            if unbound is not None:
                try:
                    await unbound.bind()
                except FencepostError as error:
                    self._end(row.line, row.command.operation_id, Fate.NOT_SUBMITTED, error)
                    break
                unbound = None
            if self._journal is not None and (fate := self._journal.fate(row.command)):
                self._resumed(fate)
            else:
                await room.acquire()
                group.create_task(self._one(row)).add_done_callback(lambda _: room.release())

    def _resumed(self, fate: str) -> None:
        self.summary.resumed += 1
        self.summary.fates[Fate(fate)] += 1

    def _stopped_before(self, line: int) -> bool:
        """Whether this line must not be sent because the run has stopped.

        An invalid line stops only the lines after it, whereas an outage stops all lines.
        """
        return bool(self.summary.stopped) and line > self._stop_line

    async def _one(self, row: Row) -> None:
        # Tasks start in creation order, so rows join their lane in file order.
        before = self._lane_tail.get(row.command.lane)
        settled: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        if row.command.lane:
            self._lane_tail[row.command.lane] = settled
        sent = False
        try:
            if (before is not None and not await before) or self._stopped_before(row.line):
                self._end(row.line, row.command.operation_id, Fate.NOT_SUBMITTED, None)
                return
            sent = True
            await self._submit(row, settled)
        except asyncio.CancelledError:
            self._end(row.line, row.command.operation_id, Fate.UNKNOWN if sent else Fate.NOT_SUBMITTED, None)
            raise
        finally:
            if not settled.done():
                settled.set_result(False)
            if self._lane_tail.get(row.command.lane) is settled and settled.result():
                del self._lane_tail[row.command.lane]

    async def _submit(self, row: Row, settled: asyncio.Future[bool]) -> None:
        command = row.command
        # A node that refuses a command still takes the rest of the frame. So if a refusal would stop the run, the
        # lane's next row waits for this one's commit. A cluster with a low feature level refuses metadata in that way.
        tries_metadata = not self._metadata_accepted and bool(command.metadata and without_trace(command.metadata))
        holds_lane = self._stop_on_error or tries_metadata
        # A command that is only accepted may still be lost, and the next one of its lane would then overtake it.
        commits_first = self._is_scheduled or (command.lane and (holds_lane or self._wait is Wait.ACCEPTED))
        first_wait = Wait.COMMITTED if commits_first else self._wait
        try:
            if self._journal is not None and (fate := await self._journal.checked_fate(row.line, command)):
                settled.set_result(True)
                self._resumed(fate)
                return
            self.summary.submitted += 1
            if not holds_lane:
                settled.set_result(True)  # The client has this row before the next row's task can run.
            answer = await self._client.submit(command, wait=first_wait)
        except FencepostError as error:
            if isinstance(error, REFUSALS) and not settled.done():
                settled.set_result(True)  # A refused command never runs, so the lane's next row may be sent.
            self._end(row.line, command.operation_id, _fate(error), error)
            return
        if holds_lane:
            settled.set_result(True)
        replayed = answer.replayed
        if tries_metadata and not replayed:
            self._metadata_accepted = True
        if self._wait is Wait.DONE and not answer.code and answer.state not in TERMINAL:
            try:
                if replayed and self._is_scheduled is not None and await self._is_scheduled(command, answer):
                    self.summary.scheduled += 1
                    self._end(row.line, command.operation_id, Fate.REPLAYED, None)  # Unfinished, so not to be resumed.
                    return
                answer = await self._client.submit(command, wait=Wait.DONE)
            except FencepostError as error:
                # The command is committed, and only its outcome is unknown.
                self._end(row.line, command.operation_id, Fate.UNKNOWN, error)
                return
        self._on_progress()
        if answer.code:
            failed = CommandFailed(f"committed at index {answer.index}, then {answer.state}: {answer.detail}")
            self._end(row.line, command.operation_id, Fate.FAILED, failed, command)
        else:
            self._end(row.line, command.operation_id, Fate.REPLAYED if replayed else Fate.DONE, None, command)

    def _end(
        self,
        line: int,
        operation_id: str,
        fate: Fate,
        error: FencepostError | None,
        command: Command | None = None,
        *,
        stops: bool = False,
    ) -> None:
        summary = self.summary
        summary.fates[fate] += 1
        if isinstance(error, _CONFLICTS):
            summary.conflicts += 1
        if self._journal is not None and command is not None and self._wait is Wait.DONE:
            self._journal.record(line, command, fate.value)
        if error is None:
            return
        # Any other error concerns the cluster or the connection, and stops the run.
        definite = isinstance(error, (*REFUSALS, CommandFailed, Unconfirmed, NotDue))
        if not summary.stopped and (stops or self._stop_on_error or not definite):
            summary.stopped = f"at line {line}: {error.code}"
            self._stop_line = line if definite else 0
            summary.first_error = error if not definite else None
            if self._reading is not None:
                self._reading.reschedule(0)
        if len(summary.problems) < PROBLEMS_MAX:
            summary.problems.append(
                {"line": line, "id": operation_id, "fate": fate.value, "code": error.code, "message": error.message}
            )
        self._on_problem(line, operation_id, error, fate)


def _fate(error: FencepostError) -> Fate:
    if error.outcome is Outcome.UNKNOWN:
        return Fate.UNKNOWN
    return Fate.REFUSED if isinstance(error, REFUSALS) else Fate.NOT_SUBMITTED
