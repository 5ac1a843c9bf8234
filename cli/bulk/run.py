"""Bulk submission: lanes run concurrently, each in file order.

The rows of a lane are handed to the client in order, and the client sends those that wait together. Its lanes must be
strict (client/lanes.py), so that it sends nothing more of a lane after a row has timed out.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from ...base.errors import CommandFailed, FencepostError
from ...client.lanes import REFUSALS
from ...outbox.requests import Answer, Wait
from ...outbox.state.codec import Command
from ...outbox.state.record import TERMINAL
from ..replays import OwnRepeats, Replacement
from .journal import Journal, Recorded
from .rows import Refusal, Row
from .summary import Fate, LineOutcome, Status, Summary, concerns_one_line


class BulkRun:
    """One bulk submission. ``window`` bounds the lines in flight.

    A line cannot schedule a command, but it can repeat the id of a scheduled one. With ``is_scheduled``, each line
    first waits for its commit, and that function then says whether to do without the outcome.

    ``on_progress`` is called whenever a command has got as far as ``wait`` asks for. ``prepare`` is awaited before
    the first valid line. ``explain`` gives the reason why a command has no outcome, with advice if it is asked to.
    """

    def __init__(
        self,
        client: OwnRepeats,
        summary: Summary,
        wait: Wait,
        window: int,
        journal: Journal | None,
        on_end: Callable[[LineOutcome], None],
        is_scheduled: Callable[[Command, Answer], Awaitable[bool]] | None = None,
        on_progress: Callable[[], None] = lambda: None,
        *,
        prepare: Callable[[], Awaitable[None]],
        explain: Callable[..., Awaitable[FencepostError]],
    ) -> None:
        self.summary = summary
        self._prepare, self._explain = prepare, explain
        self._client = client
        self._wait = wait
        self._window = window
        self._journal = journal
        self._on_end = on_end
        self._is_scheduled = is_scheduled
        self._on_progress = on_progress
        # For each lane, the future of its latest row. The future's result says whether the next row may be sent.
        self._lane_tail: dict[str, asyncio.Future[bool]] = {}
        self._first_with_id: dict[str, tuple[Command, asyncio.Task[None]]] = {}
        """For each id in flight, the first row that has it."""

    async def run(self, rows: AsyncIterator[Row | Refusal]) -> None:
        """Submit every row. If cancelled, rows in flight are counted as unknown."""
        async with asyncio.TaskGroup() as group:
            # A run that has stopped does not wait for an open pipe's next line.
            tasks = group.create_task(self._start_all(rows, group)), group.create_task(self.summary.has_stopped.wait())
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()

    async def _start_all(self, rows: AsyncIterator[Row | Refusal], group: asyncio.TaskGroup) -> None:
        room = asyncio.Semaphore(self._window)
        is_prepared = False
        async for row in rows:
            if self.summary.stopped:
                break
            if isinstance(row, Refusal):
                self._count(row.ending, stops=row.stops_run)
                continue
            if not is_prepared:
                try:
                    await self._prepare()
                except FencepostError as error:
                    self._end(row, Fate.NOT_SUBMITTED, error)
                    break
                is_prepared = True
            recorded = self._journal.recall(row) if self._journal is not None else None
            if recorded is not None and recorded.is_believed:
                self._resumed(row, recorded)
            else:
                await room.acquire()
                task = group.create_task(self._one(row, recorded))
                self._first_with_id.setdefault(row.command.operation_id, (row.command, task))
                task.add_done_callback(partial(self._left, room, row.command.operation_id))

    def _left(self, room: asyncio.Semaphore, operation_id: str, task: asyncio.Task[None]) -> None:
        room.release()
        if (first := self._first_with_id.get(operation_id)) and first[1] is task:
            del self._first_with_id[operation_id]

    def _resumed(self, row: Row, recorded: Recorded) -> None:
        self.summary.resumed += 1
        self._count(LineOutcome(row.line, recorded.operation_id, recorded.fate, None, recorded.status, True))

    async def _one(self, row: Row, recorded: Recorded | None) -> None:
        # Tasks start in creation order, so rows join their lane in file order.
        before = self._lane_tail.get(row.command.lane)
        settled: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        if row.command.lane:
            self._lane_tail[row.command.lane] = settled
        sent = False
        try:
            # Of two different commands with one id, the earlier line must win, even if it has to wait for its lane.
            if (first := self._first_with_id.get(row.command.operation_id)) and first[0] != row.command:
                await asyncio.wait([first[1]])
            if (before is not None and not await before) or row.line > self.summary.last_line:
                self._end(row, Fate.NOT_SUBMITTED)
                return
            sent = True
            await self._submit(row, recorded, settled)
        except asyncio.CancelledError:
            self._end(row, Fate.UNKNOWN if sent else Fate.NOT_SUBMITTED)
            raise
        finally:
            if not settled.done():
                settled.set_result(False)
            if self._lane_tail.get(row.command.lane) is settled and settled.result():
                del self._lane_tail[row.command.lane]

    async def _submit(self, row: Row, recorded: Recorded | None, settled: asyncio.Future[bool]) -> None:
        command = row.command
        # A node that refuses a command still takes the rest of the frame. So if a refusal would stop the run, the
        # lane's next row waits for this one's commit.
        holds_lane = self.summary.stop_on_error
        # A command that is only accepted may still be lost, and the next one of its lane would then overtake it.
        commits_first = self._is_scheduled or (command.lane and (holds_lane or self._wait is Wait.ACCEPTED))
        first_wait = Wait.COMMITTED if commits_first else self._wait
        try:
            if self._journal and recorded and (confirmed := await self._journal.confirm(row, recorded)):
                settled.set_result(True)
                self._resumed(row, confirmed)
                return
            self.summary.submitted += 1
            if not holds_lane:
                settled.set_result(True)  # The client has this row before the next row's task can run.
            answer = await self._client.submit(command, wait=first_wait)
        except FencepostError as error:
            if isinstance(error, REFUSALS) and not settled.done():
                settled.set_result(True)  # A refused command never runs, so the lane's next row may be sent.
            await self._end_without_answer(row, Fate.of(error), error)
            return
        if holds_lane:
            settled.set_result(True)
        replayed = answer.replayed
        self.summary.replaced += not replayed and type(command) is Replacement
        if self._wait is Wait.DONE and not answer.code and answer.state not in TERMINAL:
            try:
                if replayed and self._is_scheduled is not None and await self._is_scheduled(command, answer):
                    self.summary.scheduled += 1
                    # The command is unfinished, so the resume file does not record it.
                    self._count(
                        LineOutcome(row.line, command.operation_id, Fate.REPLAYED, None, Status(answer.state), True)
                    )
                    return
                answer = await self._client.submit(command, wait=Wait.DONE)
            except FencepostError as error:
                # The command is committed, and only its outcome is unknown.
                await self._end_without_answer(row, Fate.UNKNOWN, error)
                return
        self._on_progress()
        replayed = replayed or answer._was_known_to_resource
        fate, failure = Fate.REPLAYED if replayed else Fate.DONE, None
        if answer.code:
            fate = Fate.FAILED
            failure = CommandFailed(f"committed at index {answer.index}, then {answer.state}: {answer.detail}")
        status = Status(answer.state, answer.result.decode(errors="replace"), answer.code and answer.detail)
        if self._journal is not None and self._wait is Wait.DONE:
            self._journal.record(row, Recorded(command.operation_id, fate, status))
        self._count(LineOutcome(row.line, command.operation_id, fate, failure, status, replayed))

    async def _end_without_answer(self, row: Row, fate: Fate, error: FencepostError) -> None:
        if fate is Fate.UNKNOWN and not concerns_one_line(error):
            is_first = not self.summary.stopped
            self.summary.stop(f"at line {row.line}: {error.code}", error=error)  # No line is sent during the question.
            error = await self._explain(row.command.operation_id, error, advises=is_first)
            self.summary.first_error = error if is_first else self.summary.first_error
        self._end(row, fate, error)

    def _end(self, row: Row, fate: Fate, error: FencepostError | None = None) -> None:
        """Count a line for which the cluster has not reported the command's state."""
        self._count(LineOutcome(row.line, row.command.operation_id, fate, error))

    def _count(self, ending: LineOutcome, *, stops: bool = False) -> None:
        self.summary.count(ending, stops=stops)
        self._on_end(ending)
