"""The handle of a submitted command."""

import asyncio
from typing import Any

from ..base.errors import CommandFailed, OperationIdReused, OutcomeUnknown, ResultLost
from ..base.owner_loop import on_loop
from ..base.times import Duration, optional_seconds
from ..base.values import equal_but_for_set_order, suggested
from ..outbox.requests import Wait
from ..outbox.state.codec import Command
from ..server.calls.submitting import Submissions
from ..server.values import Committed
from .effects import Effect


class Handle[R]:
    """The handle of one submitted command. Dropping the handle does not cancel the command."""

    def __init__(
        self, submitter: Submissions, command: Command, effect: Effect[Any, R], payload: object = None
    ) -> None:
        self._payload = payload
        self._submitter = submitter
        self._command = command
        self._effect = effect
        self._sending = submitter.send(command)

    @property
    def operation_id(self) -> str:
        """The id to reuse after a lost response or a crash. The resource sees it as the idempotency key."""
        return self._command.operation_id

    def __repr__(self) -> str:
        return f"<Handle {self.operation_id} of {self._effect!r}>"

    async def committed(self) -> Committed:
        """Wait until the command is committed. Cancelling the wait does not cancel the command.

        Raises :class:`OperationIdReused`; a retryable error such as :class:`NoLeader` or :class:`Busy` (not committed);
        or :class:`OutcomeUnknown`.
        """
        if not self._sending.done():
            await on_loop(self._sending.get_loop(), asyncio.wait([self._sending]))
        if self._sending.cancelled():
            raise OutcomeUnknown(f"operation {self.operation_id} may have been committed: the node was closed")
        try:
            answer = self._sending.result()
        except OperationIdReused:
            # Earlier versions encoded sets in hash order, so the stored payload may differ from this one only in the
            # order of set elements. In that case, resubmit the stored bytes. The first check below detects a caller
            # that has modified the payload object since submitting it.
            if not equal_but_for_set_order(self._payload, self._command.payload):
                raise
            stored = await self._submitter.stored_payload(self.operation_id)
            if not equal_but_for_set_order(self._payload, stored):
                raise
            self._command = self._command._replace(payload=stored)
            answer = await self._submitter.submit(self._command, Wait.COMMITTED, None)
        return Committed(answer.index, answer.term, answer.replayed)

    async def result(self, timeout_s: Duration | None = None) -> R:
        """Wait until the command has been executed, and return its result. A repeated id returns the first result.

        Raises :class:`CommandFailed` (failed or dead), :class:`OutcomeUnknown` (in doubt, or unfinished after
        ``timeout_s``, by default 30 seconds), :class:`ResultLost`, or any error of :meth:`committed`.
        """
        await self.committed()
        answer = await self._submitter.submit(self._command, Wait.DONE, optional_seconds(timeout_s))
        if answer.code:
            raise CommandFailed(
                f"operation {self.operation_id} is {answer.state}: {answer.detail}",
                next_step=suggested("command show", self.operation_id, "--history"),
            )
        try:
            return self._effect.decode_result(answer.result)
        except ValueError as error:
            raise ResultLost(
                f"operation {self.operation_id} {answer.state}, but its result does not fit: {error}"
            ) from error
