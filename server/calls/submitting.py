"""Sends proposals and commands to the embedded node while it leads, and otherwise to the leader through a client.

All tries share one deadline and operation id. An unknown outcome stays unknown until a later try is answered.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ...api.local_connection import LocalConnection
from ...api.proposals.codec import Codec
from ...api.proposals.envelope import APPLIED, as_resent, decode_result
from ...api.proposals.results import IF_FORGOTTEN, error_for, undecodable
from ...base.errors import (
    CommandInvalid,
    FencepostError,
    OperationIdExpired,
    Outcome,
    OutcomeUnknown,
    TransportError,
    all_errors,
)
from ...base.logs import get_logger
from ...base.owner_loop import OwnerLoop, on_owner_loop
from ...client.api import Client
from ...client.uncertainty import RESEND_PAUSE_S, after_unknown
from ...outbox.requests import Answer, AnswerStatus, Wait
from ...outbox.state.codec import PAYLOAD_BYTES_MAX, Command, encode
from ...outbox.state.command_state import CommandState
from ...raft.core.events import Role
from ..node import Server
from ..values import Applied
from .deadlines import Deadlines
from .enqueued_commands import Awaited

_LOG = get_logger("fencepost.embedding")


class Submissions:
    def __init__(
        self,
        server: Server,
        connection: LocalConnection,
        loop: asyncio.AbstractEventLoop,
        awaited: Awaited,
        *,
        timeout_s: float,
    ) -> None:
        self.awaited = awaited
        self._raft = server.loop.raft
        self.clock, self.entropy = server.clock, server.directory.entropy
        self._connection = connection
        self._loop = loop
        self._owner_loop = OwnerLoop()
        self._timeout_s = timeout_s
        self._deadlines = Deadlines(loop)
        self._tasks: set[asyncio.Task[Answer]] = set()
        self._ended: FencepostError | None = None
        self._client = server.client()

    @property
    def client(self) -> Client:
        return self._client

    async def end(self, error: FencepostError) -> None:
        """Fail pending and future requests with ``error``. Stop the node first, so that it reports known outcomes."""
        if self._ended is not None:
            return
        self._ended = error
        await self._client.close()
        self._connection.close(error)
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=1.0)
        for task in self._tasks:
            task.cancel()

    def send(self, command: Command) -> asyncio.Task[Answer]:
        """Submit in the background until the command is committed."""
        if self._ended is not None:
            raise self._ended
        task = self._loop.create_task(self.submit(command, Wait.COMMITTED, None), name="fencepost-submit")
        self._tasks.add(task)
        task.add_done_callback(self._sent)
        return task

    def _sent(self, task: asyncio.Task[Answer]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            # Log the error, because the caller may have dropped the handle that would raise it.
            _LOG.info("submission_failed", error=error)

    @on_owner_loop
    async def stored_payload(self, operation_id: str) -> bytes:
        return (await self._client.get(operation_id, timeout_s=self._timeout_s)).payload.encode()

    @on_owner_loop
    async def submit(self, command: Command, wait: Wait, timeout_s: float | None) -> Answer:
        data = encode(command)
        tries = _Tries(
            here=lambda _: self._connection.submit(data, int(wait)),
            elsewhere=lambda _, left_s: self._client.submit(command, wait=wait, timeout_s=left_s),
            operation_id=command.operation_id,
            repeats=False,  # The client already retries until the deadline.
            ordered=bool(command.lane) and wait is Wait.COMMITTED,
        )
        return await self._retry(tries, lambda answer: answer, self._deadline(timeout_s))

    async def propose[R](
        self,
        data: bytes,
        operation_id: str,
        results: Codec[R],
        timeout_s: float | None,
        wrapped: Callable[[bytes], bytes] | None = None,
    ) -> Applied[R]:
        """Propose ``data``, which contains ``operation_id``. Without an id, an unknown outcome is not retried.

        ``wrapped(data)`` is the form to send to another node, which lets that node check the command's fields.
        """
        if len(data) > PAYLOAD_BYTES_MAX:
            raise CommandInvalid(f"a proposal of {len(data)} bytes; the limit is {PAYLOAD_BYTES_MAX} bytes")
        deadline, first, after_index = self._deadline(timeout_s), None, self._raft.commit_index
        if self._raft.role is Role.LEADER and self._ended is None:  # Try once without the costlier retry code.
            first = self._connection.propose(data)
            key = self._deadlines.add(first, deadline)
            try:
                answer = await first
            except TimeoutError, FencepostError:
                pass  # ``_retry`` gets the same future, and handles its error.
            else:
                if answer.status == AnswerStatus.DONE:
                    return applied_of(answer, results, self.awaited)
            finally:
                self._deadlines.remove(key)
        return await self._propose_until_answered(data, operation_id, results, wrapped, after_index, deadline, first)

    async def _propose_until_answered[R](
        self,
        data: bytes,
        operation_id: str,
        results: Codec[R],
        wrapped: Callable[[bytes], bytes] | None,
        after_index: int,
        deadline: float,
        first: asyncio.Future[Answer] | None,
    ) -> Applied[R]:
        def entry(in_doubt: bool) -> bytes:
            # Mark a retry as resent, or it would be applied twice if an earlier try's id has been forgotten since.
            return as_resent(data, after_index) if in_doubt else data

        tries = _Tries(
            here=lambda in_doubt: self._connection.propose(entry(in_doubt)),
            elsewhere=lambda in_doubt, left_s: self._forward(entry(in_doubt), operation_id, wrapped, left_s),
            operation_id=operation_id,
            repeats=bool(operation_id),
        )
        try:
            return await self._retry(tries, lambda answer: applied_of(answer, results, self.awaited), deadline, first)
        except OutcomeUnknown as error:
            if isinstance(error.__cause__, OperationIdExpired):
                error.next_step = IF_FORGOTTEN
            raise

    async def _forward(
        self, data: bytes, operation_id: str, wrapped: Callable[[bytes], bytes] | None, timeout_s: float
    ) -> Answer:
        return await self._client._propose(data if wrapped is None else wrapped(data), operation_id, timeout_s)

    # -- one deadline over all tries ----------------------------------------------------------------

    def _deadline(self, timeout_s: float | None) -> float:
        return self._loop.time() + (self._timeout_s if timeout_s is None else timeout_s)

    async def _retry[R](
        self, tries: _Tries, read: Callable[[Answer], R], deadline: float, first: asyncio.Future[Answer] | None = None
    ) -> R:
        """Send a request until it is answered or times out.

        ``read`` extracts an answer's result or raises its error. ``first`` is a try that was already made here.
        """
        unknown: OutcomeUnknown | None = None
        while True:
            if self._ended is not None and first is None:
                raise unknown or self._ended
            try:
                if first is not None or (self._raft.role is Role.LEADER and not tries.ordered):
                    sent, first = first or tries.here(unknown is not None), None
                    answer = await self._here(tries, sent, deadline)
                    if answer.status == AnswerStatus.DONE:
                        return read(answer)
                    if answer.status == AnswerStatus.UNKNOWN:
                        unknown = tries.unknown(answer.detail or answer.code)
                        if not tries.operation_id or answer.state == CommandState.IN_DOUBT:
                            raise unknown
                return read(await tries.elsewhere(unknown is not None, max(deadline - self._loop.time(), 0.001)))
            except OutcomeUnknown as error:
                if not tries.repeats or self._loop.time() >= deadline:
                    raise
                pause_s, unknown = RESEND_PAUSE_S if unknown else 0, error
            except FencepostError as error:
                raise after_unknown(unknown, self._with_cause(error))  # noqa: B904 - it stands for ``error``
            await asyncio.sleep(pause_s)

    def _with_cause(self, error: FencepostError) -> FencepostError:
        """Add why the node stopped to a "not sent" error, because the client only knows that it was closed."""
        if (ended := self._ended) is None or (type(error), error.outcome) != (TransportError, Outcome.RETRY):
            return error
        return TransportError(f"not sent: {ended.message}", next_step=ended.next_step, outcome=Outcome.RETRY)

    async def _here(self, tries: _Tries, sent: asyncio.Future[Answer], deadline: float) -> Answer:
        """Wait for the local node's answer. Raises the node's refusal, or :class:`OutcomeUnknown`."""
        key = self._deadlines.add(sent, deadline)
        try:
            answer = await sent
        except TimeoutError as error:
            raise tries.unknown("timed out on this node, which is the leader") from error
        finally:
            self._deadlines.remove(key)
        if answer.status == AnswerStatus.REFUSED:
            kind = all_errors().get(answer.code, FencepostError)
            raise kind(answer.detail or answer.code, outcome=Outcome.REFUSED)
        return answer


@dataclass(slots=True, kw_only=True)
class _Tries:
    here: Callable[[bool], asyncio.Future[Answer]]
    """Sends the request to this node. The argument says whether an earlier try may have been executed."""
    elsewhere: Callable[[bool, float], Awaitable[Answer]]
    """Sends the request to the leader on another node. The second argument is a timeout in seconds."""
    operation_id: str
    repeats: bool
    """Whether to retry after an unknown outcome."""
    ordered: bool = False
    """Whether the command takes a place in a lane. It then always goes through the client, which keeps that order."""

    def unknown(self, why: str) -> OutcomeUnknown:
        if self.operation_id:
            message, next_step = f"operation {self.operation_id} may have been executed", "retry with the same id"
        else:
            message, next_step = "the proposal may have been committed", "read the state before proposing it again"
        return OutcomeUnknown(f"{message}: {why}", next_step=next_step)


def applied_of[R](answer: Answer, results: Codec[R], awaited: Awaited) -> Applied[R]:
    """Decode the response to a proposal. Raises the errors listed by :meth:`Node.propose`."""
    applied = decode_result(answer.result)
    if applied.status != APPLIED:
        raise error_for(applied)
    try:
        result = results.decode(applied.result)
    except Exception as error:  # A custom codec may raise anything.
        raise undecodable(applied, error) from error
    made = Applied(result, applied.index, applied.term, applied.replayed)
    if applied.reason_or_ids:
        object.__setattr__(made, "_commands", awaited.handles(applied))
    return made
