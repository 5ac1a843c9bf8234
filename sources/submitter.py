"""Submits a relay's batches. Runs on the node's loop."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple

from ..api.local_connection import LocalConnection
from ..api.service import NodeService
from ..base.errors import FencepostError, OperationIdReused
from ..outbox.requests import AnswerStatus, Wait
from ..outbox.row_errors import stored_error
from ..outbox.state.codec import Command
from .table import Row
from .window import Admitted, Window

_WAIT_S, _WAITS_MAX = 0.05, 5


class Submission(NamedTuple):
    command: Command
    data: bytes
    receipt: bytes = b""


Batch = Sequence[tuple[Row, Submission | FencepostError]]


class Outcome(NamedTuple):
    """The result of submitting a batch. Its other rows stay in the table."""

    committed: list[Row]
    refused: list[tuple[Row, str]]


class BatchSubmitter:
    def __init__(
        self,
        service: NodeService,
        now_ns: Callable[[], int],
        leading: Callable[[], bool],
        no_repeat: Callable[[Row], tuple[str, str] | None] = lambda _: None,
        must_wait: Callable[[Iterable[Row]], bool] = lambda _: False,
    ) -> None:
        """``no_repeat`` gives the code and the text of the error for a row that must not be deleted as a repeat.

        ``must_wait`` returns True if it cannot be decided yet whether one of the rows is a repeat.
        """
        self._must_wait = must_wait
        self._no_repeat = no_repeat
        self.window = Window(service.submissions.admission)
        self.now_ns = now_ns
        self._handler, self._service = service, service.submissions
        self._leading = leading

    async def submit(self, batch: Batch, more: bool) -> Outcome | None:
        """Commit the acceptable rows. Returns None if the same batch has to be submitted again.

        The rows are appended to the log together and in order. A failure can therefore lose only the last rows, and
        resubmitting the batch preserves the order.
        """
        await self._wait_for_room([each.command for _, each in batch if isinstance(each, Submission)])
        if not self._leading() or self._must_wait(row for row, _ in batch):
            return None
        outcome, now_ns = Outcome([], []), self.now_ns()
        admits = partial(self.window.admits, batch=Admitted(), now_ns=now_ns, more=more)
        blocked: set[tuple[str, str]] = set()
        by_id: dict[str, Command] = {}
        accepted: list[tuple[Row, Submission]] = []
        for row, submission in batch:
            if isinstance(submission, Submission) and self._service.is_archived(submission.command.operation_id):
                # Looking up an archived id reads the disk. Yield first, so that one turn of the event loop does at most
                # one such read.
                await asyncio.sleep(0)
            # Refuse a row that is no repeat even in a blocked lane, so that the operator sees all such rows at once.
            if isinstance(submission, Submission) and (reused := self._no_repeat(row)):
                outcome.refused.append((row, stored_error(*reused)))
                blocked.add((row.resource, row.lane))
                continue
            if blocked and row.lane and (row.resource, row.lane) in blocked:
                continue
            # Check for refusals before submitting. If the log refused a command instead, the later commands of its lane
            # would already be committed.
            error = submission if isinstance(submission, FencepostError) else None
            if isinstance(submission, Submission) and not (error := self._service.refusal(submission.command)):
                # Accept a known command even without room, or its row could outlast the id and run again.
                if not admits(submission.command) and not self._service.knows(row.operation_id):
                    blocked.add((row.resource, row.lane))
                # Compare only the first five fields: a repeat with other times or metadata is still the same command.
                elif by_id.setdefault(row.operation_id, submission.command)[:5] == submission.command[:5]:
                    accepted.append((row, submission))
                else:
                    error = OperationIdReused(f"operation id {row.operation_id!r} belongs to an earlier row")
            if error is not None:
                outcome.refused.append((row, stored_error(error.code, error.message)))
                blocked.add((row.resource, row.lane))
        if not self._leading():
            return None
        connection = LocalConnection(self._handler, asyncio.get_running_loop())
        self._service.receipts[connection] = {row.operation_id: each.receipt for row, each in reversed(accepted)}
        sent = [(row, connection.submit(each.data, Wait.COMMITTED)) for row, each in accepted]
        connection.flush()  # Flush at once, while the checks above still hold.
        busy: set[tuple[str, str]] = set()
        for row, answer in [(row, await answer) for row, answer in sent]:
            if answer.status == AnswerStatus.DONE:
                outcome.committed.append(row)
            elif answer.status == AnswerStatus.REFUSED:
                outcome.refused.append((row, stored_error(answer.code, answer.detail)))
            elif answer.code != "BUSY":
                return None
            # Admission also refuses the rest of a lane, so only the lane's first refusal is used: it names the limit.
            elif not row.lane or (row.resource, row.lane) not in busy:
                busy.add((row.resource, row.lane))
                self.window.hold(by_id[row.operation_id], now_ns, answer.detail)
        return outcome

    async def _wait_for_room(self, commands: list[Command]) -> None:
        """Wait briefly while a busy resource makes room. A pause costs more, since reads must scan past its rows."""
        excess = len(commands) + 1
        for _ in range(_WAITS_MAX):
            before, excess = excess, self.window.excess(commands, self.now_ns())
            if not 0 < excess < before:
                return
            await asyncio.sleep(_WAIT_S)

    async def would_accept(self, command: Command) -> bool:
        return self._service.refusal(command) is None

    async def knows(self, operation_id: str) -> bool:
        return self._service.knows(operation_id)

    async def resume(self, anyway: bool) -> bool:
        return self.window.resume(self.now_ns(), anyway=anyway)
