"""Executes API requests on this node, or on the leader under the caller's own identity.

Every request passes this node's gate first. The leader authorizes and audits a forwarded one again.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ...raft.core.errors import (
    Busy,
    FencepostError,
    NoEndpoint,
    NoLeader,
    NotLeader,
    Outcome,
    OutcomeUnknown,
    TransportError,
)
from ...raft.core.principal import Certificate, Principal
from ...raft.node.admin.calls import TIMEOUT_S
from ...raft.outbox.codec import Command, encode
from ...raft.outbox.operation import OperationState
from ...raft.ports import Answer, AnswerStatus, RequestHandler, SubmitRequest, Wait
from ...transport.client.api import Client
from ...transport.codec import ErrorBody, error_of
from .pacing import Pacer

if TYPE_CHECKING:
    from ..node import ComposedNode

READ_TIMEOUT_S = 5.0
PEER_TIMEOUT_S = 0.8
"""How long a view of the whole cluster waits for another node."""
_IDLE_CLIENTS_MAX = 32


class Backend:
    """The state that one node's requests share. Used on the node's loop."""

    def __init__(self, node: ComposedNode) -> None:
        self.node = node
        self.parsing, self.parsing_large, self.reading = Pacer(0.5), Pacer(0.25), Pacer(0.25)
        # Confirmed reads run later, all in one turn of the loop, so their number is limited instead of their time.
        self.confirmed_reads = asyncio.Semaphore(4)
        self.batch_windows = asyncio.Semaphore(16)
        self.in_flight: dict[str, tuple[Session, Command]] = {}
        self._clients: dict[Principal, Client] = {}
        self._users: Counter[Principal] = Counter()

    def require_running(self) -> None:
        if self.node.loop.stopped:
            raise TransportError("this node has stopped", next_step="try another node")

    @asynccontextmanager
    async def client(self, session: Session) -> AsyncIterator[Client]:
        """The caller's own connection to the other nodes."""
        self.require_running()
        node, principal = self.node, session.principal
        if (client := self._clients.pop(principal, None)) is None:
            client = node.client(token=session.token, on_behalf_of=session.certificate)
        self._clients[principal] = client
        self._users[principal] += 1
        try:
            yield client
        finally:
            self._users[principal] -= 1
            if not self._users[principal]:
                del self._users[principal]
            if len(self._clients) - len(self._users) > _IDLE_CLIENTS_MAX:
                await self._clients.pop(next(each for each in self._clients if each not in self._users)).close()

    async def close(self) -> None:
        while self._clients:
            await self._clients.popitem()[1].close()


class _Request:
    """The ``ports.Connection`` of a single request."""

    __slots__ = ("result",)

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.result: asyncio.Future[Any] = loop.create_future()

    def answer(self, answers: list[Answer]) -> None:
        self.reply(0, answers[0])

    def revoked(self) -> None:
        self.reply(0, "the credential was revoked meanwhile")

    def reply(self, request_id: int, body: Any) -> None:
        if not self.result.done():
            self.result.set_result(body)

    def reply_error(self, request_id: int, error: FencepostError) -> None:
        if not self.result.done():
            self.result.set_exception(error)


@dataclass(slots=True)
class Session:
    """One caller's access to the cluster."""

    backend: Backend
    principal: Principal
    handler: RequestHandler = field(compare=False)
    token: str = field(repr=False)
    certificate: Certificate | None

    async def submit(self, command: Command, wait: Wait, timeout_s: float) -> Answer:
        """Raises what :meth:`Client.submit` raises."""
        node = self.backend.node
        loop = node.loop.event_loop
        request, deadline, answer = _Request(loop), loop.time() + timeout_s, None
        timer = loop.call_later(timeout_s, request.reply, 0, None)
        unwatch = node.gate.watch(self.principal, request.revoked) if wait is Wait.DONE else None
        try:
            self.handler.submit(request, [SubmitRequest(0, wait, encode(command))])
            answer = await request.result
        finally:
            timer.cancel()
            if unwatch is not None:
                unwatch()
            if not isinstance(answer, Answer):
                self.handler.closed(request)
        if not isinstance(answer, Answer):
            raise _unknown(command, answer or f"it was not {wait.name.lower()} within {timeout_s:g} s")
        if answer.status == AnswerStatus.DONE:
            return answer
        if answer.status == AnswerStatus.REFUSED:
            raise error_of(ErrorBody(answer.code, answer.detail, Outcome.REFUSED))
        if answer.state == OperationState.IN_DOUBT:
            raise _unknown(command, answer.detail)
        try:
            async with self.backend.client(self) as client:
                return await client.submit(command, wait=wait, timeout_s=max(deadline - loop.time(), 0.001))
        except FencepostError as error:
            # Only the leader's verdict on the id settles an attempt that this node may have appended.
            if answer.status == AnswerStatus.UNKNOWN and error.code not in ("OPERATION_ID_REUSED", "OUTCOME_UNKNOWN"):
                raise _unknown(command, answer.detail) from error
            raise

    def _here(self, method: str, parameters: dict[str, Any]) -> asyncio.Future[Any]:
        self.backend.require_running()
        request = _Request(self.backend.node.loop.event_loop)
        self.handler.call(request, 0, method, parameters)
        return request.result

    async def change(self, method: str, parameters: dict[str, Any], *, idempotent: bool = False) -> Any:
        """Make a call that only the leader serves."""
        with suppress(NotLeader):
            return await self._here(method, parameters)
        timeout_s = parameters.get("timeout_s", TIMEOUT_S) + 1
        async with self.backend.client(self) as client:
            return await client.call(method, parameters, leader=True, timeout_s=timeout_s, idempotent=idempotent)

    async def read(self, method: str, parameters: dict[str, Any]) -> Any:
        backend, stale = self.backend, parameters.get("consistency") == "stale"
        try:
            async with asyncio.timeout(READ_TIMEOUT_S), nullcontext() if stale else backend.confirmed_reads:
                with suppress(NotLeader):
                    return await (await backend.reading.run(lambda: self._here(method, parameters)))
                async with backend.client(self) as client:
                    return await client.call(method, parameters, leader=True)
        except TimeoutError:
            if backend.node.raft.leader:
                raise Busy(f"the read was not served within {READ_TIMEOUT_S:g} s", next_step="retry") from None
            raise NoLeader("no leader confirmed the read", next_step="retry, or use ?consistency=stale") from None

    async def read_all(self, method: str) -> tuple[Any, dict[str, Any]]:
        """This node's reply, and the reply or error of each other member."""
        own, node = await self.read(method, {"consistency": "stale"}), self.backend.node
        peers = [each for each in node.raft.configuration.members if each != node.identity.node_id]

        async def ask(peer: str) -> Any:
            if not (address := node.transport.client_address(peer)):
                return NoEndpoint(f"{node.identity.node_id} has not reached it yet")
            try:
                return await client.call(method, {}, endpoint=address, timeout_s=PEER_TIMEOUT_S)
            except FencepostError as error:
                return error

        async with self.backend.client(self) as client:
            return own, dict(zip(peers, await asyncio.gather(*map(ask, peers)), strict=True))


def _unknown(command: Command, why: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"operation {command.operation_id} may have been executed: {why}",
        next_step="GET /v1/commands/{id} shows its state; retry only with the same id",
    )
